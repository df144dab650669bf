"""Starts ssh and local commands so that none outlives this process, even if it gets SIGKILL.

Each child has its own session: it cannot prompt on the terminal, and Ctrl-C leaves it running until the
cluster lock has been released over it. One supervisor process stops all that are left when we exit.
"""

import atexit
import contextlib
import os
import re
import resource
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

_STOP_SECONDS = 2.0
_OPEN_FILES = 8192
# Each line adds a process group, or removes it if the number is negative. Only we hold the pipe open.
_SUPERVISOR = """
import os, sys
groups = set()
for number in map(int, sys.stdin):
    groups.add(number) if number > 0 else groups.discard(-number)
for group in groups:
    try:
        os.killpg(group, 9)
    except OSError:
        pass
import shutil
shutil.rmtree(sys.argv[1], ignore_errors=True)
"""


def socket_root() -> str:
    """Return the temporary directory, or /tmp if sockets would have too long or unusual a name in it.

    A socket's path may have 103 bytes on macOS. Ours add up to 88: the directories, a hash and ssh's suffix.
    """
    directory = tempfile.gettempdir()
    return directory if re.fullmatch(r"[\w/.-]{1,15}", directory, re.ASCII) else "/tmp"


class _Supervisor:
    def __init__(self) -> None:
        # Each running command takes up to four file descriptors, and macOS allows 256 by default.
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if 0 <= soft < _OPEN_FILES:
            resource.setrlimit(
                resource.RLIMIT_NOFILE, (hard if 0 <= hard < _OPEN_FILES else _OPEN_FILES, hard)
            )
        self.directory = Path(tempfile.mkdtemp(prefix="kubeforge-ssh-", dir=socket_root()))
        self.children: set[subprocess.Popen[bytes]] = set()
        self.process = subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _SUPERVISOR, str(self.directory)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            cwd="/",
            start_new_session=True,
        )
        atexit.register(self._shut_down)

    def report(self, number: int) -> None:
        assert self.process.stdin
        with contextlib.suppress(BrokenPipeError, ValueError):  # We are exiting, or it was killed.
            self.process.stdin.write(b"%d\n" % number)

    def _shut_down(self) -> None:
        children = list(self.children)
        for child in children:
            _signal_group(child, signal.SIGTERM)
        for child in children:
            stop(child)
        with contextlib.suppress(subprocess.TimeoutExpired):  # A forked child may hold the pipe open.
            self.process.communicate(timeout=_STOP_SECONDS)


_lock = threading.Lock()
_supervisor_by_pid: dict[int, _Supervisor] = {}


def _supervisor() -> _Supervisor:
    with _lock:
        if os.getpid() not in _supervisor_by_pid:
            _supervisor_by_pid[os.getpid()] = _Supervisor()
        return _supervisor_by_pid[os.getpid()]


def private_directory() -> Path:
    """Return a directory for sockets that only this user can enter, and that is deleted when we exit."""
    supervisor = _supervisor()
    if not supervisor.directory.exists():  # Old directories in /tmp are cleaned up under `kubeforge watch`.
        supervisor.directory.mkdir(mode=0o700, exist_ok=True)
    status = supervisor.directory.lstat()
    if status.st_uid != os.geteuid():
        raise PermissionError(f"{supervisor.directory} belongs to another user")
    return supervisor.directory


def start(
    command: Sequence[str],
    *,
    stdin: int = subprocess.DEVNULL,
    stdout: int = subprocess.DEVNULL,
    stderr: int | IO[bytes] = subprocess.DEVNULL,
    environment: Mapping[str, str] | None = None,
    directory: str | None = None,
) -> subprocess.Popen[bytes]:
    """Start a child, which the caller must pass to `stop`.

    Raises: OSError.
    """
    supervisor = _supervisor()
    child = subprocess.Popen(
        command,
        stdin=stdin,
        stdout=stdout,
        stderr=stderr,
        env=environment,
        cwd=directory,
        start_new_session=True,
    )
    supervisor.report(child.pid)
    supervisor.children.add(child)
    return child


def stop(child: subprocess.Popen[bytes]) -> None:
    """Stop a child that is still running, together with its own children, such as a ProxyCommand."""
    for signal_number in (signal.SIGTERM, signal.SIGKILL):
        _signal_group(child, signal_number)
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(_STOP_SECONDS)
            break
    supervisor = _supervisor()
    supervisor.report(-child.pid)
    supervisor.children.discard(child)


def _signal_group(child: subprocess.Popen[bytes], signal_number: int) -> None:
    # Once the child has been reaped, its number may belong to another process.
    if child.returncode is None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(child.pid, signal_number)
