"""Figures of an API server under load: rate, latency, CPU for each operation and memory.

    python benchmarks/apiserver.py --start etcd|sqlite [--pods 5000] [--steps idle,create,...] [--workers N]
        [--accept application/vnd.kubernetes.protobuf] [--program PATH]
    python benchmarks/apiserver.py --kubeconfig FILE [--pids apiserver=PID,etcd=PID]

`--start` starts a private kube-apiserver in a temporary folder, alone, with TLS everywhere, RBAC and its
default admission, on an etcd of its own or on the embedded SQLite store; `--program` names another one that
takes the same flags, say upstream's.  Without `--start` a server that runs is measured, with CPU and memory
only for processes of this computer named by `--pids`.

Steps, in the order given: `idle` (memory and CPU before anything), `create` (2.5 KB pods), `get` (one pod,
linearizable), `list` (all pods: linearizable, from the cache, a page of 500, by label), `status` (merge
patches of the status subresource), `apply` (server-side apply of `--applies` Deployments with the same pods:
created, then changed and applied unchanged twice as often), `watch` (`--watchers` streams of all pods, 500
patches), `delete` (the collection, without grace).  `create`, `get`, `status` and `apply` come from
`--clients` keep-alive connections, one request at a time each.  Printed: operations per second, p50, p99 and
maximum in milliseconds, milliseconds of CPU for each operation of every process known, and resident MiB after
the step.  This script loads the machine too (`cpu_ms client`): compare CPU for each operation, which noise
disturbs least.
"""

import argparse
import asyncio
import contextlib
import json
import re
import ssl
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlsplit

import connections
import measure
import private_server
import uvloop

from control_plane.client import config

NAMESPACE = "bench-apiserver"
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
DEPLOYMENTS = f"/apis/apps/v1/namespaces/{NAMESPACE}/deployments"
JSON = "application/json"
MERGE = "application/merge-patch+json"
APPLY = "application/apply-patch+yaml"
_ANNOTATION = b"bench/sequence"
#: An annotation in JSON, or an entry of a map in protobuf.
_SEQUENCE = re.compile(_ANNOTATION + rb'(?:":"|\x12[\x01-\x05])(\d+)')
_OVERLAP = 64
"""Bytes of a chunk kept for the next one, longer than what `_SEQUENCE` matches."""
_PATCHES = 500
_PATCHERS = 8


class Bench:
    def __init__(
        self, server: config.ClientConfig, pids: dict[str, int], options: argparse.Namespace
    ) -> None:
        parts = urlsplit(server.server)
        self.host, self.port = parts.hostname or "", parts.port or 443
        self.context: ssl.SSLContext | None = server.ssl_context()
        self.token = server.bearer_token()
        self.pids = pids
        self.options = options
        self.report = measure.Report(options.out)

    async def connect(self) -> connections.Connection:
        loop = asyncio.get_running_loop()
        name = self.host if self.context else None
        _, connection = await loop.create_connection(
            connections.Connection, self.host, self.port, ssl=self.context, server_hostname=name
        )
        return connection

    def request(
        self, method: str, path: str, body: object = None, media: str = JSON, *, accept: str = JSON
    ) -> bytes:
        data = b"" if body is None else json.dumps(body, separators=(",", ":")).encode()
        head = f"{method} {path} HTTP/1.1\r\nHost: {self.host}:{self.port}\r\nAccept: {accept}\r\n"
        head += "User-Agent: bench\r\n"
        if self.token:
            head += f"Authorization: Bearer {self.token}\r\n"
        if body is not None:
            head += f"Content-Type: {media}\r\nContent-Length: {len(data)}\r\n"
        return (head + "\r\n").encode() + data

    @contextlib.contextmanager
    def measure_block(self, name: str, count: int) -> Iterator[dict[str, measure.Figure]]:
        """Report what the block adds, with its rate and the CPU used meanwhile."""
        extra: dict[str, measure.Figure] = {}
        before = {process: measure.cpu_seconds(pid) for process, pid in self.pids.items()}
        client_cpu_start = time.process_time()
        started_at = time.perf_counter()
        yield extra
        seconds = time.perf_counter() - started_at
        client_cpu_start = time.process_time() - client_cpu_start
        figures: dict[str, measure.Figure] = {
            "n": count,
            "seconds": seconds,
            "per_s": count / seconds,
            **extra,
        }
        for process, pid in self.pids.items():
            cpu_seconds = measure.cpu_seconds(pid) - before[process]
            figures[f"{process}_cpu_ms"] = cpu_seconds * 1000 / count
        figures["client_cpu_ms"] = client_cpu_start * 1000 / count
        for process, pid in self.pids.items():
            figures[f"{process}_rss_mib"] = measure.memory_mib(pid)
        self.report.add(name, **figures)

    async def send_concurrently(self, name: str, requests: list[bytes]) -> None:
        """Send every request once over `--clients` connections."""
        connections = [await self.connect() for _ in range(self.options.clients)]
        pending_requests = iter(requests)
        latencies: list[float] = []
        unexpected: dict[int, int] = {}

        async def send_pending_requests(connection: connections.Connection) -> None:
            for request in pending_requests:
                started_at = time.perf_counter()
                status = await connection.send(request)
                latencies.append(time.perf_counter() - started_at)
                if status >= 300:
                    unexpected[status] = unexpected.get(status, 0) + 1

        with self.measure_block(name, len(requests)) as extra:
            await asyncio.gather(*(send_pending_requests(connection) for connection in connections))
            extra |= measure.latency_summary(latencies, unit="ms")
        if unexpected:
            self.report.add(
                f"{name} refused", **{f"status_{code}": count for code, count in unexpected.items()}
            )
        for connection in connections:
            connection.transport.close()

    async def send_request(self, method: str, path: str, body: object = None) -> tuple[int, bytes]:
        connection = await self.connect()
        status = await connection.send(self.request(method, path, body))
        connection.transport.close()
        return status, connection.body

    async def idle(self) -> None:
        """Measure the memory and CPU of the processes while there are no requests."""
        if not self.pids:
            return
        before = {process: measure.cpu_seconds(pid) for process, pid in self.pids.items()}
        await asyncio.sleep(self.options.idle)
        figures: dict[str, measure.Figure] = {"seconds": self.options.idle}
        for process, pid in self.pids.items():
            cpu_seconds = measure.cpu_seconds(pid) - before[process]
            figures[f"{process}_cpu_percent"] = 100 * cpu_seconds / self.options.idle
            figures[f"{process}_rss_mib"] = measure.memory_mib(pid)
        self.report.add("idle", **figures)

    async def create(self) -> None:
        bodies = [build_pod(number) for number in range(self.options.pods)]
        self.report.add("pod", body_bytes=len(json.dumps(bodies[0], separators=(",", ":"))))
        await self.send_concurrently("create", [self.request("POST", PODS, body) for body in bodies])

    async def get(self) -> None:
        pods = self.options.pods
        # A prime stride visits pods in an order that no cache of neighbours helps.
        names = [f"{PODS}/{pod_name(number * 7919 % pods)}" for number in range(self.options.gets)]
        accept = self.options.accept
        await self.send_concurrently("get", [self.request("GET", name, accept=accept) for name in names])

    async def list(self) -> None:
        for name, query in (
            ("list", ""),
            ("list from cache", "?resourceVersion=0"),
            ("list page of 500", "?limit=500"),
            ("list by label", "?labelSelector=shard%3D3&resourceVersion=0"),
        ):
            connection = await self.connect()
            request = self.request("GET", PODS + query, accept=self.options.accept)
            seconds = []
            with self.measure_block(name, self.options.lists) as extra:
                for _ in range(self.options.lists):
                    started_at = time.perf_counter()
                    status = await connection.send(request)
                    seconds.append(time.perf_counter() - started_at)
                    assert status == 200, connection.body[:300]
                size = len(connection.body) / 1e6
                extra |= {"median_ms": statistics.median(seconds) * 1000, "mb": size}
                extra["mb_per_s"] = size / statistics.median(seconds)
            connection.transport.close()

    async def status(self) -> None:
        await self.send_concurrently(
            "status merge patch",
            [
                self.request("PATCH", f"{PODS}/{pod_name(number)}/status", pod_status(number), MERGE)
                for number in range(self.options.pods)
            ],
        )

    async def apply(self) -> None:
        """Measure server-side apply by one field manager with force, as controllers use it."""
        count = self.options.applies

        def build_apply_requests(rounds: range, image: Callable[[int], int]) -> list[bytes]:
            return [
                self.request(
                    "PATCH",
                    f"{DEPLOYMENTS}/{deployment_name(number)}?fieldManager=bench&force=true",
                    build_deployment(number, image(round_number)),
                    APPLY,
                )
                for round_number in rounds
                for number in range(count)
            ]

        await self.send_concurrently("apply: create", build_apply_requests(range(1), lambda round_number: 1))
        await self.send_concurrently(
            "apply: change", build_apply_requests(range(2), lambda round_number: 2 + round_number)
        )
        await self.send_concurrently(
            "apply: no change", build_apply_requests(range(2), lambda round_number: 3)
        )
        await self.send_request("DELETE", DEPLOYMENTS)

    async def watch(self) -> None:
        """Every patch goes to every watcher; latency counts from the patch's request to the event."""
        watchers = self.options.watchers
        issued: dict[int, float] = {}
        latencies: list[float] = []
        size = 0
        all_received = asyncio.Event()

        def build_watch_sink() -> Callable[[bytes], None]:
            rest = b""

            def on_watch_data(data: bytes) -> None:
                nonlocal rest, size
                now = time.perf_counter()
                size += len(data)
                text = rest + data
                end = 0
                # Plain search is ten times as quick as the pattern, which would cost more than the server.
                offset = text.find(_ANNOTATION)
                while offset >= 0:
                    match = _SEQUENCE.match(text, offset)
                    if match is not None:
                        latencies.append(now - issued[int(match[1])])
                        end = match.end()
                    offset = text.find(_ANNOTATION, offset + 1)
                rest = text[max(end, len(text) - _OVERLAP) :]
                if len(latencies) >= watchers * _PATCHES:
                    all_received.set()

            return on_watch_data

        version = json.loads((await self.send_request("GET", f"{PODS}?limit=1"))[1])["metadata"][
            "resourceVersion"
        ]
        path = f"{PODS}?watch=1&resourceVersion={version}&timeoutSeconds=600"
        request = self.request("GET", path, accept=self.options.accept)
        streams = []
        for _ in range(watchers):
            connection = await self.connect()
            connection.on_watch_data = build_watch_sink()
            assert await connection.send(request) == 200
            streams.append(connection)
        writers = [await self.connect() for _ in range(_PATCHERS)]
        pending_patches = iter(range(_PATCHES))

        async def send_patches(writer: connections.Connection) -> None:
            for number in pending_patches:
                body = {"metadata": {"annotations": {"bench/sequence": str(number)}}}
                path = f"{PODS}/{pod_name(number % self.options.pods)}"
                issued[number] = time.perf_counter()
                assert await writer.send(self.request("PATCH", path, body, MERGE)) == 200, writer.body[:300]

        with self.measure_block(f"watch, {watchers} watchers", watchers * _PATCHES) as extra:
            await asyncio.gather(*(send_patches(writer) for writer in writers))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(60):
                    await all_received.wait()
            extra |= {"delivered": len(latencies), **measure.latency_summary(latencies, unit="ms")}
            extra["event_bytes"] = size // max(1, len(latencies))
        for connection in (*streams, *writers):
            connection.transport.close()

    async def delete(self) -> None:
        with self.measure_block("delete collection", self.options.pods) as extra:
            extra["status"] = (await self.send_request("DELETE", f"{PODS}?gracePeriodSeconds=0"))[0]
        remaining = json.loads((await self.send_request("GET", f"{PODS}?limit=1"))[1])["items"]
        if remaining:
            sys.exit(f"pods are left: {remaining[0]['metadata']['name']}")

    async def prepare(self) -> None:
        """Create the namespace and the objects that its pods need."""
        for path, name in (
            ("/api/v1/namespaces", NAMESPACE),
            (f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts", "default"),
        ):
            status, body = await self.send_request("POST", path, {"metadata": {"name": name}})
            assert status in (201, 409), body

    async def run(self) -> None:
        steps = {
            step.__name__: step
            for step in (
                self.idle,
                self.create,
                self.get,
                self.list,
                self.status,
                self.apply,
                self.watch,
                self.delete,
            )
        }
        selected = self.options.steps.split(",")
        if unknown := sorted(set(selected) - set(steps)):
            sys.exit(f"unknown step {unknown[0]!r}; the steps are: {', '.join(steps)}")
        await self.prepare()
        for step in selected:
            await steps[step]()
        await self.send_request("DELETE", f"/api/v1/namespaces/{NAMESPACE}")
        self.report.write()


def pod_name(number: int) -> str:
    return f"pod-{number:06d}"


def build_pod(number: int) -> dict[str, object]:
    """A typical pod of a web service's Deployment, about 2.5 KB. No scheduler picks it up."""
    app = f"shop-{number % 50}"
    secret = {"secretKeyRef": {"name": f"{app}-database", "key": "password"}}
    container = {
        "name": "server",
        "image": f"registry.example.com/shop/{app}:2.7.1",
        "imagePullPolicy": "IfNotPresent",
        "command": ["/usr/bin/shop-server"],
        "args": ["--address=:8080", "--settings=/etc/shop/settings.yaml", "--log-format=json"],
        "ports": [{"name": "http", "containerPort": 8080}, {"name": "metrics", "containerPort": 9102}],
        "env": [
            {"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
            {"name": "POD_ADDRESS", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
            {"name": "DATABASE_PASSWORD", "valueFrom": secret},
            {"name": "DATABASE_HOST", "value": f"{app}-database.storage.svc.cluster.local"},
            {"name": "CURRENCY", "value": "EUR"},
            {"name": "SEARCH_URL", "value": "http://search.catalogue.svc.cluster.local:8080/v2/query"},
            {"name": "PAYMENT_URL", "value": "http://payment.checkout.svc.cluster.local:8080/v1"},
        ],
        "resources": {
            "requests": {"cpu": "150m", "memory": "192Mi"},
            "limits": {"cpu": "1", "memory": "384Mi"},
        },
        "livenessProbe": {"httpGet": {"path": "/live", "port": "http"}, "initialDelaySeconds": 15},
        "readinessProbe": {"httpGet": {"path": "/ready", "port": "http"}, "periodSeconds": 5},
        "lifecycle": {"preStop": {"exec": {"command": ["/usr/bin/shop-drain", "--seconds=10"]}}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "volumeMounts": [
            {"name": "settings", "mountPath": "/etc/shop", "readOnly": True},
            {"name": "scratch", "mountPath": "/var/tmp"},
        ],
    }
    labels = {
        "app.kubernetes.io/name": app,
        "app.kubernetes.io/instance": f"{app}-production",
        "app.kubernetes.io/version": "2.7.1",
        "app.kubernetes.io/part-of": "shop",
        "app.kubernetes.io/managed-by": "bench",
        "pod-template-hash": f"{number % 50:010x}",
        "shard": str(number % 16),
        "team": ("checkout", "catalogue", "search")[number % 3],
    }
    annotations = {
        "bench/settings-checksum": f"{number % 50:064x}",
        "prometheus.io/port": "9102",
        "prometheus.io/scrape": "true",
    }
    tolerations = [
        {"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 120}
        for key in ("node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable")
    ]
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": pod_name(number),
            "namespace": NAMESPACE,
            "labels": labels,
            "annotations": annotations,
        },
        "spec": {
            "schedulerName": "bench-nobody",
            "terminationGracePeriodSeconds": 30,
            "securityContext": {"runAsNonRoot": True, "runAsUser": 10001, "fsGroup": 10001},
            "containers": [container],
            "tolerations": tolerations,
            "volumes": [
                {"name": "settings", "configMap": {"name": f"{app}-settings"}},
                {"name": "scratch", "emptyDir": {"sizeLimit": "128Mi"}},
            ],
        },
    }


def deployment_name(number: int) -> str:
    return f"deployment-{number:06d}"


def build_deployment(number: int, image: int) -> dict[str, Any]:
    """A Deployment of such pods, as its owner applies it."""
    pod_spec: Any = build_pod(number)["spec"]
    spec = {key: value for key, value in pod_spec.items() if key != "schedulerName"}
    container = {**spec["containers"][0], "image": f"registry.example.com/shop:{image}"}
    labels = {"app.kubernetes.io/name": f"shop-{number}", "tier": "web"}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": deployment_name(number), "namespace": NAMESPACE, "labels": labels},
        "spec": {
            "replicas": 3,
            "selector": {"matchLabels": labels},
            "strategy": {
                "type": "RollingUpdate",
                "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 0},
            },
            "template": {
                "metadata": {"labels": labels},
                "spec": {**spec, "containers": [container, *spec["containers"][1:]]},
            },
        },
    }


def pod_status(number: int) -> dict[str, object]:
    """The status that a kubelet reports when such a pod is Ready."""
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    address = f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"
    app = f"shop-{number % 50}"
    kinds = ("PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled")
    container = {
        "name": "server",
        "image": f"registry.example.com/shop/{app}:2.7.1",
        "imageID": f"registry.example.com/shop/{app}@sha256:{number % 50:064x}",
        "containerID": f"containerd://{number:064x}",
        "ready": True,
        "started": True,
        "restartCount": 0,
        "lastState": {},
        "state": {"running": {"startedAt": now}},
    }
    return {
        "status": {
            "phase": "Running",
            "hostIP": "192.0.2.10",
            "hostIPs": [{"ip": "192.0.2.10"}],
            "podIP": address,
            "podIPs": [{"ip": address}],
            "startTime": now,
            "qosClass": "Burstable",
            "conditions": [
                {"type": condition_type, "status": "True", "lastTransitionTime": now}
                for condition_type in kinds
            ],
            "containerStatuses": [container],
        }
    }


def _parse_pids(text: str) -> dict[str, int]:
    return {name: int(pid) for name, _, pid in (entry.partition("=") for entry in text.split(",") if entry)}


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    target = parser.add_mutually_exclusive_group()
    target.add_argument("--start", choices=("etcd", "sqlite"), help="start a private server on this store")
    target.add_argument(
        "--kubeconfig", default=measure.default_kubeconfig(), help="measure a server that runs"
    )
    parser.add_argument(
        "--pids", type=_parse_pids, default={}, help="its processes here: apiserver=PID,etcd=PID"
    )
    parser.add_argument("--workers", type=int, default=0, help="worker processes of the private server")
    parser.add_argument("--program", help="another kube-apiserver, with the same flags and more")
    parser.add_argument("--accept", default=JSON, help="form of get, list and watch: try protobuf's")
    parser.add_argument("--steps", default="idle,create,get,list,status,apply,watch,delete")
    for name, default, text in (
        ("pods", 5000, "pods to create"),
        ("gets", 20000, "single reads"),
        ("lists", 7, "times each list is asked for"),
        ("clients", 16, "connections of create, get and status"),
        ("applies", 500, "Deployments of the apply step"),
        ("watchers", 100, "streams of the watch step"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=text)
    parser.add_argument("--idle", type=float, default=10.0, help="seconds of the idle step")
    options = parser.parse_args()
    if options.start:
        with private_server.start_control_plane(options) as (server, pids):
            uvloop.run(Bench(server, pids, options).run())
    else:
        uvloop.run(Bench(config.load_kubeconfig(options.kubeconfig), options.pids, options).run())


if __name__ == "__main__":
    main()
