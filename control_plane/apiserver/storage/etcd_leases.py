"""etcd leases for expiring keys.

A lease lasts slightly longer than requested (5%, at most a minute), so that keys written within that time can
share it. Ten thousand Events an hour need about sixty leases.

Source: k8s.io/apiserver/pkg/storage/etcd3/lease_manager.go.
"""

import asyncio

import msgspec

from control_plane.apiserver.storage.etcd_members import Members, Rejected
from control_plane.apiserver.storage.interface import BackendUnavailable
from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from control_plane.lib import clock as clocks

_REUSE_SHARE = 0.05
#: How much longer than asked for a lease may live, so that later keys can share it.
REUSE_SECONDS = 60.0
_MAX_KEYS = 1000


class _Lease(msgspec.Struct):
    id: int
    usable_until: float  # After this monotonic time, less than the requested TTL remains.
    keys: int = 0


class Leases:
    """Grants leases and reuses them for keys with the same TTL."""

    def __init__(
        self, members: Members, clock: clocks.Clock, *, reuse_seconds: float = REUSE_SECONDS
    ) -> None:
        self._members = members
        self._reuse_seconds = reuse_seconds
        self._clock = clock
        self._leases_by_ttl: dict[int, _Lease] = {}
        self._grant_locks_by_ttl: dict[int, asyncio.Lock] = {}

    async def get(self, ttl: int) -> int:
        """A lease with at least ``ttl`` seconds left."""
        lease = self._reusable_lease(ttl)
        if lease is None:
            async with self._grant_locks_by_ttl.setdefault(ttl, asyncio.Lock()):
                lease = self._reusable_lease(ttl)
                if lease is None:
                    lease = self._leases_by_ttl[ttl] = await self._grant_lease(ttl)
        lease.keys += 1
        return lease.id

    def forget_lease(self, ttl: int) -> None:
        """Forgets a lease that etcd no longer has."""
        self._leases_by_ttl.pop(ttl, None)

    def _reusable_lease(self, ttl: int) -> _Lease | None:
        lease = self._leases_by_ttl.get(ttl)
        if lease is None or lease.keys >= _MAX_KEYS or self._clock.monotonic() > lease.usable_until:
            return None
        return lease

    async def _grant_lease(self, ttl: int) -> _Lease:
        reuse_seconds = int(min(ttl * _REUSE_SHARE, self._reuse_seconds))
        requested_at = self._clock.monotonic()
        try:
            response = await self._members.call("grant", pb.LeaseGrantRequest(TTL=ttl + reuse_seconds))
        except Rejected as error:
            raise BackendUnavailable(f"etcd: no lease: {error.details}") from error
        return _Lease(response.message.ID, requested_at + reuse_seconds)
