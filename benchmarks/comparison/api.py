"""The API server on a new etcd, with TLS, RBAC, the hardened audit policy and encrypted Secrets.

The client is not in ``system:masters``, so its requests go through RBAC and API Priority and Fairness.
"""

import argparse
import base64
import contextlib
import json
import os
import shlex
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import apiserver
import measure
import private_server

from comparison import client
from comparison.client import APPLY, JSON, MERGE, PROTOBUF, STRATEGIC, Job, Request, get, write
from comparison.side import Side, cpu_seconds
from control_plane.api import protobuf
from tests.component.apiserver.running_server import RunningServer
from tests.support import dataset

TITLE, PROGRAM, PEER = "API server", "kube-apiserver", "kube-apiserver"
NEEDS_ROOT = False
ROWS = {
    "start": "Start until `/readyz`",
    "tls": "New TLS connection",
    "pods-create-json": "Create a pod, JSON",
    "pods-create-protobuf": "Create a pod, protobuf",
    "pods-status": "Strategic merge patch of a pod's status",
    "pods-list-metadata-first": "List 10,000 pods, metadata only, protobuf, first time",
    "pods-list-protobuf-first": "List 10,000 pods, protobuf, first time",
    "pods-list-protobuf-repeated": "List 10,000 pods, protobuf, repeated",
    "pods-informer": "Start an informer on 10,000 pods, protobuf",
    "pods-list-json": "List 10,000 pods, JSON",
    "pods-table": "Table of 10,000 pods",
    "pods-list-yaml": "List 200 pods, YAML",
    "pods-get-json": "Get a pod, JSON",
    "pods-get-protobuf": "Get a pod, protobuf",
    "pods-watch-json": "Event for one of 100 watchers, JSON",
    "pods-watch-protobuf": "Event for one of 100 watchers, protobuf",
    "pods-delete": "Delete a pod as part of a collection",
    "apply-create": "Server-side apply that creates a Deployment",
    "apply-change": "Server-side apply that changes it",
    "secrets-list-gzip": "List 50 MB of Secrets, gzip",
    "secrets-table": "Table of those Secrets",
    "secrets-get": "Get a 1 MB Secret, protobuf and gzip",
    "crds-openapi": "First OpenAPI v3 requests with 200 CRDs",
    "crds-table": "Table of 1,000 custom resources",
    "memory-idle": "RSS when empty",
    "memory-loaded": "RSS after all rows",
}
TABLE = f"{JSON};as=Table;v=v1;g=meta.k8s.io"
METADATA = f"{PROTOBUF};as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"
PODS = "/api/v1/pods"
GROUP = "bench"


def run(side: Side, directory: Path) -> None:
    with measured_server(side, directory) as (server, send):
        steps = Steps(side, server, send)
        for step in (steps.tls, steps.apply, steps.pods, steps.secrets, steps.crds):
            if side.has_selected_rows(step.__name__, "memory-loaded"):
                side.settle()
                step()
        side.record_memory("memory-loaded")


@contextlib.contextmanager
def measured_server(side: Side, directory: Path) -> Iterator[tuple[RunningServer, client.Send]]:
    """Runs the side's API server with the data set's namespaces, and yields it with a client."""
    options = argparse.Namespace(start="etcd", workers=0, program=shlex.join(side.command))
    with private_server.start_server(options, **_server_flags(directory)) as (server, _):
        side.pid = server.process.pid
        side.record("start", cpu_seconds(side.pid))
        side.record_memory("memory-idle")
        binding = {
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": "ClusterRoleBinding",
            "metadata": {"name": GROUP},
            "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "Group", "name": GROUP}],
        }
        dataset.load(server.admin.post, [binding], dataset.Dataset().namespaces())
        with client.job_sender(server, GROUP) as send:
            yield server, send


def _server_flags(directory: Path) -> dict[str, str]:
    key = {"name": "key1", "secret": base64.b64encode(os.urandom(32)).decode()}
    encryption = {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": [{"secretbox": {"keys": [key]}}]}],
    }
    (directory / "encryption.json").write_text(json.dumps(encryption))
    return {
        "encryption_provider_config": str(directory / "encryption.json"),
        "audit_policy_file": str(measure.ROOT / "roles/kube_apiserver/templates/audit-policy.yaml.j2"),
        "audit_log_path": str(directory / "audit.log"),
        "request_timeout": "10m",
    }


def path_of(item: dataset.Object) -> str:
    return f"{dataset.collection_path(item)}/{item['metadata']['name']}"


def create_requests(items: Iterable[dataset.Object], media: str = JSON) -> list[Request]:
    """Returns the requests that create ``items``, without the fields that the server sets."""
    requests = []
    for item in items:
        body = {**item, "metadata": dict(item["metadata"])}
        body["metadata"].pop("managedFields", None)
        if item["kind"] == "Pod":
            body.pop("status", None)
        encoded = protobuf.encode(body) if media == PROTOBUF else body
        requests.append(write("POST", dataset.collection_path(item), encoded, media))
    return requests


def status_patches(pods: Iterable[dataset.Object]) -> list[Request]:
    return [
        write("PATCH", f"{path_of(pod)}/status?fieldManager=kubelet", {"status": pod["status"]}, STRATEGIC)
        for pod in pods
    ]


class Steps:
    """Each public method loads one part of the data set and measures the rows that start with its name."""

    def __init__(self, side: Side, server: RunningServer, send: client.Send) -> None:
        self.side, self.server, self.send_job = side, server, send
        self.dataset = dataset.Dataset(scale=side.scale)

    def tls(self) -> None:
        count = self.side.scaled(300, 50)
        with self.side.measure_cpu("tls", count):
            self.send_job(Job([get("/version")] * count, clients=1, reconnect=True))

    def apply(self) -> None:
        for image, row in enumerate(("apply-create", "apply-change")):
            items = [apiserver.build_deployment(number, image) for number in range(self.side.scaled(400, 50))]
            for item in items:
                item["metadata"]["namespace"] = "default"
            query = "?fieldManager=bench&force=true"
            self._send_and_measure(
                row, [write("PATCH", path_of(item) + query, item, APPLY) for item in items]
            )

    def pods(self) -> None:
        pods = list(self.dataset.pods())
        half = len(pods) // 2
        self._send_and_measure("pods-create-json", create_requests(pods[:half]))
        self._send_and_measure("pods-create-protobuf", create_requests(pods[half:], PROTOBUF))
        self._send_and_measure("pods-status", status_patches(pods))
        self.side.settle()
        # Without this parameter, upstream reads from etcd unless etcd is recent, which costs it much more.
        cached = f"{PODS}?resourceVersion=0"
        # The patches have replaced every pod, so neither server has one in protobuf yet.
        self._measure_repeated_request("pods-list-metadata-first", get(cached, METADATA), 1)
        if self.side.has_selected_rows("pods-list-protobuf", "pods-informer"):
            self._send_and_measure("pods-list-protobuf-first", [get(cached, PROTOBUF)])
        self._measure_repeated_request("pods-list-protobuf-repeated", get(cached, PROTOBUF), 5)
        self._read_like_informer()
        self._measure_repeated_request("pods-list-json", get(cached), 3)
        self._measure_repeated_request("pods-table", get(cached, TABLE), 3)
        products = ",".join(sorted({pod["metadata"]["labels"][dataset.PRODUCT_LABEL] for pod in pods[:200]}))
        selected = f"{cached}&labelSelector={dataset.PRODUCT_LABEL}+in+({products})"
        self._measure_repeated_request("pods-list-yaml", get(selected, "application/yaml"), 2)
        for name, media in (("json", JSON), ("protobuf", PROTOBUF)):
            if self.side.has_selected_rows(f"pods-get-{name}"):
                self._send_and_measure(f"pods-get-{name}", [get(path_of(pod), media) for pod in pods[::5]])
            if self.side.has_selected_rows(f"pods-watch-{name}"):
                self._measure_watch_fanout(f"pods-watch-{name}", media, pods[media == JSON :: 50])
        if self.side.has_selected_rows("pods-delete"):
            collection = dataset.collection_path(pods[0])
            count = sum(dataset.collection_path(pod) == collection for pod in pods)
            with self.side.measure_cpu("pods-delete", count):
                self.send_job(
                    Job([Request("DELETE", f"{collection}?gracePeriodSeconds=0", {"Accept": JSON})])
                )

    def secrets(self) -> None:
        secrets = list(self.dataset.helm_secrets())
        self.send_job(Job(create_requests(secrets), clients=2))
        self.side.settle()
        cached = "/api/v1/secrets?resourceVersion=0"
        self._measure_repeated_request("secrets-list-gzip", get(cached, JSON, "gzip"), 3)
        self._measure_repeated_request("secrets-table", get(cached, TABLE), 20)
        self._measure_repeated_request("secrets-get", get(path_of(secrets[0]), PROTOBUF, "gzip"), 40)

    def crds(self) -> None:
        crds = list(self.dataset.crds())
        self.send_job(Job(create_requests(crds), clients=2))
        spec = crds[-1]["spec"]
        version = f"{spec['group']}/v1"
        collection = f"/apis/{version}/namespaces/default/{spec['names']['plural']}"
        self.side.wait(lambda: self.server.admin.get(collection).status == 200, "the CRDs are served")
        self.side.settle()
        if self.side.has_selected_rows("crds-openapi"):
            paths = ("/openapi/v3", "/openapi/v3/apis/apps/v1", f"/openapi/v3/apis/{version}")
            with self.side.measure_cpu("crds-openapi", 1):
                # Upstream publishes a CRD's document some time after it serves the CRD. Asking is part of
                # the measurement, because the first request builds the index.
                self.side.wait(
                    lambda: f"apis/{version}" in self.server.admin.get(paths[0]).json["paths"], "OpenAPI"
                )
                self.send_job(Job([get(path, JSON, "gzip") for path in paths], clients=1))
        if self.side.has_selected_rows("crds-table"):
            schema = spec["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]
            body = {"apiVersion": version, "kind": spec["names"]["kind"], "spec": _example_value(schema)}
            items = ({**body, "metadata": {"name": f"w{n}"}} for n in range(self.side.scaled(1000)))
            self.send_job(Job([write("POST", collection, item) for item in items]))
            self.side.settle()
            self._measure_repeated_request("crds-table", get(f"{collection}?resourceVersion=0", TABLE), 10)

    def _send_and_measure(self, row: str, requests: Sequence[Request]) -> None:
        """Sends the requests even if the row is not selected, because later rows need their effect."""
        with self.side.measure_cpu(row, len(requests)):
            self.send_job(Job(requests))

    def _measure_repeated_request(self, row: str, request: Request, times: int) -> None:
        if self.side.has_selected_rows(row):
            with self.side.measure_cpu(row, times):
                self.send_job(Job([request] * times, clients=1))

    def _read_like_informer(self) -> None:
        """Streams the initial state as an informer does, or lists it if the server cannot stream."""
        query = "?watch=1&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan"
        end = b"k8s.io/initial-events-end"
        with self.server.admin.open("GET", f"/api/v1/nodes{query}") as probe:
            streams = end in probe.readline()
        request = Request("GET", PODS + query, {"Accept": PROTOBUF}, until=end)
        if not streams:
            print("  This server cannot stream lists with this etcd, so the informer lists from the cache.")
            request = get(f"{PODS}?limit=500&resourceVersion=0", PROTOBUF)
        self._measure_repeated_request("pods-informer", request, 3)

    def _measure_watch_fanout(self, row: str, media: str, pods: Sequence[dataset.Object]) -> None:
        version = self.server.admin.get(f"{PODS}?limit=1").json["metadata"]["resourceVersion"]
        path = f"{PODS}?watch=1&resourceVersion={version}"
        watch = Request("GET", path, {"Accept": media}, until=row.encode(), times=len(pods))
        change = {"metadata": {"annotations": {"bench/change": row}}}
        patches = [write("PATCH", path_of(pod), change, MERGE) for pod in pods]
        with self.side.measure_cpu(row, 100 * len(pods)):
            self.send_job(Job(patches, watches=[watch] * 100, clients=4))


def _example_value(schema: dataset.Object) -> object:
    if schema["type"] == "object":
        return {name: _example_value(child) for name, child in schema["properties"].items()}
    return {"string": "example", "integer": 3, "boolean": True}[schema["type"]]
