"""Imports one of our programs once, and forks a process that runs it for each request of a test.

`forked_programs.py` starts it. Usage: fork_server.py SOCKET_DESCRIPTOR PROGRAM_AS_JSON
"""

import ctypes
import gc
import importlib
import json
import os
import signal
import socket
import sys
import time
from collections.abc import Callable

from tests.support import short_periods

#: The programs that can be forked, and the large modules that each imports only once it runs.
PROGRAMS = {
    "control_plane.apiserver": (),
    "control_plane.controller_manager": (),
    "control_plane.dev": ("control_plane.scheduler.scheduler",),
    "control_plane.scheduler": ("control_plane.scheduler.scheduler",),
}
MAX_MESSAGE_BYTES = 1 << 17
_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None, use_errno=True)


def prctl(option: int, value: int) -> None:
    if _libc.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), "prctl")


def _load(module: str, periods: str, script: str, imports_from_cwd: bool) -> Callable[[], int | None]:
    """Imports what the real command would, and returns the program's main function."""
    gc.disable()
    if imports_from_cwd:
        sys.path.insert(0, os.getcwd())
    if script:
        importlib.import_module("control_plane.programs")._skip_unused_imports()
    short_periods.replace_constants(json.loads(periods))
    entry_point = importlib.import_module(f"{module}.__main__")
    for name in PROGRAMS[module]:
        importlib.import_module(name)
    sys.argv[0] = script or entry_point.__file__
    gc.freeze()
    gc.enable()
    return entry_point.main


def _fork_child_of(owner: int) -> bool:
    """Forks twice, so that ``owner`` adopts the new process. Returns true only in that process."""
    if intermediate := os.fork():
        os.waitpid(intermediate, 0)
        return False
    intermediate = os.getpid()
    if os.fork():
        os._exit(0)
    while os.getppid() == intermediate:
        time.sleep(0.001)
    prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != owner:
        os._exit(1)
    return True


def _serve(connection: socket.socket) -> None:
    """Returns in each forked process, which then has the arguments and the streams of its request."""
    owner = os.getppid()
    connection.send(b"ready")
    while True:
        message, streams, _, _ = socket.recv_fds(connection, MAX_MESSAGE_BYTES, 3)
        if not message:
            os._exit(0)
        if is_program := _fork_child_of(owner):
            for number, stream in enumerate(streams):
                os.dup2(stream, number)
        for stream in streams:
            os.close(stream)
        if is_program:
            sys.argv[1:], starts_session = json.loads(message)
            if starts_session:
                os.setsid()
            connection.send(b"%d" % os.getpid())
            return


if __name__ == "__main__":
    with socket.socket(fileno=int(sys.argv[1])) as connection:
        main = _load(*json.loads(sys.argv[2]))
        _serve(connection)
    sys.exit(main())
