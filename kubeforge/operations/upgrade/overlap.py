"""Runs the waves of a rollout that may overlap."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable


class Threads:
    """Threads that the caller starts and awaits.

    They are daemons, unlike those of an executor, so that Ctrl-C does not wait for a machine.
    """

    def __init__(self) -> None:
        self._outcomes = queue.SimpleQueue[BaseException | None]()
        self._count = 0

    def start(self, name: str, work: Callable[[], None]) -> None:
        def run() -> None:
            try:
                work()
            except BaseException as error:
                self._outcomes.put(error)
            else:
                self._outcomes.put(None)

        self._count += 1
        threading.Thread(target=run, name=name, daemon=True).start()

    def wait_until_at_most(self, count: int) -> None:
        """Wait until no more than `count` are running, and raise the exception of one that has failed."""
        while self._count > count or not self._outcomes.empty():
            error = self._outcomes.get()
            self._count -= 1
            if error:
                raise error
