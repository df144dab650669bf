"""Reconciles a node's HAProxy with the API.

A change of endpoints updates only the servers of their Service. Other changes compile all objects again.
Until HAProxy has loaded the result, ``EndpointUpdater`` keeps the servers of the old configuration current.
"""

import asyncio
import contextlib
import functools
import logging
import math
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import msgspec
from prometheus_client import Counter as CounterMetric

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
from control_plane.lib.gateway import (
    budget,
    gateway_api,
    host_claims,
    ingress,
    ingress_classes,
    limits,
)
from control_plane.lib.gateway.conditions_and_precedence import sort_key
from control_plane.lib.gateway.endpoint_selection import SlicesOf
from control_plane.lib.gateway.kinds import GATEWAYS, LISTENER_SETS, ROUTES
from control_plane.lib.gateway.model import Fault, Plan, content_hash, merge_plans, short_hash
from control_plane.lib.gateway.nginx import body_limit
from control_plane.node.gateway import haproxy_config, haproxy_process, rejected_objects, used_ports
from control_plane.node.gateway.cached_fields import (
    SERVICE_NAME,
    index_slice_by_service,
    strip_endpoint_slice,
    strip_namespace,
    strip_service,
)
from control_plane.node.gateway.configuration import Configuration, TrackedServices
from control_plane.node.gateway.endpoint_updater import EndpointUpdater
from control_plane.node.gateway.haproxy_process import (
    ConfigRejected,
    ConfigTooLarge,
    HAProxyError,
    NotEnoughMemory,
    Process,
)
from control_plane.node.gateway.node_budget import NodeBudget
from control_plane.node.gateway.password_server import PasswordServer

log = logging.getLogger(__name__)

_RESYNC = 30.0
_RETRY_SECONDS = 1.0
_MEMORY_RETRY_SECONDS = 5.0
_MIN_RELOAD_INTERVAL = 1.0
_INITIAL_CERTIFICATE_WAIT = 5.0
#: Every node records Events for this many Services of a namespace that has too many servers.
_REPORTED_SERVICES = 5

COMPILATIONS = CounterMetric(
    "kubeforge_gateway_compilations", "How often the gateway has compiled all Ingresses, Gateways and routes."
)

type _Item = tuple[GroupVersionResource, Object]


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
        # Another program may be why the gateway moves, and HAProxy would not start beside it.
        taken = (
            used_ports.ports_used_by_other_users(set(settings.previous_ports))
            if settings.previous_ports
            else ()
        )
        self._settings = msgspec.structs.replace(
            settings, previous_ports=tuple(0 if port in taken else port for port in settings.previous_ports)
        )
        self._clock = clock
        self._controller: Controller[str] = Controller("gateway", self.reconcile, workers=1, clock=clock)
        self._ingress_informer = informers.informer(INGRESSES)
        self._ingress_class_informer = informers.informer(INGRESS_CLASSES)
        self._service_informer = informers.informer(SERVICES, transform=strip_service)
        self._slice_informer = informers.informer(ENDPOINT_SLICES, transform=strip_endpoint_slice)
        self._slice_informer.add_index("service", index_slice_by_service)
        self._namespace_informer = informers.informer(NAMESPACES, transform=strip_namespace)
        self.gateway_api_informers = Kinds(client, informers, clock, self._enqueue_sync)
        self._endpoint_updater = EndpointUpdater(
            process, self._service_informer.lister.get_by_key, self._snapshot_slices, clock
        )
        self._budget = NodeBudget(clock, recorder.event)
        self.password_server = PasswordServer(settings.password_socket)
        self._compiled_passwords: dict[str, dict[str, str]] = {}
        self._applied_passwords: dict[str, dict[str, str]] = {}
        self.secret_watches = ObjectWatches(client, SECRETS, clock, self._on_certificates)
        self.config_map_watches = ObjectWatches(client, CONFIG_MAPS, clock, self._on_certificates)
        for informer in (self._ingress_informer, self._ingress_class_informer):
            informer.on_change(self._enqueue_sync)
        self._service_informer.on_change(self._on_service)
        self._slice_informer.add_handler(
            on_add=self._on_slice, on_update=self._on_slice_update, on_delete=self._on_slice
        )
        self._namespace_informer.add_handler(
            on_add=self._enqueue_sync, on_update=self._on_namespace, on_delete=self._enqueue_sync
        )
        self._excluded_generations: dict[str, str] = {}
        """The generations, by UID, of the objects that make HAProxy reject the configuration."""
        self._accepted_generations: set[tuple[str, str]] = set()
        """Uids and generations of the objects in the last configuration that HAProxy accepted."""
        self._occupied_ports: set[int] = set()
        self._needs_compilation = True
        self._configuration: Configuration | None = None
        """The result of the last compilation, with the current endpoints."""
        self._compiled_generations: set[tuple[str, str]] = set()
        self._gateway_ports: set[int] = set()
        self._services = TrackedServices({})
        self._changed_services: set[ObjectKey] = set()
        self._changed_endpoints: set[ObjectKey] = set()
        """The Services that have changed, or whose endpoints have, since the last sync began."""
        self._server_caps: dict[str, int] = {}
        self._server_slots: haproxy_config.Slots = {}
        """The slots of the last configuration that was applied."""
        self._last_reload_time = -_MIN_RELOAD_INTERVAL
        self._default_certificate = b""
        self._applied_config_id = ""
        self._is_short_of_memory = False
        self.sync_error = "not synced yet"

    def _enqueue_sync(self, _: Object) -> None:
        self._needs_compilation = True
        self._controller.enqueue("sync")

    def _on_certificates(self, item: Object) -> None:
        """Retries the excluded objects, because this certificate may have been the cause."""
        self._excluded_generations.clear()
        self._enqueue_sync(item)

    def _on_service(self, item: Object) -> None:
        self._changed_services.add(key_of(item))
        self._enqueue_relevant_changes([key_of(item)])

    def _on_slice(self, item: Object) -> None:
        if name := labels_of(item).get(SERVICE_NAME):
            self._changed_endpoints.add(key := ObjectKey(namespace_of(item), name))
            self._endpoint_updater.mark_changed(key)
            self._enqueue_relevant_changes([key])

    def _enqueue_relevant_changes(self, services: Iterable[ObjectKey]) -> None:
        if not self._services.requested.isdisjoint(services):
            self._controller.enqueue("sync")

    def _on_slice_update(self, old: Object, new: Object) -> None:
        """A slice can move to another Service."""
        self._on_slice(old)
        self._on_slice(new)

    def _on_namespace(self, old: Object, new: Object) -> None:
        if (labels_of(old), annotations_of(old)) != (labels_of(new), annotations_of(new)):
            self._enqueue_sync(new)

    async def install_initial_config(self) -> None:
        """Installs an initial configuration for HAProxy, which starts alongside this process.

        Raises: CommandError, OSError.
        """
        if await haproxy_process.installed_version() < body_limit.MINIMUM_VERSION:
            log.warning("this HAProxy has no Lua filters, so proxy-body-size does not limit chunked bodies")
            self._settings = msgspec.structs.replace(self._settings, has_filters=False)
        pem = self._haproxy_process.read_installed_file(haproxy_config.DEFAULT_CERTIFICATE) or b""
        # The key comes last. With a truncated file, HAProxy would reject every configuration.
        if b"-----END " not in pem.partition(b"PRIVATE KEY-----")[2] or not pem.endswith(b"KEY-----\n"):
            pem = await subprocesses.run(
                sys.executable, "-I", "-m", "control_plane.node.gateway.default_certificate"
            )
        self._default_certificate = pem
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
        # This comes first, because the process may run out of memory whenever it compiles the objects.
        await self._endpoint_updater.reconcile("sync")
        async with asyncio.TaskGroup() as group:
            group.create_task(self._endpoint_updater.run(), name="endpoint-updater")
            await self._run_syncs()

    async def _run_syncs(self) -> None:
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

    async def _build_routing_plan(
        self, items: Iterable[_Item], excluded_items: Sequence[_Item], budget_percent: int
    ) -> Plan:
        """Compiles the given Ingresses, Gateways, ListenerSets and routes, and closes the excluded ones.

        This can take seconds, so a thread does it, from a snapshot of the caches. The plan's faults are only
        those that ``budget_percent`` causes, because the controller manager reports the others.
        """
        COMPILATIONS.inc()
        by_kind: dict[GroupVersionResource, list[Object]] = {
            kind: [] for kind in (INGRESSES, GATEWAYS, LISTENER_SETS, *ROUTES)
        }
        closed_routes = [(kind, obj) for kind, obj in excluded_items if kind not in (GATEWAYS, LISTENER_SETS)]
        rejected_uids = frozenset(uid_of(obj) for _, obj in closed_routes)
        for kind, obj in (*items, *closed_routes):
            by_kind[kind].append(obj)
        services, secrets = self._services, self.secret_watches.cached_objects()
        slices_of = self._snapshot_slices(services)
        classes, namespaces = (
            self._ingress_class_informer.lister.list(),
            self._namespace_informer.lister.list(),
        )
        is_balanced = gateway_api.uses_load_balancers(services)
        ingresses = ingress.Cluster(
            tuple(by_kind[INGRESSES]),
            tuple(classes),
            services,
            secrets,
            slices_of,
            rejected_uids,
            budget_percent=budget_percent,
        )
        gateways = gateway_api.Cluster(
            objects={
                kind: by_kind.get(kind, all_items)
                for kind, all_items in self.gateway_api_informers.objects_by_resource().items()
            },
            namespaces=namespaces,
            services=services,
            secrets=secrets,
            config_maps=self.config_map_watches.cached_objects(),
            slices_of=slices_of,
            port_of=gateway_api.node_port_resolver(services) if is_balanced else None,
            rejected=rejected_uids,
            has_exclusive_hosts=ingress_classes.read(classes).exclusive_hosts,
            # While the ports change, the IngressClass still has the previous ones.
            ingress_ports=self._settings.ports
            if self._settings.previous_ports
            else ingress_classes.read(classes).ports,
            reserved_ports=ingress_classes.read(classes).reserved_ports,
            budget_percent=budget_percent,
        )

        def compile_objects() -> Plan:
            decision = host_claims.decide(
                ingresses.ingresses, classes, gateways.objects, namespaces, is_balanced=is_balanced
            )
            refused = decision.refused
            plan = ingress.compile_ingresses(msgspec.structs.replace(ingresses, refused_hosts=refused))
            outcome = gateway_api.build_plan(msgspec.structs.replace(gateways, refused_hosts=refused))
            faults = (
                *_node_refusals(plan.faults, {"apiVersion": INGRESSES.api_version, "kind": INGRESSES.kind}),
                *_node_refusals(outcome.over_budget, {"apiVersion": GATEWAYS.api_version}),
            )
            return msgspec.structs.replace(
                merge_plans(plan, outcome.plan), faults=faults, host_users=decision.users
            )

        return await asyncio.to_thread(compile_objects)

    def _snapshot_slices(self, services: Iterable[ObjectKey]) -> SlicesOf:
        slices = {key: self._slice_informer.lister.by_index("service", "/".join(key)) for key in services}
        return lambda namespace, name: slices[ObjectKey(namespace, name)]

    async def _compile(self, items: Iterable[_Item], excluded_items: Sequence[_Item]) -> Configuration:
        """Compiles and renders the objects.

        Raises: ConfigRejected, for any error that an object may have caused; OSError.
        """
        with _treat_errors_as_rejection():
            plan = await self._build_routing_plan(items, excluded_items, self._budget.percent)
        self._enqueue_relevant_changes(self._changed_services | self._changed_endpoints)
        self._gateway_ports = {frontend.port for frontend in plan.frontends}
        plan = self._drop_frontends_on_occupied_ports(plan)
        self._compiled_passwords = plan.passwords
        # The old configuration may use other Secrets, and serves until the new one is loaded.
        self.password_server.password_hashes = self._applied_passwords | plan.passwords
        if kube_system := self._namespace_informer.lister.get("kube-system"):
            self._settings = msgspec.structs.replace(
                self._settings, cluster_id=short_hash(uid_of(kube_system))
            )
        with _treat_errors_as_rejection():
            return await asyncio.to_thread(self._render_plan, plan, self._budget.percent)

    def _render_plan(self, plan: Plan, budget_percent: int) -> Configuration:
        return Configuration(
            plan, self._server_slots, self._settings, self._default_certificate, budget_percent
        )

    async def _trial_files(
        self, items: Iterable[_Item], excluded_items: Sequence[_Item], budget_percent: int
    ) -> haproxy_config.Files:
        """Compiles files that will not be installed. Raises: ConfigRejected, ConfigTooLarge."""
        with _treat_errors_as_rejection():
            plan = await self._build_routing_plan(items, excluded_items, budget_percent)
            return (await asyncio.to_thread(self._render_plan, plan, budget_percent)).files

    def _is_compiled(self) -> bool:
        """Whether nothing but endpoints has changed since the last compilation."""
        self._needs_compilation |= not self._services.requested.isdisjoint(self._changed_services)
        self._changed_services.clear()
        return not self._needs_compilation and self._occupied_ports == (
            used_ports.ports_used_by_other_users(self._gateway_ports) if self._gateway_ports else set()
        )

    async def _sync_endpoints(self, configuration: Configuration) -> float:
        services = configuration.affected_services(self._changed_endpoints)
        self._changed_endpoints.clear()
        if services:
            slices_of = self._snapshot_slices(services)
            self._configuration = None  # An error would leave it half updated.
            with _treat_errors_as_rejection():
                await asyncio.to_thread(configuration.update_endpoints, services, self._services, slices_of)
            self._configuration = configuration
        return await self._apply(configuration)

    def _report_server_caps(self, configuration: Configuration) -> None:
        """Records Events for the Services with the most servers when their namespace exceeds its budget."""
        caps = configuration.caps
        servers = {namespace: Counter[str]() for namespace in caps.keys() - self._server_caps.keys()}
        self._server_caps = caps
        for backend in configuration.backends if servers else ():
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
        self._needs_compilation |= self._budget.restore_if_due(self._haproxy_process.current_usage)
        try:
            if self._configuration is not None and self._is_compiled():
                with contextlib.suppress(ConfigRejected, ConfigTooLarge):
                    return await self._sync_endpoints(self._configuration)
            return await self._sync_all()
        except NotEnoughMemory as error:
            self.sync_error = f"HAProxy keeps its last configuration, because {error}"
            if not self._is_short_of_memory:  # The sizes in the message keep changing.
                log.error("%s", self.sync_error)
            self._is_short_of_memory = True
            return _MEMORY_RETRY_SECONDS
        except (HAProxyError, subprocesses.CommandError, OSError) as error:
            self._endpoint_updater.running_slots = None
            if self.sync_error != str(error):
                log.warning("%s; trying again", error)
            self.sync_error = str(error)
            return _RETRY_SECONDS

    async def _sync_all(self) -> float:
        self._endpoint_updater.take_over()
        self._needs_compilation, self._configuration = False, None
        self._changed_services.clear()
        self._changed_endpoints.clear()
        self._watch_certificates()
        # One snapshot for the search and the retry, or a namespace that keeps changing its objects could
        # make every attempt fail.
        self._services = TrackedServices(
            {key_of(item): item for item in self._service_informer.lister.list()}
        )
        all_items = self._objects_to_compile()
        items = [item for item in all_items if self._is_object_included(item[1])]
        try:
            return await self._sync_haproxy(items, all_items)
        except ConfigRejected:
            # Compile again soon for the objects that are postponed.
            self._needs_compilation = True
            valid_items = await self._exclude_invalid_objects(items, _excluded_items(all_items, items))
            if len(valid_items) == len(items):
                raise
            return min(await self._sync_haproxy(valid_items, all_items), _RETRY_SECONDS)

    async def _sync_haproxy(self, items: Sequence[_Item], all_items: Sequence[_Item]) -> float:
        """Compiles and applies the objects, with smaller budgets if they do not fit into memory."""
        excluded_items = _excluded_items(all_items, items)
        try:
            return await self._compile_and_apply(items, excluded_items)
        except ConfigTooLarge as error:
            # The search needs the memory of the large configuration, which the traceback refers to.
            self._configuration, too_large = None, ConfigTooLarge(error.unit, error.need)
        if not await self._budget.reduce(functools.partial(self._measure_usage, items, excluded_items)):
            raise too_large
        log.warning("using %d %% of the cluster's budget, because %s", self._budget.percent, too_large)
        return await self._compile_and_apply(items, excluded_items)

    async def _measure_usage(
        self, items: Sequence[_Item], excluded_items: Sequence[_Item], budget_percent: int
    ) -> float:
        try:
            files = await self._trial_files(items, excluded_items, budget_percent)
        except ConfigRejected:
            return 0.0  # The search for invalid objects follows.
        except ConfigTooLarge:
            return math.inf
        return await self._haproxy_process.measure_usage(files)

    async def _compile_and_apply(self, items: Sequence[_Item], excluded_items: Sequence[_Item]) -> float:
        self._configuration = await self._compile(items, excluded_items)
        self._compiled_generations = {_uid_and_generation(obj) for _, obj in items}
        return await self._sync_endpoints(self._configuration)

    async def _apply(self, configuration: Configuration) -> float:
        delay = await self._apply_files(configuration.files, configuration.slots)
        if delay == _RESYNC:
            self._report_server_caps(configuration)
            self._budget.report(configuration.faults)
            self._accepted_generations = self._compiled_generations
            self.password_server.password_hashes = self._applied_passwords = self._compiled_passwords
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
                files = await self._trial_files(candidates, excluded_items, self._budget.percent)
            except ConfigRejected as error:
                return str(error)
            return await self._haproxy_process.validation_error(files)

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

    async def _apply_files(self, desired_files: haproxy_config.Files, slots: haproxy_config.Slots) -> float:
        """Updates HAProxy. Files that do not fit are not installed, so it can always restart."""
        process, updater, generation = self._haproxy_process, self._endpoint_updater, desired_files.generation
        if generation != self._applied_config_id:
            updater.take_over()
            if (wait_seconds := self._last_reload_time + _MIN_RELOAD_INTERVAL - self._clock.monotonic()) > 0:
                return wait_seconds
        try:
            needs_reload = await process.running_config_id() != generation
        except HAProxyError:
            async with updater.lock:  # HAProxy may be down because of the old files.
                await process.install_config(desired_files, may_be_starting=True)
            raise
        if needs_reload and not await process.prepare_reload(desired_files):
            return _RETRY_SECONDS
        async with updater.lock:
            await process.install_config(desired_files)
            self._server_slots, slots_before, updater.running_slots = slots, updater.running_slots, None
            slots = await updater.catch_up(slots, self._changed_endpoints)
            if needs_reload:
                await process.reload(generation)
                self._last_reload_time = self._clock.monotonic()
                log.info("HAProxy loaded a new configuration, %s", generation)
            elif slots_before != slots:
                await process.send_commands(haproxy_config.runtime_api_commands(slots_before, slots))
            updater.stand_by(slots, self._changed_endpoints)
        await process.remove_start_files()
        if needs_reload or generation != self._applied_config_id:
            await process.stop_surplus_processes()
        self._applied_config_id, self._is_short_of_memory, self.sync_error = generation, False, ""
        return _RESYNC


@contextlib.contextmanager
def _treat_errors_as_rejection() -> Iterator[None]:
    """Treats any error in compiling objects like a rejection by HAProxy, so that its cause is left out."""
    try:
        yield
    except MemoryError as error:
        raise ConfigTooLarge("gateway", "compiling it takes more than is free") from error
    except Exception as error:
        raise ConfigRejected(f"the configuration cannot be written: {error!r}") from error


def _node_refusals(faults: Iterable[Fault], type_fields: Object) -> Iterator[Fault]:
    for fault in faults:
        if fault.reason == "Refused" and budget.NODE_REASON in fault.message:
            yield msgspec.structs.replace(fault, about={**fault.about, **type_fields})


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
