"""Monitors the datastore's space quota and tries to recover when it is full."""

import logging
import random
from typing import Final

from control_plane.apiserver.storage.interface import Backend, BackendUnavailable
from control_plane.lib import clock as clocks

log = logging.getLogger(__name__)

#: The check interval in seconds while the datastore is full or unreachable, or after a rejected write.
_CHECK_INTERVAL: Final = 10.0
#: Otherwise checks are this many intervals apart, because each adds an entry to etcd's log.
_IDLE_INTERVALS: Final = 6


class QuotaMonitor:
    """Runs the space checks. ``unready_reason`` is reported by /readyz."""

    def __init__(self, backend: Backend, clock: clocks.Clock | None = None) -> None:
        self._backend = backend
        self._clock = clock or clocks.RealClock()
        self.unready_reason = ""

    async def run(self) -> None:
        while True:
            previous_reason, is_known = self.unready_reason, True
            try:
                self.unready_reason = await self._backend.reclaim_space()
            except BackendUnavailable as error:
                is_known = False
                log.info("cannot determine whether the datastore has free space: %s", error)
            if self.unready_reason != previous_reason:
                log.warning("%s", self.unready_reason or "the datastore has free space again")
            for _ in range(1 if self.unready_reason or not is_known else _IDLE_INTERVALS):
                # Jitter keeps API servers that share an etcd from checking at the same time.
                await self._clock.sleep(_CHECK_INTERVAL * random.uniform(0.8, 1.2))
                if self._backend.pop_out_of_space_flag():
                    break

    async def check(self) -> None:
        """Fails the readiness check while the datastore is full.

        Raises: RuntimeError.
        """
        if self.unready_reason:
            raise RuntimeError(self.unready_reason)
