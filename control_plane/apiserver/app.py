"""Assembles the API server from its flags, and runs its startup and shutdown.

Source: kubernetes/cmd/kube-apiserver/app/server.go.
"""

import asyncio
import contextlib
import ipaddress
import logging
import socket
import sys
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from prometheus_client import REGISTRY

from control_plane import GIT_VERSION
from control_plane.api import gated_fields, protobuf_native
from control_plane.apiserver import readiness_checks, version
from control_plane.apiserver.admission import chain as admission_chain
from control_plane.apiserver.admission import factory as admission
from control_plane.apiserver.admission import manifests, plugin_order
from control_plane.apiserver.aggregator import handler as aggregator
from control_plane.apiserver.apiextensions import extensions, serving
from control_plane.apiserver.authentication import factory as authentication
from control_plane.apiserver.authentication.revocations import Revocations
from control_plane.apiserver.authorization import factory as authorization
from control_plane.apiserver.bootstrap import hooks, storage_migration
from control_plane.apiserver.endpoints import (
    admission_conversion,
    health,
    router,
    table,
    verb_dispatch,
    watch,
    watch_metrics,
)
from control_plane.apiserver.endpoints.connect import connector as connect
from control_plane.apiserver.endpoints.connect import kubelet
from control_plane.apiserver.filters import chain, impersonation
from control_plane.apiserver.filters.authentication import Authenticate
from control_plane.apiserver.filters.authorization import Authorize
from control_plane.apiserver.filters.metrics import RequestMetrics
from control_plane.apiserver.registry import manifests as registry_manifests
from control_plane.apiserver.registry import registries
from control_plane.apiserver.registry.validation import security
from control_plane.apiserver.server import (
    configured_filters,
    debug,
    listener,
    options,
    server,
    server_metrics,
    tls,
    workers,
)
from control_plane.apiserver.server.subsystem_options import (
    authentication_options,
    authorization_options,
    identity_header_prefixes,
    make_backend,
    tls_settings,
)
from control_plane.apiserver.storage import compaction, loss_guard, metered, space_monitor
from control_plane.apiserver.storage import factory as storage
from control_plane.apiserver.storage.interface import Backend, BackendUnavailable, Store
from control_plane.apiserver.webhook import resolver
from control_plane.component_base import app, feature_gates, logs, sole_instance
from control_plane.component_base.flags import UsageError, Values
from control_plane.lib import tasks
from control_plane.lib.clock import RealClock

log = logging.getLogger(__name__)

_SHUTDOWN_GRACE = 60.0
_STORE_RETRY = 1.0


class ApiServer:
    """One worker process of the API server.

    The ``first`` worker runs singleton tasks such as bootstrap and compaction. ``worker`` is set if there are
    several, and ``listening`` is an already bound socket. ``routes`` overrides Service addresses (see
    ``resolver.StoreResolver``). ``simulated_nodes`` lets ``nodes/proxy`` dial in-process kubelets on
    loopback. ``backend`` replaces the datastore that the flags name.
    """

    def __init__(
        self,
        settings: options.Settings,
        *,
        first: bool,
        worker: workers.Worker | None = None,
        listening: socket.socket | None = None,
        routes: Mapping[tuple[str, str], tuple[str, int]] | None = None,
        simulated_nodes: bool = False,
        backend: Backend | None = None,
    ) -> None:
        self._settings = settings
        self._flag_values = values = settings.values
        gates = values.get_string_map("feature-gates")
        gated_fields.enable_gates(
            gate for gate in feature_gates.SWITCHABLE if feature_gates.is_opt_in_gate_enabled(gates, gate)
        )
        self._is_first_worker = first
        self._worker = worker
        self._is_stopping = False
        #: Set once the server accepts requests.
        self.serving_event = asyncio.Event()
        self._tls_context = tls.ReloadingContext(tls_settings(values, settings.advertise_address))
        self._listen_socket = listening or listener.bind(
            values.get_string("bind-address"), values.get_int("secure-port"), shared=settings.shared_port
        )

        self._open_storage(backend)

        self.authorizer = authorization.build(authorization_options(values), self.store)
        self._auth_options = authentication_options(values)
        revocations = Revocations(self.store)
        self.authenticator = authentication.build_authenticator(
            self._auth_options, self.store, revocations=revocations
        )
        self.registries = self._build_registries()
        self.service_resolver = resolver.StoreResolver(
            self.store,
            endpoints=values.get_bool("enable-aggregator-routing"),
            loopback=options.loopback_address(values),
            routes=routes,
        )
        self.admission_directories = manifests.ManifestDirectories(registry_manifests.check)
        self.admission_chain = self._build_admission()
        self.extensions = extensions.Extensions(
            self.store,
            self.registries.catalog,
            serving.ServingOptions(clock=RealClock(), age=table.format_age, services=self.service_resolver),
        )
        security.set_allow_privileged(values.get_bool("allow-privileged"))
        self.post_start_hooks = self._build_post_start_hooks()

        self.filters = configured_filters.ConfiguredFilters(
            settings, self.store, self.registries.catalog, worker.get_shared_usage if worker else None
        )
        self.health_checks = self._build_health_checks()
        self.metrics_endpoints = server_metrics.MetricsEndpoints(
            values, self.health_checks, worker.metrics if worker else None
        )
        request_metrics = self._register_metrics()

        self.connector = self._build_connector(simulated_nodes=simulated_nodes)
        self.aggregator = self._build_aggregator(self._build_router())
        self._add_controller_checks()
        self.filter_chain = self._build_filter_chain(request_metrics)
        revocations.on_revoked = self.filter_chain.abort_requests
        self.http_server = server.HttpServer(
            self.filter_chain.handle,
            [self._listen_socket],
            self._tls_context,
            chain.internal_error_response,
            stream_limit=values.get_int("http2-max-streams-per-connection") or server.STREAM_LIMIT,
        )
        REGISTRY.register(self.http_server)

    def _open_storage(self, backend: Backend | None) -> None:
        """Creates the store on top of the datastore, with encryption at rest if that is configured."""
        values = self._flag_values
        self.backend = metered.MeteredBackend(backend or make_backend(values))
        REGISTRY.register(self.backend)
        self.quota_monitor = space_monitor.QuotaMonitor(self.backend)
        self.encryption_transformer = storage.create_transformer(
            values.get_string("encryption-provider-config"),
            reload=values.get_bool("encryption-provider-config-automatic-reload"),
        )
        self.store: Store = storage.create_store(
            self.backend,
            transformer=self.encryption_transformer,
            media_type=values.get_string("storage-media-type"),
        )

    def _build_registries(self) -> registries.Registries:
        settings, values = self._settings, self._flag_values
        return registries.build_registries(
            self.store,
            registries.RegistryOptions(
                service_cidrs=values.get_string_list("service-cluster-ip-range"),
                node_port_range=settings.node_port_range,
                event_ttl=int(values.get_duration_seconds("event-ttl")),
                token_issuer=authentication.build_token_issuer(self._auth_options, self.store),
                authenticator=self.authenticator,
                authorizer=self.authorizer,
                rule_resolver=self.authorizer,
                api_audiences=self._auth_options.audiences,
                runtime_config=values.get_string_map("runtime-config"),
            ),
        )

    def _build_admission(self) -> admission_chain.Chain:
        values = self._flag_values
        return admission.build_admission(
            plugin_order.AdmissionOptions(
                enable_admission_plugins=values.get_string_list("enable-admission-plugins"),
                disable_admission_plugins=values.get_string_list("disable-admission-plugins"),
                admission_control_config_file=values.get_string("admission-control-config-file"),
                default_not_ready_toleration_seconds=values.get_int("default-not-ready-toleration-seconds"),
                default_unreachable_toleration_seconds=values.get_int(
                    "default-unreachable-toleration-seconds"
                ),
            ),
            self.store,
            self.authorizer,
            admission_conversion.Versions(self.registries.catalog),
            self.service_resolver,
            self.admission_directories,
            find_kind=self.registries.catalog.resource_for_kind,
        )

    def _build_post_start_hooks(self) -> hooks.PostStartHooks:
        settings, values = self._settings, self._flag_values
        return hooks.PostStartHooks(
            hooks.BootstrapOptions(
                advertise_address=settings.advertise_address,
                secure_port=values.get_int("secure-port"),
                service_cidrs=values.get_string_list("service-cluster-ip-range"),
                endpoint_reconciler_type=values.get_string("endpoint-reconciler-type"),
                rbac=self.authorizer.rbac_authorizer is not None,
                is_sole=bool(sole_instance.machine_id()),
                authentication=self._auth_options,
            ),
            self.store,
            self.registries,
        )

    def _register_metrics(self) -> RequestMetrics:
        """Registers the metrics of the server and its requests. Series of deleted CRDs are dropped."""
        values = self._flag_values
        catalog = self.registries.catalog
        enabled_by_gate = options.FLAG_SET.feature_gates.enabled_by_gate(
            values.get_string_map("feature-gates")
        )
        disabled_metrics = values.get_string_list("disabled-metrics")
        REGISTRY.register(
            server_metrics.ServerMetrics(self.store, catalog, enabled_by_gate, disabled_metrics)
        )

        def is_deprecated(group: str, version: str, resource: str) -> bool:
            entry = catalog.custom_resource_entry(group, version, resource)
            return entry is not None and bool(entry.deprecation)

        request_metrics = RequestMetrics(self.filters.in_flight_counts, catalog.find_resource, is_deprecated)
        catalog.subscribe(request_metrics.prune_unserved_series)
        catalog.subscribe(partial(watch_metrics.remove_stale_series, catalog.find_resource))
        catalog.subscribe(partial(self.backend.prune_unserved_series, catalog.group_versions))
        REGISTRY.register(request_metrics)
        return request_metrics

    def _build_connector(self, *, simulated_nodes: bool) -> connect.Connector:
        """Builds the handler of logs, exec, attach, port forwarding and proxy requests."""
        values = self._flag_values
        return connect.Connector(
            kubelet.KubeletSettings(
                client_certificate=values.get_string("kubelet-client-certificate"),
                client_key=values.get_string("kubelet-client-key"),
                certificate_authority=values.get_string("kubelet-certificate-authority"),
                preferred_address_types=values.get_string_list("kubelet-preferred-address-types"),
                timeout=values.get_duration_seconds("kubelet-timeout"),
                # Clients of a server that listens on loopback only can reach these addresses themselves.
                allow_loopback=simulated_nodes
                or ipaddress.ip_address(values.get_string("bind-address")).is_loopback,
            ),
            self.store,
            self.admission_chain,
        )

    def _build_router(self) -> router.Router:
        """Builds the handler of the requests that this server does not proxy to an aggregated API."""
        values = self._flag_values
        resources = verb_dispatch.Resources(
            self.registries.catalog,
            self.admission_chain,
            self.connector,
            watch.WatchSettings(float(values.get_int("min-request-timeout"))),
            self.authorizer,
            store=self.store,
        )
        return router.Router(
            resources,
            self.health_checks,
            self._build_non_resource_handlers(self._auth_options),
            self.registries.catalog,
            debug.Debug(self.filters, profiling=values.get_bool("profiling")),
            values.formatted_values(),
            options.external_address(values),
        )

    def _build_aggregator(self, local_handler: router.Router) -> aggregator.Aggregator:
        values = self._flag_values
        return aggregator.Aggregator(
            aggregator.AggregatorOptions(
                proxy_client_cert_file=values.get_string("proxy-client-cert-file"),
                proxy_client_key_file=values.get_string("proxy-client-key-file"),
                aggregator_reject_forwarding_redirects=values.get_bool(
                    "aggregator-reject-forwarding-redirect"
                )
                and values.get_bool("aggregator-reject-forwarding-redirects"),
            ),
            local_handler,
            self.store,
            self.registries.catalog,
            self.registries,
            self.service_resolver,
        )

    def _add_controller_checks(self) -> None:
        """Adds the health checks of the datastore quota and of the CRD and APIService controllers."""
        for name, check in self._first_worker_checks({"room-in-datastore": self.quota_monitor.check}).items():
            self.health_checks.add(name, check, ready_only=True)
        for name, check in self._first_worker_checks(
            {**self.extensions.health_checks(), **self.aggregator.health_checks()}
        ).items():
            self.health_checks.add(name, check)

    def _build_filter_chain(self, request_metrics: RequestMetrics) -> chain.Chain:
        values = self._flag_values
        authorize = Authorize(self.authorizer)
        authenticate = Authenticate(self.authenticator, identity_header_prefixes(self._auth_options))
        REGISTRY.register(authenticate)
        REGISTRY.register(authorize)
        return chain.Chain(
            self.filters.build_filter_chain(
                authenticate, impersonation.Impersonate(self.authorizer), authorize
            ),
            self.aggregator,
            request_metrics,
            request_timeout=values.get_duration_seconds("request-timeout"),
            hsts=self._settings.hsts,
            auditor=self.filters.auditor,
            cors=self.filters.cors,
            tracing=self.filters.tracing,
            goaway_chance=values.get_float("goaway-chance"),
        )

    def _build_non_resource_handlers(
        self, auth_options: authentication.AuthenticationOptions
    ) -> dict[str, router.Document]:
        endpoints = self.metrics_endpoints
        documents: dict[str, router.Document] = {
            "/version": router.json_document(version.version_info()),
            "/metrics": endpoints.render_metrics,
            "/metrics/slis": endpoints.render_slis,
        }
        issuer = authentication.build_issuer_discovery(auth_options)
        if issuer is not None:
            configuration, keys = "application/json", "application/jwk-set+json"
            documents["/.well-known/openid-configuration"] = router.dynamic_document(
                configuration, lambda: issuer.configuration
            )
            documents["/openid/v1/jwks"] = router.dynamic_document(keys, lambda: issuer.jwks)
        return documents

    def _first_worker_checks(self, checks: Mapping[str, health.Check]) -> Mapping[str, health.Check]:
        """The checks of tasks that only the first worker runs."""
        return checks if self._worker is None else self._worker.share_health_checks(checks)

    def _build_health_checks(self) -> health.HealthChecks:
        encryption = self.encryption_transformer
        return readiness_checks.build_health_checks(
            self._flag_values,
            self.store,
            startup_checks={
                **({} if encryption is None else encryption.health_checks()),
                **self._first_worker_checks(self.post_start_hooks.readyz_checks()),
            },
            workers=None if self._worker is None else self._worker.check_all_started,
            filter_checks=self.filters.health_checks(),
            is_stopping=lambda: self._is_stopping,
        )

    async def run(self, stop: asyncio.Event) -> None:
        """Serves until ``stop`` is set, then shuts down gracefully. Failures propagate to the caller."""
        values = self._flag_values
        try:
            guard = loss_guard.LossGuard(self.backend, RealClock())
            for step in (self.store.start, guard.check, self.registries.start):
                if not await self._retry_startup_step(step, stop):
                    return
            protobuf_native.load_library()  # This logs which encoder is used.
            self.filters.start()
            self.http_server.start()
            self.serving_event.set()
            log.info(
                "Serving securely on %s:%d", values.get_string("bind-address"), values.get_int("secure-port")
            )
            app.notify("READY=1")
            parts: list[tuple[str, Callable[[], Awaitable[None]]]] = [
                ("server", self.http_server.run_maintenance_loop)
            ]
            if self.authenticator.run is not None:
                parts.append(("authentication", self.authenticator.run))
            if values.get_string("authorization-config"):
                parts.append(("authorization configuration", self.authorizer.run))
            parts.append(("admission manifests", self.admission_directories.run))
            parts.append(("request filters", self.filters.run))
            poll_interval = values.get_duration_seconds("etcd-db-metric-poll-interval")
            parts.append(("datastore size metrics", lambda: self.backend.run(poll_interval)))
            if self._worker is not None:
                serve_metrics = partial(self._worker.metrics.serve, self.metrics_endpoints.local_collectors)
                parts.append(("metrics for the other workers", serve_metrics))
                parts.append(("health for the other workers", self._worker.report_health))
            parts.append(("aggregator", lambda: self.aggregator.run(first=self._is_first_worker)))
            if self._is_first_worker:
                interval = values.get_duration_seconds("etcd-compaction-interval")
                parts.append(("compaction", compaction.Compactor(self.backend, interval=interval).run))
                parts.append(("post-start hooks", self.post_start_hooks.run))
                parts.append(("custom resource definitions", self.extensions.run))
                parts.append(("repair of service addresses and ports", self.registries.run))
                migrator = storage_migration.Migrator(self.store, self.registries.catalog, RealClock())
                parts.append(("storage version migration", migrator.run))
                parts.append(("datastore quota monitor", self.quota_monitor.run))
                if guard.is_enabled:
                    parts.append(("record of the datastore", guard.record))
            # The server keeps serving if a background task fails, for example on a full datastore.
            restarting_tasks = [
                (name, partial(tasks.run_with_restarts, name, run_task, RealClock()))
                for name, run_task in parts
            ]
            await app.run_until_stopped(
                asyncio.Event(), *restarting_tasks, ("stop", lambda: self._shut_down_gracefully(stop))
            )
        finally:
            self._listen_socket.close()
            await self.store.close()

    async def _retry_startup_step(self, step: Callable[[], Awaitable[None]], stop: asyncio.Event) -> bool:
        """Repeats a startup step until the datastore responds. Returns False if the server stops first."""
        while not stop.is_set():
            try:
                await step()
                return True
            except BackendUnavailable as error:
                log.error("the datastore cannot be read yet, retrying: %s", error)
                app.notify(f"STATUS=waiting for the datastore: {error}")
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_STORE_RETRY):
                    await stop.wait()
        return False

    async def _shut_down_gracefully(self, stop: asyncio.Event) -> None:
        """Fails readiness first, then stops accepting connections, then drains streams and requests."""
        await stop.wait()
        self._is_stopping = True
        if self._worker is not None:
            self._worker.stop_other_workers()
        if self._is_first_worker:
            await self.post_start_hooks.stop()
        delay = self._flag_values.get_duration_seconds("shutdown-delay-duration")
        log.info("shutting down: no longer ready, but still serving for %.0f s", delay)
        await asyncio.sleep(delay)
        await self.http_server.shutdown(
            _SHUTDOWN_GRACE,
            retry_after=self._flag_values.get_bool("shutdown-send-retry-after"),
            watch_grace=self._flag_values.get_duration_seconds("shutdown-watch-termination-grace-period"),
        )
        await self.filters.close()
        log.info("all requests have finished")


def serve(settings: options.Settings, worker: workers.Worker | None) -> int:
    async def run(stop: asyncio.Event) -> None:
        try:
            api = ApiServer(settings, first=worker is None or worker.worker_index == 0, worker=worker)
        except (OSError, ValueError) as error:
            raise UsageError(str(error)) from error
        if worker is not None:
            worker.start(stop)
        await api.run(stop)

    return app.run(run)


def validate(values: Values) -> None:
    """For ``--validate-only``: builds the server, which reads all its files, but neither takes its port nor
    opens the datastore. Raises UsageError, OSError, ValueError."""

    async def build_server() -> None:
        with listener.bind(values.get_string("bind-address"), 0) as probe_socket:
            ApiServer(options.check(values), first=True, listening=probe_socket)

    asyncio.run(build_server())


def main(arguments: list[str] | None = None) -> int:
    """The entry point ``kube-apiserver``."""
    values = options.FLAG_SET.parse_or_exit(
        sys.argv[1:] if arguments is None else arguments, GIT_VERSION, validate
    )
    logs.start(values)
    try:
        settings = options.check(values)
        if settings.workers > 1 and not values.get_bool("permit-port-sharing"):
            # The workers would silently share the port with those of another API server.
            listener.bind(values.get_string("bind-address"), values.get_int("secure-port")).close()
    except UsageError as error:
        print(f"Error: {error}", file=sys.stderr)
        return 1
    return workers.run(settings.workers, partial(serve, settings))
