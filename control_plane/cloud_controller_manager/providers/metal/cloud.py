"""Assembles the bare-metal provider.

Its addresses have ipMode VIP. kube-network announces them, and kube-proxy applies source ranges, session
affinity and the external traffic policy.
"""

from collections.abc import Iterator, Sequence

from control_plane.api import load_balancer_annotations, meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import (
    AddressWithdrawn,
    CloudError,
    Ingress,
    Instances,
    LoadBalancers,
    Routes,
)
from control_plane.cloud_controller_manager.providers.metal import config
from control_plane.cloud_controller_manager.providers.metal.allocation import Addresses

CLASS = load_balancer_annotations.CLASS


class MetalLoadBalancers:
    """Implements a load balancer by allocating its addresses."""

    classes: tuple[str, ...] = (CLASS,)

    def __init__(self, addresses: Addresses) -> None:
        self._address_allocator = addresses

    async def restore_state(self, cluster: str, services: Sequence[Object]) -> None:
        self._address_allocator.restore_allocations(services)

    async def get_load_balancer(self, cluster: str, service: Object) -> tuple[Ingress, ...] | None:
        return _ingresses(self._address_allocator.addresses_of(service)) or None

    async def ensure_load_balancer(
        self, cluster: str, service: Object, nodes: Sequence[Object]
    ) -> tuple[Ingress, ...]:
        allocator = self._address_allocator
        try:
            return _ingresses(allocator.allocate(service))
        except CloudError as error:
            if allocator.has_address_of_another(service):
                raise AddressWithdrawn(error, _ingresses(allocator.addresses_of(service))) from error
            raise

    def annotation_warnings(self, service: Object) -> Iterator[tuple[str, str]]:
        if names := load_balancer_annotations.unsupported(meta.annotations_of(service)):
            yield "UnsupportedAnnotation", f"these annotations are ignored: {', '.join(names)}"
        if names := self._address_allocator.postponed_annotations(service):
            addresses = " and ".join(self._address_allocator.addresses_of(service))
            message = (
                f"the Service keeps {addresses}, which it already had, although {' and '.join(names)} "
                f"requests another address; to move it, set the annotation "
                f"{load_balancer_annotations.ADDRESSES} "
                f"or {load_balancer_annotations.POOL}, or recreate the Service"
            )
            yield "AddressKept", message

    async def update_nodes(self, cluster: str, service: Object, nodes: Sequence[Object]) -> None:
        """Does nothing, because the nodes decide among themselves which one announces an address."""

    async def delete(self, cluster: str, service: Object) -> None:
        self._address_allocator.release(service)


def _ingresses(addresses: Sequence[str]) -> tuple[Ingress, ...]:
    return tuple(Ingress(ip=address, ip_mode="VIP") for address in addresses)


class MetalCloud:
    """A provider with load balancers only, and no instances or routes."""

    name = "metal"
    instances: Instances | None = None
    routes: Routes | None = None

    def __init__(
        self, pools: Sequence[config.Pool], node_addresses: config.NodeAddresses | None = None
    ) -> None:
        self.node_addresses = node_addresses
        self.load_balancers: LoadBalancers | None = MetalLoadBalancers(Addresses(pools))

    async def start(self) -> None:
        """Does nothing, because there is no cloud API to check."""

    async def close(self) -> None:
        """There is nothing to close."""


def make(config_file: str) -> MetalCloud:
    """Creates the provider from its address pool file.

    Raises: UsageError.
    """
    return MetalCloud(*config.load_with_node_addresses(config_file))
