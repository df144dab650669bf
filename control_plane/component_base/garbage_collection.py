"""Keeps the pauses of Python's garbage collector short, however many objects a service holds.

A collection cannot be interrupted, and its time grows with the objects that it examines. So the survivors are
frozen as soon as examining them takes long, and later collections skip them. Reference counting still frees a
frozen object. Only a frozen reference cycle has to wait for ``frozen_cycles``.
"""

import contextlib
import gc
import time
from collections.abc import Callable, Iterator
from typing import ClassVar, Final

#: The CPU seconds from which a collection's survivors are frozen. A small service never reaches this.
_SLOW_SECONDS: Final = 0.02
#: The CPU seconds from which the log of a stall names a collection.
_LARGE_SECONDS: Final = 0.1
#: Python starts a collection only if the number of objects grows. A service that replaces its cached objects
#: would gather all of them in the youngest generation, so it also collects after using this much CPU time.
_CPU_SECONDS_BETWEEN_COLLECTIONS: Final = 0.1
_MIDDLE_GENERATION, _OLDEST_GENERATION = 1, 2


def collect_everything() -> None:
    """Frees frozen reference cycles too. This pause grows with the size of the process."""
    gc.unfreeze()
    gc.collect()
    gc.freeze()


class PauseLimiter:
    """Freezes the survivors of slow collections. ``thread_clock`` returns the calling thread's CPU time."""

    large_collection_count: ClassVar[int] = 0

    def __init__(self, thread_clock: Callable[[], float] = time.thread_time) -> None:
        self._thread_clock = thread_clock
        self._started_at = 0.0
        #: The time spent on the middle generation since the oldest one was collected. The survivors have
        #: joined the oldest one, and will take about as long there.
        self._promoted_seconds = 0.0
        self._collected_at = time.process_time()
        self.has_frozen_objects = False

    def _observe_collection(self, phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            self._started_at = self._thread_clock()
            return
        seconds = self._thread_clock() - self._started_at
        if seconds >= _LARGE_SECONDS:
            PauseLimiter.large_collection_count += 1
        if info["generation"] == _OLDEST_GENERATION:
            self._promoted_seconds = 0.0
        elif info["generation"] == _MIDDLE_GENERATION:
            seconds = self._promoted_seconds = self._promoted_seconds + seconds
        else:
            return
        if seconds > _SLOW_SECONDS:
            gc.freeze()
            self._promoted_seconds, self.has_frozen_objects = 0.0, True

    def collect(self) -> None:
        """Collects the young generations, and the oldest one before its garbage would be frozen with it."""
        is_oldest_due = self._promoted_seconds > _SLOW_SECONDS / 2
        gc.collect(_OLDEST_GENERATION if is_oldest_due else _MIDDLE_GENERATION)

    def collect_if_due(self) -> None:
        """Starts the collections that a busy service needs. Call it whenever the process may have worked."""
        if gc.isenabled() and time.process_time() - self._collected_at >= _CPU_SECONDS_BETWEEN_COLLECTIONS:
            self.collect()
            self._collected_at = time.process_time()

    @contextlib.contextmanager
    def limit_pauses(self) -> Iterator[None]:
        """Observes every collection within the block."""
        gc.callbacks.append(self._observe_collection)
        try:
            yield
        finally:
            gc.callbacks.remove(self._observe_collection)
