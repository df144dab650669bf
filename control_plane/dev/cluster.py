"""Assembles the development cluster: credentials, API server, controllers, scheduler and nodes.

All components share one event loop and call the API server in-process. There is no leader election.
"""

import asyncio
import contextlib
import logging
import random
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path

from control_plane import GIT_VERSION
from control_plane.api.resources import SERVICE_ACCOUNTS
from control_plane.apiserver.app import ApiServer
from control_plane.apiserver.server import listener
from control_plane.apiserver.server import options as apiserver_options
from control_plane.client.config import ClientConfig
from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import app
from control_plane.component_base.flags import UsageError, read_file
from control_plane.controller_manager import app as controller_manager
from control_plane.controller_manager import options as controller_options
from control_plane.dev import credentials, manifests, metrics, options, snapshot, users
from control_plane.dev.simulated_addresses import SimulatedAddresses
from control_plane.dev.simulation import fleet, kinds, nodes, server, stages, template_functions, volumes
from control_plane.lib import sockets, tasks
from control_plane.lib.clock import MovableClock
from control_plane.lib.tls.peer_certificate import PeerCertificate
from control_plane.scheduler import app as scheduler
from control_plane.scheduler import config as scheduler_config

log = logging.getLogger(__name__)

POD_NETWORK = "10.128.0.0/14"
SERVICE_NETWORK = "10.96.0.0/12"
SERVICE_ADDRESS = "10.96.0.1"
ISSUER = "https://kubernetes.default.svc.cluster.local"


class Cluster:
    """One run of the cluster. ``path`` holds the datastore, the credentials and ``admin.conf``.

    Raises: UsageError.
    """

    def __init__(self, settings: options.Settings, path: Path) -> None:
        self._settings = settings
        self._flag_values = values = settings.values
        self._datastore_path = path / "state.db"
        self._clock = MovableClock()
        address = values.get_string("bind-address")
        self._listen_socket = listener.bind(address, values.get_int("secure-port"))
        self._port = int(self._listen_socket.getsockname()[1])
        self._host = host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address, address)
        self.server_url = f"https://[{host}]:{self._port}" if ":" in host else f"https://{host}:{self._port}"
        self._ca = ca = credentials.CertificateAuthority(path / "pki")
        self._serving_key_pair = ca.write_key_pair("apiserver", server=(host, SERVICE_ADDRESS))
        self._kubelet_client_key_pair = ca.write_key_pair(server.API_SERVER)
        self._front_proxy_key_pair = ca.write_key_pair(metrics.FRONT_PROXY)
        self._token_key_path = credentials.ensure_token_key(path / "pki")
        self.kubeconfig_path = path / "admin.conf"
        certificate, key = ca.issue_certificate("kubernetes-admin", "system:masters")
        self._admin_certificate = PeerCertificate(ssl.PEM_cert_to_DER_cert(certificate.decode()))
        credentials.write_private_file(
            self.kubeconfig_path,
            credentials.build_kubeconfig(self.server_url, ca.certificate_pem, certificate, key),
        )

        for user in settings.users:
            users.write_kubeconfig(user, ca, self.server_url, path / "users")

    async def run(self, stop: asyncio.Event, ready: Callable[[], Awaitable[None]]) -> None:
        """Runs until ``stop`` is set, and awaits ``ready`` once all components are up.

        Raises: UsageError.
        """
        if self._flag_values.get_string("restore-from"):
            flags = self._flag_values.get_string_list("kube-apiserver-arg")
            is_encrypted = any("encryption-provider-config=" in text for text in flags)
            routed_services = self._settings.routes.keys()
            snapshot.restore(
                self._flag_values.get_string("restore-from"),
                self._datastore_path,
                routed_services,
                keeps_sealed=is_encrypted,
            )
        async with contextlib.AsyncExitStack() as stack:
            if self._flag_values.get_string("save-to"):
                stack.callback(
                    lambda: snapshot.save(self._datastore_path, Path(self._flag_values.get_string("save-to")))
                )
            kubelet = server.KubeletServer(self._clock)
            node_port = await kubelet.start(self._kubelet_tls_context())
            stack.push_async_callback(kubelet.stop)
            api = self._build_api_server({metrics.SERVICE: ("127.0.0.1", node_port)})
            # The computer's own address may happen to be in a simulated range.
            local_addresses = [("127.0.0.1", node_port), ("localhost", node_port), (self._host, self._port)]
            networks = (SERVICE_NETWORK, POD_NETWORK, *nodes.NETWORKS)
            simulated_addresses = SimulatedAddresses(
                api.store, networks, {*local_addresses, *self._settings.routes.values()}
            )
            stack.enter_context(sockets.use_dial_guard(simulated_addresses.check))
            api_stop = asyncio.Event()
            server_task = tasks.start_awaited("kube-apiserver", api.run(api_stop))

            async def stop_api_server() -> None:
                api_stop.set()
                await server_task

            stack.push_async_callback(stop_api_server)
            await app.run_until_stopped(
                stop,
                ("kube-apiserver", lambda: asyncio.shield(server_task)),
                ("components", lambda: self._run_components(api, kubelet, node_port, ready)),
            )

    def _kubelet_tls_context(self) -> ssl.SSLContext:
        pair = self._ca.write_key_pair("kubelet", server=())
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pair.certificate, pair.key)
        context.load_verify_locations(self._ca.key_pair_files.certificate)
        context.verify_mode = ssl.CERT_OPTIONAL
        return context

    def _build_api_server(self, routes: options.Routes) -> ApiServer:
        ca, tokens = self._ca.key_pair_files, self._token_key_path
        synchronous = "FULL" if self._flag_values.get_string("data-dir") else "OFF"
        flags = {
            "bind-address": self._flag_values.get_string("bind-address"),
            "secure-port": self._port,
            "datastore": f"sqlite://{self._datastore_path}?_synchronous={synchronous}",
            "tls-cert-file": self._serving_key_pair.certificate,
            "tls-private-key-file": self._serving_key_pair.key,
            "client-ca-file": ca.certificate,
            "service-account-issuer": ISSUER,
            "service-account-signing-key-file": tokens,
            "service-account-key-file": tokens,
            "authorization-mode": "Node,RBAC",
            "allow-privileged": "true",
            "enable-bootstrap-token-auth": "true",
            "service-cluster-ip-range": SERVICE_NETWORK,
            "kubelet-client-certificate": self._kubelet_client_key_pair.certificate,
            "kubelet-client-key": self._kubelet_client_key_pair.key,
            "kubelet-preferred-address-types": "InternalDNS",
            "requestheader-client-ca-file": ca.certificate,
            "requestheader-allowed-names": metrics.FRONT_PROXY,
            "proxy-client-cert-file": self._front_proxy_key_pair.certificate,
            "proxy-client-key-file": self._front_proxy_key_pair.key,
        }
        arguments = [f"--{name}={value}" for name, value in flags.items()]
        values = apiserver_options.FLAG_SET.parse(
            [*arguments, *options.component_flags(self._flag_values, "kube-apiserver")]
        )
        try:
            return ApiServer(
                apiserver_options.check(values),
                first=True,
                simulated_nodes=True,
                listening=self._listen_socket,
                routes={**routes, **self._settings.routes},
            )
        except (OSError, ValueError) as error:
            raise UsageError(str(error)) from error

    async def _run_components(
        self,
        api: ApiServer,
        kubelet: server.KubeletServer,
        port: int,
        on_ready: Callable[[], Awaitable[None]],
    ) -> None:
        await api.serving_event.wait()

        def build_client(name: str) -> Client:
            def dial_in_process(protocol: asyncio.Protocol) -> None:
                api.http_server.connect(protocol, self._admin_certificate)

            return Client(ClientConfig(server=self.server_url), f"{name}/{GIT_VERSION}", dial=dial_in_process)

        controllers = build_client("kube-controller-manager")
        informers = SharedInformerFactory(controllers, self._clock)
        kubelets = build_client("kubelet")
        rng = random.Random(self._flag_values.get_int("seed") or None)
        rules = self._load_stages(lambda: node_fleet, rng, port)
        node_fleet = fleet.Fleet(
            kubelets,
            informers,
            self._clock,
            self._settings.rules,
            port=port,
            keeps_pods=not any(stage.spec.resource_ref.kind == "Pod" for stage in rules),
        )
        kubelet.fleet = node_fleet
        self._clock.on_advance = node_fleet.renew_leases
        metrics_handler = metrics.build_handler(kubelets, informers, node_fleet, self._clock, self._ca)
        kubelet.extra_handlers = {"/apis": metrics_handler, "/openapi": metrics_handler}
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_controllers(controllers, informers), name="kube-controller-manager")
            group.create_task(self._run_scheduler(build_client("kube-scheduler")), name="kube-scheduler")
            group.create_task(node_fleet.run(), name="kubelets")
            group.create_task(volumes.Provisioner(kubelets, informers, self._clock).run(), name="volumes")
            group.create_task(informers.run(), name="informers")
            if rules:
                stage_loops = kinds.run(kubelets, informers, rules, self._clock, rng)
                group.create_task(stage_loops, name="stages")
            await api.post_start_hooks.all_finished_event.wait()
            await node_fleet.register_nodes(self._settings.machines, POD_NETWORK)
            await volumes.create_storage_class(kubelets)
            await metrics.register_api_service(kubelets, self._ca.certificate_pem)
            await _wait_for_default_service_account(kubelets)
            for user in self._settings.users:
                await users.create_role_binding(kubelets, user)
            await manifests.apply(kubelets, self._settings.manifests)
            log.info("ready: %s", self.server_url)
            await on_ready()

    def _load_stages(
        self, get_fleet: Callable[[], fleet.Fleet], rng: random.Random, port: int
    ) -> list[stages.Stage]:
        """Loads the kwok Stages from the ``--stages`` files.

        Raises: UsageError.
        """
        paths = self._flag_values.get_string_list("stages")
        if not paths:
            return []
        functions = template_functions.build_function_map(
            self._clock,
            rng,
            lambda name: get_fleet().address_of_node(name),
            lambda *pod: get_fleet().address_of_pod(*pod),
            port,
            GIT_VERSION,
        )
        return [stage for path in paths for stage in stages.load(path, read_file(path, "stages"), functions)]

    async def _run_controllers(self, client: Client, informers: SharedInformerFactory) -> None:
        ca = self._ca.key_pair_files
        flags = {
            "cluster-cidr": POD_NETWORK,
            "allocate-node-cidrs": "true",
            "service-cluster-ip-range": SERVICE_NETWORK,
            "root-ca-file": ca.certificate,
            "cluster-signing-cert-file": ca.certificate,
            "cluster-signing-key-file": ca.key,
            "service-account-private-key-file": self._token_key_path,
        }
        arguments = [f"--{name}={value}" for name, value in flags.items()]
        values = controller_options.FLAG_SET.parse(
            [*arguments, *options.component_flags(self._flag_values, "kube-controller-manager")]
        )
        settings = controller_options.options_from_flags(values)
        selection = controller_options.selected_controllers(values)
        await controller_manager.run_controllers(
            client, selection, settings, clock=self._clock, informers=informers
        )

    async def _run_scheduler(self, client: Client) -> None:
        arguments = [
            f"--kubeconfig={self.kubeconfig_path}",
            *options.component_flags(self._flag_values, "kube-scheduler"),
        ]
        settings = scheduler_config.settings_from_flags(scheduler_config.FLAG_SET.parse(arguments))
        recorder = EventRecorder(client, next(iter(settings.profiles)))
        async with asyncio.TaskGroup() as group:
            group.create_task(recorder.run(), name="events")
            group.create_task(
                scheduler.run_scheduler(client, settings, recorder, self._clock), name="scheduler"
            )


async def _wait_for_default_service_account(client: Client) -> None:
    """Waits for the ServiceAccount ``default/default``, which pod creation requires."""
    while True:
        accounts = await client.list(SERVICE_ACCOUNTS, "default", field_selector="metadata.name=default")
        if accounts.items:
            return
        version = accounts.resource_version
        async for event in client.watch(SERVICE_ACCOUNTS, "default", resource_version=version):
            if event.type == "ADDED" and event.object["metadata"]["name"] == "default":
                return
