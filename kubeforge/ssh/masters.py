"""Logs in with OpenSSH, and keeps each connection for the next stage of the same command.

A master is an ssh process that has logged in. Commands run through its control socket, so a run logs in to a
machine once. A master has one borrower at a time, which keeps us below the server's MaxSessions. The main
run of Ansible borrows them too. Other runs have their own masters, which outlive the command.
"""

import contextlib
import hashlib
import itertools
import os
import shutil
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import msgspec
import paramiko

from kubeforge.inventory import connection, model, ssh_config, ssh_options
from kubeforge.ssh import jump_hosts, key_exchange, login_errors, processes, sessions, trust

IDLE_SECONDS = 60.0
_MAX_IDLE_MASTERS = 512
"""Each one takes about 2 MB on this computer."""
_PROBE_SECONDS = 3.0
_AUTHENTICATION_SECONDS = 60.0
_SESSION_SECONDS = 60.0
_ASKPASS = Path(__file__).with_name("askpass.sh")
_socket_numbers = itertools.count()


class _Login(msgspec.Struct, frozen=True):
    """Everything that decides a login. Only equal logins share a master."""

    command: tuple[str, ...]
    host: str
    known_hosts: Path
    password: str
    passphrase: str
    agent: str


class Master:
    """An ssh process with its control socket."""

    def __init__(
        self, login: _Login, defaults: Sequence[str], environment: dict[str, str], checks: Sequence[str]
    ) -> None:
        """`checks` override the user's options, which override `defaults`."""
        self.login = login
        self.idle_since = 0.0
        self._pinned_size, self._pinned_digest = 0, b""
        self.socket = processes.private_directory() / str(next(_socket_numbers))
        self._log = self.socket.with_suffix(".log")
        program, *options = login.command
        command = [program, "-N", "-o", "ControlMaster=yes", "-o", "ControlPersist=no", *checks, *options]
        command += [*defaults, "-S", str(self.socket), "--", login.host]  # Of several -S, the last counts.
        with self._log.open("ab") as log:
            self._process = processes.start(command, stderr=log, environment=environment)

    def wait_for_login(self, seconds: float) -> str:
        """Return an empty string once ssh has logged in, or else its messages."""
        started_at = time.monotonic()
        while not self.socket.exists():
            elapsed = time.monotonic() - started_at
            if self._process.poll() is not None or elapsed > seconds:
                messages = self._log.read_text(errors="replace").strip()
                if self._process.returncode is None:
                    return f"{messages}\nthe login did not finish within {seconds:.0f} s"
                return messages or f"ssh exited with code {self._process.returncode}"
            time.sleep(min(0.005 + elapsed / 20, 0.1))
        return ""

    def open_session(
        self, command: str, files: Sequence[int], timeout: float = _SESSION_SECONDS, *, terminal: bool = False
    ) -> sessions.Session:
        """Start a command. Raises: TimeoutError, paramiko.SSHException."""
        try:
            return sessions.Session(self.socket, command, files, timeout, terminal=terminal)
        except sessions.Refused:
            # sshd counts a closed session against MaxSessions until it has handled all packets that it read
            # together with the close. It has done so before it reads a second request.
            return sessions.Session(self.socket, command, files, timeout, terminal=terminal)

    def remember_host_keys(self, known_hosts: Path) -> None:
        content = _read_host_keys(known_hosts)
        self._pinned_size, self._pinned_digest = len(content), hashlib.sha256(content).digest()

    def is_usable(self, known_hosts: Path) -> bool:
        """Return whether the machine still responds, and no host key was edited since the login."""
        digest = hashlib.sha256(_read_host_keys(known_hosts)[: self._pinned_size]).digest()
        if digest != self._pinned_digest or self._process.poll() is not None:
            return False
        try:
            with (
                open(os.devnull, "r+b") as null,
                contextlib.closing(self.open_session("exit", [null.fileno()] * 3, _PROBE_SECONDS)) as probe,
            ):
                return probe.wait(_PROBE_SECONDS) not in (None, sessions.SSH_FAILED)
        except TimeoutError, paramiko.SSHException:
            return False

    def close(self) -> None:
        processes.stop(self._process)
        self.socket.unlink(missing_ok=True)
        self._log.unlink(missing_ok=True)


def _read_host_keys(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError:
        return b""


class _Pool:
    """The idle masters, oldest first. A thread closes them when they have been idle for too long."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._masters: list[Master] = []
        self._is_expiring = False
        self.keepers: set[object] = set()

    def take(self, login: _Login) -> Master | None:
        with self._lock:
            master = next((master for master in reversed(self._masters) if master.login == login), None)
            if master:
                self._masters.remove(master)
            return master

    def put(self, master: Master) -> None:
        with self._lock:
            if len(self._masters) < _MAX_IDLE_MASTERS:
                master.idle_since = time.monotonic()
                self._masters.append(master)
                if not self._is_expiring:
                    self._is_expiring = True
                    threading.Thread(target=self._expire, name="idle SSH connections", daemon=True).start()
                return
        master.close()

    def close_idle(self, seconds: float) -> None:
        with self._lock:
            limit = time.monotonic() - seconds
            expired = [master for master in self._masters if master.idle_since <= limit]
            del self._masters[: len(expired)]
        for master in expired:
            master.close()

    def _expire(self) -> None:
        while True:
            threading.Event().wait(IDLE_SECONDS / 4)
            if not self.keepers:
                self.close_idle(IDLE_SECONDS)
            with self._lock:
                if not self._masters:
                    self._is_expiring = False
                    return


_pool = _Pool()


def close_idle() -> None:
    """Close the connections that nobody is using."""
    _pool.close_idle(0)


@contextlib.contextmanager
def keep_idle() -> Iterator[None]:
    """Let no idle connection expire during the block, as while its machine waits for its turn."""
    _pool.keepers.add(keeper := object())
    try:
        yield
    finally:
        _pool.keepers.remove(keeper)


@contextlib.contextmanager
def borrow(machine: model.Machine, known_hosts: Path, timeout: float) -> Iterator[Master]:
    """Yield a master that has just heard from `machine`. `timeout` is for the TCP connection, in seconds.

    Raises: login_errors.LoginFailed.
    """
    try:
        login = _describe_login(machine, known_hosts)
        master = _reuse(login, known_hosts) or _log_in(machine, login, known_hosts, timeout)
    except (OSError, ValueError) as error:
        program = connection.proxy_command(machine).partition(" ")[0] if isinstance(error, OSError) else ""
        if program not in ("", "ssh") and not shutil.which(program):
            raise login_errors.missing_proxy_program(program) from error
        raise login_errors.explain_start_failure(error) from error
    try:
        yield master
    except BaseException:
        master.close()
        raise
    _pool.put(master)


@contextlib.contextmanager
def lend_idle(machines: Iterable[model.Machine], known_hosts: Path) -> Iterator[dict[str, Path]]:
    """Yield the control sockets of those machines that have an idle master, for other ssh processes."""
    sockets = {}
    with contextlib.ExitStack() as stack:
        for machine in machines:
            if not machine.is_admin_host and (master := _pool.take(_describe_login(machine, known_hosts))):
                stack.callback(_pool.put, master)
                sockets[machine.name] = master.socket
        yield sockets


def _reuse(login: _Login, known_hosts: Path) -> Master | None:
    master = _pool.take(login)
    if master is None or master.is_usable(known_hosts):
        return master
    master.close()
    return None


def _describe_login(machine: model.Machine, known_hosts: Path) -> _Login:
    password = str(machine.variables.get("ansible_password") or "")
    options = list(ssh_options.NON_INTERACTIVE_ARGS)
    settings = ["NumberOfPasswordPrompts=1", "ConnectionAttempts=1"]
    settings += ["LogLevel=INFO", "BatchMode=no"]  # Errors are explained from ssh's messages and prompts.
    if not password:
        # ssh would send an empty password, which counts as a failed attempt.
        settings += ["PasswordAuthentication=no", "KbdInteractiveAuthentication=no"]
    options += [argument for setting in settings for argument in ("-o", setting)]
    user = machine.variables.get("ansible_user") or ssh_config.configured_user(machine) or "root"
    return _Login(
        command=tuple(connection.ssh_command(machine, "-l", str(user), *options)),
        host=machine.ssh_host,
        known_hosts=known_hosts,
        password=password,
        passphrase=str(machine.variables.get("ansible_ssh_private_key_passphrase") or ""),
        agent=os.environ.get("SSH_AUTH_SOCK", ""),
    )


def _log_in(machine: model.Machine, login: _Login, known_hosts: Path, timeout: float) -> Master:
    known_hosts.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    if not known_hosts.exists():
        known_hosts.touch(mode=0o600)
    environment = _askpass_environment(login) | jump_hosts.ssh_environment()
    defaults = ["-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=12"]
    defaults += key_exchange.options(machine, login.command, login.host)
    checks = trust.options(machine, known_hosts)
    # A machine that has accepted the connection gets longer, because it may be slow.
    for seconds in (timeout, 3 * timeout):
        master = Master(login, [*defaults, "-o", f"ConnectTimeout={seconds:.0f}"], environment, checks)
        try:
            messages = master.wait_for_login(seconds + _AUTHENTICATION_SECONDS)
        except BaseException:
            master.close()
            raise
        if not messages:
            with contextlib.suppress(OSError):  # Like ssh, go on if the state is read-only.
                trust.pin_after_login(machine, known_hosts)
            master.remember_host_keys(known_hosts)
            return master
        master.close()
        if "timed out during banner exchange" not in messages:
            break
    settings = ssh_config.query(login.command, login.host)
    raise login_errors.explain(messages, settings, known_hosts, seconds)


def _askpass_environment(login: _Login) -> dict[str, str]:
    """Return the environment in which `askpass.sh` answers ssh's prompts."""
    settings = ssh_config.query(login.command, login.host) if login.password else {}
    host = settings.get("hostkeyalias") or settings.get("hostname")
    return {
        **os.environ,
        "SSH_ASKPASS": str(_ASKPASS),
        "SSH_ASKPASS_REQUIRE": "force",
        "KUBEFORGE_SSH_USER_ASKPASS": os.environ.get("SSH_ASKPASS", ""),
        "KUBEFORGE_SSH_LOGIN": f"{settings.get('user')}@{host}",
        "KUBEFORGE_SSH_PASSWORD": login.password,
        "KUBEFORGE_SSH_PASSPHRASE": login.passphrase,
    }
