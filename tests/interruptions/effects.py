"""Logs each write of a run, and kills the run or fails the write at the chosen points."""

import contextlib
import json
import os
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.interruptions import points


class Interruptions(NamedTuple):
    """The `mode` is `before` or `after` to kill the run at one of the `pending` points, or `fail`."""

    position: points.Position
    pending: set[str]
    mode: str


class Attempt:
    """A write in progress. It `fails` if the caller has to report an error instead of making it."""

    def __init__(self, *, fails: bool) -> None:
        self.fails = fails
        self.has_effect = True


class Effects:
    """Appends each write that had an effect, and each interruption, to the file `log`."""

    def __init__(self, log: Path, interruptions: Interruptions | None) -> None:
        self._position, self._pending, self._mode = interruptions or (points.Position(()), set(), "")
        self._log = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self.lock = threading.RLock()
        """Held while a machine runs a command, which it finishes even if the admin host dies."""

    @contextlib.contextmanager
    def write(self, description: str, milestone: str = "") -> Iterator[Attempt]:
        """Surround one write."""
        write = points.Write(description, milestone)
        with self.lock:
            attempt = Attempt(fails=self._mode != "after" and self._interrupt(self._position.upcoming(write)))
        try:
            yield attempt
        finally:
            if attempt.has_effect and not attempt.fails:
                with self.lock:
                    self._record(write=write)
                    point = self._position.advance(write)
                    if self._mode == "after":
                        self._interrupt(point)

    def _interrupt(self, point: str) -> bool:
        if point not in self._pending:
            return False
        self._pending.remove(point)
        self._record(interrupted=point)
        print(f"*** {self._mode}: {point}", flush=True)
        if self._mode != "fail":
            os.kill(os.getpid(), signal.SIGKILL)
        return True

    def _record(self, **entry: object) -> None:
        os.write(self._log, f"{json.dumps(entry)}\n".encode())


def read_log(log: Path) -> tuple[list[points.Write], list[str]]:
    """Return the writes that had an effect, and the points at which the run was interrupted."""
    entries = [json.loads(line) for line in log.read_text().splitlines()]
    return (
        [points.Write(*entry["write"]) for entry in entries if "write" in entry],
        [entry["interrupted"] for entry in entries if "interrupted" in entry],
    )
