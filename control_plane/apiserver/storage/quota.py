"""Looks after a store that has no room for writes, until it has."""

from __future__ import annotations

import logging
import random
from typing import Final

from control_plane.apiserver.storage.interface import Backend, BackendUnavailable
from control_plane.lib import clock as clocks

log = logging.getLogger(__name__)

#: Seconds until another look as long as there is no room, nobody knows, or a write was refused.
_SOON: Final = 10.0
#: As many of these are between two looks otherwise: each is an entry in etcd's log.
_CALM: Final = 6


class RoomKeeper:
    """``problem`` is what /readyz tells."""

    def __init__(self, backend: Backend, clock: clocks.Clock | None = None) -> None:
        self._backend = backend
        self._clock = clock or clocks.RealClock()
        self.problem = ""

    async def run(self) -> None:
        while True:
            before, is_known = self.problem, True
            try:
                self.problem = await self._backend.relieve()
            except BackendUnavailable as error:
                is_known = False
                log.info("cannot determine whether the datastore has free space: %s", error)
            if self.problem != before:
                log.warning("%s", self.problem or "the datastore has free space again")
            for _ in range(1 if self.problem or not is_known else _CALM):
                # Several API servers look after one etcd: not all in the same moment.
                await self._clock.sleep(_SOON * random.uniform(0.8, 1.2))
                if self._backend.refused():
                    break

    async def check(self) -> None:
        """For /readyz. Raises RuntimeError."""
        if self.problem:
            raise RuntimeError(self.problem)
