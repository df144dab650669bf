"""Allocates LoadBalancer IPs in memory, and restores allocations from the Services' status.

A Service that requests an address that is in use gets an error, unless it can share it.

Earlier releases ignored the annotations of other load balancers. An upgrade must not move an address that
clients use, so those that a restored address contradicts are postponed until they change.
"""

import ipaddress
from collections.abc import Iterator, Sequence

import msgspec

from control_plane.api import load_balancer_annotations, meta
from control_plane.api.address_ranges import format_address
from control_plane.api.load_balancer_annotations import Sharing
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager import limits
from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers.metal.config import Pool
from control_plane.cloud_controller_manager.providers.metal.sharing_index import SharingIndex

POOL_ANNOTATION = load_balancer_annotations.POOL
ADDRESSES_ANNOTATION = load_balancer_annotations.ADDRESSES
#: Waiting Services poll, because they get no event when an address is released.
_RETRY_SECONDS = 10.0


class AddressRequest(msgspec.Struct, frozen=True):
    """The address or pool that a Service requests. Both are optional."""

    address: int | None = None
    pool: str = ""
    is_third_party_pool: bool = False


def parse_address_request(service: Object, *, ipv6: bool = False) -> AddressRequest:
    """Parses a Service's request for one IP family.

    Raises: CloudError.
    """
    spec = service.get("spec") or {}
    service_annotations = meta.annotations_of(service)
    own_addresses = load_balancer_annotations.values_of(service_annotations, ((ADDRESSES_ANNOTATION,),))
    address_annotations = own_addresses or load_balancer_annotations.values_of(
        service_annotations, load_balancer_annotations.THIRD_PARTY_ADDRESSES
    )
    address_by_source = {
        source: text.strip()
        for source, text in (
            ("spec.loadBalancerIP", spec.get("loadBalancerIP") or ""),
            *((f"annotation {name}", value) for name, value in address_annotations.items()),
        )
        if text.strip()
    }
    addresses: set[int] = set()
    for source, text in address_by_source.items():
        try:
            parsed_ips = [ipaddress.ip_address(address_text.strip()) for address_text in text.split(",")]
        except ValueError as error:
            raise CloudError(f"{source}: {text!r} is not an IP address") from error
        family_ips = {int(ip) for ip in parsed_ips if (ip.version == 6) == ipv6}
        if len(family_ips) > 1:
            raise CloudError(f"{source}: a Service gets one address, but {text!r} lists several")
        addresses |= family_ips
    if len(addresses) > 1:
        raise CloudError(f"{' and '.join(address_by_source)} name different addresses")
    address, own_pool = next(iter(addresses), None), service_annotations.get(POOL_ANNOTATION) or ""
    if own_pool or (own_addresses and address is not None):
        return AddressRequest(address, own_pool)
    pools = load_balancer_annotations.values_of(
        service_annotations, load_balancer_annotations.THIRD_PARTY_POOLS
    )
    if len(set(pools.values())) > 1:
        raise CloudError(f"the annotations {' and '.join(pools)} name different pools")
    return AddressRequest(address, next(iter(pools.values()), ""), is_third_party_pool=bool(pools))


class Addresses:
    """Allocates addresses in both IP families."""

    def __init__(self, pools: Sequence[Pool]) -> None:
        self._ipv4_allocator = Allocator(pools)
        self._ipv6_allocator = Allocator(pools, ipv6=True)
        self._postponed_by_uid: dict[str, dict[str, str]] = {}

    def _allocators_by_family(self, service: Object) -> dict[str, Allocator]:
        """Returns the allocators, with the Service's primary family first."""
        allocators = {"IPv4": self._ipv4_allocator, "IPv6": self._ipv6_allocator}
        return allocators if _ip_families(service)[0] == "IPv4" else dict(reversed(allocators.items()))

    def addresses_of(self, service: Object) -> tuple[str, ...]:
        addresses = (
            allocator.address_of(service) for allocator in self._allocators_by_family(service).values()
        )
        return tuple(address for address in addresses if address is not None)

    def restore_allocations(self, services: Sequence[Object]) -> None:
        self._ipv4_allocator.restore_allocations(services)
        self._ipv6_allocator.restore_allocations(services)
        for service in services:
            requests = load_balancer_annotations.third_party_requests(meta.annotations_of(service))
            if requests and self._would_move(service):
                self._postponed_by_uid[meta.uid_of(service)] = requests

    def _would_move(self, service: Object) -> bool:
        return any(
            allocator.would_move(service) for allocator in self._allocators_by_family(service).values()
        )

    def postponed_annotations(self, service: Object) -> list[str]:
        """Returns the annotations that are ignored so that the Service keeps its restored address."""
        requests = load_balancer_annotations.third_party_requests(meta.annotations_of(service))
        is_postponed = requests == self._postponed_by_uid.get(meta.uid_of(service))
        return sorted(requests) if is_postponed and self._would_move(service) else []

    def has_address_of_another(self, service: Object) -> bool:
        """Returns whether the Service's status has an address that only other Services may use."""
        allocators = self._allocators_by_family(service).values()
        return any(allocator.has_address_of_another(service) for allocator in allocators)

    def _without_postponed_annotations(self, service: Object) -> Object:
        postponed = self.postponed_annotations(service)
        if not postponed:
            self._postponed_by_uid.pop(meta.uid_of(service), None)
            return service
        kept = {name: value for name, value in meta.annotations_of(service).items() if name not in postponed}
        return {**service, "metadata": {**service["metadata"], "annotations": kept}}

    def allocate(self, service: Object) -> tuple[str, ...]:
        """Allocates one address per IP family. A family without a pool is skipped unless it is required.

        Raises: CloudError.
        """
        # First, so that an invalid request does not leave a Service on an address that it cannot share.
        self._ipv4_allocator.update_sharing(service)
        self._ipv6_allocator.update_sharing(service)
        service = self._without_postponed_annotations(service)
        ip_families = _ip_families(service)
        requires_dual_stack = (service.get("spec") or {}).get("ipFamilyPolicy") == "RequireDualStack"
        allocators = self._allocators_by_family(service)
        families_without_pool = [family for family in ip_families if not allocators[family].has_addresses]
        if families_without_pool and (requires_dual_stack or len(families_without_pool) == len(ip_families)):
            available_families = " and ".join(
                family for family, allocator in allocators.items() if allocator.has_addresses
            )
            raise CloudError(
                f"the pools have only {available_families} addresses, "
                f"but the Service requests {families_without_pool[0]}"
            )
        families = [family for family in ip_families if family not in families_without_pool]
        if not requires_dual_stack:
            # If no family applies, the allocators are asked anyway, because their errors say why.
            families = [
                family for family in families if allocators[family].applies_to_service(service)
            ] or families
        addresses = []
        for family, allocator in allocators.items():
            if family in families:
                addresses.append(allocator.allocate(service))
            else:
                allocator.release(service)
        return tuple(addresses)

    def release(self, service: Object) -> None:
        self._ipv4_allocator.release(service)
        self._ipv6_allocator.release(service)
        self._postponed_by_uid.pop(meta.uid_of(service), None)


def _ip_families(service: Object) -> list[str]:
    return (service.get("spec") or {}).get("ipFamilies") or ["IPv4"]


class Allocator:
    """Allocates the addresses of one IP family."""

    def __init__(self, pools: Sequence[Pool], *, ipv6: bool = False) -> None:
        self._is_ipv6 = ipv6
        self._pool_names = [pool.name for pool in pools]
        family_pools = (pool.for_family(ipv6=ipv6) for pool in pools)
        self._pools = tuple(pool for pool in family_pools if pool.ranges)
        self._address_by_service_uid: dict[str, int] = {}
        self._users_by_address: dict[int, dict[str, tuple[str, Sharing]]] = {}
        """The name and sharing rules of each Service on an address, by UID."""
        self._sharing_index = SharingIndex()
        self._unused_addresses: dict[str, Iterator[int]] = {}
        """By pool, where the search for a free address continues until one is released."""

    @property
    def has_addresses(self) -> bool:
        return bool(self._pools)

    def applies_to_service(self, service: Object) -> bool:
        """Returns whether the Service requests, may keep or may be assigned an address of this family."""
        request = self._request_of(service)
        if request.address is not None:
            return True
        if request.pool:
            return any(pool.name == request.pool for pool in self._pools)
        return meta.uid_of(service) in self._address_by_service_uid or any(
            pool.auto_assign for pool in self._pools
        )

    def address_of(self, service: Object) -> str | None:
        address = self._address_by_service_uid.get(meta.uid_of(service))
        return None if address is None else format_address(address)

    def restore_allocations(self, services: Sequence[Object]) -> None:
        """Restores allocations from status. The older Service wins; addresses outside pools are dropped."""
        for service in sorted(services, key=_creation_order_key):
            for address in _status_addresses(service):
                if any(address in pool for pool in self._pools) and not self._conflict(service, address):
                    self._assign_address(service, address)
                    break

    def would_move(self, service: Object) -> bool:
        """Returns whether the Service has an address that does not satisfy its request."""
        address = self._address_by_service_uid.get(meta.uid_of(service))
        try:
            request = self._request_of(service)
            self._requested_pools(request)
            return address is not None and not self._satisfies(address, request)
        except CloudError:
            return address is not None

    def has_address_of_another(self, service: Object) -> bool:
        own_address = self._address_by_service_uid.get(meta.uid_of(service))
        return any(
            address != own_address and address in self._users_by_address
            for address in _status_addresses(service)
        )

    def update_sharing(self, service: Object) -> None:
        """Records the Service's ports and key. It loses a shared address if they now conflict."""
        address = self._address_by_service_uid.get(meta.uid_of(service))
        if address is not None:
            if self._conflict(service, address):
                self.release(service)
            else:
                self._unassign_address(service)
                self._assign_address(service, address)

    def allocate(self, service: Object) -> str:
        """Returns the Service's address, keeping the current one if it still satisfies the request.

        Raises: CloudError.
        """
        self.update_sharing(service)
        request = self._request_of(service)
        pools = self._requested_pools(request)
        current_address = self._address_by_service_uid.get(meta.uid_of(service))
        if current_address is not None and self._satisfies(current_address, request):
            return format_address(current_address)
        address = (
            self._check_requested_address(service, request)
            if request.address is not None
            else self._shareable_address(service, pools) or self._next_free_address(pools)
        )
        self.release(service)
        self._assign_address(service, address)
        return format_address(address)

    def release(self, service: Object) -> None:
        address = self._unassign_address(service)
        if address is not None and address not in self._users_by_address:
            self._unused_addresses.clear()

    # --

    def _unassign_address(self, service: Object) -> int | None:
        address = self._address_by_service_uid.pop(meta.uid_of(service), None)
        if address is not None:
            _, sharing = self._users_by_address[address].pop(meta.uid_of(service))
            self._sharing_index.remove(address, sharing, self._pool_name(address))
            if not self._users_by_address[address]:
                del self._users_by_address[address]
        return address

    def _pool_name(self, address: int) -> str:
        return next(pool.name for pool in self._pools if address in pool)

    def _request_of(self, service: Object) -> AddressRequest:
        request = parse_address_request(service, ipv6=self._is_ipv6)
        # An address says all that is needed, even if its pool had another name in the previous cluster.
        if (
            request.address is not None
            and request.is_third_party_pool
            and request.pool not in self._pool_names
        ):
            return AddressRequest(request.address)
        return request

    def _satisfies(self, address: int, request: AddressRequest) -> bool:
        if request.address is not None:
            return request.address == address
        return any(address in pool for pool in self._retainable_pools(request))

    def _assign_address(self, service: Object, address: int) -> None:
        uid = meta.uid_of(service)
        if uid in self._address_by_service_uid:
            return
        self._address_by_service_uid[uid] = address
        user = (str(meta.key_of(service)), load_balancer_annotations.sharing_of(service))
        self._users_by_address.setdefault(address, {})[uid] = user
        self._sharing_index.add(address, user[1], self._pool_name(address))

    def _conflict(self, service: Object, address: int, sharing: Sharing | None = None) -> str:
        """Returns why other Services keep this one from using an address, or ""."""
        users, own_uid = self._users_by_address.get(address, {}), meta.uid_of(service)
        if own_uid not in users and len(users) >= limits.SERVICES_PER_ADDRESS:
            return f"full; addresses are not shared by more than {limits.SERVICES_PER_ADDRESS} Services"
        sharing = sharing or load_balancer_annotations.sharing_of(service)
        for uid, (name, other) in users.items():
            if uid != own_uid and (reason := sharing.conflict_with(other)):
                return f"in use by Service {name}; addresses are not shared {reason}"
        return ""

    def _shareable_address(self, service: Object, pools: Sequence[Pool]) -> int | None:
        sharing = load_balancer_annotations.sharing_of(service)
        if not sharing.key:
            return None
        candidates = self._sharing_index.candidates(sharing, (pool.name for pool in pools))
        shareable = (address for address in candidates if not self._conflict(service, address, sharing))
        return next(shareable, None)

    def _retainable_pools(self, request: AddressRequest) -> tuple[Pool, ...]:
        """Returns the pools in which a Service may keep its address. autoAssign affects only new ones."""
        return self._pools if not request.pool else self._requested_pools(request)

    def _requested_pools(self, request: AddressRequest) -> tuple[Pool, ...]:
        if request.pool:
            matches = tuple(pool for pool in self._pools if pool.name == request.pool)
            if not matches and request.pool in self._pool_names:
                raise CloudError(
                    f"the address pool {request.pool} has no IPv{6 if self._is_ipv6 else 4} addresses"
                )
            if not matches:
                names = ", ".join(self._pool_names)
                raise CloudError(f"the address pool {request.pool} does not exist; valid pools: {names}")
            return matches
        return (
            self._pools
            if request.address is not None
            else tuple(pool for pool in self._pools if pool.auto_assign)
        )

    def _check_requested_address(self, service: Object, request: AddressRequest) -> int:
        address = request.address
        assert address is not None
        if not any(address in pool for pool in self._requested_pools(request)):
            scope = f"pool {request.pool}" if request.pool else "any pool"
            raise CloudError(f"the address {format_address(address)} is not in {scope}")
        if conflict := self._conflict(service, address):
            raise CloudError(
                f"the address {format_address(address)} is {conflict}", retry_after=_RETRY_SECONDS
            )
        return address

    def _next_free_address(self, pools: Sequence[Pool]) -> int:
        if not pools:
            raise CloudError("no pool assigns addresses automatically; name a pool or an address")
        for pool in pools:
            for address in self._unused_addresses.setdefault(pool.name, iter(pool)):
                if address not in self._users_by_address:
                    return address
        description = " and ".join(f"{pool.name} (all {len(pool)} in use)" for pool in pools)
        raise CloudError(f"no address is left in pool {description}", retry_after=_RETRY_SECONDS)


def _status_addresses(service: Object) -> list[int]:
    ingress = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
    return [address for entry in ingress if (address := _parse_address(entry.get("ip"))) is not None]


def _parse_address(text: str | None) -> int | None:
    try:
        return int(ipaddress.ip_address(text or ""))
    except ValueError:
        return None


def _creation_order_key(service: Object) -> tuple[str, str]:
    metadata = service.get("metadata") or {}
    return (str(metadata.get("creationTimestamp") or ""), meta.uid_of(service))
