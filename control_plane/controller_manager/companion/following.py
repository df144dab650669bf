"""Runs work while another process on this machine is the leader.

The companion has no Lease of its own. Other machines may run our controller manager, which includes the
companion's controllers, so they must run on exactly the machine whose controller manager leads.

The Lease names its holder only by a host name, which several machines can share and which can change. So the
companion asks the controller manager next to it, whose health checks list its controllers once it leads.
"""

import asyncio
import logging
import re
import ssl
from collections.abc import Awaitable, Callable
from typing import Final

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.client.rest import Unavailable
from control_plane.lib.clock import Clock
from control_plane.lib.http.client import Pool

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 1.0
#: The share of a Lease's duration after which it counts as lost. Upstream's leader gives up at 10 s of 15 s.
_DEADLINE_SHARE: Final = 2 / 3
_CONTROLLER_CHECK: Final = re.compile(rb"^\[[+-]\]\S+-controller ", re.MULTILINE)
_MAX_RESPONSE_BYTES: Final = 64 * 1024
_LOOPBACK_BY_WILDCARD: Final = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}


class LocalManager:
    """The secure port of this machine's controller manager."""

    def __init__(self, bind_address: str, port: int) -> None:
        # Its certificate is self-signed, and no credentials are sent.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        host = _LOOPBACK_BY_WILDCARD.get(bind_address, bind_address)
        self._pool = Pool(host, port, context) if port else None

    def close(self) -> None:
        if self._pool:
            self._pool.close()

    async def runs_controllers(self) -> bool | None:
        """Returns None if its flags disable the port, or restrict its health checks.

        Raises: OSError.
        """
        if self._pool is None:
            return None
        try:
            async with self._pool.exchange("GET", "/healthz?verbose", ()) as response:
                body = await response.read_all(_MAX_RESPONSE_BYTES)
        except ConnectionRefusedError:
            return False
        return None if response.status in (401, 403) else bool(_CONTROLLER_CHECK.search(body))


class LeaderFollower:
    """Tracks whether this machine's controller manager holds a Lease and keeps renewing it.

    `hostname` decides only while `runs_controllers` returns None.

    As in leader election, only changes of the Lease count, because other machines' clocks may differ.
    """

    def __init__(
        self,
        read_lease: Callable[[], Awaitable[Object]],
        hostname: str,
        clock: Clock,
        runs_controllers: Callable[[], Awaitable[bool | None]] | None = None,
    ) -> None:
        self._read_lease, self._clock, self._runs_controllers = read_lease, clock, runs_controllers
        self._holder = ""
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
                is_local = await self._runs_controllers() if self._runs_controllers else None
        except (StatusError, Unavailable, TimeoutError, OSError) as error:
            log.debug("cannot tell whether the controller manager leads: %r", error)
        else:
            previous_renew_time, self._renew_time = self._renew_time, spec.get("renewTime") or ""
            previous_holder, self._holder = self._holder, spec.get("holderIdentity") or ""
            if is_local is None:
                is_local = self._holder.startswith(self._identity_prefix)
            # A leader that has been replaced takes some seconds to notice, and to exit.
            if not is_local or self._holder != previous_holder:
                self._leads_until = 0.0
            elif previous_renew_time not in (None, self._renew_time):
                self._leads_until = requested_at + (spec.get("leaseDurationSeconds") or 0) * _DEADLINE_SHARE
        return self._clock.monotonic() < self._leads_until
