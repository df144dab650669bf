"""Runs a command and then stops every process that it left behind."""

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from typing import Any


def run(command: Sequence[str], *, timeout: float, **options: Any) -> subprocess.CompletedProcess[str]:
    """Like ``subprocess.run`` with captured text output, in a new session that is emptied afterwards.

    A process group would not do: envtest starts each server in a group of its own.
    """
    # Files, because a leftover process would keep a pipe open.
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
        with subprocess.Popen(
            command, stdout=output, stderr=errors, start_new_session=True, **options
        ) as leader:
            try:
                leader.wait(timeout)
            finally:
                _kill_session(leader.pid)
        output.seek(0)
        errors.seek(0)
        return subprocess.CompletedProcess(command, leader.returncode, output.read(), errors.read())


def _kill_session(session: int) -> None:
    for process in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        with contextlib.suppress(ProcessLookupError):
            if os.getsid(process) == session:
                os.kill(process, signal.SIGKILL)
