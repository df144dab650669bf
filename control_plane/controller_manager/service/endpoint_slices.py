"""Maintains the EndpointSlices of every Service that has a selector.

Source: k8s.io/kubernetes/pkg/controller/endpointslice, k8s.io/endpointslice/reconciler.go.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    GroupVersionKind,
    ObjectKey,
    annotations_of,
    is_deleting,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    new_controller_reference,
    owner_references,
    uid_of,
)
from control_plane.api.resources import ENDPOINT_SLICES, NODES
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import index_by_node, is_namespace_terminating
from control_plane.controller_manager.service import pod_endpoints, slice_plan, topology_hints
from control_plane.controller_manager.service.pod_tracker import ServiceController
from control_plane.controller_manager.service.topology_hints import Slot

KIND = GroupVersionKind("", "v1", "Service")


class _Member(NamedTuple):
    """One pod of a Service, with its endpoints by address family."""

    uid: str
    ports: tuple[pod_endpoints.Port, ...]
    endpoints: dict[str, v1.Endpoint]


class EndpointSliceController(ServiceController[_Member]):
    """Writes a Service's pods to EndpointSlices for each IP family, with topology hints."""

    source = "endpoint-slice-controller"
    workers = "concurrent-service-endpoint-syncs"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context, context.options.endpointslice_updates_batch_period)
        self._most = context.options.max_endpoints_per_slice
        self._nodes: Informer[v1.Node] = context.informers.informer(NODES)
        self._slices: Informer[v1.EndpointSlice] = context.informers.informer(ENDPOINT_SLICES)
        self._pods.add_index("nodeName", index_by_node)
        self._slices.add_index("service", _index_by_service)
        #: True while the informer reports this controller's own write, which needs no further reconciliation.
        self._is_own_update = False
        # An added slice can come from a write that appeared to fail and was repeated.
        self._slices.add_handler(
            on_add=self._on_slice, on_update=self._on_slice_updated, on_delete=self._on_slice
        )
        self._nodes.add_handler(
            on_add=self._on_node, on_update=self._on_node_updated, on_delete=self._on_node
        )
        #: Each zone's share of the allocatable CPU, computed on demand.
        self._shares: dict[str, float] | None = None
        #: The Services that request automatic hints, and the Service and family pairs that have them.
        self._auto: set[ObjectKey] = set()
        self._shared_out: set[tuple[ObjectKey, str]] = set()

    async def run(self) -> None:
        for informer in (self._services, self._pods, self._nodes, self._slices):
            await informer.wait_for_sync()
        await self._controller.run()

    def _on_slice(self, item: v1.EndpointSlice) -> None:
        service = labels_of(item).get(pod_endpoints.SERVICE_NAME)
        if service and labels_of(item).get(pod_endpoints.MANAGED_BY) == pod_endpoints.CONTROLLER_NAME:
            self._controller.enqueue(ObjectKey(namespace_of(item), service))

    def _on_slice_updated(self, old: v1.EndpointSlice, new: v1.EndpointSlice) -> None:
        if self._is_own_update:
            return
        self._on_slice(new)
        if labels_of(old) != labels_of(new):
            self._on_slice(old)

    def _on_node(self, node: v1.Node) -> None:
        """Requeues the Services of a node's pods, whose endpoints depend on the Node object."""
        if not self._nodes.has_synced:
            return  # All Services are reconciled after the initial sync anyway.
        for pod in self._pods.lister.by_index("nodeName", name_of(node)):
            self._on_pod(pod)
        self._on_capacity()

    def _on_node_updated(self, old: v1.Node, new: v1.Node) -> None:
        if labels_of(old).get(topology_hints.ZONE) != labels_of(new).get(topology_hints.ZONE):
            self._on_node(new)
        elif topology_hints.capacity_of(old) != topology_hints.capacity_of(new):
            self._on_capacity()

    def _on_capacity(self) -> None:
        self._shares = None
        for key in self._auto:
            self._controller.enqueue(key)

    async def reconcile(self, key: ObjectKey) -> float | None:
        service = self._services.lister.by_key(key)
        if service is None:
            self._forget(key)
            self._auto.discard(key)
            self._shared_out -= {(key, family) for family in ("IPv4", "IPv6")}
            return None
        if service["spec"].get("type") == "ExternalName" or not service["spec"].get("selector"):
            self._forget(key)
            return None
        try:
            await self._sync_slices(key, service)
        except StatusError as error:
            message = f"Error updating Endpoint Slices for Service {key}: {error.message}"
            self._event(service, "Warning", "FailedToUpdateEndpointSlices", message)
            raise
        return None

    async def _sync_slices(self, key: ObjectKey, service: v1.Service) -> None:
        existing = [
            item
            for item in self._slices.lister.by_index("service", str(key))
            if labels_of(item).get(pod_endpoints.MANAGED_BY) == pod_endpoints.CONTROLLER_NAME
            and not is_deleting(item)
        ]
        if is_deleting(service):
            # The garbage collector may be orphaning them.
            existing = [item for item in existing if owner_references(item)]
        members, trigger = self._members(key, service)
        for family in pod_endpoints.families(service):
            own = [item for item in existing if item.get("addressType") == family]
            planned = slice_plan.plan(service, _wanted(members, family), own, self._most)
            self._hint(service, family, planned.slots)
            for slot in planned.slots:
                await self._write(service, family, slot, trigger)
            for item in planned.gone:
                await self._delete(item)
        for item in existing:
            if item.get("addressType") not in pod_endpoints.families(service):
                await self._delete(item)

    def _member(self, service: v1.Service, pod: v1.Pod) -> _Member | None:
        node = self._nodes.lister.get(str((pod.get("spec") or {}).get("nodeName") or ""))
        if not pod_endpoints.should_be_in(pod, include_terminating=True) or not pod_endpoints.is_published(
            service, node
        ):
            return None
        families = (
            family for family in pod_endpoints.families(service) if pod_endpoints.pod_ips(pod, family)
        )
        endpoints = {family: pod_endpoints.endpoint_for(service, pod, family, node) for family in families}
        return _Member(uid_of(pod), pod_endpoints.ports_for(service, pod), endpoints)

    def _hint(self, service: v1.Service, family: str, slots: list[Slot]) -> None:
        """Sets topology hints, with an Event when automatic hints are enabled, disabled or impossible."""
        key = key_of(service)
        where = key, family
        had = where in self._shared_out
        if topology_hints.is_auto(service):
            self._auto.add(key)
            if self._shares is None:
                self._shares = topology_hints.cpu_shares(self._nodes.lister.list())
            problem = topology_hints.set_auto_hints(slots, self._shares)
        else:
            self._auto.discard(key)
            topology_hints.set_distribution_hints(slots, service["spec"].get("trafficDistribution"))
            problem = topology_hints.DISABLED if had else ""
        if problem:
            self._shared_out.discard(where)
            self._event(service, "Warning", "TopologyAwareHintsDisabled", f"{problem}, addressType: {family}")
        elif topology_hints.is_auto(service) and not had:
            self._shared_out.add(where)
            message = f"{topology_hints.ENABLED}, addressType: {family}"
            self._event(service, "Normal", "TopologyAwareHintsEnabled", message)

    def _event(self, service: v1.Service, kind: str, reason: str, message: str) -> None:
        self._recorder.event({"apiVersion": "v1", "kind": "Service", **service}, kind, reason, message)

    async def _write(self, service: v1.Service, family: str, slot: Slot, trigger: str) -> None:
        labels = pod_endpoints.slice_labels(service)
        content: v1.EndpointSlice = {
            "endpoints": slot.endpoints,
            "ports": pod_endpoints.slice_ports(slot.ports),
        }
        if slot.item is not None:
            if not slice_plan.is_changed(slot) and labels == dict(labels_of(slot.item)):
                return
            annotations = pod_endpoints.with_trigger(annotations_of(slot.item), trigger)
            meta: v1.ObjectMeta = {**slot.item["metadata"], "labels": labels, "annotations": annotations}
            updated: v1.EndpointSlice = await self._client.update(
                ENDPOINT_SLICES, {**slot.item, "metadata": meta, **content}
            )
            self._is_own_update = True
            try:
                self._slices.learn(updated)
            finally:
                self._is_own_update = False
            return
        if is_deleting(service):
            # The garbage collector would only have to delete the new slice again.
            return
        body: v1.EndpointSlice = {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "generateName": f"{name_of(service)}-",
                "namespace": namespace_of(service),
                "labels": labels,
                "annotations": pod_endpoints.with_trigger({}, trigger),
                "ownerReferences": [new_controller_reference(service, KIND)],
            },
            "addressType": family,
            **content,
        }
        try:
            made: v1.EndpointSlice = await self._client.create(ENDPOINT_SLICES, body)
        except StatusError as error:
            if is_not_found(error) or is_namespace_terminating(error):
                return
            raise
        self._slices.learn(made)

    async def _delete(self, item: v1.EndpointSlice) -> None:
        try:
            await self._client.delete(ENDPOINT_SLICES, name_of(item), namespace_of(item))
        except StatusError as error:
            if not is_not_found(error):
                raise


def _wanted(members: Iterable[_Member], family: str) -> slice_plan.Endpoints:
    wanted: dict[tuple[pod_endpoints.Port, ...], dict[str, v1.Endpoint]] = {}
    for uid, ports, endpoints in members:
        if family in endpoints:
            wanted.setdefault(ports, {})[uid] = endpoints[family].copy()  # Hints are added to the copy.
    return wanted


def _index_by_service(item: v1.EndpointSlice) -> Iterable[str]:
    service = labels_of(item).get(pod_endpoints.SERVICE_NAME)
    return (f"{namespace_of(item)}/{service}",) if service else ()
