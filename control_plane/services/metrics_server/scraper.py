"""Scrapes /metrics/resource from all kubelets concurrently.

Source: sigs.k8s.io/metrics-server/pkg/scraper,
k8s.io/kubernetes/pkg/kubelet/metrics/collectors/resource_metrics.go.
"""

import asyncio
import logging
import re
from collections.abc import Iterable, Sequence

import msgspec
from prometheus_client import Counter, Histogram

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, ObjectKey, name_of
from control_plane.client.config import ClientConfig
from control_plane.client.rest import Client, Unavailable
from control_plane.lib.clock import Clock
from control_plane.services.metrics_server.storage import Batch, Point

log = logging.getLogger(__name__)

#: The maximum number of concurrent scrapes.
_CONCURRENCY = 64
_MAX_RESPONSE_BYTES = 8 << 20
_MALFORMED = (ArithmeticError, RecursionError, TypeError, ValueError)
_MAX_VALUE = 2**63
#: In milliseconds, these reach the year 2286.
_MAX_TIMESTAMP_DIGITS = 13
_CPU, _MEMORY, _STARTED = (
    "container_cpu_usage_seconds_total",
    "container_memory_working_set_bytes",
    "container_start_time_seconds",
)
_NODE_CPU, _NODE_MEMORY = "node_cpu_usage_seconds_total", "node_memory_working_set_bytes"
_SAMPLE = re.compile(r"^(\w+)(?:\{([^}\n]*)\})? (\S+)(?: (\d+))?$", re.MULTILINE)
_LABEL = re.compile(r'(\w{1,64})="([^"]*)"')

_requests = Counter(
    "metrics_server_kubelet_request_total", "Number of requests sent to Kubelet API", ["success"]
)
_durations = Histogram(
    "metrics_server_kubelet_request_duration_seconds",
    "Duration of requests to Kubelet API in seconds",
    ["node"],
)


class KubeletSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Kubelet connection settings. ``config`` provides the credentials, and its server is ignored."""

    config: ClientConfig
    port: int = 10250
    use_node_status_port: bool = False
    address_types: Sequence[str] = ("Hostname", "InternalDNS", "InternalIP", "ExternalDNS", "ExternalIP")


class NoMetrics(Exception):
    """A kubelet's response lacks a required node metric."""


def parse(text: str, now: float) -> Batch:
    """Parses the Prometheus text format. Samples without a timestamp get ``now``.

    Impossible samples are skipped, because one would fail the list of all metrics.

    Raises: NoMetrics, ValueError.
    """
    node: dict[str, tuple[float, float]] = {}
    containers: dict[tuple[ObjectKey, str], dict[str, tuple[float, float]]] = {}
    for name, labels, value, timestamp_text in _SAMPLE.findall(text):
        if name not in (_NODE_CPU, _NODE_MEMORY, _CPU, _MEMORY, _STARTED):
            continue
        if len(timestamp_text) > _MAX_TIMESTAMP_DIGITS or not 0 <= float(value) < _MAX_VALUE:
            continue
        timestamp = int(timestamp_text) / 1000 if timestamp_text else now
        if name in (_NODE_CPU, _NODE_MEMORY):
            node[name] = float(value), timestamp
        elif (label_values := dict(_LABEL.findall(labels))).keys() >= {"namespace", "pod", "container"}:
            key = ObjectKey(label_values["namespace"], label_values["pod"]), label_values["container"]
            containers.setdefault(key, {})[name] = float(value), timestamp
    if not (_NODE_CPU in node and _NODE_MEMORY in node):
        raise NoMetrics(f"no {_NODE_CPU} or {_NODE_MEMORY}")
    pods: dict[ObjectKey, dict[str, Point]] = {}
    for (pod, container), samples in containers.items():
        metrics_point = _build_point(
            samples.get(_CPU), samples.get(_MEMORY), samples.get(_STARTED, (0.0, now))[0]
        )
        if metrics_point is not None:
            pods.setdefault(pod, {})[container] = metrics_point
    node_point = _build_point(node[_NODE_CPU], node[_NODE_MEMORY], 0.0)
    if node_point is None:
        raise NoMetrics("the node reports no memory usage")
    return Batch(node_point, pods)


def _build_point(
    cpu: tuple[float, float] | None, memory: tuple[float, float] | None, start_time: float
) -> Point | None:
    """Builds a sample, or returns None if there is no memory usage because the container is stopped."""
    if cpu is None or memory is None or not memory[0]:
        return None
    return Point(start_time, cpu[1], cpu[0], int(memory[0]))


class Scraper:
    """Scrapes kubelets, allowing each ``timeout`` seconds."""

    def __init__(self, settings: KubeletSettings, clock: Clock, timeout: float) -> None:
        self._settings = settings
        self._clock = clock
        self._timeout_seconds = timeout
        self._clients_by_url: dict[str, Client] = {}
        self._nodes_with_series: set[str] = set()
        self._concurrency_limit = asyncio.Semaphore(_CONCURRENCY)

    async def scrape(self, nodes: Iterable[Object]) -> dict[str, Batch]:
        """Returns the metrics by node. Failed scrapes are logged and omitted."""
        servers = {name_of(node): self._kubelet_url(node) for node in nodes}
        for deleted_node in self._nodes_with_series - servers.keys():
            self._nodes_with_series.remove(deleted_node)
            _durations.remove(deleted_node)
        await self._close_unused_clients(set(servers.values()))
        async with asyncio.TaskGroup() as group:
            tasks = {
                name: group.create_task(self._scrape_node(name, server), name=f"scrape {name}")
                for name, server in servers.items()
            }
        return {name: batch for name, task in tasks.items() if (batch := task.result()) is not None}

    async def close(self) -> None:
        await self._close_unused_clients(set())

    async def _close_unused_clients(self, active_urls: set[str]) -> None:
        for server in self._clients_by_url.keys() - active_urls:
            await self._clients_by_url.pop(server).close()

    def _kubelet_url(self, node: Object) -> str:
        """Returns the kubelet's URL, or an empty string if the Node has no address yet."""
        status = node.get("status") or {}
        addresses = {item["type"]: item["address"] for item in reversed(status.get("addresses") or ())}
        address = next(
            (
                addresses[address_type]
                for address_type in self._settings.address_types
                if address_type in addresses
            ),
            "",
        )
        reported_port = ((status.get("daemonEndpoints") or {}).get("kubeletEndpoint") or {}).get("Port")
        port = reported_port if reported_port and self._settings.use_node_status_port else self._settings.port
        host = f"[{address}]" if ":" in address else address
        return f"https://{host}:{port}" if address else ""

    async def _scrape_node(self, node: str, server: str) -> Batch | None:
        if not server:
            log.warning('Failed to scrape node "%s": it has no address of a preferred type', node)
            return None
        client = self._clients_by_url.get(server)
        if client is None:
            config = msgspec.structs.replace(self._settings.config, server=server, server_name="")
            client = self._clients_by_url[server] = Client(config, "metrics-server")
        async with self._concurrency_limit:
            start_time = self._clock.monotonic()
            try:
                # The client's own timeout does not include the wait that a Retry-After header asks for.
                async with asyncio.timeout(self._timeout_seconds):
                    text = await client.raw(
                        "GET",
                        "/metrics/resource",
                        timeout=self._timeout_seconds,
                        max_bytes=_MAX_RESPONSE_BYTES,
                    )
                batch = parse(text.decode(), self._clock.now().timestamp())
            except (StatusError, Unavailable, TimeoutError, NoMetrics, *_MALFORMED) as error:
                log.warning('Failed to scrape node "%s": %s', node, str(error) or type(error).__name__)
                _requests.labels("false").inc()
                return None
            finally:
                _durations.labels(node).observe(self._clock.monotonic() - start_time)
                self._nodes_with_series.add(node)
            _requests.labels("true").inc()
            return batch
