"""A clock for the installer on which waits take no real time."""

import asyncio
import threading

from kubeforge import waiting


class VirtualClock(waiting.Clock):
    """Advances only when someone sleeps. Use `monkeypatch.setattr(waiting, "clock", VirtualClock())`."""

    def __init__(self) -> None:
        self._seconds = 0.0
        self._lock = threading.Lock()

    def now(self) -> float:
        return self._seconds

    def sleep_sync(self, seconds: float) -> None:
        with self._lock:
            self._seconds += max(seconds, 1e-6)

    async def sleep(self, seconds: float) -> None:
        self.sleep_sync(seconds)
        await asyncio.sleep(0)
