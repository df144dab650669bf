"""Lets worker processes share one concurrency limit.

A client's connection stays on one worker, so that worker may use all of a limit that the others leave free.
Each worker is also guaranteed an equal share, which means that it never waits for another process. The total
can therefore exceed the limit, by less than a factor of two, until borrowed seats are returned.

The counters are in shared memory. Each has one writer, so there are no locks.
"""

import mmap
import zlib
from typing import Final

#: Limits whose names hash to the same slot borrow less than they could.
_SLOTS: Final = 4096


class Usage:
    """How much of one limit each worker is using."""

    def __init__(self, counters: memoryview, worker: int) -> None:
        self._usage_counters = counters
        self._worker_index = worker

    def add(self, amount: int) -> None:
        self._usage_counters[self._worker_index] += amount

    def available_capacity(self, limit: int) -> int:
        """The part of ``limit`` that this worker may use now."""
        counters = self._usage_counters
        return max(limit - sum(counters) + counters[self._worker_index], -(-limit // len(counters)))


class Table:
    """The counters in shared memory. Create it before the workers are forked."""

    def __init__(self, workers: int) -> None:
        self._worker_count = workers
        self._usage_counters = memoryview(mmap.mmap(-1, _SLOTS * workers * 4)).cast("i")

    def get_usage(self, worker: int, name: str) -> Usage:
        start = zlib.crc32(name.encode()) % _SLOTS * self._worker_count
        return Usage(self._usage_counters[start : start + self._worker_count], worker)
