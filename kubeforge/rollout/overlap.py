"""Runs the waves of a rollout that may overlap."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent import futures
from typing import Any, TypeVar

_Result = TypeVar("_Result")


class Threads:
    """Threads that the caller starts and awaits.

    They are daemons, unlike those of an executor, so that Ctrl-C does not wait for a machine.
    """

    def __init__(self) -> None:
        self._running: set[futures.Future[Any]] = set()

    def start(self, name: str, work: Callable[[], _Result]) -> futures.Future[_Result]:
        future = futures.Future[_Result]()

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
