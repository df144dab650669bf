"""Machines that run nothing. A function of the test serves the SSH sessions of Ansible and `kubeforge`."""

import ast
import base64
import contextlib
import json
import os
import re
import socket
import sys
import tempfile
import threading
import zlib
from pathlib import Path

from kubeforge.ssh import client as ssh
from kubeforge.ssh import process_client

MARK = b"\nkubeforge-result:"
_SSH = f"""#!{sys.executable} -IS
import _socket, sys
if {{"-G", "-O"}} & set(sys.argv):
    sys.exit()
server = _socket.socket(_socket.AF_UNIX)
server.connect(__file__ + ".socket")
files = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
server.sendmsg(["\\0".join(sys.argv[-2:]).encode()], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, files)])
sys.exit((server.recv(1) or b"\\xff")[0])
"""


class Session:
    """One command on a machine, which `address` identifies."""

    def __init__(self, address, command, stdin, stdout, stderr):
        self.address, self.command = address, command
        self.stdin, self.stdout, self.stderr = stdin, stdout, stderr

    @property
    def runs_programs(self):
        return "zlib.decompress" in self.command

    def write(self, data):
        self.stdout.write(data.encode(errors="surrogatepass") if isinstance(data, str) else data)
        self.stdout.flush()

    def requests(self):
        """Yields the program, the parameters and the check mode of each request."""
        for line in self.stdin:
            source = zlib.decompress(base64.b64decode(line)).decode()
            if found := re.search(r"^REQUEST = (.*)$", source, re.MULTILINE):
                request = json.loads(ast.literal_eval(found[1]))
                program = re.findall(r'\["ansible_collections[\w.]+\.(\w+)", ', source)[-1]
                yield program, request["params"], request["check"]
            else:
                self.reply({})

    def reply(self, fields):
        self.write(MARK + json.dumps(fields).encode() + b"\n")


def _unquote(word):
    """Reverses `shlex.quote`. `shlex.split` would take a twentieth of a simulated command's time."""
    return word[1:-1].replace("'\"'\"'", "'") if word.startswith("'") else word


class _Command(threading.Thread):
    """Serves a session on copies of these file descriptors."""

    def __init__(self, machines, address, command, files):
        super().__init__(daemon=True)
        self._machines, self._address, self._command = machines, address, command
        modes = ("rb", "wb", "wb")
        self._files = [os.fdopen(os.dup(file), mode) for file, mode in zip(files, modes, strict=True)]
        self.code = 255
        self.start()

    def run(self):
        framed = re.match(r"sh -c .*?(kubeforge-[0-9a-f]{16})", self._command)
        marker = b"\x1e" + framed[1].encode() if framed else b""
        command = self._command
        if framed:
            script = _unquote(command.removeprefix("sh -c "))
            command = _unquote(script[script.index("(eval ") + 6 : script.rindex("); c=$?")])
        session = Session(self._address, command, *self._files)
        try:
            session.write(marker)
            self.code = self._machines.serve(session) or 0
            session.write(marker)
        except BrokenPipeError, ConnectionResetError:
            pass  # The admin host has hung up.
        finally:
            for file in self._files:
                with contextlib.suppress(OSError):
                    file.close()

    def wait(self, timeout):
        self.join(timeout)
        return None if self.is_alive() else self.code

    def close(self):
        pass


def replace_ssh_client(monkeypatch, machines):
    """Lets `machines.serve` handle the sessions of `kubeforge` itself."""

    class Client(process_client.ProcessClient):
        def __init__(self, stack, machine, known_hosts):
            super().__init__()
            self._address = machine.address

        def _start(self, command, *, terminal):
            return process_client.ProcessChannel(
                lambda files: _Command(machines, self._address, command, files)
            )

    monkeypatch.setattr(ssh, "_open_ssh_client", Client)


class MockMachines:
    """`variables` are for the inventory. `serve` handles a `Session`, and may return an exit code."""

    def __init__(self, monkeypatch, serve):
        self.serve = serve
        self._directory = tempfile.TemporaryDirectory(prefix="machines-", dir="/tmp")
        executable = Path(self._directory.name, "ssh")
        executable.write_text(_SSH)
        executable.chmod(0o700)
        self.variables = {
            "ansible_ssh_executable": str(executable),
            "ansible_ssh_transfer_method": "piped",
            "ansible_user": "root",
        }
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(f"{executable}.socket")
        self._listener.listen(64)
        threading.Thread(target=self._accept, daemon=True).start()
        replace_ssh_client(monkeypatch, self)

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(target=self._serve_ansible, args=(connection,), daemon=True).start()

    def _serve_ansible(self, connection):
        with connection, contextlib.suppress(OSError):
            message, files, _, _ = socket.recv_fds(connection, 1 << 16, 3)
            command = _Command(self, *message.decode().split("\0"), files)
            for file in files:
                os.close(file)
            connection.sendall(bytes([command.wait(None)]))

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._directory.cleanup()
