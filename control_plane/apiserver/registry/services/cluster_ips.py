"""The cluster IP allocator.

Creating the IPAddress object with an address's name allocates it, so two API servers cannot assign the same
one. Dynamic allocation prefers the upper band of a CIDR and leaves the lower band for explicit requests.

Source: kubernetes/kubernetes pkg/registry/core/service/ipallocator, KEP-1880, KEP-3070.
"""

import contextlib
import ipaddress
import random
import uuid
from collections.abc import Iterator

from control_plane.api import address_reassignment, meta
from control_plane.api.meta import Object
from control_plane.apiserver.storage.interface import KeyExists, NotFound, Store
from control_plane.lib.clock import Clock

PREFIX = "ipaddresses"
CIDR_PREFIX = "servicecidrs"
MANAGED_BY = "ipaddress.kubernetes.io/managed-by"
FAMILY = "ipaddress.kubernetes.io/ip-family"
CONTROLLER = "ipallocator.k8s.io"
#: Names a second Service in the parent's namespace that has the address, while one of the two moves.
SHARED_WITH = "kubeforge.io/shared-with"

type Network = ipaddress.IPv4Network | ipaddress.IPv6Network
type Address = ipaddress.IPv4Address | ipaddress.IPv6Address

_BAND_STEP, _BAND_MIN, _BAND_MAX = 16, 16, 256
#: A range counts as full after this many attempts.
_MAX_TRIES = 70_000


class AllocationError(Exception):
    """An allocation failed. The message is upstream's."""


class _HoldersChanged(Exception):
    """An address needs the other kind of release: it is shared, or no longer is."""


def _holders(ip_address: Object, namespace: str) -> list[str]:
    """Returns the names of the Services in a namespace to which an IPAddress is allocated."""
    reference = (ip_address.get("spec") or {}).get("parentRef") or {}
    if reference.get("namespace") != namespace:
        return []
    return list(filter(None, (reference.get("name"), meta.annotations_of(ip_address).get(SHARED_WITH))))


def is_holder(ip_address: Object, service: Object) -> bool:
    """Whether an IPAddress is allocated to this Service."""
    reference = (ip_address.get("spec") or {}).get("parentRef") or {}
    is_service = not reference.get("group") and reference.get("resource") == "services"
    return is_service and meta.name_of(service) in _holders(ip_address, meta.namespace_of(service))


def labels_for(address: Address) -> dict[str, str]:
    return {FAMILY: family_name(address), MANAGED_BY: CONTROLLER}


def _with_holders(ip_address: Object, parent: str, second: str = "") -> Object:
    metadata = {key: value for key, value in ip_address["metadata"].items() if key != "annotations"}
    annotations = {key: text for key, text in meta.annotations_of(ip_address).items() if key != SHARED_WITH}
    if annotations := annotations | ({SHARED_WITH: second} if second else {}):
        metadata["annotations"] = annotations
    reference = {**ip_address["spec"]["parentRef"], "name": parent}
    return {**ip_address, "metadata": metadata, "spec": {"parentRef": reference}}


def family_name(address: Address | Network) -> str:
    return f"IPv{address.version}"


def static_band_size(network: Network) -> int:
    """Returns the size of the lower band, which is preferred for static assignment."""
    size = network.num_addresses
    if size <= _BAND_MIN:
        return 0
    return int(min(max(size // _BAND_STEP, _BAND_MIN), _BAND_MAX))


def allocatable_bounds(network: Network) -> tuple[int, int]:
    """First and last address that services may have."""
    first_ip = int(network.network_address) + 1
    last_ip = int(network.broadcast_address)
    return first_ip, last_ip - 1 if network.version == 4 else last_ip


def candidate_addresses(network: Network) -> Iterator[int]:
    """All addresses in the order in which they are tried: the upper band from a random place on, then the
    lower."""
    first_ip, last_ip = allocatable_bounds(network)
    band_end = first_ip + static_band_size(network)
    for low_ip, high_ip in ((band_end, last_ip), (first_ip, band_end - 1)):
        size = high_ip - low_ip + 1
        if size <= 0:
            continue
        start = random.randrange(size)
        for step in range(min(size, _MAX_TRIES)):
            yield low_ip + (start + step) % size


class AddressAllocator:
    """Allocates the cluster IPs of one IP family."""

    def __init__(self, store: Store, network: Network, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self.default_cidr = network
        self.family = family_name(network)

    def service_cidr_ranges(self) -> list[Network]:
        """Returns the ready ServiceCIDR ranges. The flag's range is first, and works without an object."""
        ready_by_network: dict[Network, bool] = {}
        for entry in self._store.scan(CIDR_PREFIX):
            obj = entry.decode()
            # A new ServiceCIDR is usable before its controller has set the condition.
            is_usable = not meta.is_deleting(obj) and all(
                condition.get("status") == "True"
                for condition in (obj.get("status") or {}).get("conditions") or ()
                if condition.get("type") == "Ready"
            )
            for text in (obj.get("spec") or {}).get("cidrs") or ():
                network = ipaddress.ip_network(text)
                if network.version == self.default_cidr.version:
                    ready_by_network[network] = ready_by_network.get(network, False) or is_usable
        return [
            network
            for network, is_usable in {self.default_cidr: True, **ready_by_network}.items()
            if is_usable
        ]

    async def allocate(self, address: Address, namespace: str, name: str, *, dry_run: bool) -> None:
        """Allocates a specific address to a Service.

        Raises: AllocationError.
        """
        for network in self.service_cidr_ranges():
            first_ip, last_ip = allocatable_bounds(network)
            if first_ip <= int(address) <= last_ip:
                if not dry_run:
                    await self._create_ip_address(address, namespace, name)
                return
        raise AllocationError("the provided network does not match the current range")

    async def allocate_or_share(self, address: Address, namespace: str, name: str) -> bool:
        """Allocates an address that the Service's alias may have, or the other way around.

        Returns False if the Service already held it. Raises: AllocationError.
        """
        is_new = True

        async def add_holder(obj: Object | None, revision: int) -> Object:
            nonlocal is_new
            assert obj is not None
            holders = _holders(obj, namespace)
            is_new = name not in holders
            if not is_new:
                return obj
            if len(holders) != 1 or not address_reassignment.may_share(holders[0], name):
                raise AllocationError("provided IP is already allocated")
            return _with_holders(obj, holders[0], name)

        try:
            await self._store.update(PREFIX, "", str(address), add_holder)
        except NotFound:
            await self.allocate(address, namespace, name, dry_run=False)
            return True
        return is_new

    async def allocate_next(self, namespace: str, name: str, *, dry_run: bool) -> Address:
        """Allocates any free address.

        Raises: AllocationError when there is none.
        """
        for network in self.service_cidr_ranges():
            address_type = type(network.network_address)
            for ip_number in candidate_addresses(network):
                address = address_type(ip_number)
                if self._store.peek(PREFIX, "", str(address)) is not None:
                    continue
                if dry_run:
                    return network.network_address
                try:
                    await self._create_ip_address(address, namespace, name)
                except AllocationError:
                    continue
                return address
        raise AllocationError("range is full")

    async def _create_ip_address(self, address: Address, namespace: str, name: str) -> None:
        obj = self.ip_address_object(address, namespace, name)
        try:
            await self._store.create(PREFIX, "", str(address), obj)
        except KeyExists as error:
            raise AllocationError("provided IP is already allocated") from error

    def ip_address_object(self, address: Address, namespace: str, name: str) -> Object:
        return {
            "kind": "IPAddress",
            "apiVersion": "networking.k8s.io/v1",
            "metadata": {
                "name": str(address),
                "uid": str(uuid.uuid4()),
                "creationTimestamp": meta.format_time(self._clock.now()),
                "labels": labels_for(address),
            },
            "spec": {"parentRef": {"resource": "services", "namespace": namespace, "name": name}},
        }

    async def release(self, address: Address, namespace: str, name: str) -> None:
        """Releases the address if this Service holds it. A shared one stays with its other holder."""

        def other_holders(obj: Object) -> list[str]:
            if name not in (holders := _holders(obj, namespace)):
                raise NotFound(str(address))
            return [holder for holder in holders if holder != name]

        async def require_sole_holder(obj: Object, revision: int) -> None:
            if other_holders(obj):
                raise _HoldersChanged

        async def hand_over(obj: Object | None, revision: int) -> Object:
            assert obj is not None
            if not (others := other_holders(obj)):
                raise _HoldersChanged
            return _with_holders(obj, others[0])

        with contextlib.suppress(NotFound):  # There is nothing to release.
            while True:
                with contextlib.suppress(_HoldersChanged):
                    await self._store.delete(PREFIX, "", str(address), require_sole_holder)
                    return
                with contextlib.suppress(_HoldersChanged):
                    await self._store.update(PREFIX, "", str(address), hand_over)
                    return
