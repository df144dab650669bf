"""Runs work while another process on this machine is the leader.

The companion has no Lease of its own. Other machines may run our controller manager, which includes the
companion's controllers, so they must run on exactly the machine whose controller manager leads.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.client.rest import Unavailable
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 1.0
#: The share of a Lease's duration after which it counts as lost. Upstream's leader gives up at 10 s of 15 s.
_DEADLINE_SHARE: Final = 2 / 3


class LeaderFollower:
    """Tracks whether a process of `hostname` holds a Lease and keeps renewing it.

    As in leader election, only changes of the Lease count, because other machines' clocks may differ.
    """

    def __init__(self, read_lease: Callable[[], Awaitable[Object]], hostname: str, clock: Clock) -> None:
        self._read_lease, self._clock = read_lease, clock
        self._identity_prefix = f"{hostname}_"
        self._renew_time: str | None = None
        self._leads_until = 0.0

    async def wait_for_leadership(self) -> None:
        while not await self._is_leading():
            await self._clock.sleep(POLL_SECONDS)

    async def wait_for_loss(self) -> None:
        while await self._is_leading():
            await self._clock.sleep(POLL_SECONDS)

    async def _is_leading(self) -> bool:
        requested_at = self._clock.monotonic()
        try:
            async with asyncio.timeout(3 * POLL_SECONDS):
                spec = (await self._read_lease()).get("spec") or {}
        except (StatusError, Unavailable, TimeoutError) as error:
            log.debug("cannot read the controller manager's Lease: %r", error)
        else:
            previous_renew_time, self._renew_time = self._renew_time, spec.get("renewTime") or ""
            if not (spec.get("holderIdentity") or "").startswith(self._identity_prefix):
                self._leads_until = 0.0
            elif previous_renew_time not in (None, self._renew_time):
                self._leads_until = requested_at + (spec.get("leaseDurationSeconds") or 0) * _DEADLINE_SHARE
        return self._clock.monotonic() < self._leads_until
