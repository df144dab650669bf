"""Lets worker processes share one concurrency limit.

A client's connection stays on one worker, so that worker may use all of a limit that the others leave free.
Each worker is also guaranteed an equal share, which means that it never waits for another process. The total
can therefore exceed the limit, by less than a factor of two, until borrowed seats are returned.

The counters are in shared memory. Each has one writer, so there are no locks.
"""

from __future__ import annotations

import mmap
import zlib
from typing import Final

#: Limits whose names hash to the same slot borrow less than they could.
_SLOTS: Final = 4096


class Usage:
    """How much of one limit each worker is using."""

    def __init__(self, counters: memoryview, worker: int) -> None:
        self._counters = counters
        self._worker = worker

    def add(self, amount: int) -> None:
        self._counters[self._worker] += amount

    def available(self, limit: int) -> int:
        """The part of ``limit`` that this worker may use now."""
        counters = self._counters
        return max(limit - sum(counters) + counters[self._worker], -(-limit // len(counters)))


class Table:
    """The counters in shared memory. Create it before the workers are forked."""

    def __init__(self, workers: int) -> None:
        self._workers = workers
        self._counters = memoryview(mmap.mmap(-1, _SLOTS * workers * 4)).cast("i")

    def usage(self, worker: int, name: str) -> Usage:
        start = zlib.crc32(name.encode()) % _SLOTS * self._workers
        return Usage(self._counters[start : start + self._workers], worker)
