"""Makes the API writes for Ingress support, because the node gateways are read-only.

It creates the IngressClass and, if the cluster has load balancers, the gateways' Service. It grants access to
the Secrets that Ingresses reference, writes each Ingress's addresses to its status, and reports problems as
Events. Without ``--gateway``, it deletes the objects that it created.

Source: ingress-nginx, internal/ingress/status (addresses).
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, cast

import msgspec

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    Object,
    ObjectKey,
    annotations_of,
    is_equivalent,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.api.resources import (
    ENDPOINT_SLICES,
    INGRESS_CLASSES,
    INGRESSES,
    NAMESPACES,
    NODES,
    ROLE_BINDINGS,
    ROLES,
    SECRETS,
    SERVICES,
    GroupVersionResource,
)
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.service import gateway_nodes
from control_plane.controller_manager.service.certificate_rbac import LABELS, CertificateAccess
from control_plane.controller_manager.service.gateway_placement import GatewayPlacement
from control_plane.lib.gateway import host_claims, ingress, ingress_classes
from control_plane.lib.gateway.nginx import htpasswd

SHARED_OBJECTS_KEY, PROBLEMS_KEY = ":offer", ":faults"
NAMESPACE = "kube-system"
SERVICE = "gateway"
ROLE = "system:gateway"
_DEFAULT_CLASS = "ingressclass.kubernetes.io/is-default-class"
_SHARED_SERVICE_KEY = ObjectKey(NAMESPACE, SERVICE)
_CERTIFICATE_KEYS = ("tls.crt", "tls.key", "ca.crt", "ca.crl")
_PORTS = {"http": 80, "https": 443}
_MAX_STATUS_ADDRESSES = 16
"""The maximum number of node addresses in an Ingress status."""


#: Helm's release Secrets hold no certificates and can add up to hundreds of megabytes.
EXCLUDE_HELM_SECRETS = "type!=helm.sh/release.v1"


def strip_unneeded_secret_data(secret: Object) -> Object:
    """Keeps only TLS certificates, their keys and password hashes, because other values can be large."""
    data = secret.get("data") or {}
    stripped_data = {
        name: value if name in _CERTIFICATE_KEYS or htpasswd.is_password_entry(name, value) else ""
        for name, value in data.items()
    }
    meta = {name: value for name, value in secret["metadata"].items() if name != "managedFields"}
    return {"metadata": meta, "data": stripped_data}


def build_ingress_class(*, is_default: bool) -> Object:
    annotations = {_DEFAULT_CLASS: "true"} if is_default else {}
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": {"name": ingress.CLASS, "labels": LABELS, "annotations": annotations},
        "spec": {"controller": ingress.CONTROLLER},
    }


def build_service(families: v1.ServiceSpec) -> v1.Service:
    """Builds the gateways' selectorless Service. The ``Local`` policy preserves client IPs."""
    ports: list[v1.ServicePort] = [{"name": "http", "port": 80}, {"name": "https", "port": 443}]
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": SERVICE, "namespace": NAMESPACE, "labels": LABELS},
        "spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": ports, **families},
    }


class IngressController:
    """Reconciles the objects, permissions and statuses that Ingresses need.

    A work queue key is ``SHARED_OBJECTS_KEY`` for the shared objects, ``PROBLEMS_KEY`` for Events, a
    namespace for its RBAC objects, or ``namespace/name`` for an Ingress's status.
    """

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._gateway_mode = context.options.gateway
        self._controller: Controller[str] = Controller(
            "gateway-controller", self.reconcile, workers=2, clock=context.clock
        )
        if not self._gateway_mode:
            return
        self._recorder = context.recorder("gateway")
        self._reported_problems: frozenset[tuple[str, str, str]] = frozenset()
        informers = context.informers
        self._role_informer: Informer[v1.Role] = informers.informer(ROLES)
        self._certificate_access = CertificateAccess(context.client, self._role_informer, ROLE)
        self._ingress_class_informer = informers.informer(INGRESS_CLASSES)
        self._service_informer: Informer[v1.Service] = informers.informer(SERVICES)
        self._slice_informer: Informer[v1.EndpointSlice] = informers.informer(ENDPOINT_SLICES)
        self._ingress_informer = informers.informer(INGRESSES)
        self._node_informer: Informer[v1.Node] = informers.informer(NODES)
        self._namespace_informer = informers.informer(NAMESPACES)
        self._secret_informer = informers.informer(
            SECRETS, transform=strip_unneeded_secret_data, field_selector=EXCLUDE_HELM_SECRETS
        )
        self._placement = GatewayPlacement(informers, self._on_placement)
        self._ingress_informer.on_change(self._on_ingress)
        self._ingress_class_informer.on_change(self._enqueue_all)
        self._ingress_class_informer.add_handler(
            on_add=self._on_ingress_class, on_update=self._on_ingress_class, on_delete=self._on_ingress_class
        )
        self._node_informer.add_handler(
            on_add=self._enqueue_all, on_update=self._on_node, on_delete=self._enqueue_all
        )
        self._service_informer.on_change(self._on_service)
        self._slice_informer.on_change(self._on_slice)
        self._namespace_informer.on_change(lambda _: self._controller.enqueue(PROBLEMS_KEY))
        self._secret_informer.on_change(lambda _: self._controller.enqueue(PROBLEMS_KEY))

    async def run(self) -> None:
        if not self._gateway_mode:
            self._controller.enqueue(SHARED_OBJECTS_KEY)
            await self._controller.run()
            return
        for informer in (
            self._role_informer,
            self._ingress_class_informer,
            self._service_informer,
            self._slice_informer,
            self._node_informer,
            self._namespace_informer,
            self._placement.informer,
        ):
            await informer.wait_for_sync()
        await self._ingress_informer.wait_for_sync()
        await self._secret_informer.wait_for_sync()
        self._controller.enqueue(SHARED_OBJECTS_KEY)
        await self._controller.run()

    def _on_ingress(self, item: Object) -> None:
        key = key_of(item)
        for work_key in (key.namespace, "/".join(key), PROBLEMS_KEY):
            self._controller.enqueue(work_key)

    def _enqueue_all(self, _: Mapping[str, Any]) -> None:
        self._controller.enqueue(SHARED_OBJECTS_KEY)
        for item in self._ingress_informer.lister.list():
            self._on_ingress(item)

    def _on_placement(self) -> None:
        self._enqueue_all({})
        self._on_ingress_class(*self._ingress_class_informer.lister.list())

    def _on_ingress_class(self, *versions: Object) -> None:
        """Updates the access to the old and the new default certificate."""
        for version in versions:
            if secret := ingress_classes.read([version]).default_certificate:
                self._controller.enqueue(secret.namespace)

    def _on_node(self, old: v1.Node, new: v1.Node) -> None:
        if gateway_nodes.may_change_selection(old, new):
            self._enqueue_all(new)

    def _on_service(self, item: v1.Service) -> None:
        if key_of(item) == (NAMESPACE, SERVICE):
            self._enqueue_all(item)
        self._controller.enqueue(PROBLEMS_KEY)

    def _on_slice(self, item: v1.EndpointSlice) -> None:
        if gateway_nodes.is_slice_of_service(item, _SHARED_SERVICE_KEY):
            self._controller.enqueue(SHARED_OBJECTS_KEY)

    async def reconcile(self, key: str) -> float | None:
        namespace, slash, name = key.partition("/")
        if not self._gateway_mode:
            await self._delete_gateway_objects()
        elif key == SHARED_OBJECTS_KEY:
            await self._reconcile_shared_objects()
        elif key == PROBLEMS_KEY:
            await self._report_ingress_problems()
        elif slash:
            await self._update_ingress_status(ObjectKey(namespace, name))
        else:
            await self._grant_secret_access(namespace)
        return None

    async def _delete_gateway_objects(self) -> None:
        """Deletes any gateway objects that remain after the gateways were disabled."""
        selector = ",".join(f"{name}={value}" for name, value in LABELS.items())
        for resource in (INGRESS_CLASSES, SERVICES, ENDPOINT_SLICES, ROLE_BINDINGS, ROLES):
            for item in (await self._client.list(resource, label_selector=selector)).items:
                await self._delete_if_exists(resource, item)

    async def _delete_if_exists(self, resource: GroupVersionResource, obj: Mapping[str, Any]) -> None:
        try:
            await self._client.delete(resource, name_of(obj), namespace_of(obj), uid=uid_of(obj))
        except StatusError as error:
            if not is_not_found(error):
                raise

    async def _reconcile_shared_objects(self) -> None:
        """Reconciles the IngressClass, the Service and its EndpointSlices."""
        classes = self._ingress_class_informer.lister
        if classes.get(ingress.CLASS) is None:
            has_default = any(annotations_of(item).get(_DEFAULT_CLASS) == "true" for item in classes.list())
            new_class = build_ingress_class(is_default=not has_default)
            self._ingress_class_informer.cache_own_write(
                await self._client.create(INGRESS_CLASSES, new_class)
            )
        uses_load_balancer = self._gateway_mode == "load-balancer"
        existing_service = self._service_informer.lister.get(SERVICE, NAMESPACE)
        nodes = gateway_nodes.select_gateway_nodes(self._node_informer.lister.list(), self._placement.nodes)
        families = gateway_nodes.ip_family_spec(nodes)
        if uses_load_balancer and existing_service is None:
            self._service_informer.cache_own_write(
                await self._client.create(SERVICES, build_service(families))
            )
        elif not uses_load_balancer and existing_service is not None and _is_managed(existing_service):
            await self._delete_if_exists(SERVICES, existing_service)
        elif (
            uses_load_balancer
            and existing_service is not None
            and not gateway_nodes.satisfies_ip_family_policy(existing_service, families)
        ):
            updated_service: v1.Service = {
                **existing_service,
                "spec": {**existing_service["spec"], **families},
            }
            self._service_informer.cache_own_write(await self._client.update(SERVICES, updated_service))
        ports = dict(zip(_PORTS, ingress_classes.read(classes.list()).ports, strict=True))
        await self._reconcile_slices(
            gateway_nodes.build_endpoint_slices(nodes, _SHARED_SERVICE_KEY, ports)
            if uses_load_balancer
            else {}
        )

    async def _reconcile_slices(self, desired_slices: dict[str, v1.EndpointSlice]) -> None:
        for name, item in desired_slices.items():
            old_slice = self._slice_informer.lister.get(name, NAMESPACE)
            if old_slice is None:
                self._slice_informer.cache_own_write(await self._client.create(ENDPOINT_SLICES, item))
            elif not is_equivalent(old_slice.get("endpoints"), item["endpoints"]) or [
                port.get("port") for port in old_slice.get("ports") or ()
            ] != [port["port"] for port in item["ports"]]:
                updated_slice: v1.EndpointSlice = {
                    **old_slice,
                    "endpoints": item["endpoints"],
                    "ports": item["ports"],
                }
                self._slice_informer.cache_own_write(
                    await self._client.update(ENDPOINT_SLICES, updated_slice)
                )
        for old_slice in self._slice_informer.lister.list(NAMESPACE):
            if (
                gateway_nodes.is_slice_of_service(old_slice, _SHARED_SERVICE_KEY)
                and name_of(old_slice) not in desired_slices
            ):
                await self._delete_if_exists(ENDPOINT_SLICES, old_slice)

    async def _grant_secret_access(self, namespace: str) -> None:
        """Grants the gateways access to the Secrets that the namespace's Ingresses currently reference."""
        keys = ingress.all_secrets(
            self._ingress_informer.lister.list(namespace), self._ingress_class_informer.lister.list()
        )
        await self._certificate_access.grant_access(
            namespace, {key.name for key in keys if key.namespace == namespace}, nodes=self._placement.nodes
        )

    async def _update_ingress_status(self, key: ObjectKey) -> None:
        item = self._ingress_informer.lister.get_by_key(key)
        if item is None or not ingress.managed_ingresses([item], self._ingress_class_informer.lister.list()):
            return
        lb_status = {"ingress": self._load_balancer_addresses()}
        status = item.get("status") or {}
        if not is_equivalent(status.get("loadBalancer"), lb_status):
            body = {**item, "status": {**status, "loadBalancer": lb_status}}
            self._ingress_informer.cache_own_write(await self._client.update_status(INGRESSES, body))

    def _load_balancer_addresses(self) -> Sequence[Mapping[str, Any]]:
        if self._gateway_mode == "nodes":
            return gateway_nodes.load_balancer_addresses(
                gateway_nodes.select_gateway_nodes(self._node_informer.lister.list(), self._placement.nodes)
            )[:_MAX_STATUS_ADDRESSES]
        status = (self._service_informer.lister.get(SERVICE, NAMESPACE) or {}).get("status") or {}
        return [
            {name: address[name] for name in ("ip", "hostname") if address.get(name)}
            for address in (status.get("loadBalancer") or {}).get("ingress") or ()
        ]

    async def _report_ingress_problems(self) -> None:
        """Records an Event for each Ingress problem that has not been reported yet."""
        cluster = ingress.Cluster(
            tuple(self._ingress_informer.lister.list()),
            tuple(self._ingress_class_informer.lister.list()),
            {key_of(svc): svc for svc in cast("list[Object]", self._service_informer.lister.list())},
            {
                key: secret
                for key in self._referenced_secrets()
                if (secret := self._secret_informer.lister.get_by_key(key))
            },
            lambda namespace, name: (),
        )
        # The hosts of Gateways are known from the Namespaces, once they are recorded there.
        namespaces = self._namespace_informer.lister.list()
        hosts = await asyncio.to_thread(
            host_claims.decide, cluster.ingresses, cluster.classes, {}, namespaces
        )
        cluster = msgspec.structs.replace(cluster, refused_hosts=hosts.refused)
        problems = (await asyncio.to_thread(ingress.compile_ingresses, cluster)).faults
        for problem in problems:
            if (uid_of(problem.about), problem.reason, problem.message) not in self._reported_problems:
                self._recorder.event(problem.about, "Warning", problem.reason, problem.message)
        self._reported_problems = frozenset(
            (uid_of(problem.about), problem.reason, problem.message) for problem in problems
        )

    def _referenced_secrets(self) -> set[ObjectKey]:
        return ingress.all_secrets(
            self._ingress_informer.lister.list(), self._ingress_class_informer.lister.list()
        )


def _is_managed(item: Mapping[str, Any]) -> bool:
    return LABELS.items() <= labels_of(item).items()
