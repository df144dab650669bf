"""Runs the mounts and refreshes of one pod's volumes, each in its own task.

A pod sync waits for a volume that is not mounted yet. It waits only briefly for the refresh of one that is,
so that a slow driver or API server delays neither a restart nor the pod's other volumes.

Source: kubernetes pkg/kubelet/volumemanager (WaitForAttachAndMount), pkg/volume/util/nestedpendingoperations.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from control_plane.lib import tasks
from control_plane.node.kubelet import offloading

type Attempts[T] = Mapping[str, Callable[[], Awaitable[T]]]

#: A restarted container normally sees the current ConfigMaps, Secrets and tokens.
REFRESH_WAIT_SECONDS: Final = 3.0
#: A first mount can take hours, as when fsGroup is applied to many files. Tokens must not expire meanwhile.
_REFRESH_INTERVAL_SECONDS: Final = 60.0


class VolumeOperations[T]:
    """By volume name, ``results`` has the last success, and ``errors`` a failure since then."""

    def __init__(self) -> None:
        self.results: dict[str, T] = {}
        self.errors: dict[str, Exception] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._next_attempts: dict[str, Callable[[], Awaitable[T]]] = {}

    async def run(self, attempts: Attempts[T], new_refreshes: Callable[[], Attempts[T]]) -> None:
        """Makes an attempt for each volume, after the one in progress. Cancelling this call stops none.

        While it waits for a first mount, it periodically starts the attempts that ``new_refreshes`` returns.
        """
        started = await self._start(attempts)
        required = {task for name, task in self._tasks.items() if name not in self.results}
        while required:
            _, required = await asyncio.wait(required, timeout=_REFRESH_INTERVAL_SECONDS)
            if required:
                await self._start(
                    {name: attempt for name, attempt in new_refreshes().items() if name not in self._tasks}
                )
        if refreshes := [task for task in started if not task.done()]:
            await asyncio.wait(refreshes, timeout=REFRESH_WAIT_SECONDS)

    async def _start(self, attempts: Attempts[T]) -> list[asyncio.Task[None]]:
        started, pacer = [], offloading.Pacer()
        for name, attempt in attempts.items():
            self._next_attempts[name] = attempt
            if name not in self._tasks:
                self._tasks[name] = tasks.start_job(f"volume-{name}", self._run_attempts(name))
                started.append(self._tasks[name])
            await pacer.pause_if_due()
        return started

    async def _run_attempts(self, name: str) -> None:
        while attempt := self._next_attempts.pop(name, None):
            try:
                self.results[name] = await attempt()
                self.errors.pop(name, None)
            except Exception as error:
                self.errors[name] = error
        del self._tasks[name]

    async def stop(self) -> None:
        """Cancels all attempts, and waits for the calls that cannot be interrupted."""
        self._next_attempts.clear()
        for task in self._tasks.values():
            # A second cancellation would interrupt those calls after all.
            if not task.cancelling():
                task.cancel()
        if self._tasks:
            await asyncio.wait(list(self._tasks.values()))
        self._tasks.clear()
