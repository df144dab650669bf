"""OpenSSH's own server on loopback, with a client configuration of its own."""

import getpass
import os
import shutil
import socket
import subprocess
import time
from pathlib import Path

from kubeforge.inventory import model


def program() -> str | None:
    return shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin")


def generate_key(path: Path, *, passphrase: str = "", kind: str = "ed25519") -> Path:
    subprocess.run(["ssh-keygen", "-q", "-t", kind, "-a", "1", "-N", passphrase, "-f", path], check=True)
    return path


class Sshd:
    """Accepts the current user with `key`, or with a certificate that `ca` has signed."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.user = getpass.getuser()
        self.key, self.ca = generate_key(directory / "key"), generate_key(directory / "ca")
        self.host_key = generate_key(directory / "host")
        self.authorized_keys = Path(shutil.copy(directory / "key.pub", directory / "authorized_keys"))
        self.known_hosts, self.client_config = directory / "known_hosts", directory / "config"
        self.log = directory / "sshd.log"
        self._process: subprocess.Popen[bytes] | None = None
        with socket.create_server(("127.0.0.1", 0)) as placeholder:
            self.port = placeholder.getsockname()[1]

    def start(self, settings: str = "") -> None:
        (self.directory / "sshd_config").write_text(
            f"{settings}\nListenAddress 127.0.0.1:{self.port}\nHostKey {self.host_key}\nPidFile none\n"
            f"AuthorizedKeysFile {self.authorized_keys}\nTrustedUserCAKeys {self.ca}.pub\nStrictModes no\n"
            "UsePAM no\nPasswordAuthentication no\nKexAlgorithms curve25519-sha256\n"
            f"Subsystem sftp internal-sftp\nSetEnv HOME={self.directory}\n"
        )
        command = [str(program()), "-D", "-f", str(self.directory / "sshd_config"), "-E", str(self.log)]
        if os.geteuid() == 0:
            # As root, sshd needs a directory and a user that only its system service provides.
            passwd = self.directory / "passwd"
            passwd.write_text(f"root:x:0:0::{self.directory}:/bin/sh\nsshd:x:999:999::/:/bin/false\n")
            script = 'mount -t tmpfs none /run; mkdir /run/sshd; mount --bind "$0" /etc/passwd; exec "$@"'
            command = ["unshare", "--mount", "sh", "-ec", script, str(passwd), *command]
        self.log.write_text("")
        self._process = subprocess.Popen(command)
        deadline = time.monotonic() + 60
        while "Server listening" not in self.log.read_text():
            assert self._process.poll() is None and time.monotonic() < deadline, self.log.read_text()
            time.sleep(0.01)

    def stop(self) -> None:
        """Stops the server and its sessions, as a power failure does."""
        if self._process:
            pid = self._process.pid
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                subprocess.run(["sh", "-c", f"kill {child}"], check=False, capture_output=True)
            self._process.terminate()
            self._process.wait()
            self._process = None

    def logins(self) -> int:
        return self.log.read_text().count("Accepted publickey")

    def host_block(self, name: str = "node1") -> str:
        return f"Host {name}\n HostName 127.0.0.1\n Port {self.port}\n User {self.user}\n"

    def machine(self, config: str | None = None, **variables: object) -> model.Machine:
        """A machine that only the client configuration describes."""
        default = f"{self.host_block()} IdentityFile {self.key}\n"
        self.client_config.write_text(
            f"{default if config is None else config}\nHost *\n IdentityAgent none\n"
        )
        access = {"ansible_host": "node1", "ansible_ssh_common_args": f"-F {self.client_config}"}
        return model.Machine(
            name="w1", address="127.0.0.1", groups=("workers",), variables=access | variables
        )
