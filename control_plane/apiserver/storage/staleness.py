"""Notices that the watch cache has lost its backend, so that it stops serving data that may be stale.

Source: k8s.io/apiserver/pkg/storage/cacher (ready.go), which rejects requests while the cache is not ready.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from control_plane.api import errors
from control_plane.apiserver.storage.interface import BackendUnavailable

log = logging.getLogger(__name__)

#: Seconds between checks, and how long they may keep failing. That outlasts an election or a restart of etcd.
INTERVAL = 2.0
TOLERANCE = 20.0
_RETRY_AFTER: Final = 5


class StalenessMonitor:
    """Calls ``catch_up`` periodically, and ``on_stale`` once that has failed for ``TOLERANCE`` seconds."""

    def __init__(self, catch_up: Callable[[], Awaitable[object]], on_stale: Callable[[], None]) -> None:
        self._catch_up_cache, self._on_stale = catch_up, on_stale
        #: Why the cache may be stale, or empty.
        self.unready_reason = ""

    def check(self) -> None:
        """Raises StatusError 429 while the cache may be stale."""
        if self.unready_reason:
            raise errors.too_many_requests(
                f"storage is (re)initializing: {self.unready_reason}", _RETRY_AFTER
            )

    def mark_caught_up(self) -> None:
        """Records that the cache has just caught up."""
        if self.unready_reason:
            log.info("the watch cache follows the datastore again")
            self.unready_reason = ""

    async def run(self) -> None:
        clock = asyncio.get_running_loop().time
        failing_since: float | None = None
        while True:
            await asyncio.sleep(INTERVAL)
            start_time = clock()
            try:
                await self._catch_up_cache()
            except (BackendUnavailable, errors.StatusError) as error:
                # One failure is never enough: this process may have been paused during the check.
                if failing_since is None:
                    failing_since = start_time
                elif clock() - failing_since >= TOLERANCE and not self.unready_reason:
                    self.unready_reason = f"the watch cache cannot follow the datastore: {error}"
                    log.error("%s; ending all watches", self.unready_reason)
                    self._on_stale()
            else:
                failing_since = None
