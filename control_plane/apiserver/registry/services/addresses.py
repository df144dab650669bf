"""Cluster addresses. Each one is an IPAddress object named by the address: creating it is what allocates it,
so two API servers can never give out the same one.

An address given out is taken from the upper band of the network; the lower band is kept for those who ask for
an address by name.

Source: kubernetes/kubernetes pkg/registry/core/service/ipallocator, KEP-1880, KEP-3070.
"""

from __future__ import annotations

import contextlib
import ipaddress
import random
import uuid
from collections.abc import Iterator

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.apiserver.storage.interface import KeyExists, Store
from control_plane.lib.clock import Clock

PREFIX = "ipaddresses"
CIDR_PREFIX = "servicecidrs"
MANAGED_BY = "ipaddress.kubernetes.io/managed-by"
FAMILY = "ipaddress.kubernetes.io/ip-family"
CONTROLLER = "ipallocator.k8s.io"

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
Address = ipaddress.IPv4Address | ipaddress.IPv6Address

_BAND_STEP, _BAND_MIN, _BAND_MAX = 16, 16, 256
#: Searching further costs more than it is worth; a network as full as that is full.
_MAX_TRIES = 70_000


class AllocationError(Exception):
    """No address, or not this one; the text is upstream's."""


def family_name(address: Address | Network) -> str:
    return f"IPv{address.version}"


def static_band(network: Network) -> int:
    """How many addresses at the lower end are not given out unasked."""
    size = network.num_addresses
    if size <= _BAND_MIN:
        return 0
    return int(min(max(size // _BAND_STEP, _BAND_MIN), _BAND_MAX))


def bounds(network: Network) -> tuple[int, int]:
    """First and last address that services may have."""
    first = int(network.network_address) + 1
    last = int(network.broadcast_address)
    return first, last - 1 if network.version == 4 else last


def candidates(network: Network) -> Iterator[int]:
    """All addresses in the order in which they are tried: the upper band from a random place on, then the
    lower."""
    first, last = bounds(network)
    middle = first + static_band(network)
    for low, high in ((middle, last), (first, middle - 1)):
        size = high - low + 1
        if size <= 0:
            continue
        start = random.randrange(size)
        for step in range(min(size, _MAX_TRIES)):
            yield low + (start + step) % size


class AddressAllocator:
    """Gives out the addresses of one IP family."""

    def __init__(self, store: Store, network: Network, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self.default = network
        self.family = family_name(network)

    def networks(self) -> list[Network]:
        """Those of ServiceCIDR objects that are ready, the network given by flag first; that one counts
        until there is an object for it.
        """
        ready: dict[Network, bool] = {}
        for entry in self._store.scan(CIDR_PREFIX):
            obj = entry.decode()
            serves = meta.is_condition_true(obj, "Ready") and not meta.is_deleting(obj)
            for text in (obj.get("spec") or {}).get("cidrs") or ():
                network = ipaddress.ip_network(text)
                if network.version == self.default.version:
                    ready[network] = ready.get(network, False) or serves
        return [network for network, serves in {self.default: True, **ready}.items() if serves]

    async def allocate(self, address: Address, namespace: str, name: str, *, dry_run: bool) -> None:
        """Takes that address for a service. Raises AllocationError."""
        for network in self.networks():
            first, last = bounds(network)
            if first <= int(address) <= last:
                if not dry_run:
                    await self._take(address, namespace, name)
                return
        raise AllocationError("the provided network does not match the current range")

    async def allocate_next(self, namespace: str, name: str, *, dry_run: bool) -> Address:
        """Takes any free address. Raises AllocationError when there is none."""
        for network in self.networks():
            make = type(network.network_address)
            for number in candidates(network):
                address = make(number)
                if self._store.peek(PREFIX, "", str(address)) is not None:
                    continue
                if dry_run:
                    return network.network_address
                try:
                    await self._take(address, namespace, name)
                except AllocationError:
                    continue
                return address
        raise AllocationError("range is full")

    async def _take(self, address: Address, namespace: str, name: str) -> None:
        obj = self.object_for(address, namespace, name)
        try:
            await self._store.create(PREFIX, "", str(address), obj)
        except KeyExists as error:
            raise AllocationError("provided IP is already allocated") from error

    def object_for(self, address: Address, namespace: str, name: str) -> Object:
        return {
            "kind": "IPAddress",
            "apiVersion": "networking.k8s.io/v1",
            "metadata": {
                "name": str(address),
                "uid": str(uuid.uuid4()),
                "creationTimestamp": meta.format_time(self._clock.now()),
                "labels": {FAMILY: family_name(address), MANAGED_BY: CONTROLLER},
            },
            "spec": {"parentRef": {"resource": "services", "namespace": namespace, "name": name}},
        }

    async def release(self, address: Address, namespace: str, name: str) -> None:
        """Gives the address back if that service holds it."""

        async def held(obj: Object, revision: int) -> None:
            reference = (obj.get("spec") or {}).get("parentRef") or {}
            if (reference.get("namespace"), reference.get("name")) != (namespace, name):
                raise KeyError(str(address))

        with contextlib.suppress(KeyError):  # Nothing to give back.
            await self._store.delete(PREFIX, "", str(address), held)
