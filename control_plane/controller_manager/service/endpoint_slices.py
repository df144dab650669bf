"""Maintains the EndpointSlices of every Service that has a selector.

Source: k8s.io/kubernetes/pkg/controller/endpointslice, k8s.io/endpointslice/reconciler.go.
"""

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
        self._max_endpoints = context.options.max_endpoints_per_slice
        self._node_informer: Informer[v1.Node] = context.informers.informer(NODES)
        self._slice_informer: Informer[v1.EndpointSlice] = context.informers.informer(ENDPOINT_SLICES)
        self._pod_informer.add_index("nodeName", index_by_node)
        self._slice_informer.add_index("service", _index_by_service)
        #: True while the informer reports this controller's own write, which needs no further reconciliation.
        self._is_own_update = False
        # An added slice can come from a write that appeared to fail and was repeated.
        self._slice_informer.add_handler(
            on_add=self._on_slice, on_update=self._on_slice_updated, on_delete=self._on_slice
        )
        self._node_informer.add_handler(
            on_add=self._on_node, on_update=self._on_node_updated, on_delete=self._on_node
        )
        #: Each zone's share of the allocatable CPU, computed on demand.
        self._zone_cpu_shares: dict[str, float] | None = None
        #: The Services that request automatic hints, and the Service and family pairs that have them.
        self._auto_hint_services: set[ObjectKey] = set()
        self._hinted_families: set[tuple[ObjectKey, str]] = set()

    async def run(self) -> None:
        for informer in (
            self._service_informer,
            self._pod_informer,
            self._node_informer,
            self._slice_informer,
        ):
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
        if not self._node_informer.has_synced:
            return  # All Services are reconciled after the initial sync anyway.
        for pod in self._pod_informer.lister.by_index("nodeName", name_of(node)):
            self._on_pod(pod)
        self._on_zone_capacity_changed()

    def _on_node_updated(self, old: v1.Node, new: v1.Node) -> None:
        if labels_of(old).get(topology_hints.ZONE) != labels_of(new).get(topology_hints.ZONE):
            self._on_node(new)
        elif topology_hints.node_capacity_key(old) != topology_hints.node_capacity_key(new):
            self._on_zone_capacity_changed()

    def _on_zone_capacity_changed(self) -> None:
        self._zone_cpu_shares = None
        for key in self._auto_hint_services:
            self._controller.enqueue(key)

    async def reconcile(self, key: ObjectKey) -> float | None:
        service = self._service_informer.lister.get_by_key(key)
        if service is None:
            self._forget_service(key)
            self._auto_hint_services.discard(key)
            self._hinted_families -= {(key, family) for family in ("IPv4", "IPv6")}
            return None
        if service["spec"].get("type") == "ExternalName" or not service["spec"].get("selector"):
            self._forget_service(key)
            return None
        try:
            await self._sync_slices(key, service)
        except StatusError as error:
            self._report_failure(service, error.message)
            raise
        return None

    async def _sync_slices(self, key: ObjectKey, service: v1.Service) -> None:
        existing_slices = [
            item
            for item in self._slice_informer.lister.by_index("service", str(key))
            if labels_of(item).get(pod_endpoints.MANAGED_BY) == pod_endpoints.CONTROLLER_NAME
            and not is_deleting(item)
        ]
        if is_deleting(service):
            # The garbage collector may be orphaning them.
            existing_slices = [item for item in existing_slices if owner_references(item)]
        members, trigger_time = self._members_and_trigger_time(key, service)
        for family in pod_endpoints.ip_families(service):
            family_slices = [item for item in existing_slices if item.get("addressType") == family]
            planned_slots = slice_plan.plan_slices(
                service, _desired_endpoints(members, family), family_slices, self._max_endpoints
            )
            self._apply_topology_hints(service, family, planned_slots.slots)
            for slot in planned_slots.slots:
                await self._write_slice(service, family, slot, trigger_time)
            for item in planned_slots.gone:
                await self._delete_slice(item)
        for item in existing_slices:
            if item.get("addressType") not in pod_endpoints.ip_families(service):
                await self._delete_slice(item)

    def _build_member(self, service: v1.Service, pod: v1.Pod) -> _Member | None:
        node = self._node_informer.lister.get(str((pod.get("spec") or {}).get("nodeName") or ""))
        if not pod_endpoints.should_pod_be_in_endpoints(pod, include_terminating=True):
            return None
        if not pod_endpoints.should_publish_endpoint(service, node):
            node_name = pod["spec"].get("nodeName") or ""
            problem = f"skipping Pod {name_of(pod)} for Service {key_of(service)}: Node {node_name} Not Found"
            self._report_failure(service, problem)
            return None
        families = (
            family for family in pod_endpoints.ip_families(service) if pod_endpoints.pod_ips(pod, family)
        )
        endpoints = {family: pod_endpoints.pod_to_endpoint(service, pod, family, node) for family in families}
        return _Member(uid_of(pod), pod_endpoints.ports_for(service, pod), endpoints)

    def _apply_topology_hints(self, service: v1.Service, family: str, slots: list[Slot]) -> None:
        """Sets topology hints, with an Event when automatic hints are enabled, disabled or impossible."""
        key = key_of(service)
        hint_key = key, family
        had_hints = hint_key in self._hinted_families
        if topology_hints.has_auto_topology_mode(service):
            self._auto_hint_services.add(key)
            if self._zone_cpu_shares is None:
                self._zone_cpu_shares = topology_hints.zone_cpu_shares(self._node_informer.lister.list())
            problem = topology_hints.set_auto_hints(slots, self._zone_cpu_shares)
        else:
            self._auto_hint_services.discard(key)
            topology_hints.set_distribution_hints(slots, service["spec"].get("trafficDistribution"))
            problem = topology_hints.DISABLED if had_hints else ""
        if problem:
            self._hinted_families.discard(hint_key)
            self._record_event(
                service, "Warning", "TopologyAwareHintsDisabled", f"{problem}, addressType: {family}"
            )
        elif topology_hints.has_auto_topology_mode(service) and not had_hints:
            self._hinted_families.add(hint_key)
            message = f"{topology_hints.ENABLED}, addressType: {family}"
            self._record_event(service, "Normal", "TopologyAwareHintsEnabled", message)

    def _report_failure(self, service: v1.Service, problem: str) -> None:
        message = f"Error updating Endpoint Slices for Service {key_of(service)}: {problem}"
        self._record_event(service, "Warning", "FailedToUpdateEndpointSlices", message)

    def _record_event(self, service: v1.Service, event_type: str, reason: str, message: str) -> None:
        self._recorder.event({"apiVersion": "v1", "kind": "Service", **service}, event_type, reason, message)

    async def _write_slice(self, service: v1.Service, family: str, slot: Slot, trigger_time: str) -> None:
        labels = pod_endpoints.slice_labels(service)
        content: v1.EndpointSlice = {
            "endpoints": slot.endpoints,
            "ports": pod_endpoints.slice_ports(slot.ports),
        }
        if slot.item is not None:
            if not slice_plan.has_slice_changed(slot) and labels == dict(labels_of(slot.item)):
                return
            annotations = pod_endpoints.with_trigger_time(annotations_of(slot.item), trigger_time)
            meta: v1.ObjectMeta = {**slot.item["metadata"], "labels": labels, "annotations": annotations}
            updated_slice: v1.EndpointSlice = await self._client.update(
                ENDPOINT_SLICES, {**slot.item, "metadata": meta, **content}
            )
            self._is_own_update = True
            try:
                self._slice_informer.cache_own_write(updated_slice)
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
                "annotations": pod_endpoints.with_trigger_time({}, trigger_time),
                "ownerReferences": [new_controller_reference(service, KIND)],
            },
            "addressType": family,
            **content,
        }
        try:
            created_slice: v1.EndpointSlice = await self._client.create(ENDPOINT_SLICES, body)
        except StatusError as error:
            if is_not_found(error) or is_namespace_terminating(error):
                return
            raise
        self._slice_informer.cache_own_write(created_slice)

    async def _delete_slice(self, item: v1.EndpointSlice) -> None:
        try:
            await self._client.delete(ENDPOINT_SLICES, name_of(item), namespace_of(item), uid=uid_of(item))
        except StatusError as error:
            if not is_not_found(error):
                raise


def _desired_endpoints(members: Iterable[_Member], family: str) -> slice_plan.Endpoints:
    desired_endpoints: dict[tuple[pod_endpoints.Port, ...], dict[str, v1.Endpoint]] = {}
    for uid, ports, endpoints in members:
        if family in endpoints:
            desired_endpoints.setdefault(ports, {})[uid] = endpoints[
                family
            ].copy()  # Hints are added to the copy.
    return desired_endpoints


def _index_by_service(item: v1.EndpointSlice) -> Iterable[str]:
    service = labels_of(item).get(pod_endpoints.SERVICE_NAME)
    return (f"{namespace_of(item)}/{service}",) if service else ()
