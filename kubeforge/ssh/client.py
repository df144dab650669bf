"""Connects with paramiko, using the inventory, the SSH agent, key files and ~/.ssh/config."""

from __future__ import annotations

import contextlib
import logging
import shlex
import socket
from collections.abc import Iterator
from pathlib import Path

import msgspec
import paramiko
from paramiko import ssh_exception

from kubeforge.config import families
from kubeforge.inventory import connection, model
from kubeforge.ssh import framing, host_keys
from kubeforge.ssh import private_key_checks as private_keys

# paramiko's threads log tracebacks for errors that we report ourselves.
logging.getLogger("paramiko").addHandler(logging.NullHandler())
logging.getLogger("paramiko").propagate = False

TIMEOUT = 10.0
"""Seconds for the TCP connection. A machine that has accepted it gets longer, because it may be slow."""
SCRIPT_TIMEOUT_SECONDS = 120.0


class Unreachable(Exception):
    """A machine is unreachable or rejects the login. `hint` says what to do."""

    def __init__(self, machine: str, cause: str, hint: str) -> None:
        super().__init__(f"{machine}: {cause}")
        self.machine = machine
        self.cause = cause
        self.hint = hint


class Output(msgspec.Struct, frozen=True):
    """A command's exit code and output."""

    code: int
    stdout: str
    stderr: str


@contextlib.contextmanager
def connect(machine: model.Machine, known_hosts: Path) -> Iterator[paramiko.SSHClient]:
    """Open a connection to `machine`.

    Raises: Unreachable.
    """
    if machine.ssh_key and (key_problem := private_keys.find_key_file_problem(machine.ssh_key)):
        raise Unreachable(machine.name, *key_problem)
    client = paramiko.SSHClient()
    try:
        host, port, user, keys, channel = _connection_parameters(machine)
    except (OSError, UnicodeDecodeError, ValueError, paramiko.SSHException) as error:
        raise Unreachable(
            machine.name,
            f"its SSH settings cannot be read: {str(error) or type(error).__name__}",
            "check ~/.ssh/config and the machine's ansible_ssh variables",
        ) from error
    host_keys.configure_host_key_checking(client, known_hosts, host, port)
    password = machine.variables.get("ansible_password")
    passphrase = machine.variables.get("ansible_ssh_private_key_passphrase")
    try:
        client.connect(
            host,
            port=port,
            username=user,
            key_filename=keys or None,
            password=str(password) if password else None,
            passphrase=str(passphrase) if passphrase else None,
            sock=channel,
            timeout=TIMEOUT,
            banner_timeout=3 * TIMEOUT,
            auth_timeout=6 * TIMEOUT,
        )
        yield client
    except paramiko.BadHostKeyException as error:
        raise Unreachable(
            machine.name,
            f"its SSH host key has changed ({error.key.get_name()})",
            f"if the machine was reinstalled, remove its line from {known_hosts}",
        ) from error
    except paramiko.PasswordRequiredException as error:
        raise Unreachable(
            machine.name,
            "the private key has a passphrase",
            "load the key into the SSH agent: ssh-add",
        ) from error
    except paramiko.AuthenticationException as error:
        raise Unreachable(
            machine.name,
            f"SSH authentication as {user}@{host} failed: no key or password was accepted",
            "set ansible_user and ansible_ssh_private_key_file, or load the key into the SSH agent",
        ) from error
    except (OSError, paramiko.SSHException, EOFError) as error:
        if is_local_error(client, error):
            raise
        reason = str(error) or type(error).__name__
        if isinstance(error, ssh_exception.NoValidConnectionsError):
            # The error's message is generic. The causes are stored for each address.
            reason = ", ".join(
                {str(getattr(error, "strerror", None) or error) for error in error.errors.values()}
            )
        if isinstance(error, (socket.timeout, TimeoutError)):
            reason = f"no response within {TIMEOUT:.0f} s"
        raise Unreachable(
            machine.name,
            f"cannot be reached by SSH at {families.bracket_ipv6(host)}:{port}: {reason}",
            (
                "check that the machine is running, that ansible_host and ansible_port are correct, "
                "and that no firewall blocks it"
            ),
        ) from error
    finally:
        client.close()


def is_local_error(client: paramiko.SSHClient, error: Exception) -> bool:
    """Return whether an error comes from this computer, such as a full disk, and not from the connection.

    paramiko's own errors have no errno, and an error of its socket closes the transport.
    """
    transport = client.get_transport()
    is_connected = transport is not None and transport.is_authenticated()
    return is_connected and isinstance(error, OSError) and error.errno is not None


def run(client: paramiko.SSHClient, command: str, stdin: str = "", timeout: float = 120.0) -> Output:
    """Run one command; `timeout` limits each wait for output.

    What the login shell prints is not part of the output.

    Raises: OSError, EOFError, paramiko.SSHException.
    """
    remote_command = framing.Command(client, command, timeout)
    remote_command.send(stdin, last=True)
    output = remote_command.stdout.read().decode(errors="replace")
    code, problems = remote_command.wait_for_exit()
    return Output(code, output, problems)


def run_as_root(
    client: paramiko.SSHClient,
    machine: model.Machine,
    script: str,
    stdin: str = "",
    *,
    timeout: float = SCRIPT_TIMEOUT_SECONDS,
) -> str:
    """Run a script as root and return what it prints.

    Raises: Unreachable.
    """
    command, password = connection.wrap_as_root(machine, f"sh -c {shlex.quote(script)}")
    try:
        output = run(client, command, password + stdin, timeout=timeout)
    except (OSError, EOFError, paramiko.SSHException) as error:
        raise Unreachable(
            machine.name, f"the connection broke: {str(error) or type(error).__name__}", "try again"
        ) from error
    if output.code:
        lines = (output.stderr or output.stdout).strip().splitlines() or [f"exit code {output.code}"]
        raise Unreachable(
            machine.name, f"as root: {lines[-1]}", "use ansible_user: root or allow passwordless sudo"
        )
    return output.stdout


def _connection_parameters(
    machine: model.Machine,
) -> tuple[str, int, str, list[str], paramiko.ProxyCommand | None]:
    """Return host, port, user, key files and proxy. The inventory overrides ~/.ssh/config."""
    config = paramiko.SSHConfig()
    file = Path("~/.ssh/config").expanduser()
    if file.exists():
        with file.open() as lines:
            config.parse(lines)
    host_config = config.lookup(machine.ssh_host)
    host = host_config.get("hostname", machine.ssh_host)
    user = str(machine.variables.get("ansible_user") or host_config.get("user") or "root")
    port = int(machine.variables.get("ansible_port") or host_config.get("port") or 22)
    keys = [str(machine.ssh_key)] if machine.ssh_key else list(host_config.get("identityfile", []))
    if machine.ssh_key and private_keys.is_public_key(machine.ssh_key.read_bytes()):
        keys = []
    command = connection.proxy_command(machine) or host_config.get("proxycommand")
    if command is None and (hops := host_config.get("proxyjump")):
        command = (
            connection.jump_to_proxy_command(hops, f"{families.bracket_ipv6(host)}:{port}")
            if hops != "none"
            else None
        )
    try:
        channel = paramiko.ProxyCommand(command) if command and command != "none" else None
    except FileNotFoundError as error:
        raise Unreachable(
            machine.name,
            f"its SSH proxy command needs {error.filename}, which is not installed on this computer",
            f"install {error.filename}",
        ) from error
    return host, port, user, keys, channel
