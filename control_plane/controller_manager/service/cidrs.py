"""Manages ServiceCIDRs, which add Service IP ranges to the one that is set by a flag.

Addresses are allocated only from Ready ranges. A deleted range allocates no more, and remains until no
existing address depends on it.

Source: k8s.io/kubernetes/pkg/controller/servicecidrs.
"""

import ipaddress
from collections.abc import Iterable
from typing import Final

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    get_condition,
    is_deleting,
    labels_of,
    metadata,
    name_of,
    parse_time,
    set_condition,
)
from control_plane.api.resources import IP_ADDRESSES, SERVICE_CIDRS
from control_plane.client import identity
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext

FINALIZER: Final = "networking.k8s.io/service-cidr-finalizer"
_MANAGED_BY: Final = "ipaddress.kubernetes.io/managed-by"
_ALLOCATOR: Final = "ipallocator.k8s.io"
#: Seconds for all API servers to notice that a range is terminating.
_GRACE: Final = 10.0
_READY: Final[v1.Condition] = {
    "type": "Ready",
    "status": "True",
    "reason": "",
    "message": "Kubernetes Service CIDR is ready",
}
_TERMINATING_CONDITION: Final[v1.Condition] = {
    "type": "Ready",
    "status": "False",
    "reason": "Terminating",
    "message": "There are still IPAddresses referencing the ServiceCIDR, "
    "please remove them or create a new ServiceCIDR",
}

type _Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def is_cidr_in_use(
    cidr: v1.ServiceCIDR, other_cidrs: Iterable[v1.ServiceCIDR], addresses: Iterable[v1.IPAddress]
) -> bool:
    """Returns whether a Service IP is in this range and in no other non-terminating one."""
    networks = _parse_networks(cidr)
    other_networks = [
        network
        for candidate in other_cidrs
        if not is_deleting(candidate)
        for network in _parse_networks(candidate)
    ]
    return any(
        _contains_address(networks, name_of(item)) and not _contains_address(other_networks, name_of(item))
        for item in addresses
        if labels_of(item).get(_MANAGED_BY) == _ALLOCATOR
    )


def _parse_networks(cidr: v1.ServiceCIDR) -> list[_Network]:
    return [ipaddress.ip_network(text) for text in cidr["spec"].get("cidrs") or ()]


def _contains_address(networks: Iterable[_Network], text: str) -> bool:
    """Returns whether a range contains the address, excluding network and IPv4 broadcast addresses."""
    address = ipaddress.ip_address(text)
    return any(
        address in network
        and address != network.network_address
        and (address.version == 6 or address != network.broadcast_address)
        for network in networks
    )


class ServiceCidrController:
    """Maintains the finalizer and the Ready condition of each ServiceCIDR."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._controller: Controller[str] = Controller(
            "service-cidr-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._service_cidr_informer: Informer[v1.ServiceCIDR] = context.informers.informer(SERVICE_CIDRS)
        self._ip_address_informer: Informer[v1.IPAddress] = context.informers.informer(IP_ADDRESSES)
        self._service_cidr_informer.on_change(self._on_cidr)
        self._ip_address_informer.add_handler(on_delete=lambda _: self._enqueue_terminating_cidrs())

    async def run(self) -> None:
        for informer in (self._service_cidr_informer, self._ip_address_informer):
            await informer.wait_for_sync()
        await self._controller.run()

    def _on_cidr(self, cidr: v1.ServiceCIDR) -> None:
        self._controller.enqueue(name_of(cidr))
        self._enqueue_terminating_cidrs()

    def _enqueue_terminating_cidrs(self) -> None:
        for cidr in self._service_cidr_informer.lister.list():
            if is_deleting(cidr):
                self._controller.enqueue(name_of(cidr))

    async def reconcile(self, name: str) -> float | None:
        cidr = self._service_cidr_informer.lister.get(name)
        if cidr is None:
            return None
        finalizers = list(metadata(cidr).get("finalizers") or ())
        if not is_deleting(cidr):
            if FINALIZER not in finalizers:
                cidr = await self._update_finalizers(cidr, [*finalizers, FINALIZER])
            await self._set_ready_condition(cidr, _READY)
            return None
        if FINALIZER not in finalizers:
            return None
        other_cidrs = [item for item in self._service_cidr_informer.lister.list() if name_of(item) != name]
        if is_cidr_in_use(cidr, other_cidrs, self._ip_address_informer.lister.list()):
            await self._set_ready_condition(cidr, _TERMINATING_CONDITION)
            return None
        deleting_for = self._clock.now() - parse_time(str(metadata(cidr)["deletionTimestamp"]))
        if deleting_for.total_seconds() < _GRACE:
            return _GRACE - deleting_for.total_seconds()
        await self._update_finalizers(cidr, [item for item in finalizers if item != FINALIZER])
        return None

    async def _update_finalizers(self, cidr: v1.ServiceCIDR, finalizers: list[str]) -> v1.ServiceCIDR:
        body = {**cidr, "metadata": {**metadata(cidr), "finalizers": finalizers}}
        return await self._client.update(SERVICE_CIDRS, body)

    async def _set_ready_condition(self, cidr: v1.ServiceCIDR, condition: v1.Condition) -> None:
        current_condition = get_condition(cidr, "Ready") or {}
        if current_condition.get("status") == condition["status"]:
            return
        conditions = set_condition(
            (cidr.get("status") or {}).get("conditions") or (), condition, self._clock.now()
        )
        try:
            await self._client.patch(
                SERVICE_CIDRS,
                name_of(cidr),
                identity.patch_for(cidr, {"status": {"conditions": conditions}}),
                subresource="status",
            )
        except StatusError as error:
            if not is_not_found(error):
                raise
