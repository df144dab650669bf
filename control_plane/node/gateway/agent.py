"""Reconciles a node's HAProxy with the API. Any change triggers a full sync."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from control_plane.api.meta import Object, ObjectKey, annotations_of, key_of, labels_of, namespace_of, uid_of
from control_plane.api.resources import (
    CONFIG_MAPS,
    ENDPOINT_SLICES,
    INGRESS_CLASSES,
    INGRESSES,
    NAMESPACES,
    SECRETS,
    SERVICES,
    GroupVersionResource,
)
from control_plane.client.controller import Controller
from control_plane.client.events import EventRecorder
from control_plane.client.gateway_informers import Kinds
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.object_watches import ObjectWatches
from control_plane.client.rest import Client
from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.lib.gateway import gateway_api, ingress, limits
from control_plane.lib.gateway.conditions_and_precedence import sort_key
from control_plane.lib.gateway.kinds import GATEWAYS, LISTENER_SETS, ROUTES
from control_plane.lib.gateway.model import Plan, content_hash, merge_plans, short_hash
from control_plane.lib.gateway.nginx import body_limit
from control_plane.node.gateway import haproxy_config, haproxy_process, rejected_objects, used_ports
from control_plane.node.gateway.haproxy_process import ConfigRejected, HAProxyError, Process
from control_plane.node.gateway.password_server import PasswordServer

log = logging.getLogger(__name__)

SERVICE_NAME = "kubernetes.io/service-name"
_RESYNC = 30.0
_RETRY_SECONDS = 1.0
_MIN_RELOAD_INTERVAL = 1.0
_INITIAL_CERTIFICATE_WAIT = 5.0
#: Every node records Events for this many Services of a namespace that has too many servers.
_REPORTED_SERVICES = 5

_Item = tuple[GroupVersionResource, Object]


def index_slice_by_service(item: Object) -> list[str]:
    """Indexes EndpointSlices by Service."""
    name = labels_of(item).get(SERVICE_NAME)
    return [f"{namespace_of(item)}/{name}"] if name else []


def strip_namespace(item: Object) -> Object:
    """Strips a Namespace down to its identity and labels."""
    meta = item["metadata"]
    return {
        "metadata": {
            name: meta[name] for name in ("name", "uid", "resourceVersion", "labels") if name in meta
        }
    }


def strip_endpoint_slice(item: Object) -> Object:
    """Strips an EndpointSlice down to the fields needed for routing, to save memory."""
    meta = item.get("metadata") or {}
    metadata_fields = ("name", "namespace", "uid", "resourceVersion", "labels")
    endpoints = [
        {"addresses": endpoint.get("addresses"), "conditions": endpoint.get("conditions")}
        for endpoint in item.get("endpoints") or ()
    ]
    return {
        "metadata": {name: meta[name] for name in metadata_fields if name in meta},
        "addressType": item.get("addressType"),
        "endpoints": endpoints,
        "ports": item.get("ports"),
    }


class Agent:
    """The gateway's reconciler. ``problem`` says why HAProxy is out of sync, if it is."""

    def __init__(
        self,
        client: Client,
        informers: SharedInformerFactory,
        process: Process,
        settings: haproxy_config.Settings,
        clock: Clock,
        recorder: EventRecorder,
    ) -> None:
        self._recorder = recorder
        self._haproxy_process = process
        self._settings = settings
        self._clock = clock
        self._controller: Controller[str] = Controller("gateway", self.reconcile, workers=1, clock=clock)
        self._ingress_informer = informers.informer(INGRESSES)
        self._ingress_class_informer = informers.informer(INGRESS_CLASSES)
        self._service_informer = informers.informer(SERVICES)
        self._slice_informer = informers.informer(ENDPOINT_SLICES, transform=strip_endpoint_slice)
        self._slice_informer.add_index("service", index_slice_by_service)
        self._namespace_informer = informers.informer(NAMESPACES, transform=strip_namespace)
        self.gateway_api_informers = Kinds(client, informers, clock, self._enqueue_sync)
        self.password_server = PasswordServer(settings.password_socket)
        self.secret_watches = ObjectWatches(client, SECRETS, clock, self._on_certificates)
        self.config_map_watches = ObjectWatches(client, CONFIG_MAPS, clock, self._on_certificates)
        for informer in (self._ingress_informer, self._ingress_class_informer, self._service_informer):
            informer.on_change(self._enqueue_sync)
        self._slice_informer.on_change(self._on_slice)
        self._namespace_informer.add_handler(on_add=self._enqueue_sync, on_update=self._on_namespace)
        self._excluded_generations: dict[str, str] = {}
        """The generations, by UID, of the objects that make HAProxy reject the configuration."""
        self._accepted_generations: set[tuple[str, str]] = set()
        """Uids and generations of the objects in the last configuration that HAProxy accepted."""
        self._occupied_ports: set[int] = set()
        self._used_services: frozenset[str] = frozenset()
        self._changed_services: set[str] = set()
        """The Services whose endpoints have changed since the last compilation began."""
        self._server_caps: dict[str, int] = {}
        self._server_slots: haproxy_config.Slots = {}
        self._applied_server_slots: haproxy_config.Slots | None = None
        self._last_reload_time = -_MIN_RELOAD_INTERVAL
        self._default_certificate = b""
        self._applied_config_id = ""
        self.sync_error = "not synced yet"

    def _enqueue_sync(self, _: Object) -> None:
        self._controller.enqueue("sync")

    def _on_certificates(self, item: Object) -> None:
        """Retries the excluded objects, because this certificate may have been the cause."""
        self._excluded_generations.clear()
        self._enqueue_sync(item)

    def _on_slice(self, item: Object) -> None:
        self._changed_services.update(index_slice_by_service(item))
        if self._used_services.intersection(index_slice_by_service(item)):
            self._controller.enqueue("sync")

    def _on_namespace(self, old: Object, new: Object) -> None:
        if labels_of(old) != labels_of(new):
            self._enqueue_sync(new)

    async def install_initial_config(self) -> None:
        """Installs an initial configuration for HAProxy, which starts alongside this process.

        Raises: CommandError, OSError.
        """
        if await haproxy_process.installed_version() < body_limit.MINIMUM_VERSION:
            log.warning("this HAProxy has no Lua filters, so proxy-body-size does not limit chunked bodies")
            self._settings = msgspec.structs.replace(self._settings, has_filters=False)
        self._default_certificate = self._haproxy_process.read_installed_file(
            haproxy_config.DEFAULT_CERTIFICATE
        ) or await subprocesses.run(
            sys.executable, "-I", "-m", "control_plane.node.gateway.default_certificate"
        )
        if self._haproxy_process.read_installed_file(haproxy_config.CONFIG) is None:
            await self._haproxy_process.install_config(
                haproxy_config.render(Plan(), {}, self._settings, self._default_certificate)
            )

    async def run(self) -> None:
        for informer in (
            self._ingress_informer,
            self._ingress_class_informer,
            self._service_informer,
            self._slice_informer,
            self._namespace_informer,
        ):
            await informer.wait_for_sync()
        await self.gateway_api_informers.wait_for_sync()
        self._watch_certificates()
        # Without this wait, the first sync would briefly remove the running HAProxy's certificates.
        await self.secret_watches.wait_for_sync(_INITIAL_CERTIFICATE_WAIT)
        await self.config_map_watches.wait_for_sync(_INITIAL_CERTIFICATE_WAIT)
        self._controller.enqueue("sync")
        await self._controller.run()

    def _watch_certificates(self) -> None:
        referenced_secrets = ingress.all_secrets(
            self._ingress_informer.lister.list(), self._ingress_class_informer.lister.list()
        )
        objects = self.gateway_api_informers.objects_by_resource()
        self.secret_watches.watch(referenced_secrets | gateway_api.secrets_of(objects))
        self.config_map_watches.watch(gateway_api.config_maps_of(objects))

    def _is_object_included(self, item: Object) -> bool:
        return uid_of(item) not in self._excluded_generations or self._excluded_generations[
            uid_of(item)
        ] != _effective_generation(item)

    async def _build_routing_plan(self, items: Iterable[_Item], excluded_items: Sequence[_Item] = ()) -> Plan:
        """Compiles the given Ingresses, Gateways, ListenerSets and routes, and closes the excluded ones.

        This can take seconds, so a thread does it, from a snapshot of the caches.
        """
        by_kind: dict[GroupVersionResource, list[Object]] = {
            kind: [] for kind in (INGRESSES, GATEWAYS, LISTENER_SETS, *ROUTES)
        }
        closed_routes = [(kind, obj) for kind, obj in excluded_items if kind not in (GATEWAYS, LISTENER_SETS)]
        rejected_uids = frozenset(uid_of(obj) for _, obj in closed_routes)
        for kind, obj in (*items, *closed_routes):
            by_kind[kind].append(obj)
        services = {key_of(service): service for service in self._service_informer.lister.list()}
        secrets = self.secret_watches.cached_objects()
        slices = {key: self._slice_informer.lister.by_index("service", "/".join(key)) for key in services}

        def slices_of(namespace: str, name: str) -> list[Object]:
            return slices[ObjectKey(namespace, name)]

        ingresses = ingress.Cluster(
            tuple(by_kind[INGRESSES]),
            tuple(self._ingress_class_informer.lister.list()),
            services,
            secrets,
            slices_of,
            rejected_uids,
        )
        gateways = gateway_api.Cluster(
            objects={
                kind: by_kind.get(kind, all_items)
                for kind, all_items in self.gateway_api_informers.objects_by_resource().items()
            },
            namespaces=self._namespace_informer.lister.list(),
            services=services,
            secrets=secrets,
            config_maps=self.config_map_watches.cached_objects(),
            slices_of=slices_of,
            port_of=gateway_api.node_port_resolver(services)
            if gateway_api.uses_load_balancers(services)
            else None,
            rejected=rejected_uids,
        )
        return await asyncio.to_thread(
            lambda: merge_plans(ingress.compile_ingresses(ingresses), gateway_api.build_plan(gateways).plan)
        )

    async def _render_files(
        self, items: Iterable[_Item], excluded_items: Sequence[_Item]
    ) -> haproxy_config.Files:
        """Renders the desired HAProxy files.

        Raises: ConfigRejected, for any error that an object may have caused; OSError.
        """
        self._changed_services.clear()
        with _treat_errors_as_rejection():
            plan = await self._build_routing_plan(items, excluded_items)
        plan = self._drop_frontends_on_occupied_ports(plan)
        self.password_server.password_hashes = plan.passwords
        self._used_services = frozenset(_service_of_backend(backend.name) for backend in plan.backends)
        if not self._used_services.isdisjoint(self._changed_services):
            self._controller.enqueue("sync")
        self._report_server_caps(plan)
        if kube_system := self._namespace_informer.lister.get("kube-system"):
            self._settings = msgspec.structs.replace(
                self._settings, cluster_id=short_hash(uid_of(kube_system))
            )
        with _treat_errors_as_rejection():
            self._server_slots, files = await asyncio.to_thread(self._render_plan, plan, self._server_slots)
        return files

    def _render_plan(
        self, plan: Plan, old_slots: haproxy_config.Slots
    ) -> tuple[haproxy_config.Slots, haproxy_config.Files]:
        slots = haproxy_config.assign_server_slots(old_slots, plan.backends)
        return slots, haproxy_config.render(plan, slots, self._settings, self._default_certificate)

    def _report_server_caps(self, plan: Plan) -> None:
        """Records Events for the Services with the most servers when their namespace exceeds its budget."""
        caps = haproxy_config.server_caps(plan.backends)
        servers = {namespace: Counter[str]() for namespace in caps.keys() - self._server_caps.keys()}
        self._server_caps = caps
        for backend in plan.backends:
            namespace, _, name = _service_of_backend(backend.name).partition("/")
            if namespace in servers:
                servers[namespace][name] += len(backend.endpoints)
        for namespace, counts in servers.items():
            message = (
                f"the gateway uses at most {caps[namespace]} endpoints for each backend, because the "
                f"backends of namespace {namespace} have too many in all; use fewer paths with their own "
                "annotations or filters, or move Services to another namespace"
            )
            log.warning("%s", message)
            for name, _ in counts.most_common(_REPORTED_SERVICES):
                if service := self._service_informer.lister.get_by_key(ObjectKey(namespace, name)):
                    involved_object = {**service, "apiVersion": SERVICES.api_version, "kind": SERVICES.kind}
                    self._recorder.event(involved_object, "Warning", "TooManyEndpoints", message)

    async def reconcile(self, _: str) -> float | None:
        self._watch_certificates()
        # One snapshot for the search and the retry, or a namespace that keeps changing its objects could
        # make every attempt fail.
        all_items = self._objects_to_compile()
        items = [item for item in all_items if self._is_object_included(item[1])]
        try:
            try:
                return await self._sync_haproxy(items, all_items)
            except ConfigRejected:
                valid_items = await self._exclude_invalid_objects(items, _excluded_items(all_items, items))
                if len(valid_items) == len(items):
                    raise
                # Requeue soon for the objects that were postponed.
                return min(await self._sync_haproxy(valid_items, all_items), _RETRY_SECONDS)
        except (HAProxyError, subprocesses.CommandError, OSError) as error:
            self._applied_server_slots = None
            if self.sync_error != str(error):
                log.warning("%s; trying again", error)
            self.sync_error = str(error)
            return _RETRY_SECONDS

    async def _sync_haproxy(self, items: Sequence[_Item], all_items: Sequence[_Item]) -> float:
        delay = await self._apply_files(await self._render_files(items, _excluded_items(all_items, items)))
        if delay == _RESYNC:
            self._accepted_generations = {_uid_and_generation(obj) for _, obj in items}
        return delay

    def _objects_to_compile(self) -> list[_Item]:
        """Returns the objects to compile.

        Routes come last. A bad route is harmless without its Gateway, which would otherwise be blamed.
        """
        objects = self.gateway_api_informers.objects_by_resource()
        classes = self._ingress_class_informer.lister.list()
        return [
            *((GATEWAYS, gateway) for gateway in gateway_api.managed_gateways(objects)),
            *((LISTENER_SETS, obj) for obj in sorted(objects.get(LISTENER_SETS, ()), key=sort_key)),
            *(
                (INGRESSES, obj)
                for obj in ingress.managed_ingresses(self._ingress_informer.lister.list(), classes)
            ),
            *((kind, obj) for kind in ROUTES for obj in sorted(objects.get(kind, ()), key=sort_key)),
        ]

    async def _exclude_invalid_objects(
        self, items: Sequence[_Item], excluded_items: Sequence[_Item]
    ) -> list[_Item]:
        """Finds the objects that make the configuration invalid, leaves them out and records Events.

        Returns the objects that passed. Raises: CommandError, OSError.
        """
        rejections: Counter[str] = Counter()
        skipped_uids: set[str] = set()

        async def validation_error(candidates: Sequence[_Item]) -> str:
            try:
                with _treat_errors_as_rejection():
                    plan = await self._build_routing_plan(candidates, excluded_items)
                    _, desired_files = await asyncio.to_thread(self._render_plan, plan, {})
            except ConfigRejected as error:
                return str(error)
            return await self._haproxy_process.validation_error(desired_files)

        def items_to_postpone(rejected_item: _Item, unchecked_items: Sequence[_Item]) -> list[_Item]:
            namespace = namespace_of(rejected_item[1])
            rejections[namespace] += 1
            if rejections[namespace] < limits.REJECTIONS_PER_SYNC:
                return []
            # Accepted objects can be culprits too: routes are compiled only once their Gateway exists.
            exempt_generations = (
                self._accepted_generations
                if rejections[namespace] < 2 * limits.REJECTIONS_PER_SYNC
                else set()
            )
            deferred_items = [
                item
                for item in unchecked_items
                if namespace_of(item[1]) == namespace
                and _uid_and_generation(item[1]) not in exempt_generations
            ]
            skipped_uids.update(uid_of(obj) for _, obj in deferred_items)
            return deferred_items

        rejected_items = await rejected_objects.find_rejected_objects(
            items, validation_error, items_to_postpone
        )
        for (kind, obj), problem in rejected_items:
            self._excluded_generations[uid_of(obj)] = _effective_generation(obj)
            skipped_uids.add(uid_of(obj))
            log.warning("%s %s is not served: %s", kind.kind, "/".join(key_of(obj)), problem)
            involved_object = {**obj, "apiVersion": kind.api_version, "kind": kind.kind}
            self._recorder.event(
                involved_object, "Warning", "Refused", f"not served, HAProxy rejects it: {problem}"
            )
        return [item for item in items if uid_of(item[1]) not in skipped_uids]

    def _drop_frontends_on_occupied_ports(self, plan: Plan) -> Plan:
        """Drops the frontends whose ports another program uses, because HAProxy would fail to start."""
        occupied_ports = used_ports.ports_used_by_other_users({frontend.port for frontend in plan.frontends})
        for port in occupied_ports - self._occupied_ports:
            log.warning(
                "port %d of a Gateway is not served on this node, because another program is using it", port
            )
        self._occupied_ports = occupied_ports
        usable_frontends = tuple(
            frontend for frontend in plan.frontends if frontend.port not in occupied_ports
        )
        return msgspec.structs.replace(plan, frontends=usable_frontends)

    async def _apply_files(self, desired_files: haproxy_config.Files) -> float:
        """Installs the files, then updates HAProxy, which may be down because of the old files."""
        wait_seconds = self._last_reload_time + _MIN_RELOAD_INTERVAL - self._clock.monotonic()
        if wait_seconds > 0 and desired_files.generation != self._applied_config_id:
            return wait_seconds
        await self._haproxy_process.install_config(desired_files)
        if await self._haproxy_process.running_config_id() != desired_files.generation:
            await self._haproxy_process.reload(desired_files.generation)
            self._last_reload_time = self._clock.monotonic()
            log.info("HAProxy loaded a new configuration, %s", desired_files.generation)
        elif self._applied_server_slots != self._server_slots:
            await self._haproxy_process.send_commands(
                haproxy_config.runtime_api_commands(self._applied_server_slots, self._server_slots)
            )
        if desired_files.generation != self._applied_config_id:
            await self._haproxy_process.stop_surplus_processes()
        self._applied_config_id, self._applied_server_slots, self.sync_error = (
            desired_files.generation,
            self._server_slots,
            "",
        )
        return _RESYNC


@contextlib.contextmanager
def _treat_errors_as_rejection() -> Iterator[None]:
    """Treats any error in compiling objects like a rejection by HAProxy, so that its cause is left out."""
    try:
        yield
    except Exception as error:
        raise ConfigRejected(f"the configuration cannot be written: {error!r}") from error


def _excluded_items(all_items: Sequence[_Item], included_items: Sequence[_Item]) -> list[_Item]:
    uids = {uid_of(item) for _, item in included_items}
    return [(kind, item) for kind, item in all_items if uid_of(item) not in uids]


def _effective_generation(item: Object) -> str:
    """Annotations configure an Ingress, but changing them does not increase its generation."""
    return content_hash((item["metadata"].get("generation", 0), annotations_of(item)))


def _uid_and_generation(item: Object) -> tuple[str, str]:
    return uid_of(item), _effective_generation(item)


def _service_of_backend(backend: str) -> str:
    namespace, _, remainder = backend.partition("_")
    return f"{namespace}/{remainder.partition('_')[0]}"
