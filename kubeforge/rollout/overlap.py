"""Runs the waves of a rollout that may overlap."""

import threading
from collections.abc import Callable
from concurrent import futures
from typing import Any


class Threads:
    """Threads that the caller starts and awaits.

    They are daemons, unlike those of an executor, so that Ctrl-C does not wait for a machine.
    """

    def __init__(self) -> None:
        self._running: set[futures.Future[Any]] = set()

    def start[Result](self, name: str, work: Callable[[], Result]) -> futures.Future[Result]:
        future = futures.Future[Result]()

        def run() -> None:
            try:
                future.set_result(work())
            except BaseException as error:
                future.set_exception(error)

        threading.Thread(target=run, name=name, daemon=True).start()
        self._running.add(future)
        return future

    def wait_until_at_most(self, count: int) -> None:
        """Wait until no more than `count` are running."""
        while len(self._running) > count:
            self._running = futures.wait(self._running, return_when=futures.FIRST_COMPLETED).not_done
