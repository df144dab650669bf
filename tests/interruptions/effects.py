"""Names each write of a run, and kills the run or fails the write at a chosen one."""

from __future__ import annotations

import collections
import contextlib
import json
import os
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple


class Interruption(NamedTuple):
    """`point` is a write's description with its occurrence, such as `api PATCH /api/v1/nodes/w1 #2`.

    A number alone would not identify a write, because threads change their order. The `mode` is `before` or
    `after` to kill the run, or `fail`.
    """

    point: str
    mode: str


class Write:
    """A write in progress. It `fails` if the caller has to report an error instead of making it."""

    def __init__(self, *, fails: bool) -> None:
        self.fails = fails
        self.has_effect = True


class Effects:
    """Appends each write that had an effect to the file `log`."""

    def __init__(self, log: Path, interruption: Interruption | None) -> None:
        self._interruption = interruption or Interruption("", "")
        self._log = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self._counts = collections.Counter[str]()
        self.lock = threading.RLock()
        """Held while a machine runs a command, which it finishes even if the admin host dies."""

    @contextlib.contextmanager
    def write(self, description: str) -> Iterator[Write]:
        """Surround one write."""
        with self.lock:
            self._counts[description] += 1
            point = f"{description} #{self._counts[description]}"
        mode = self._interruption.mode if point == self._interruption.point else ""
        if mode:
            self._record(interrupted=point)
        if mode == "before":
            self._kill()
        write = Write(fails=mode == "fail")
        try:
            yield write
        finally:
            if write.has_effect and not write.fails:
                self._record(point=point)
            if mode == "after":
                self._kill()

    def _record(self, **entry: str) -> None:
        os.write(self._log, f"{json.dumps(entry)}\n".encode())

    def _kill(self) -> None:
        with self.lock:
            os.kill(os.getpid(), signal.SIGKILL)


def read_log(log: Path) -> tuple[list[str], bool]:
    """Return the writes that had an effect, and whether the run reached its interruption."""
    entries = [json.loads(line) for line in log.read_text().splitlines()]
    return [entry["point"] for entry in entries if "point" in entry], any(
        "interrupted" in entry for entry in entries
    )
