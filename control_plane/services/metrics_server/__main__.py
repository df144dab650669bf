"""Entry point of metrics-server, which scrapes the kubelets and serves metrics.k8s.io.

The flags follow sigs.k8s.io/metrics-server. ``--register`` and ``--service-address`` are additions, because
it runs as a service on the control-plane machines.
"""

import asyncio
import contextlib
import sys
from collections.abc import Callable, Mapping

import msgspec
from prometheus_client import REGISTRY
from prometheus_client.core import GaugeMetricFamily

from control_plane import GIT_VERSION
from control_plane.api.meta import Object, ObjectKey
from control_plane.api.resources import NODES, PODS
from control_plane.client.config import ClientConfig, ConfigError, load_kubeconfig
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import app, logs
from control_plane.component_base.delegated_auth import DelegatedAuth
from control_plane.component_base.endpoints import Instance, Registration
from control_plane.component_base.flags import Flag, FlagSet, UsageError, Values, read_file
from control_plane.component_base.front_proxy import FrontProxy
from control_plane.component_base.serving import HealthServer, tls_context
from control_plane.lib.clock import Clock, RealClock
from control_plane.lib.http import server as http
from control_plane.services.metrics_server.api import MetricsApi
from control_plane.services.metrics_server.scraper import KubeletSettings, Scraper
from control_plane.services.metrics_server.storage import Batch, Storage

#: The fraction of the scrape interval that a scrape may take.
_SCRAPE_SHARE = 0.9

FLAG_SET = FlagSet(
    "metrics-server",
    (
        Flag("kubeconfig", "string", "", "path to the kubeconfig for the API server and the kubelets"),
        Flag("metric-resolution", "duration", 60.0, "interval between scrapes"),
        Flag("kubelet-port", "int", 10250, "port of the kubelets"),
        Flag("kubelet-use-node-status-port", "bool", False, "use the port in the Node's status instead"),
        Flag("kubelet-insecure-tls", "bool", False, "do not verify kubelets' serving certificates"),
        Flag("kubelet-certificate-authority", "string", "", "CA of kubelets' serving certificates"),
        Flag("kubelet-client-certificate", "string", "", "client certificate for kubelets"),
        Flag("kubelet-client-key", "string", "", "key of the client certificate for kubelets"),
        Flag(
            "kubelet-preferred-address-types",
            "strings",
            KubeletSettings.__struct_defaults__[-1],
            "node address types to use, in order of preference",
        ),
        Flag("bind-address", "string", "0.0.0.0", "address of the secure port"),
        Flag("secure-port", "int", 443, "port to serve on"),
        Flag("tls-cert-file", "string", "", "serving certificate (self-signed when empty)"),
        Flag("tls-private-key-file", "string", "", "key of the serving certificate"),
        Flag("client-ca-file", "string", "", "CA of client certificates"),
        Flag("requestheader-client-ca-file", "string", "", "CA of front proxies, for the aggregation layer"),
        Flag("register", "bool", False, "maintain an EndpointSlice for the metrics-server Service"),
        Flag(
            "service-address",
            "string",
            "",
            "address to publish in the EndpointSlice (default: --bind-address)",
        ),
        Flag(
            "hostname-override",
            "string",
            "",
            "node name to publish in the EndpointSlice (default: the host name)",
        ),
    ),
)


def strip_unused_fields(obj: Object) -> Object:
    """Strips a Node or Pod down to its name, labels, and kubelet address or node."""
    meta = obj.get("metadata") or {}
    status = obj.get("status") or {}
    slim_obj: Object = {
        "metadata": {
            key: meta[key] for key in ("name", "namespace", "labels", "resourceVersion") if key in meta
        }
    }
    if node_name := (obj.get("spec") or {}).get("nodeName"):
        slim_obj["spec"] = {"nodeName": node_name}
    if "addresses" in status:
        slim_obj["status"] = {key: status.get(key) for key in ("addresses", "daemonEndpoints", "conditions")}
    return slim_obj


def kubelet_settings(values: Values, config: ClientConfig) -> KubeletSettings:
    """Builds the kubelet connection settings. Credentials default to those of the kubeconfig.

    Raises: UsageError.
    """
    ca_file, certificate = (
        values.get_string("kubelet-certificate-authority"),
        values.get_string("kubelet-client-certificate"),
    )
    key, insecure = values.get_string("kubelet-client-key"), values.get_bool("kubelet-insecure-tls")
    if ca_file and insecure:
        raise UsageError("cannot use both --kubelet-certificate-authority and --kubelet-insecure-tls")
    if bool(key) != bool(certificate):
        raise UsageError("need both --kubelet-client-key and --kubelet-client-certificate")
    changes: dict[str, object] = {"insecure": insecure}
    if ca_file:
        changes |= {"ca": b"", "ca_file": ca_file}
    if certificate:
        changes |= {"certificate_file": certificate, "key_file": key, "token": "", "token_file": ""}
    return KubeletSettings(
        config=msgspec.structs.replace(config, **changes),
        port=values.get_int("kubelet-port"),
        use_node_status_port=values.get_bool("kubelet-use-node-status-port"),
        address_types=values.get_string_list("kubelet-preferred-address-types"),
    )


def without_foreign_pods(
    batches: Mapping[str, Batch], get_pod: Callable[[ObjectKey], Object | None]
) -> dict[str, Batch]:
    """Drops what a kubelet reports about other nodes' pods, with which it could steer their autoscalers."""

    def is_own(key: ObjectKey, node: str) -> bool:
        return bool(((get_pod(key) or {}).get("spec") or {}).get("nodeName", node) == node)

    return {
        node: Batch(batch.node, {key: points for key, points in batch.pods.items() if is_own(key, node)})
        for node, batch in batches.items()
    }


async def run_scrape_loop(
    nodes: Informer,
    scraper: Scraper,
    storage: Storage,
    clock: Clock,
    resolution: float,
    get_pod: Callable[[ObjectKey], Object | None] = lambda _: None,
) -> None:
    """Scrapes the kubelets every ``resolution`` seconds until cancelled."""
    await nodes.wait_for_sync()
    while True:
        start_time = clock.monotonic()
        storage.store_batches(without_foreign_pods(await scraper.scrape(nodes.lister.list()), get_pod))
        await clock.sleep(max(0.0, start_time + resolution - clock.monotonic()))


class StoragePoints:
    """Collects the ``metrics_server_storage_points`` metric."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def collect(self) -> list[GaugeMetricFamily]:
        family = GaugeMetricFamily(
            "metrics_server_storage_points", "Number of metrics points stored.", labels=["type"]
        )
        for type_label, count in self._storage.series_counts():
            family.add_metric([type_label], count)
        return [family]


def validate(values: Values) -> None:
    """Checks the flags for ``--validate-only``. Raises: UsageError."""
    if values.get_duration_seconds("metric-resolution") < 10:
        raise UsageError(
            "--metric-resolution must be at least 10s, because kubelets do not measure more often"
        )


async def serve(values: Values, stop: asyncio.Event) -> None:
    """Runs metrics-server until ``stop`` is set.

    Raises: UsageError.
    """
    try:
        config = load_kubeconfig(values.get_string("kubeconfig"))
    except ConfigError as error:
        raise UsageError(f"--kubeconfig: {error}") from error
    validate(values)
    resolution = values.get_duration_seconds("metric-resolution")
    proxy_ca = values.get_string("requestheader-client-ca-file")
    context = tls_context(
        values.get_string("tls-cert-file"),
        values.get_string("tls-private-key-file"),
        values.get_string("client-ca-file"),
        front_proxy_ca=proxy_ca,
    )
    front_proxy, client_ca = None, values.get_string("client-ca-file")
    if proxy_ca:
        front_proxy = FrontProxy(
            read_file(proxy_ca, "requestheader-client-ca-file"),
            client_ca=read_file(client_ca, "client-ca-file") if client_ca else b"",
        )
    clock = RealClock()
    storage = Storage(resolution)
    REGISTRY.register(StoragePoints(storage))
    async with contextlib.AsyncExitStack() as stack:
        client = await stack.enter_async_context(Client(config, f"metrics-server/{GIT_VERSION}"))
        informers = SharedInformerFactory(client, clock)
        nodes = informers.informer(NODES, transform=strip_unused_fields)
        pods = informers.informer(PODS, transform=strip_unused_fields, field_selector="status.phase=Running")
        scraper = Scraper(kubelet_settings(values, config), clock, resolution * _SCRAPE_SHARE)
        stack.push_async_callback(scraper.close)
        auth = DelegatedAuth(client, clock=clock, front_proxy=front_proxy)

        def check_informers_synced() -> str:
            return "" if nodes.has_synced and pods.has_synced else "informers are not synced"

        def check_metrics_collected() -> str:
            return "" if storage.has_metrics else "no metrics to serve"

        health = HealthServer(
            checks={"metric-informer-sync": check_informers_synced},
            ready={"metric-storage-ready": check_metrics_collected},
            auth=auth,
            name="metrics-server",
            flags=values,
        )
        api = MetricsApi(storage, nodes.lister, pods.lister, auth, clock)

        async def handle_request(request: http.Request) -> http.Response:
            is_api_path = request.path.startswith(("/apis", "/openapi", "/version"))
            return await (api.handle(request) if is_api_path else health.handle(request))

        server = http.Server(handle_request)
        try:
            await server.start(values.get_string("bind-address"), values.get_int("secure-port"), context)
        except OSError as error:
            address = f"{values.get_string('bind-address')}:{values.get_int('secure-port')}"
            raise UsageError(f"cannot listen on {address}: {error.strerror or error}") from error
        stack.push_async_callback(server.stop)
        parts = [
            ("informers", informers.run),
            (
                "measurements",
                lambda: run_scrape_loop(nodes, scraper, storage, clock, resolution, pods.lister.get_by_key),
            ),
        ]
        registration = None
        if values.get_bool("register"):
            instance = Instance(
                service="metrics-server",
                manager="metrics-server.kubeforge.io",
                node_name=values.node_name(),
                address=values.get_string("service-address") or values.get_string("bind-address"),
                ports=(("https", "TCP", values.get_int("secure-port")),),
            )
            registration = Registration(client, informers, clock, instance)
            parts.append(("registration", registration.run))
        app.notify("READY=1")
        await app.run_until_stopped(stop, *parts)
        if registration is not None:
            await registration.mark_terminating()


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, validate)
    logs.start(values)
    raise SystemExit(app.run(lambda stop: serve(values, stop)))


if __name__ == "__main__":
    main()
