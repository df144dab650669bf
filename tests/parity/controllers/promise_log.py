"""Replays a cluster's writes in their order, to check the promises in ``tests/support/promises.py``."""

import bisect
import contextlib
from collections.abc import AsyncIterator

from control_plane.api.meta import Object, namespace_of, resource_version_of
from tests.parity.controllers.cluster import Cluster
from tests.support.promises import Promises


class PromiseLog:
    """The controllers have seen everything from earlier steps, but maybe nothing from the current one."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        #: The resourceVersion at which each step began, and those of the writes that no controller made.
        self._step_starts: list[int] = []
        self._user_writes: list[range] = []

    async def begin_step(self) -> None:
        """Call this only when the controllers have settled."""
        self._step_starts.append(await self._cluster.current_version())

    @contextlib.asynccontextmanager
    async def user_writes(self) -> AsyncIterator[None]:
        """No controller is blamed for what is written meanwhile."""
        start = await self._cluster.current_version()
        yield
        self._user_writes.append(range(start, await self._cluster.current_version()))

    def broken_promises(self, namespace: str = "") -> list[str]:
        def version_of(change: tuple[Object, bool]) -> int:
            return int(resource_version_of(change[0]))

        promises, problems, last_step = Promises(lag=0), [], 0
        changes = [
            change
            for change in self._cluster.changes
            if namespace in ("", namespace_of(change[0]) or namespace)
        ]
        for change in sorted(changes, key=version_of):
            version = version_of(change)
            step = bisect.bisect(self._step_starts, version)
            if step > last_step:
                problems += promises.check_endpoints(last_step := step)
            by_user = any(version in writes for writes in self._user_writes)
            problems += promises.check_change(change[0], step, removed=change[1], by_user=by_user)
        return list(dict.fromkeys(problems + promises.check_endpoints(last_step + 1)))
