"""Gives LoadBalancer Services the nodes' own addresses, as k3s's ServiceLB does.

One sync handles all Services, because they compete for the same ports. Their statuses are the only state.
"""

import logging

from control_plane.api import load_balancer_annotations, meta
from control_plane.api.errors import StatusError, is_conflict, is_not_found
from control_plane.api.meta import Object
from control_plane.api.node_load_balancers import Port
from control_plane.api.resources import ENDPOINT_SLICES, NODES, PODS, SERVICES, GroupVersionResource
from control_plane.client.controller import Controller
from control_plane.cloud_controller_manager.context import CloudContext
from control_plane.cloud_controller_manager.controllers.service import (
    FINALIZER,
    eligible_nodes,
    wants_load_balancer,
)
from control_plane.cloud_controller_manager.providers.metal import config, node_ports
from control_plane.component_base.endpoints import trim_node_fields
from control_plane.lib.gateway import kinds

log = logging.getLogger(__name__)

_SYNC = "services"
#: Seconds between the attempts for a pending Service, and between its Events, which expire.
_RETRY_SECONDS, _REPORT_SECONDS = 15.0, 900.0
_UNFINISHED_PODS = "status.phase!=Succeeded,status.phase!=Failed"


def _identity(item: Object) -> Object:
    return {key: item["metadata"].get(key) for key in ("name", "namespace", "uid", "resourceVersion")}


def _trim_pod(pod: Object) -> Object:
    return {"metadata": _identity(pod), "hostPorts": list(node_ports.host_ports(pod))}


def _trim_slice(item: Object) -> Object:
    endpoints = item.get("endpoints") or ()
    return {
        "metadata": _identity(item),
        "service": meta.labels_of(item).get("kubernetes.io/service-name") or "",
        "nodes": [
            endpoint.get("nodeName")
            for endpoint in endpoints
            if (endpoint.get("conditions") or {}).get("serving") is not False
        ],
    }


def _is_local(service: Object) -> bool:
    return bool(service["spec"].get("externalTrafficPolicy") == "Local")


def _node_fingerprint(node: Object) -> object:
    return bool(eligible_nodes([node], machines=False)), trim_node_fields(node)["status"]


class NodeAddressController:
    """Writes the nodes' addresses and the granted ports to the status of LoadBalancer Services."""

    def __init__(self, context: CloudContext, settings: config.NodeAddresses) -> None:
        self._client, self._clock, self._recorder = context.client, context.clock, context.recorder
        self._settings = settings
        self._reported: dict[str, tuple[str, float]] = {}
        """Each Service's last problem and when it was reported, by UID."""
        self._service_informer = context.informers.informer(SERVICES)
        self._node_informer = context.informers.informer(NODES)
        self._pod_informer = context.informers.informer(
            PODS, field_selector=_UNFINISHED_PODS, transform=_trim_pod
        )
        self._slice_informer = context.informers.informer(ENDPOINT_SLICES, transform=_trim_slice)
        self._slice_informer.add_index(
            "service", lambda item: [f"{meta.namespace_of(item)}/{item['service']}"]
        )
        self._controller: Controller[str] = Controller(
            "service-lb-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._service_informer.add_handler(
            on_add=self._on_service, on_update=self._on_service, on_delete=self._on_service
        )
        self._node_informer.add_handler(
            on_add=self._enqueue, on_update=self._on_node_update, on_delete=self._enqueue
        )
        self._pod_informer.add_handler(on_delete=self._on_pod_deleted)
        self._slice_informer.on_change(self._on_slice)

    def _enqueue(self, _: Object) -> None:
        self._controller.enqueue(_SYNC)

    def _on_service(self, *versions: Object) -> None:
        if any(_is_wanted(service) or _has_finalizer(service) for service in versions):
            self._controller.enqueue(_SYNC)

    def _on_node_update(self, old: Object, new: Object) -> None:
        if _node_fingerprint(old) != _node_fingerprint(new):
            self._enqueue(new)

    def _on_pod_deleted(self, pod: Object) -> None:
        if pod["hostPorts"]:
            self._enqueue(pod)

    def _on_slice(self, item: Object) -> None:
        service = self._service_informer.lister.get(item["service"], meta.namespace_of(item))
        if service is not None and _is_local(service):
            self._on_service(service)

    async def run(self) -> None:
        for informer in (
            self._service_informer,
            self._node_informer,
            self._pod_informer,
            self._slice_informer,
        ):
            await informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, _: str) -> float | None:
        services = self._service_informer.lister.list()
        wanted = [service for service in services if _is_wanted(service)]
        is_requested = any(node_ports.requested_ports(item) - node_ports.held_ports(item) for item in wanted)
        grants = node_ports.decide(
            wanted, self._settings.reserved_ports, await self._ports_in_use() if is_requested else {}
        )
        eligible = eligible_nodes(self._node_informer.lister.list(), machines=False)
        nodes = [node_ports.summarize_node(node) for node in eligible]
        uids = set(map(meta.uid_of, wanted))
        self._reported = {uid: report for uid, report in self._reported.items() if uid in uids}
        has_failed = False
        for service in services:
            try:
                if grant := grants.get(meta.key_of(service)):
                    await self._serve(service, grant, nodes)
                elif _has_finalizer(service) and _is_own_class(service):
                    await self._set_finalizer(await self._set_status(service, []), enabled=False)
            except StatusError as error:  # One namespace's webhook must not hold up the others.
                log.warning("service %s: %s", meta.key_of(service), error)
                has_failed = True
                if grant and not is_conflict(error) and not is_not_found(error):
                    self._report(service, f"it cannot be updated: {error.message}")
        return _RETRY_SECONDS if has_failed or self._reported else None

    async def _ports_in_use(self) -> dict[Port, str]:
        in_use = {
            port: "a pod's hostPort" for pod in self._pod_informer.lister.list() for port in pod["hostPorts"]
        }
        if self._settings.gateways:
            objects = [
                await self._list(kind) for kind in (kinds.CLASSES, kinds.GATEWAYS, kinds.LISTENER_SETS)
            ]
            in_use |= dict.fromkeys(node_ports.gateway_ports(*objects), "a Gateway")
        return in_use

    async def _list(self, kind: GroupVersionResource) -> list[Object]:
        """Lists a kind whose CRD may be missing. Few syncs need it, so it is not watched."""
        try:
            return list((await self._client.list(kind)).items)
        except StatusError as error:
            if not is_not_found(error):
                raise
            return []

    async def _serve(self, service: Object, grant: node_ports.Grant, nodes: list[Object]) -> None:
        slices = self._slice_informer.lister.by_index("service", str(meta.key_of(service)))
        local_nodes = {name for item in slices for name in item["nodes"]} if _is_local(service) else set()
        addresses = node_ports.node_addresses(nodes, service, local_nodes)
        entries = node_ports.status_entries(addresses, grant.ports)
        service = await self._set_finalizer(service, enabled=True)
        updated = await self._set_status(service, entries)
        if not addresses:
            self._report(service, "no node that may serve load balancers has an address of its IP family")
        elif grant.problem:
            self._report(service, f"the nodes' {grant.problem}; {grant.remedy}")
        elif grant.ports and len(entries) < len(addresses):
            self._report(service, f"with so many ports, only {len(entries)} of the nodes' addresses serve it")
        else:
            self._reported.pop(meta.uid_of(service), None)
        if updated is not service and grant.ports and addresses:
            self._recorder.event(service, "Normal", "EnsuredLoadBalancer", "Ensured load balancer")
            if names := node_ports.ignored_requests(service):
                message = f"the Service has the nodes' addresses, so this is ignored: {', '.join(names)}"
                self._recorder.event(service, "Warning", "UnsupportedAnnotation", message)

    def _report(self, service: Object, problem: str) -> None:
        now = self._clock.monotonic()
        reported, reported_at = self._reported.get(meta.uid_of(service), ("", now))
        if problem != reported or now - reported_at >= _REPORT_SECONDS:
            self._reported[meta.uid_of(service)] = problem, now
            message = f"Error syncing load balancer: {problem}"
            self._recorder.event(service, "Warning", "SyncLoadBalancerFailed", message)

    async def _set_finalizer(self, service: Object, *, enabled: bool) -> Object:
        if _has_finalizer(service) is enabled:
            return service
        others = [name for name in service["metadata"].get("finalizers") or () if name != FINALIZER]
        return await self._patch(service, {"finalizers": [*others, FINALIZER] if enabled else others}, {})

    async def _set_status(self, service: Object, entries: list[Object]) -> Object:
        if entries == (((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or []):
            return service
        return await self._patch(service, {}, {"status": {"loadBalancer": {"ingress": entries or None}}})

    async def _patch(self, service: Object, metadata: Object, status: Object) -> Object:
        """Patches the version that was decided on, and caches the result for the next decision."""
        patch = {"metadata": {"resourceVersion": meta.resource_version_of(service), **metadata}, **status}
        name, namespace = meta.name_of(service), meta.namespace_of(service)
        updated = await self._client.patch(
            SERVICES, name, patch, namespace, subresource="status" if status else ""
        )
        if not meta.is_deleting(updated):
            self._service_informer.cache_own_write(updated)
        return updated


def _is_own_class(service: Object) -> bool:
    return service["spec"].get("loadBalancerClass") in (None, load_balancer_annotations.CLASS)


def _is_wanted(service: Object) -> bool:
    return wants_load_balancer(service, (load_balancer_annotations.CLASS,)) and not meta.is_deleting(service)


def _has_finalizer(service: Object) -> bool:
    return FINALIZER in (service["metadata"].get("finalizers") or ())
