"""Forks the processes of a case. They inherit all imports, so they start in milliseconds."""

import ctypes
import gc
import os
import signal
import sys
import traceback
import warnings
from collections.abc import Callable
from pathlib import Path

from tests.support import machine_python

HARNESS_ERROR = 99
LIBC = ctypes.CDLL(None, use_errno=True)
_SET_PARENT_DEATH_SIGNAL = 1


def _allow_only_loopback(event: str, arguments: tuple) -> None:
    if event in ("socket.connect", "socket.getaddrinfo"):
        address = arguments[1] if event == "socket.connect" else arguments
        if isinstance(address, tuple) and address[0] not in ("127.0.0.1", "::1", "localhost"):
            raise AssertionError(f"the test must not connect to {address[0]}")


def start(main: Callable[[], int], output: Path) -> int:
    """Run `main` in a child that dies with this process, and return its PID."""
    sys.stdout.flush()
    sys.stderr.flush()
    with warnings.catch_warnings():
        # A worker of pytest-xdist has a thread that reads from its controller. No child uses that connection.
        warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)
        pid = os.fork()
    if pid:
        return pid
    code = HARNESS_ERROR
    try:
        LIBC.prctl(_SET_PARENT_DEATH_SIGNAL, signal.SIGKILL)
        log = os.open(output, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(log, 1)
        os.dup2(log, 2)
        sys.stdin, sys.stdout, sys.stderr = os.fdopen(0), os.fdopen(1, "w", 1), os.fdopen(2, "w", 1)
        gc.disable()  # The process is short-lived, and a collection would copy the parent's memory.
        warnings.simplefilter("ignore")
        machine_python.add_missing_functions()
        sys.addaudithook(_allow_only_loopback)
        code = main()
    except BaseException:
        traceback.print_exc(limit=-6)
    finally:
        os._exit(code)


def wait(pid: int) -> int:
    """Return a child's exit code, which is negative for a signal."""
    try:
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    except BaseException:
        kill(pid)
        raise


def kill(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)
