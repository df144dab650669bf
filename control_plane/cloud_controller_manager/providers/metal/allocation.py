"""Allocates LoadBalancer IPs in memory, and restores allocations from the Services' status.

Addresses are not shared. A Service that requests one that is in use gets an error.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence

import msgspec

from control_plane.api import meta
from control_plane.api.address_ranges import format_address
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers.metal.config import Pool

POOL_ANNOTATION = "kubeforge.io/address-pool"
ADDRESSES_ANNOTATION = "kubeforge.io/load-balancer-ips"
#: Waiting Services poll, because they get no event when an address is released.
_RETRY_SECONDS = 10.0


class AddressRequest(msgspec.Struct, frozen=True):
    """The address or pool that a Service requests. Both are optional."""

    address: int | None = None
    pool: str = ""


def parse_address_request(service: Object, *, ipv6: bool = False) -> AddressRequest:
    """Parses a Service's request for one IP family.

    Raises: CloudError.
    """
    spec = service.get("spec") or {}
    service_annotations = meta.annotations_of(service)
    address_by_source = {
        source: text.strip()
        for source, text in (
            ("spec.loadBalancerIP", spec.get("loadBalancerIP") or ""),
            (f"annotation {ADDRESSES_ANNOTATION}", service_annotations.get(ADDRESSES_ANNOTATION) or ""),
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
    return AddressRequest(next(iter(addresses), None), service_annotations.get(POOL_ANNOTATION) or "")


class Addresses:
    """Allocates addresses in both IP families."""

    def __init__(self, pools: Sequence[Pool]) -> None:
        self._ipv4_allocator = Allocator(pools)
        self._ipv6_allocator = Allocator(pools, ipv6=True)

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

    def allocate(self, service: Object) -> tuple[str, ...]:
        """Allocates one address per IP family. A family without a pool is skipped unless it is required.

        Raises: CloudError.
        """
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
        self._service_by_address: dict[int, tuple[str, str]] = {}

    @property
    def has_addresses(self) -> bool:
        return bool(self._pools)

    def applies_to_service(self, service: Object) -> bool:
        """Returns whether the Service requests, may keep or may be assigned an address of this family."""
        request = parse_address_request(service, ipv6=self._is_ipv6)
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
            ingress = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
            for entry in ingress:
                address = _parse_address(entry.get("ip"))
                if address is not None and self._is_address_free(address):
                    self._assign_address(service, address)
                    break

    def allocate(self, service: Object) -> str:
        """Returns the Service's address, keeping the current one if it still satisfies the request.

        Raises: CloudError.
        """
        request = parse_address_request(service, ipv6=self._is_ipv6)
        pools = self._requested_pools(request)
        current_address = self._address_by_service_uid.get(meta.uid_of(service))
        if current_address is not None and (
            current_address == request.address
            or (
                request.address is None
                and any(current_address in pool for pool in self._retainable_pools(request))
            )
        ):
            return format_address(current_address)
        address = (
            self._check_requested_address(service, request)
            if request.address is not None
            else self._next_free_address(pools)
        )
        self.release(service)
        self._assign_address(service, address)
        return format_address(address)

    def release(self, service: Object) -> None:
        address = self._address_by_service_uid.pop(meta.uid_of(service), None)
        if address is not None:
            del self._service_by_address[address]

    # --

    def _assign_address(self, service: Object, address: int) -> None:
        uid = meta.uid_of(service)
        if uid in self._address_by_service_uid:
            return
        self._address_by_service_uid[uid] = address
        self._service_by_address[address] = (uid, str(meta.key_of(service)))

    def _is_address_free(self, address: int) -> bool:
        return address not in self._service_by_address and any(address in pool for pool in self._pools)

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
        uid, name = self._service_by_address.get(address, ("", ""))
        if uid and uid != meta.uid_of(service):
            raise CloudError(
                f"the address {format_address(address)} is in "
                f"use by Service {name}; addresses are not shared",
                retry_after=_RETRY_SECONDS,
            )
        return address

    def _next_free_address(self, pools: Sequence[Pool]) -> int:
        if not pools:
            raise CloudError("no pool assigns addresses automatically; name a pool or an address")
        for pool in pools:
            for address in pool:
                if address not in self._service_by_address:
                    return address
        description = " and ".join(f"{pool.name} (all {len(pool)} in use)" for pool in pools)
        raise CloudError(f"no address is left in pool {description}", retry_after=_RETRY_SECONDS)


def _parse_address(text: str | None) -> int | None:
    try:
        return int(ipaddress.ip_address(text or ""))
    except ValueError:
        return None


def _creation_order_key(service: Object) -> tuple[str, str]:
    metadata = service.get("metadata") or {}
    return (str(metadata.get("creationTimestamp") or ""), meta.uid_of(service))
