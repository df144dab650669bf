"""The Gateway API controller, which manages statuses, addresses and access to certificates.

Any change triggers one full reconciliation, using the same planning code as the node gateways. If the cluster
has load balancers, each Gateway gets a Service, and HAProxy listens on its node ports.
"""

import asyncio
import contextlib
import logging
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, cast

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_already_exists, is_conflict, is_not_found
from control_plane.api.meta import (
    Object,
    ObjectKey,
    is_controlled_by,
    is_deleting,
    is_equivalent,
    key_of,
    labels_of,
    name_of,
    uid_of,
)
from control_plane.api.resources import (
    CONFIG_MAPS,
    ENDPOINT_SLICES,
    INGRESS_CLASSES,
    NAMESPACES,
    NODES,
    ROLES,
    SECRETS,
    SERVICES,
    GroupVersionResource,
)
from control_plane.client.controller import Controller
from control_plane.client.gateway_informers import Kinds
from control_plane.client.informer import Informer
from control_plane.client.object_watches import ObjectWatches
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import OWNER_INDEX, index_by_controller, owner_index_key
from control_plane.controller_manager.service import gateway_nodes, gateway_objects, ingress_controller
from control_plane.controller_manager.service.certificate_rbac import CertificateAccess
from control_plane.controller_manager.service.gateway_placement import GatewayPlacement
from control_plane.controller_manager.service.host_records import HostRecords, remove_records
from control_plane.lib.backoff import exponential_delay
from control_plane.lib.gateway import gateway_api, ingress_classes, kinds

log = logging.getLogger(__name__)

ROLE = "system:gateway-api"
_SYNC = "sync"
_STALE_CACHE_RETRY, _ERROR_RETRY = 0.2, 5.0
"""Retry delays in seconds, after a stale cache and after other errors. The first doubles up to the second."""


class GatewayApiController:
    """Reconciles GatewayClasses, Gateways, routes and policies.

    Without ``--gateway``, it deletes the GatewayClass and the records of hosts, and ``IngressController``
    removes the rest.
    """

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._gateway_mode = context.options.gateway
        self._retry_after_seconds = 0.0
        self._failed_syncs = 0
        self._controller: Controller[str] = Controller(
            "gateway-api-controller", self.reconcile, workers=1, clock=context.clock
        )
        if not self._gateway_mode:
            return
        self._recorder = context.recorder("gateway")
        self._reported_rejections: set[tuple[str, str]] = set()
        informers = context.informers
        self._gateway_api_informers = Kinds(context.client, informers, context.clock, self._on_gateway_object)
        self._host_records = HostRecords(context, self._gateway_api_informers, self._enqueue_sync)
        self._service_informer: Informer[v1.Service] = informers.informer(SERVICES)
        self._slice_informer: Informer[v1.EndpointSlice] = informers.informer(ENDPOINT_SLICES)
        self._slice_informer.add_index(OWNER_INDEX, index_by_controller)
        self._node_informer: Informer[v1.Node] = informers.informer(NODES)
        self._namespace_informer = informers.informer(NAMESPACES)
        self._role_informer: Informer[v1.Role] = informers.informer(ROLES)
        self._certificate_access = CertificateAccess(context.client, self._role_informer, ROLE)
        self._secret_informer = informers.informer(
            SECRETS,
            transform=ingress_controller.strip_unneeded_secret_data,
            field_selector=ingress_controller.EXCLUDE_HELM_SECRETS,
        )
        self._config_map_watches = ObjectWatches(
            context.client, CONFIG_MAPS, context.clock, self._enqueue_sync
        )
        self._placement = GatewayPlacement(informers, lambda: self._controller.enqueue(_SYNC))
        self._referenced_secrets: set[ObjectKey] = set()
        self._ingress_class_informer = informers.informer(INGRESS_CLASSES)
        self._ingress_class_informer.on_change(self._enqueue_sync)
        self._service_informer.on_change(self._enqueue_sync)
        self._slice_informer.on_change(self._on_slice)
        self._secret_informer.on_change(self._on_secret)
        self._node_informer.add_handler(
            on_add=self._enqueue_sync, on_update=self._on_node, on_delete=self._enqueue_sync
        )
        self._namespace_informer.add_handler(on_add=self._enqueue_sync, on_update=self._on_namespace)

    def _enqueue_sync(self, _: Mapping[str, Any]) -> None:
        self._controller.enqueue(_SYNC)

    def _on_gateway_object(self, item: Object) -> None:
        self._host_records.enqueue(item)
        self._enqueue_sync(item)

    def _on_slice(self, item: v1.EndpointSlice) -> None:
        if _is_managed(item):
            self._enqueue_sync(item)

    def _on_secret(self, item: Object) -> None:
        if key_of(item) in self._referenced_secrets:
            self._enqueue_sync(item)

    def _on_node(self, old: v1.Node, new: v1.Node) -> None:
        if gateway_nodes.may_change_selection(old, new):
            self._enqueue_sync(new)

    def _on_namespace(self, old: Object, new: Object) -> None:
        if labels_of(old) != labels_of(new):
            self._enqueue_sync(new)

    def _informers(self) -> Iterable[Informer[Any]]:
        return (
            self._service_informer,
            self._slice_informer,
            self._node_informer,
            self._namespace_informer,
            self._ingress_class_informer,
            self._role_informer,
            self._secret_informer,
            self._placement.informer,
        )

    async def run(self) -> None:
        if not self._gateway_mode:
            self._controller.enqueue(_SYNC)
            await self._controller.run()
            return
        for informer in self._informers():
            await informer.wait_for_sync()
        self._controller.enqueue(_SYNC)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._gateway_api_informers.run(), name="kinds")
            group.create_task(self._config_map_watches.run(), name="config-maps")
            await self._gateway_api_informers.wait_for_sync()
            group.create_task(self._host_records.run(), name="host-records")
            await self._host_records.wait_for_decision()
            group.create_task(self._controller.run(), name="gateway-api")

    async def _delete_gateway_class(self) -> None:
        """Deletes the GatewayClass, if it and its CRD exist."""
        try:
            await self._client.delete(kinds.CLASSES, gateway_api.CLASS)
        except StatusError as error:
            if not is_not_found(error):
                raise

    async def reconcile(self, _: str) -> float | None:
        if not self._gateway_mode:
            await self._delete_gateway_class()
            await remove_records(self._client)
            return None
        objects = self._gateway_api_informers.objects_by_resource()
        if kinds.CLASSES not in objects:
            return None
        await self._reconcile_gateway_classes(objects[kinds.CLASSES])
        self._retry_after_seconds = 0.0
        secrets = self._referenced_secrets = gateway_api.secrets_of(objects)
        config_maps = gateway_api.config_maps_of(objects)
        self._config_map_watches.watch(config_maps)
        await self._grant_certificate_access(secrets, config_maps)
        services = {key_of(svc): svc for svc in cast("list[Object]", self._service_informer.lister.list())}
        is_balanced = self._gateway_mode == "load-balancer"
        plan = await asyncio.to_thread(
            gateway_api.build_plan,
            gateway_api.Cluster(
                objects=objects,
                namespaces=self._namespace_informer.lister.list(),
                services=services,
                secrets={
                    key: secret for key in secrets if (secret := self._secret_informer.lister.get_by_key(key))
                },
                config_maps=self._config_map_watches.cached_objects(),
                slices_of=lambda namespace, name: (),
                port_of=gateway_api.node_port_resolver(services) if is_balanced else None,
                refused_hosts=self._host_records.refused,
                ingress_ports=ingress_classes.read(self._ingress_class_informer.lister.list()).ports,
                reserved_ports=ingress_classes.read(
                    self._ingress_class_informer.lister.list()
                ).reserved_ports,
            ),
        )
        nodes = gateway_nodes.select_gateway_nodes(self._node_informer.lister.list(), self._placement.nodes)
        for verdict in plan.gateways:
            with self._isolate_errors("/".join(key_of(verdict.gateway))):
                await self._reconcile_gateway(verdict, nodes, is_balanced=is_balanced)
        await self._delete_unused_services(objects, is_balanced=is_balanced)
        self._report_rejected_routes(plan.routes)
        await self._update_route_statuses(objects, plan.routes)
        for policy in plan.policies:
            with self._isolate_errors("/".join(key_of(policy.policy))):
                status = gateway_objects.policy_status(policy, self._clock.now())
                await self._update_status(kinds.BACKEND_TLS, policy.policy, status)
        if not self._retry_after_seconds:
            self._failed_syncs = 0
            return None
        self._failed_syncs += 1
        return exponential_delay(self._retry_after_seconds, _ERROR_RETRY, self._failed_syncs - 1)

    @contextlib.contextmanager
    def _isolate_errors(self, description: str) -> Iterator[None]:
        """Turns an API error for one object into a retry, so that it does not block the others."""
        try:
            yield
        except StatusError as error:
            if is_conflict(error) or is_already_exists(error) or is_not_found(error):
                log.debug("%s: retrying: %s", description, error)
                self._retry_after_seconds = _STALE_CACHE_RETRY
            else:
                log.warning("%s: %s; trying again", description, error)
                self._retry_after_seconds = self._retry_after_seconds or _ERROR_RETRY

    async def _reconcile_gateway(
        self,
        verdict: gateway_api.GatewayVerdict,
        nodes: list[gateway_nodes.GatewayNode],
        *,
        is_balanced: bool,
    ) -> None:
        if is_balanced and not is_deleting(verdict.gateway):
            lb_ingress = await self._reconcile_service(verdict, nodes)
        else:
            lb_ingress = gateway_nodes.load_balancer_addresses(nodes)
        addresses = gateway_objects.gateway_status_addresses(lb_ingress)
        status = gateway_objects.gateway_status(verdict, addresses, self._clock.now())
        await self._update_status(kinds.GATEWAYS, verdict.gateway, status)
        for set_verdict in verdict.sets:
            with self._isolate_errors("/".join(key_of(set_verdict.listener_set))):
                status = gateway_objects.listener_set_status(set_verdict, addresses, self._clock.now())
                await self._update_status(kinds.LISTENER_SETS, set_verdict.listener_set, status)

    async def _update_status(self, resource: GroupVersionResource, item: Object, status: Object) -> None:
        if not is_equivalent(item.get("status"), status):
            body = {**item, "apiVersion": resource.api_version, "kind": resource.kind, "status": status}
            self._gateway_api_informers.cache_own_write(
                resource, await self._client.update_status(resource, body)
            )

    async def _reconcile_gateway_classes(self, classes: list[Object]) -> None:
        if gateway_api.CLASS not in {name_of(gateway_class) for gateway_class in classes}:
            created_class = await self._client.create(kinds.CLASSES, gateway_objects.build_gateway_class())
            self._gateway_api_informers.cache_own_write(kinds.CLASSES, created_class)
            classes = [*classes, created_class]
        for gateway_class in classes:
            if gateway_class["spec"]["controllerName"] == gateway_api.CONTROLLER:
                await self._update_status(
                    kinds.CLASSES,
                    gateway_class,
                    gateway_objects.gateway_class_status(gateway_class, self._clock.now()),
                )

    def _report_rejected_routes(self, verdicts: Iterable[gateway_api.RouteVerdict]) -> None:
        """Records one Event for each route with rules that are not served."""
        rejected_routes = {
            (uid_of(verdict.route), state.message): verdict.route
            for verdict in verdicts
            for _, states in verdict.parents
            for state in states.values()
            if state.reason == "UnsupportedValue"
        }
        for (uid, message), route in rejected_routes.items():
            if (uid, message) not in self._reported_rejections:
                self._recorder.event(route, "Warning", "Refused", message)
        self._reported_rejections = set(rejected_routes)

    async def _update_route_statuses(
        self,
        objects: Mapping[GroupVersionResource, list[Object]],
        verdicts: Iterable[gateway_api.RouteVerdict],
    ) -> None:
        """Updates route statuses, including routes that no longer attach to this controller's Gateways."""
        parents_by_uid = {uid_of(verdict.route): verdict.parents for verdict in verdicts}
        for resource in kinds.ROUTES:
            for route in objects.get(resource, ()):
                parents = parents_by_uid.get(uid_of(route), ())
                if parents or any(
                    entry["controllerName"] == gateway_api.CONTROLLER
                    for entry in (route.get("status") or {}).get("parents") or ()
                ):
                    status = gateway_objects.route_status(route, parents, self._clock.now())
                    with self._isolate_errors("/".join(key_of(route))):
                        await self._update_status(resource, route, status)

    async def _reconcile_service(
        self, verdict: gateway_api.GatewayVerdict, nodes: list[gateway_nodes.GatewayNode]
    ) -> list[v1.LoadBalancerIngress]:
        """Reconciles the Gateway's Service and EndpointSlices, and returns its addresses."""
        key = gateway_api.gateway_service_key(key_of(verdict.gateway))
        existing_service = self._service_informer.lister.get_by_key(key)
        if existing_service is not None and not is_controlled_by(existing_service, verdict.gateway):
            return []
        families = gateway_nodes.ip_family_spec(nodes)
        listener_counts = (
            *verdict.listeners,
            *(listener for set_verdict in verdict.sets for listener in set_verdict.listeners),
        )
        listeners = [listener for listener, _ in listener_counts]
        desired_service = gateway_objects.build_service(
            verdict.gateway, listeners, existing_service, families
        )
        if desired_service is None:
            if existing_service is not None:
                await self._client.delete(SERVICES, key.name, key.namespace, uid=uid_of(existing_service))
            return []
        if existing_service is None:
            created_service: v1.Service = await self._client.create(SERVICES, desired_service)
            existing_service = created_service
            self._service_informer.cache_own_write(existing_service)
        elif not gateway_objects.is_service_up_to_date(existing_service, desired_service):
            updated_service: v1.Service = await self._client.update(
                SERVICES, gateway_objects.apply_desired_service(existing_service, desired_service)
            )
            existing_service = updated_service
            self._service_informer.cache_own_write(existing_service)
        ports = {port["name"]: port["nodePort"] for port in existing_service["spec"]["ports"]}
        slices = gateway_nodes.build_endpoint_slices(nodes, key, ports)
        for name, item in slices.items():
            await self._create_or_update_slice(key.namespace, name, item, existing_service)
        for old in self._slice_informer.lister.by_index(
            OWNER_INDEX, owner_index_key(existing_service, "Service")
        ):
            if gateway_nodes.is_slice_of_service(old, key) and name_of(old) not in slices:
                with self._isolate_errors("/".join(key_of(old))):
                    await self._client.delete(ENDPOINT_SLICES, name_of(old), key.namespace, uid=uid_of(old))
        return list(((existing_service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ())

    async def _delete_unused_services(
        self, objects: Mapping[GroupVersionResource, list[Object]], *, is_balanced: bool
    ) -> None:
        """Deletes the Services of Gateways that now use node addresses or another controller.

        A Gateway whose class is only missing keeps its Service, so that a typo does not release its address.
        """
        foreign_classes = {
            name_of(gateway_class)
            for gateway_class in objects[kinds.CLASSES]
            if gateway_class["spec"]["controllerName"] != gateway_api.CONTROLLER
        }
        for gateway in objects.get(kinds.GATEWAYS, ()):
            if is_balanced and gateway["spec"]["gatewayClassName"] not in foreign_classes:
                continue
            key = gateway_api.gateway_service_key(key_of(gateway))
            service = self._service_informer.lister.get_by_key(key)
            if (
                service
                and _is_managed(service)
                and is_controlled_by(service, gateway)
                and not is_deleting(service)
            ):
                with self._isolate_errors("/".join(key)):
                    await self._client.delete(SERVICES, key.name, key.namespace, uid=uid_of(service))

    async def _create_or_update_slice(
        self, namespace: str, name: str, item: v1.EndpointSlice, service: v1.Service
    ) -> None:
        old_slice = self._slice_informer.lister.get(name, namespace)
        if old_slice is None:
            item["metadata"]["ownerReferences"] = [gateway_objects.service_owner_reference(service)]
            self._slice_informer.cache_own_write(await self._client.create(ENDPOINT_SLICES, item))
        elif not all(is_equivalent(old_slice.get(field), item[field]) for field in ("endpoints", "ports")):
            updated_slice = {**old_slice, "endpoints": item["endpoints"], "ports": item["ports"]}
            self._slice_informer.cache_own_write(await self._client.update(ENDPOINT_SLICES, updated_slice))

    async def _grant_certificate_access(self, secrets: set[ObjectKey], config_maps: set[ObjectKey]) -> None:
        """Grants nodes access to the certificates that Gateways and policies validly reference."""
        namespaces = {key.namespace for key in secrets | config_maps}
        namespaces |= {
            role["metadata"]["namespace"]
            for role in self._role_informer.lister.list()
            if name_of(role) == ROLE
        }
        for namespace in sorted(namespaces):
            secret_names, map_names = (
                {key.name for key in keys if key.namespace == namespace} for keys in (secrets, config_maps)
            )
            with self._isolate_errors(f"certificates of {namespace}"):
                await self._certificate_access.grant_access(
                    namespace, secret_names, map_names, self._placement.nodes
                )


def _is_managed(item: Mapping[str, Any]) -> bool:
    return gateway_api.LABELS.items() <= labels_of(item).items()
