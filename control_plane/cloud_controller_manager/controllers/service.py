"""The service controller, which manages the cloud load balancers of LoadBalancer Services.

Source: k8s.io/cloud-provider/controllers/service/controller.go; KEP-3458 (which nodes).
"""

import logging
from collections.abc import Sequence

import msgspec

from control_plane.api import load_balancer_exclusion, meta
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object, ObjectKey
from control_plane.api.resources import NODES, SERVICES
from control_plane.client import identity
from control_plane.client.controller import Controller
from control_plane.cloud_controller_manager.context import CloudContext
from control_plane.cloud_controller_manager.controllers.node import taints_of
from control_plane.cloud_controller_manager.interface import (
    AddressWithdrawn,
    CloudError,
    Ingress,
    LoadBalancers,
    WarnsAboutAnnotations,
    has_foreign_provider_id,
)

log = logging.getLogger(__name__)

FINALIZER = "service.kubernetes.io/load-balancer-cleanup"
_TO_BE_DELETED = "ToBeDeletedByClusterAutoscaler"
_UNINITIALIZED = "node.cloudprovider.kubernetes.io/uninitialized"
#: Node changes come in bursts, so load balancer updates are batched.
_DEBOUNCE_SECONDS = 1.0


def wants_load_balancer(service: Object, classes: Sequence[str]) -> bool:
    spec = service.get("spec") or {}
    lb_class = spec.get("loadBalancerClass")
    return spec.get("type") == "LoadBalancer" and (lb_class is None or lb_class in classes)


def _has_finalizer(service: Object) -> bool:
    return FINALIZER in ((service.get("metadata") or {}).get("finalizers") or ())


def _has_address(service: Object) -> bool:
    return bool(((service.get("status") or {}).get("loadBalancer") or {}).get("ingress"))


def eligible_nodes(nodes: Sequence[Object], *, machines: bool = True) -> list[Object]:
    """Returns the nodes to use as load balancer targets. Readiness is left to health checks.

    With ``machines``, the provider has instances, and nodes without a provider ID are excluded.
    """
    return [
        node
        for node in nodes
        if not meta.is_deleting(node)
        and not load_balancer_exclusion.is_excluded(node)
        and (not machines or (node.get("spec") or {}).get("providerID"))
        and not any(taint.get("key") in (_TO_BE_DELETED, _UNINITIALIZED) for taint in taints_of(node))
    ]


def _node_fingerprint(node: Object) -> tuple[object, ...]:
    """What a load balancer needs to know of a node."""
    addresses = (node.get("status") or {}).get("addresses") or ()
    return (
        meta.name_of(node),
        (node.get("spec") or {}).get("providerID"),
        tuple((entry.get("type"), entry.get("address")) for entry in addresses),
    )


def load_balancer_status(ingress: Sequence[Ingress]) -> Object:
    entries: list[Object] = []
    for endpoint in ingress:
        entry: Object = {"ip": endpoint.ip, "hostname": endpoint.hostname, "ipMode": endpoint.ip_mode}
        if endpoint.ip and not endpoint.ip_mode:
            entry["ipMode"] = "VIP"
        if endpoint.ports:
            entry["ports"] = [dict(port) for port in endpoint.ports]
        entries.append({key: value for key, value in entry.items() if value})
    return {"ingress": entries} if entries else {}


#: The fields whose changes are recorded as Events, with their reasons, in upstream's order.
_EVENT_FIELDS = (
    ("loadBalancerSourceRanges", "LoadBalancerSourceRanges"),
    ("loadBalancerIP", "LoadbalancerIP"),
    ("externalIPs", "ExternalIP"),
    ("externalTrafficPolicy", "ExternalTrafficPolicy"),
    ("healthCheckNodePort", "HealthCheckNodePort"),
)


def describe_service_change(old: Object, new: Object, classes: Sequence[str]) -> tuple[str, str] | None:
    """Returns the Event reason and message for the first change that affects the load balancer."""
    old_spec, new_spec = old.get("spec") or {}, new.get("spec") or {}
    old_needs_lb, new_needs_lb = wants_load_balancer(old, classes), wants_load_balancer(new, classes)
    if old_needs_lb is not new_needs_lb:
        return "Type", f"{old_spec.get('type')} -> {new_spec.get('type')}"
    for field, reason in _EVENT_FIELDS if new_needs_lb else ():
        # An empty list is as good as none.
        previous_value, new_value = old_spec.get(field) or None, new_spec.get(field) or None
        if previous_value == new_value:
            continue
        if field == "externalIPs":
            previous_value, new_value = previous_value or [], new_value or []
            if len(previous_value) != len(new_value):
                return reason, f"Count: {len(previous_value)} -> {len(new_value)}"
            added_item = next(new for new, old in zip(new_value, previous_value, strict=True) if new != old)
            return reason, f"Added: {added_item}"
        return reason, f"{_format_value(previous_value, field)} -> {_format_value(new_value, field)}"
    return None


def _format_value(value: object, field: str) -> str:
    """Formats a field's value as Go prints it."""
    if field == "loadBalancerSourceRanges":
        return f"[{' '.join(value or ())}]"  # type: ignore[arg-type]
    return str(value or (0 if field == "healthCheckNodePort" else ""))


class _LastSynced(msgspec.Struct, frozen=True):
    """The spec, annotations and nodes with which a load balancer was last synced."""

    service: bytes
    nodes: tuple[tuple[object, ...], ...]


class ServiceController:
    """Keeps load balancers in sync with Services and nodes, and deletes each before its Service."""

    def __init__(self, context: CloudContext, balancers: LoadBalancers) -> None:
        self._client = context.client
        self._load_balancers = balancers
        self._recorder = context.recorder
        self._cluster_name = context.options.cluster_name
        self._has_instances = context.cloud.instances is not None
        self._provider_name = context.cloud.name
        self._last_synced_by_uid: dict[str, _LastSynced] = {}
        self._served_by_key: dict[ObjectKey, Object] = {}
        """The Services that may have a load balancer. Users can remove the finalizer that also says so."""
        self._encode_json = msgspec.json.Encoder(order="deterministic").encode
        self._service_informer = context.informers.informer(SERVICES)
        self._node_informer = context.informers.informer(NODES)
        self._controller: Controller[ObjectKey] = Controller(
            "service-lb-controller",
            self.reconcile,
            workers=context.options.concurrent_service_syncs,
            clock=context.clock,
        )
        self._service_informer.on_change(lambda service: self._controller.enqueue(meta.key_of(service)))
        self._service_informer.add_handler(on_update=self._record_service_change)
        self._node_informer.add_handler(
            on_add=lambda _: self._enqueue_load_balancer_services(),
            on_update=self._on_node_update,
            on_delete=lambda _: self._enqueue_load_balancer_services(),
        )

    def _on_node_update(self, old: Object, new: Object) -> None:
        if list(map(_node_fingerprint, self._eligible_nodes([old]))) != list(
            map(_node_fingerprint, self._eligible_nodes([new]))
        ):
            self._enqueue_load_balancer_services()

    def _record_service_change(self, old: Object, new: Object) -> None:
        if change := describe_service_change(old, new, self._load_balancers.classes):
            self._recorder.event(new, "Normal", *change)

    def _eligible_nodes(self, nodes: Sequence[Object]) -> list[Object]:
        managed_nodes = [
            node
            for node in nodes
            if not self._has_instances or not has_foreign_provider_id(node, self._provider_name)
        ]
        return eligible_nodes(managed_nodes, machines=self._has_instances)

    def _enqueue_load_balancer_services(self) -> None:
        for service in self._service_informer.lister.list():
            if wants_load_balancer(service, self._load_balancers.classes):
                self._controller.queue.add_after(meta.key_of(service), _DEBOUNCE_SECONDS)

    async def run(self) -> None:
        await self._service_informer.wait_for_sync()
        await self._node_informer.wait_for_sync()
        services = self._service_informer.lister.list()
        lb_services = [
            service for service in services if wants_load_balancer(service, self._load_balancers.classes)
        ]
        await self._load_balancers.restore_state(self._cluster_name, lb_services)
        self._served_by_key = {
            meta.key_of(service): service
            for service in lb_services
            if _has_finalizer(service) or _has_address(service)
        }
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        service = self._service_informer.lister.get_by_key(key)
        served = self._served_by_key.get(key)
        try:
            if served is not None and (service is None or meta.uid_of(service) != meta.uid_of(served)):
                await self._clean_up_after(served)
            if service is None:
                return None
            if meta.is_deleting(service) or not wants_load_balancer(service, self._load_balancers.classes):
                await self._delete_load_balancer(service)
            else:
                await self._ensure_load_balancer(service)
        except CloudError as error:
            text = f"Error syncing load balancer: {error}"
            log.warning("service %s: %s", key, text)
            if subject := service or served:
                self._recorder.event(subject, "Warning", "SyncLoadBalancerFailed", text)
            if error.retry_after:
                return error.retry_after
            raise TimeoutError(text) from error  # This is retried with backoff.
        except StatusError as error:
            if not is_not_found(error):
                raise
        return None

    # -- making

    async def _ensure_load_balancer(self, service: Object) -> None:
        nodes = self._eligible_nodes(self._node_informer.lister.list())
        last_synced = self._last_synced_by_uid.get(meta.uid_of(service))
        sync_state = _LastSynced(
            self._service_fingerprint(service), tuple(sorted(map(_node_fingerprint, nodes), key=repr))
        )
        if last_synced == sync_state:
            return
        if not nodes:
            self._recorder.event(
                service,
                "Warning",
                "UnAvailableLoadBalancer",
                "There are no available nodes for LoadBalancer",
            )
        if last_synced is not None and last_synced.service == sync_state.service:
            await self._load_balancers.update_nodes(self._cluster_name, service, nodes)
            self._recorder.event(
                service, "Normal", "UpdatedLoadBalancer", "Updated load balancer with new hosts"
            )
        else:
            self._recorder.event(service, "Normal", "EnsuringLoadBalancer", "Ensuring load balancer")
            await self._set_finalizer(service, enabled=True)
            self._served_by_key[meta.key_of(service)] = service
            if isinstance(self._load_balancers, WarnsAboutAnnotations):
                for reason, message in self._load_balancers.annotation_warnings(service):
                    self._recorder.event(service, "Warning", reason, message)
            # A sync that fails may have changed something, so undoing the edit must sync again.
            self._last_synced_by_uid.pop(meta.uid_of(service), None)
            try:
                ingress = await self._load_balancers.ensure_load_balancer(self._cluster_name, service, nodes)
            except AddressWithdrawn as error:
                await self._set_status(service, load_balancer_status(error.remaining))
                raise
            await self._set_status(service, load_balancer_status(ingress))
            self._recorder.event(service, "Normal", "EnsuredLoadBalancer", "Ensured load balancer")
        self._last_synced_by_uid[meta.uid_of(service)] = sync_state

    def _service_fingerprint(self, service: Object) -> bytes:
        return self._encode_json([service.get("spec"), meta.annotations_of(service)])

    # -- removing

    async def _delete_load_balancer(self, service: Object) -> None:
        if not _has_finalizer(service) and meta.key_of(service) not in self._served_by_key:
            return
        # First, because kube-proxy routes by the status, and the address is about to be free for others.
        if not meta.is_deleting(service) or service["metadata"].get("finalizers") != [FINALIZER]:
            await self._set_status(service, {})
        await self._release(service)
        await self._set_finalizer(service, enabled=False)

    async def _clean_up_after(self, service: Object) -> None:
        """Deletes the load balancer of a Service that was deleted without the finalizer."""
        try:
            # The informer also leaves out the Services of paused namespaces.
            stored = await self._client.get(SERVICES, meta.name_of(service), meta.namespace_of(service))
        except StatusError as error:
            if not is_not_found(error):
                raise
        else:
            if meta.uid_of(stored) == meta.uid_of(service):
                return
        await self._release(service)

    async def _release(self, service: Object) -> None:
        if await self._load_balancers.get_load_balancer(self._cluster_name, service) is not None:
            self._recorder.event(service, "Normal", "DeletingLoadBalancer", "Deleting load balancer")
            await self._load_balancers.delete(self._cluster_name, service)
            self._recorder.event(service, "Normal", "DeletedLoadBalancer", "Deleted load balancer")
        self._last_synced_by_uid.pop(meta.uid_of(service), None)
        self._served_by_key.pop(meta.key_of(service), None)

    # -- writing

    async def _set_finalizer(self, service: Object, *, enabled: bool) -> None:
        finalizers = (service.get("metadata") or {}).get("finalizers") or []
        if (FINALIZER in finalizers) is enabled:
            return
        other_finalizers = [name for name in finalizers if name != FINALIZER]
        version = meta.resource_version_of(service)
        change = {
            "resourceVersion": version,
            "finalizers": [*other_finalizers, FINALIZER] if enabled else other_finalizers,
        }
        await self._client.patch(
            SERVICES, meta.name_of(service), {"metadata": change}, meta.namespace_of(service)
        )

    async def _set_status(self, service: Object, status: Object) -> None:
        existing_status = (service.get("status") or {}).get("loadBalancer") or {}
        if existing_status == status:
            return
        await self._client.patch(
            SERVICES,
            meta.name_of(service),
            identity.patch_for(service, {"status": {"loadBalancer": status or None}}),
            meta.namespace_of(service),
            subresource="status",
        )
