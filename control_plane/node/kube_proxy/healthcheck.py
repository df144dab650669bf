"""Serves load balancer health checks: /healthz and each Service's healthCheckNodePort.

Source: k8s.io/kubernetes/pkg/proxy/healthcheck (proxier_health.go, service_health.go).
"""

import logging
import socket
import time
from collections.abc import Sequence
from datetime import UTC, datetime

from control_plane.api import v1
from control_plane.api.meta import ObjectKey, format_time, is_deleting
from control_plane.client.events import EventRecorder
from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import Clock
from control_plane.lib.http import server as http
from control_plane.node.kube_proxy import metrics
from control_plane.node.kube_proxy.config import Settings
from control_plane.node.kube_proxy.proxier import Proxier

log = logging.getLogger(__name__)

_AUTOSCALER_TAINT = "ToBeDeletedByClusterAutoscaler"
#: A Service, and the proxiers of its IP families.
type _Target = tuple[ObjectKey, tuple[Proxier, ...]]


def is_node_eligible(node: v1.Node | None) -> bool:
    """Whether the node may receive new connections, which stops when it is being deleted or scaled down."""
    if node is None:
        return True
    taints = (node.get("spec") or {}).get("taints") or ()
    return not is_deleting(node) and not any(taint["key"] == _AUTOSCALER_TAINT for taint in taints)


def _format_timestamp(seconds: float) -> str:
    return format_time(datetime.fromtimestamp(seconds, UTC))


class HealthServers:
    """Runs the health check servers for the ``proxiers``, one per IP family.

    The node is healthy only if all of them are. A dual-stack Service reports the endpoints of the IP
    family over which it is checked.
    """

    def __init__(
        self,
        proxiers: Sequence[Proxier],
        settings: Settings,
        clock: Clock,
        recorder: EventRecorder | None = None,
    ) -> None:
        self._recorder = recorder
        self._proxiers = list(proxiers)
        #: Proxiers that were added later. They count after their first sync, so that the node stays healthy.
        self._starting_proxiers: list[Proxier] = []
        self._settings = settings
        self._clock = clock
        self._servers_by_port: dict[int, tuple[_Target, list[http.Server]]] = {}
        #: Ports that another process uses. Each is logged once.
        self._unavailable_ports: set[int] = set()
        self._healthz_server = http.Server(self._handle_healthz)

    def add_proxier(self, proxier: Proxier) -> None:
        self._starting_proxiers.append(proxier)

    async def start(self) -> None:
        """Starts the /healthz server.

        Raises: UsageError if the address cannot be bound.
        """
        host, _, port = self._settings.healthz_bind_address.rpartition(":")
        try:
            await self._healthz_server.start(host.strip("[]"), int(port))
        except OSError as error:
            address = self._settings.healthz_bind_address
            raise UsageError(f"cannot listen on {address}: {error.strerror or error}") from error

    async def stop(self) -> None:
        for port in list(self._servers_by_port):
            await self._close_port(port)
        await self._healthz_server.stop()

    async def run(self) -> None:
        while True:
            await self.reconcile()
            await self._clock.sleep(1.0)

    async def reconcile(self) -> None:
        """Opens and closes ports as Services ask for them."""
        if self._starting_proxiers and self._starting_proxiers[0].sync_progress.last_synced_at:
            self._proxiers.append(self._starting_proxiers.pop(0))
        targets: dict[int, _Target] = {}
        for proxier in self._proxiers:
            for port, key in proxier.health_check_ports().items():
                other_key, others = targets.get(port, (key, ()))
                targets[port] = key, (*others, proxier) if other_key == key else (proxier,)
        for port, (target, _) in list(self._servers_by_port.items()):
            if targets.get(port) != target:
                await self._close_port(port)
        for port in targets.keys() - self._servers_by_port.keys():
            try:
                await self._open_port(port, targets[port])
            except OSError as error:
                await self._close_port(port)
                if port not in self._unavailable_ports:
                    self._report_listen_failure(targets[port][0], port, error)
                    self._unavailable_ports.add(port)
            else:
                self._unavailable_ports.discard(port)

    async def _open_port(self, port: int, target: _Target) -> None:
        """Starts a server for each IP family of a Service. A single one listens on both families.

        Raises: OSError.
        """
        key, proxiers = target
        servers = [http.Server(self._build_service_health_handler(key, proxier)) for proxier in proxiers]
        self._servers_by_port[port] = target, servers
        if len(servers) == 1:
            await servers[0].start("::", port)
            return
        for proxier, server in zip(proxiers, servers, strict=True):
            family = socket.AF_INET6 if proxier.ip_family == "IPv6" else socket.AF_INET
            listener = socket.create_server(("", port), family=family)
            listener.setblocking(False)
            server.core.start_accepting(listener, server.create_protocol, None)

    async def _close_port(self, port: int) -> None:
        for server in self._servers_by_port.pop(port)[1]:
            await server.stop()

    def _is_healthy(self) -> bool:
        now, period = time.time(), self._settings.sync_period
        return all(proxier.sync_progress.is_healthy(now, period) for proxier in self._proxiers)

    def _report_listen_failure(self, key: ObjectKey, port: int, error: OSError) -> None:
        message = (
            f'node {self._settings.node_name} failed to start healthcheck "{key}" on port {port}: {error}'
        )
        log.error("%s", message)
        if self._recorder is not None:
            service = {
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": {"namespace": key.namespace, "name": key.name},
            }
            self._recorder.event(service, "Warning", "FailedToStartServiceHealthcheck", message)

    async def _handle_healthz(self, request: http.Request) -> http.Response:
        if request.path not in metrics.HEALTH_RESPONSES:
            return http.text_response("404 page not found\n", 404)
        now, period = time.time(), self._settings.sync_period
        families = {
            proxier.ip_family: {
                "lastUpdated": _format_timestamp(proxier.sync_progress.last_synced_at),
                "healthy": proxier.sync_progress.is_healthy(now, period),
            }
            for proxier in self._proxiers
        }
        is_ok = self._is_healthy()
        if request.path == "/livez":  # Load balancers ask /healthz, and the old rules still serve them.
            is_ok = is_ok and not any(proxier.sync_progress.keeps_failing for proxier in self._proxiers)
        body = {
            "lastUpdated": _format_timestamp(
                max(proxier.sync_progress.last_synced_at for proxier in self._proxiers)
            ),
            "currentTime": format_time(self._clock.now()),
            "healthy": is_ok,
            "status": families,
        }
        if request.path == "/healthz":
            proxier = self._proxiers[0]
            body["nodeEligible"] = is_eligible = not proxier.is_node_missing and is_node_eligible(
                proxier.node
            )
            is_ok = is_ok and is_eligible
        status = 200 if is_ok else 503
        metrics.HEALTH_RESPONSES[request.path].labels(status).inc()
        return http.json_response(body, status)

    def _build_service_health_handler(self, key: ObjectKey, proxier: Proxier) -> http.Handler:
        async def handle(_: http.Request) -> http.Response:
            count = proxier.local_endpoint_count(key)
            is_healthy = self._is_healthy()
            body = {
                "service": {"namespace": key.namespace, "name": key.name},
                "localEndpoints": count,
                "serviceProxyHealthy": is_healthy,
            }
            weight = ("X-Load-Balancing-Endpoint-Weight", str(count))
            return http.json_response(body, 200 if count and is_healthy else 503, (weight,))

        return handle
