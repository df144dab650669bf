"""Measures the volumes of a disk without quotas, where only a walk through their files gives their usage."""

import asyncio
import threading
import time
from typing import Final

from control_plane.lib import tasks
from control_plane.lib.files import disk_usage

_WAIT_SECONDS: Final = 3.0
_REST_FACTOR: Final = 50
"""A result is reused for this many times as long as its walk took, so a volume costs 2 % of a CPU at most."""
_FORGET_SECONDS: Final = 3600.0


class Meter:
    """Walks one volume at a time, and only when it is asked."""

    def __init__(self) -> None:
        self._results: dict[str, tuple[disk_usage.DiskUsage, float]] = {}
        """By path, each with the time until which it is reused."""
        self._walks: dict[str, asyncio.Task[None]] = {}
        self._turn = asyncio.Lock()
        self._is_closed = threading.Event()

    async def usage(self, path: str) -> disk_usage.DiskUsage | None:
        """Returns the latest result, or None while a large volume is walked for the first time."""
        if path not in self._walks and (
            path not in self._results or self._results[path][1] <= time.monotonic()
        ):
            self._walks[path] = tasks.start_job("volume-usage", self._walk(path))
        if walk := self._walks.get(path):
            await asyncio.wait([walk], timeout=_WAIT_SECONDS)
        return self._results[path][0] if path in self._results else None

    async def close(self) -> None:
        self._is_closed.set()
        await tasks.stop(*self._walks.values())

    async def _walk(self, path: str) -> None:
        try:
            async with self._turn:
                started = time.monotonic()
                found = await asyncio.to_thread(disk_usage.directory_usage, path, self._is_closed.is_set)
            now = time.monotonic()
            for old in [key for key, (_, until) in self._results.items() if until < now - _FORGET_SECONDS]:
                del self._results[old]
            self._results[path] = found, now + _REST_FACTOR * (now - started)
        finally:
            del self._walks[path]
