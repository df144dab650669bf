"""Runs commands on machines. OpenSSH logs in, so that it works wherever `ssh` and Ansible do."""

import contextlib
import functools
import logging
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec
import paramiko

from kubeforge.inventory import model
from kubeforge.ssh import framing, limits, login_errors, masters, paramiko_login, process_client, shell
from kubeforge.ssh import private_key_checks as private_keys

# paramiko's threads log tracebacks for errors that we report ourselves.
logging.getLogger("paramiko").addHandler(logging.NullHandler())
logging.getLogger("paramiko").propagate = False

TIMEOUT = 10.0
"""Seconds for the TCP connection. A machine that has accepted it gets longer, because it may be slow."""
SCRIPT_TIMEOUT_SECONDS = 120.0
SUDO_HINT = "add -K to enter the sudo password, use ansible_user: root, or allow passwordless sudo"
_SUDO_FAILURE = re.compile(
    r"^sudo(-rs)?: (?!unable to resolve host)|sudo: (command )?not found|not in the sudoers"
    r"|^Sorry, (try again|user )|is not allowed to (run sudo|execute)"
)


class Unreachable(Exception):
    """A machine is unreachable or rejects the login. `hint` says what to do."""

    def __init__(self, machine: str, cause: str, hint: str) -> None:
        super().__init__(f"{machine}: {cause}")
        self.machine = machine
        self.cause = cause
        self.hint = hint


class ScriptFailed(Unreachable):
    """The machine was reached, but a script failed there. Most callers report both cases alike."""


class Output(msgspec.Struct, frozen=True):
    """A command's exit code and output."""

    code: int
    stdout: str
    stderr: str


@contextlib.contextmanager
def connect(machine: model.Machine, known_hosts: Path) -> Iterator[paramiko.SSHClient]:
    """Open a connection to `machine`, or reuse an idle one. Commands for the admin host run without SSH.

    Raises: Unreachable.
    """
    with contextlib.ExitStack() as stack:
        client: process_client.ProcessClient
        if machine.is_admin_host:
            client = process_client.LocalClient()
        else:
            client = _open_ssh_client(stack, machine, known_hosts)
        stack.callback(client.close)
        try:
            yield client
        except (OSError, paramiko.SSHException, EOFError) as error:
            if is_local_error(client, error):
                raise
            reason = str(error) or type(error).__name__
            raise Unreachable(machine.name, f"the connection broke: {reason}", "try again") from error


def _open_ssh_client(
    stack: contextlib.ExitStack, machine: model.Machine, known_hosts: Path
) -> process_client.ProcessClient:
    if machine.ssh_key and (key_problem := private_keys.find_key_file_problem(machine.ssh_key)):
        raise Unreachable(machine.name, *key_problem)
    try:
        master = stack.enter_context(masters.borrow(machine, known_hosts, _timeout(machine)))
    except login_errors.LoginFailed as error:
        raise Unreachable(machine.name, error.cause, error.hint) from error
    log_in = functools.partial(
        paramiko_login.log_in, machine=machine, known_hosts=known_hosts, timeout=TIMEOUT
    )
    return process_client.OpenSshClient(master, log_in)


def _timeout(machine: model.Machine) -> float:
    value = str(machine.variables.get("ansible_ssh_timeout"))
    return float(value) if value.isdecimal() and int(value) else TIMEOUT


def is_local_error(client: paramiko.SSHClient, error: Exception) -> bool:
    """Return whether an error comes from this computer, such as a full disk, and not from the connection.

    paramiko's own errors have no errno, and an error of its socket closes the transport.
    """
    if isinstance(client, process_client.ProcessClient):
        return isinstance(error, OSError) and error.errno is not None  # Its own errors have none either.
    transport = client.get_transport()
    is_connected = transport is not None and transport.is_authenticated()
    return is_connected and isinstance(error, OSError) and error.errno is not None


def run(client: paramiko.SSHClient, command: shell.Script, stdin: str = "", timeout: float = 120.0) -> Output:
    """Run one command; `timeout` limits each wait for output, and `limits` has the totals.

    What the login shell prints is not part of the output.

    Raises: OSError, EOFError, paramiko.SSHException.
    """
    remote_command = framing.Command(client, command, timeout)
    remote_command.limit(timeout and limits.WAITS_PER_COMMAND * timeout, limits.MAX_OUTPUT_BYTES)
    remote_command.send(stdin, last=True)
    output = remote_command.stdout.read().decode(errors="replace")
    code, problems = remote_command.wait_for_exit()
    return Output(code, output, problems)


def run_as_root(
    client: paramiko.SSHClient,
    machine: model.Machine,
    script: shell.Script,
    stdin: str = "",
    *,
    timeout: float = SCRIPT_TIMEOUT_SECONDS,
) -> str:
    """Run a script as root and return what it prints.

    Raises: ScriptFailed, or Unreachable if the connection or sudo fails.
    """
    command, password = shell.wrap_as_root(machine, shell.with_path(script))
    try:
        output = run(client, command, password + stdin, timeout=timeout)
    except (OSError, EOFError, paramiko.SSHException) as error:
        raise Unreachable(
            machine.name, f"the connection broke: {str(error) or type(error).__name__}", "try again"
        ) from error
    if output.code:
        raise failure_as_root(machine.name, output.code, output.stderr.strip() or output.stdout)
    return output.stdout


def failure_as_root(machine: str, code: int, output: str) -> Unreachable:
    """Return the error for a non-zero exit `code`, which says whether sudo or the command failed."""
    lines = output.strip().splitlines() or [f"exit code {code}"]
    if any(map(_SUDO_FAILURE.search, lines)):
        return Unreachable(machine, f"as root: {lines[-1]}", SUDO_HINT)
    return ScriptFailed(
        machine, f"a command failed: {lines[-1]}", "correct that on the machine, and run the command again"
    )
