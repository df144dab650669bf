"""API aggregation, with an extension API server process behind a running API server."""

import base64
import http.client
import json
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.component.apiserver.running_server import Authority, Launcher, RunningServer
from tests.component.conftest import Etcd
from tests.support.service_logs import only_line
from tests.support.waiting import eventually

_PROGRAM = Path(__file__).with_name("metrics_api.py")
_SERVICES = "/apis/apiregistration.k8s.io/v1/apiservices"
_NAME = "v1beta1.metrics.k8s.io"
_ROOT = "/apis/metrics.k8s.io/v1beta1"
_V2_PROTOBUF = "application/com.github.proto-openapi.spec.v2"
_V2 = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"

#: Source: test/e2e/apimachinery/health_handlers.go.
_UPSTREAMS_CHECKS = (
    "ping",
    "log",
    "etcd",
    "autoregister-completion",
    *(
        f"poststarthook/{name}"
        for name in (
            "start-apiserver-admission-initializer",
            "generic-apiserver-start-informers",
            "start-apiextensions-informers",
            "start-apiextensions-controllers",
            "crd-informer-synced",
            "storage-readiness",
            "bootstrap-controller",
            "start-system-namespaces-controller",
            "start-service-ip-repair-controllers",
            "scheduling/bootstrap-system-priority-classes",
            "start-cluster-authentication-info-controller",
            "start-kube-aggregator-informers",
            "apiservice-registration-controller",
            "apiservice-status-local-available-controller",
            "apiservice-status-remote-available-controller",
            "kube-apiserver-autoregistration",
            "apiservice-openapi-controller",
        )
    ),
)


class AggregatedServer:
    """The extension API server process and the requests that it received."""

    def __init__(self, ca: Authority, proxy_ca: Authority) -> None:
        self.authority = ca
        certificate, key = ca.issue("metrics", usage="server", names=("metrics.monitoring.svc",))
        self._command = [sys.executable, str(_PROGRAM), certificate, key, str(proxy_ca.cafile)]
        self.port = 0
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen([*self._command, str(self.port)], stdout=subprocess.PIPE, text=True)
        assert self.process.stdout is not None
        self.port = int(self.process.stdout.readline())

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(60)
        if self.process.stdout is not None:
            self.process.stdout.close()

    def _request(self, method: str, path: str, body: Any = None) -> Any:
        context = ssl.create_default_context(cafile=str(self.authority.cafile))
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=context, timeout=10)
        try:
            connection.request(method, path, None if body is None else json.dumps(body).encode())
            with connection.getresponse() as response:
                return json.loads(response.read())
        finally:
            connection.close()

    def set(self, **settings: Any) -> None:
        self._request("POST", "/~set", settings)

    def received_requests(self, path: str) -> list[dict[str, Any]]:
        return [item for item in self._request("GET", "/~seen") if item["path"].partition("?")[0] == path]


def available_condition(server: RunningServer, name: str = _NAME) -> tuple[str, str, str]:
    response = server.admin.get(f"{_SERVICES}/{name}")
    if response.status != 200:
        return "", "", ""
    for item in response.json.get("status", {}).get("conditions", ()):
        if item["type"] == "Available":
            return item["status"], item["reason"], item["message"]
    return "", "", ""


def api_service(port: int, **spec: Any) -> dict[str, Any]:
    return {
        "metadata": {"name": _NAME},
        "spec": {
            "group": "metrics.k8s.io",
            "version": "v1beta1",
            "groupPriorityMinimum": 100,
            "versionPriority": 100,
            "service": {"namespace": "monitoring", "name": "metrics", "port": port},
        }
        | spec,
    }


@pytest.fixture(scope="module")
def proxy_authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("front-proxy"), "front-proxy")


@pytest.fixture(scope="module")
def extension_server(launcher: Launcher, proxy_authority: Authority) -> Iterator[AggregatedServer]:
    process = AggregatedServer(launcher.authority, proxy_authority)
    yield process
    process.stop()


@pytest.fixture(scope="module")
def server(
    launcher: Launcher, proxy_authority: Authority, extension_server: AggregatedServer
) -> Iterator[RunningServer]:
    """A server with the metrics API behind it."""
    certificate, key = proxy_authority.issue("front-proxy-client")
    started = launcher(
        proxy_client_cert_file=certificate,
        proxy_client_key_file=key,
        requestheader_client_ca_file=str(proxy_authority.cafile),
        requestheader_allowed_names="front-proxy-client",
    )
    admin = started.admin
    assert admin.post("/api/v1/namespaces", {"metadata": {"name": "monitoring"}}).status == 201
    service = {"metadata": {"name": "metrics"}, "spec": {"type": "ExternalName", "externalName": "localhost"}}
    assert admin.post("/api/v1/namespaces/monitoring/services", service).status == 201
    yield started
    started.stop()
    launcher.servers.remove(started)


@pytest.fixture
def aggregating_server(server: RunningServer, extension_server: AggregatedServer) -> Iterator[RunningServer]:
    bundle = base64.b64encode(extension_server.authority.cafile.read_bytes()).decode()
    response = server.admin.post(_SERVICES, api_service(extension_server.port, caBundle=bundle))
    assert response.status == 201, response.body
    eventually(lambda: available_condition(server) == ("True", "Passed", "all checks passed"))
    yield server
    server.admin.request("DELETE", f"{_SERVICES}/{_NAME}")
    extension_server.set()


def test_builtin_groups_have_api_services(server: RunningServer) -> None:
    items = {item["metadata"]["name"]: item for item in server.admin.get(_SERVICES).json["items"]}
    assert {"v1.", "v1.apps", "v2.autoscaling", "v1.storage.k8s.io"} <= set(items)
    assert "v1.apiregistration.k8s.io" not in items
    apps = items["v1.apps"]
    assert apps["spec"] == {
        "group": "apps",
        "version": "v1",
        "groupPriorityMinimum": 17800,
        "versionPriority": 15,
    }
    assert apps["metadata"]["labels"] == {"kube-aggregator.kubernetes.io/automanaged": "onstart"}
    assert available_condition(server, "v1.apps") == (
        "True",
        "Local",
        "Local APIServices are always available",
    )
    for path in ("/healthz", "/livez", "/readyz"):
        lines = set(server.admin.get(f"{path}?verbose").body.decode().splitlines())
        assert {f"[+]{name} ok" for name in _UPSTREAMS_CHECKS} <= lines


def test_crd_versions_have_api_services(server: RunningServer) -> None:
    admin = server.admin
    crds_path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    schema = {"openAPIV3Schema": {"type": "object"}}
    crd_object = {
        "metadata": {"name": "widgets.shop.example.com"},
        "spec": {
            "group": "shop.example.com",
            "names": {"plural": "widgets", "kind": "Widget"},
            "scope": "Namespaced",
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }
    assert admin.post(crds_path, crd_object).status == 201
    eventually(lambda: available_condition(server, "v1.shop.example.com")[1] == "Local")
    registration = admin.get(f"{_SERVICES}/v1.shop.example.com").json
    assert registration["metadata"]["labels"] == {"kube-aggregator.kubernetes.io/automanaged": "true"}
    assert (registration["spec"]["groupPriorityMinimum"], registration["spec"]["versionPriority"]) == (
        1000,
        100,
    )
    # It is kept as it should be, and goes with the definition.
    assert admin.request("DELETE", f"{_SERVICES}/v1.shop.example.com").status == 200
    eventually(lambda: admin.get(f"{_SERVICES}/v1.shop.example.com").status == 200)
    assert admin.request("DELETE", f"{crds_path}/widgets.shop.example.com").status == 200
    eventually(lambda: admin.get(f"{_SERVICES}/v1.shop.example.com").status == 404)


def test_aggregator_proxies_requests_with_caller_identity(
    aggregating_server: RunningServer, extension_server: AggregatedServer
) -> None:
    response = aggregating_server.admin.request(
        "GET",
        f"{_ROOT}/nodes/n1?pretty=true",
        headers={"X-Remote-User": "root", "X-Remote-Group": "system:masters", "X-Test": "kept"},
    )
    assert response.status == 200
    assert response.json["usage"] == {"cpu": "125m", "memory": "64Mi"}
    (request,) = extension_server.received_requests(f"{_ROOT}/nodes/n1")
    headers: dict[str, list[str]] = {}
    for name, value in request["headers"]:
        headers.setdefault(name.lower(), []).append(value)
    assert request["path"] == f"{_ROOT}/nodes/n1?pretty=true"
    assert headers["x-remote-user"] == ["kubernetes-admin"]
    assert headers["x-remote-group"] == ["system:masters", "system:authenticated"]
    assert headers["x-forwarded-for"] == ["127.0.0.1"]
    assert headers["x-test"] == ["kept"]
    assert headers["audit-id"] == [response.headers["Audit-Id"]]
    assert "authorization" not in headers


def test_aggregator_forwards_impersonated_user_and_extras(
    aggregating_server: RunningServer, extension_server: AggregatedServer
) -> None:
    headers = {
        "Impersonate-User": "jane",
        "Impersonate-Group": "readers",
        "Impersonate-Extra-Example.com%2fscope": "some scope",
    }
    role = {
        "metadata": {"name": "metrics-reader"},
        "rules": [{"apiGroups": ["metrics.k8s.io"], "resources": ["*"], "verbs": ["*"]}],
    }
    aggregating_server.admin.post("/apis/rbac.authorization.k8s.io/v1/clusterroles", role)
    binding = {
        "metadata": {"name": "metrics-reader"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "metrics-reader"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "readers"}],
    }
    aggregating_server.admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding)
    assert aggregating_server.admin.request("GET", f"{_ROOT}/pods", headers=headers).status == 200
    (request,) = extension_server.received_requests(f"{_ROOT}/pods")
    forwarded = {name.lower(): value for name, value in request["headers"]}
    assert forwarded["x-remote-user"] == "jane"
    assert forwarded["x-remote-extra-example.com%2fscope"] == "some scope"
    assert not any(name.startswith("impersonate") for name in forwarded)
    rejected = aggregating_server.user("nobody").get(f"{_ROOT}/pods")
    assert rejected.status == 403
    assert len(extension_server.received_requests(f"{_ROOT}/pods")) == 1


def test_aggregator_forwards_request_body(
    aggregating_server: RunningServer, extension_server: AggregatedServer
) -> None:
    body = {"kind": "Something", "data": "x" * 300_000}
    assert aggregating_server.admin.post(f"{_ROOT}/things", body).status == 404
    (request,) = extension_server.received_requests(f"{_ROOT}/things")
    assert json.loads(request["body"]) == body


def test_aggregator_streams_watch(aggregating_server: RunningServer) -> None:
    with aggregating_server.admin.open("GET", f"{_ROOT}/nodes?watch=1") as response:
        names = [json.loads(response.readline())["object"]["metadata"]["name"] for _ in range(3)]
    assert names == ["n0", "n1", "n2"]


@pytest.mark.parametrize("protocol", ["websocket", "SPDY/3.1"])
def test_aggregator_proxies_upgraded_connections(aggregating_server: RunningServer, protocol: str) -> None:
    admin = aggregating_server.admin
    connection = http.client.HTTPSConnection("127.0.0.1", admin.port, context=admin.context, timeout=10)
    headers = {"Connection": "Upgrade", "Upgrade": protocol}
    if protocol == "websocket":
        headers |= {"Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==", "Sec-WebSocket-Version": "13"}
    try:
        connection.request("GET", f"{_ROOT}/nodes/n1/stream", headers=headers)
        assert connection.sock is not None
        data = b""
        while b"\r\n\r\n" not in data:
            data += connection.sock.recv(4096)
        assert data.startswith(b"HTTP/1.1 101 Switching Protocols")
        if protocol == "websocket":
            assert b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" in data
        connection.sock.sendall(b"there and back")
        remainder = data.partition(b"\r\n\r\n")[2]
        while remainder != b"there and back":
            remainder += connection.sock.recv(4096)
    finally:
        connection.close()


def test_aggregated_server_redirect_returns_502(aggregating_server: RunningServer) -> None:
    response = aggregating_server.admin.get(f"{_ROOT}/away")
    assert response.status == 502
    assert response.body == b"the backend attempted to redirect this request, which is not permitted"


def test_discovery_lists_aggregated_group_in_priority_order(aggregating_server: RunningServer) -> None:
    admin = aggregating_server.admin
    groups = [group["name"] for group in admin.get("/apis").json["groups"]]
    assert groups[0] == "apiregistration.k8s.io"
    assert groups[-1] == "metrics.k8s.io"
    group = admin.get("/apis/metrics.k8s.io").json
    assert group["preferredVersion"] == {"groupVersion": "metrics.k8s.io/v1beta1", "version": "v1beta1"}
    assert [item["name"] for item in admin.get(_ROOT).json["resources"]] == ["nodes", "pods"]
    assert _ROOT in admin.get("/").json["paths"]

    def entry() -> dict[str, Any]:
        document = admin.get("/apis", Accept=_V2).json
        return next(item for item in document["items"] if item["metadata"]["name"] == "metrics.k8s.io")

    eventually(lambda: entry()["versions"][0]["freshness"] == "Current")
    version = entry()["versions"][0]
    assert [item["resource"] for item in version["resources"]] == ["nodes", "pods"]
    assert version["resources"][1]["responseKind"] == {
        "group": "metrics.k8s.io",
        "version": "v1beta1",
        "kind": "PodMetrics",
    }
    assert version["resources"][1]["scope"] == "Namespaced"


def test_aggregated_openapi_documents_are_merged(aggregating_server: RunningServer) -> None:
    admin = aggregating_server.admin

    def address() -> str:
        paths = admin.get("/openapi/v3").json["paths"]
        return str(paths.get(_ROOT[1:], {}).get("serverRelativeURL", ""))

    url = eventually(address)
    document = admin.get(url).json
    assert list(document["paths"]) == [f"{_ROOT}/nodes/{{name}}"]
    merged = eventually(
        lambda: (
            (spec := admin.get("/openapi/v2").json) and f"{_ROOT}/nodes/{{name}}" in spec["paths"] and spec
        )
    )
    assert "/api/v1/pods" in str(merged["paths"].keys())
    # Another ObjectMeta than this server's gets another name, and who refers to it follows.
    schema = merged["definitions"]["io.k8s.metrics.pkg.apis.metrics.v1beta1.NodeMetrics"]
    reference = schema["properties"]["metadata"]["$ref"]
    assert reference == "#/definitions/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta_v2"
    assert "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta_v2" in merged["definitions"]
    protobuf = admin.get("/openapi/v2", Accept=f"{_V2_PROTOBUF}@v1.0+protobuf")
    assert protobuf.status == 200
    assert protobuf.headers["Content-Type"] == f"{_V2_PROTOBUF}.v1.0+protobuf"
    assert f"{_ROOT}/nodes/{{name}}".encode() in protobuf.body
    unchanged = admin.get("/openapi/v2", **{"If-None-Match": admin.get("/openapi/v2").headers["Etag"]})
    assert unchanged.status == 304


def test_openapi_v3_is_generated_for_v2_only_aggregated_server(
    server: RunningServer, extension_server: AggregatedServer
) -> None:
    extension_server.set(only_v2=True)
    assert (
        server.admin.post(_SERVICES, api_service(extension_server.port, insecureSkipTLSVerify=True)).status
        == 201
    )
    try:
        entry = eventually(lambda: server.admin.get("/openapi/v3").json["paths"].get(_ROOT[1:]))
        document = server.admin.get(entry["serverRelativeURL"]).json
    finally:
        server.admin.request("DELETE", f"{_SERVICES}/{_NAME}")
        extension_server.set()
    assert document["openapi"] == "3.0.0"
    response = document["paths"][f"{_ROOT}/nodes/{{name}}"]["get"]["responses"]["200"]
    name = "io.k8s.metrics.pkg.apis.metrics.v1beta1.NodeMetrics"
    assert response["content"] == {"*/*": {"schema": {"$ref": f"#/components/schemas/{name}"}}}
    assert name in document["components"]["schemas"]


def test_aggregated_server_can_delegate_authentication_and_authorization(
    server: RunningServer, proxy_authority: Authority
) -> None:
    """An extension API server first reads which CAs to trust, then delegates checks of its callers."""
    admin, rbac = server.admin, "/apis/rbac.authorization.k8s.io/v1"
    accounts = "/api/v1/namespaces/monitoring/serviceaccounts"
    admin.post(accounts, {"metadata": {"name": "metrics"}})
    subjects = [{"kind": "ServiceAccount", "name": "metrics", "namespace": "monitoring"}]
    reader = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role"}
    for path, name, reference in (
        (
            f"{rbac}/namespaces/kube-system/rolebindings",
            "metrics-reader",
            reader | {"name": "extension-apiserver-authentication-reader"},
        ),
        (
            f"{rbac}/clusterrolebindings",
            "metrics-delegator",
            reader | {"kind": "ClusterRole", "name": "system:auth-delegator"},
        ),
    ):
        response = admin.post(path, {"metadata": {"name": name}, "roleRef": reference, "subjects": subjects})
        assert response.status == 201, response.body
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
    token = admin.post(f"{accounts}/metrics/token", request).json["status"]["token"]
    metrics = server.token(token)
    path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication"
    data = eventually(lambda: metrics.get(path).json.get("data"))
    assert data["requestheader-client-ca-file"].strip() == proxy_authority.cafile.read_text().strip()
    assert json.loads(data["requestheader-allowed-names"]) == ["front-proxy-client"]
    assert json.loads(data["requestheader-username-headers"]) == ["X-Remote-User"]
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}}
    token_status = metrics.post("/apis/authentication.k8s.io/v1/tokenreviews", review).json["status"]
    assert token_status["user"]["username"] == "system:serviceaccount:monitoring:metrics"
    access_review = {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SubjectAccessReview",
        "spec": {
            "user": "jane",
            "resourceAttributes": {"group": "metrics.k8s.io", "resource": "pods", "verb": "list"},
        },
    }
    response = metrics.post("/apis/authorization.k8s.io/v1/subjectaccessreviews", access_review)
    assert response.json["status"]["allowed"] is False


def test_kubectl_top_reads_through_the_aggregator(aggregating_server: RunningServer) -> None:
    for name in ("n1", "n2"):
        aggregating_server.admin.post("/api/v1/nodes", {"metadata": {"name": name}})
    output = aggregating_server.kubectl("top", "nodes")
    assert "n1" in output and "125m" in output and "64Mi" in output
    assert "p1" in aggregating_server.kubectl("top", "pods", "-n", "monitoring")
    raw = json.loads(aggregating_server.kubectl("get", "--raw", f"{_ROOT}/nodes"))
    assert raw["kind"] == "NodeMetricsList"
    assert "usage" in aggregating_server.kubectl("explain", "nodes", "--api-version=metrics.k8s.io/v1beta1")


def test_api_service_recovers_after_aggregated_server_outage(
    aggregating_server: RunningServer, extension_server: AggregatedServer
) -> None:
    admin = aggregating_server.admin
    extension_server.set(down=True)
    # A change of the object is a reason to look again at once.
    admin.merge_patch(f"{_SERVICES}/{_NAME}", {"spec": {"versionPriority": 99}})
    eventually(lambda: available_condition(aggregating_server)[0] == "False")
    status, reason, message = available_condition(aggregating_server)
    url = f"https://localhost:{extension_server.port}{_ROOT}"
    assert (status, reason) == ("False", "FailedDiscoveryCheck")
    assert message == f"failing or missing response from {url}: bad status from {url}: 503"
    response = admin.get(f"{_ROOT}/nodes")
    assert (response.status, response.body) == (503, b"service unavailable\n")
    labels = f'name="{_NAME}"'
    text = admin.get("/metrics").body.decode()
    assert f"aggregator_unavailable_apiservice{{{labels}}} 1.0" in text
    assert f'aggregator_unavailable_apiservice_total{{{labels},reason="FailedDiscoveryCheck"}}' in text

    def freshness() -> str:
        items = admin.get("/apis", Accept=_V2).json["items"]
        group = next(item for item in items if item["metadata"]["name"] == "metrics.k8s.io")
        return str(group["versions"][0]["freshness"])

    eventually(lambda: freshness() == "Stale")
    extension_server.set()
    admin.merge_patch(f"{_SERVICES}/{_NAME}", {"spec": {"versionPriority": 98}})
    eventually(lambda: available_condition(aggregating_server)[0] == "True")
    assert admin.get(f"{_ROOT}/nodes").status == 200


@pytest.mark.parametrize(
    "garbage",
    [
        pytest.param({"garbage": "not json"}, id="text"),
        pytest.param({"garbage": "[", "times": 100_000}, id="deep"),
        pytest.param({"garbage": "x" * 1024, "times": 40 << 10}, id="huge"),
        pytest.param({"garbage": '{"items": 5, "resources": 7, "paths": 1, "definitions": []}'}, id="types"),
        pytest.param(
            {
                "garbage": '{"items": [{"metadata": {"name": "metrics.k8s.io"}, "versions": [{"version": '
                '"v1beta1", "resources": 5}]}], "paths": {"apis/metrics.k8s.io/v1beta1": {}}, "definitions": '
                '{"X": 5}, "swagger": "2.0"}',
                "headers": {"Content-Type": _V2},
            },
            id="nearly",
        ),
    ],
)
def test_malformed_aggregated_server_responses_do_not_crash_apiserver(
    server: RunningServer, extension_server: AggregatedServer, garbage: dict[str, Any]
) -> None:
    extension_server.set(**garbage)
    assert (
        server.admin.post(_SERVICES, api_service(extension_server.port, insecureSkipTLSVerify=True)).status
        == 201
    )
    try:
        eventually(lambda: available_condition(server)[0])
        eventually(
            lambda: (
                extension_server.received_requests("/openapi/v2") or available_condition(server)[0] == "False"
            )
        )
        assert "apps" in [item["name"] for item in server.admin.get("/apis").json["groups"]]
        assert server.admin.get("/apis", Accept=_V2).status == 200
        assert "/api/v1/pods" in str(server.admin.get("/openapi/v2").json["paths"].keys())
        assert server.admin.get("/openapi/v2", Accept=f"{_V2_PROTOBUF}@v1.0+protobuf").status == 200
        assert "api/v1" in server.admin.get("/openapi/v3").json["paths"]
        server.admin.get(f"{_ROOT}/nodes")
    finally:
        server.admin.request("DELETE", f"{_SERVICES}/{_NAME}")
        extension_server.set()
    assert server.process.poll() is None


def test_restarted_aggregated_server_is_reached_over_new_connections(
    aggregating_server: RunningServer, extension_server: AggregatedServer
) -> None:
    assert aggregating_server.admin.get(f"{_ROOT}/nodes").status == 200
    extension_server.stop()
    response = aggregating_server.admin.get(f"{_ROOT}/nodes")
    assert response.status == 503
    assert response.body.startswith(b"error trying to reach service: dial tcp ")
    extension_server.start()
    assert aggregating_server.admin.get(f"{_ROOT}/nodes").status == 200


@pytest.mark.parametrize(
    ("spec", "reason", "message"),
    [
        pytest.param(
            {"service": {"namespace": "monitoring", "name": "missing", "port": 1}},
            "ServiceNotFound",
            'service/missing in "monitoring" is not present',
            id="no-service",
        ),
        pytest.param(
            {"service": {"namespace": "monitoring", "name": "cluster-ip", "port": 1}},
            "ServicePortError",
            'service/cluster-ip in "monitoring" is not listening on port 1',
            id="no-port",
        ),
        pytest.param(
            {"service": {"namespace": "monitoring", "name": "cluster-ip", "port": 443}},
            "EndpointsNotFound",
            'cannot find endpointslices for service/cluster-ip in "monitoring"',
            id="no-slices",
        ),
    ],
)
def test_unavailable_api_service_reports_reason(
    server: RunningServer, spec: dict[str, Any], reason: str, message: str
) -> None:
    service = {"metadata": {"name": "cluster-ip"}, "spec": {"ports": [{"name": "https", "port": 443}]}}
    server.admin.post("/api/v1/namespaces/monitoring/services", service)
    assert server.admin.post(_SERVICES, api_service(1, **spec)).status == 201
    try:
        eventually(lambda: available_condition(server) == ("False", reason, message))
        assert server.admin.get(f"{_ROOT}/nodes").status == 503
    finally:
        server.admin.request("DELETE", f"{_SERVICES}/{_NAME}")
    assert server.admin.get(f"{_ROOT}/nodes").status == 404


def test_api_service_becomes_available_when_endpoints_appear(server: RunningServer) -> None:
    service = {"metadata": {"name": "late"}, "spec": {"ports": [{"name": "https", "port": 443}]}}
    slices = "/apis/discovery.k8s.io/v1/namespaces/monitoring/endpointslices"
    endpoints = {
        "metadata": {"name": "late-1", "labels": {"kubernetes.io/service-name": "late"}},
        "addressType": "IPv4",
        "ports": [{"name": "other", "port": 1}],
        "endpoints": [{"addresses": ["10.0.0.9"]}],
    }
    server.admin.post("/api/v1/namespaces/monitoring/services", service)
    spec = {"service": {"namespace": "monitoring", "name": "late", "port": 443}}
    server.admin.post(_SERVICES, api_service(1, **spec))
    try:
        eventually(lambda: available_condition(server)[1] == "EndpointsNotFound")
        assert server.admin.post(slices, endpoints).status == 201
        eventually(
            lambda: (
                available_condition(server)
                == (
                    "False",
                    "MissingEndpoints",
                    'endpointslices for service/late in "monitoring" have no addresses '
                    'with port name "https"',
                )
            )
        )
    finally:
        server.admin.request("DELETE", f"{_SERVICES}/{_NAME}")


def test_untrusted_aggregated_server_certificate_is_rejected(
    server: RunningServer, extension_server: AggregatedServer
) -> None:
    server.admin.post(_SERVICES, api_service(extension_server.port))
    try:
        eventually(lambda: available_condition(server)[1] == "FailedDiscoveryCheck")
        assert available_condition(server)[2].endswith(
            "tls: failed to verify certificate: x509: certificate signed by unknown authority"
        )
        patch = {"spec": {"insecureSkipTLSVerify": True}}
        assert server.admin.merge_patch(f"{_SERVICES}/{_NAME}", patch).status == 200
        eventually(lambda: available_condition(server)[1] == "Passed")
        assert server.admin.get(f"{_ROOT}/nodes").status == 200
    finally:
        server.admin.request("DELETE", f"{_SERVICES}/{_NAME}")


def test_api_servers_sharing_etcd_agree_on_api_services_and_webhooks(
    launcher: Launcher, etcd: Etcd, proxy_authority: Authority, extension_server: AggregatedServer
) -> None:
    """API servers on one etcd agree on registrations, availability and webhook calls."""
    certificate, key = proxy_authority.issue("front-proxy-client")
    flags = {
        "datastore": None,
        "etcd_servers": ",".join(etcd.endpoints),
        "etcd_cafile": etcd.pki.cafile,
        "etcd_certfile": etcd.pki.certfile,
        "etcd_keyfile": etcd.pki.keyfile,
        "proxy_client_cert_file": certificate,
        "proxy_client_key_file": key,
    }
    first, second = launcher(**flags), launcher(**flags, workers="2")
    try:
        admin = first.admin
        admin.post("/api/v1/namespaces", {"metadata": {"name": "monitoring"}})
        service = {
            "metadata": {"name": "metrics"},
            "spec": {"type": "ExternalName", "externalName": "localhost"},
        }
        assert admin.post("/api/v1/namespaces/monitoring/services", service).status == 201
        bundle = base64.b64encode(extension_server.authority.cafile.read_bytes()).decode()
        assert admin.post(_SERVICES, api_service(extension_server.port, caBundle=bundle)).status == 201
        eventually(lambda: available_condition(second)[0] == "True")
        # Each of the other server's processes routes it.
        for _ in range(8):
            eventually(lambda: second.admin.get(f"{_ROOT}/nodes").status == 200)
        hook = {
            "name": "dead.example.com",
            "clientConfig": {"url": "https://127.0.0.1:1/"},
            "rules": [
                {"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}
            ],
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
        }
        hooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
        assert admin.post(hooks, {"metadata": {"name": "dead"}, "webhooks": [hook]}).status == 201
        body = {"metadata": {"name": "c"}}
        eventually(
            lambda: second.admin.post("/api/v1/namespaces/default/configmaps?dryRun=All", body).status == 500
        )
        assert admin.request("DELETE", f"{hooks}/dead").status == 200
        assert admin.request("DELETE", f"{_SERVICES}/{_NAME}").status == 200
        eventually(lambda: second.admin.get(f"{_ROOT}/nodes").status == 404)
        # What a server serves itself comes back when it is started again.
        assert admin.request("DELETE", f"{_SERVICES}/v1.batch").status == 200
        second.stop()
        restarted = launcher(**flags)
        eventually(lambda: available_condition(restarted, "v1.batch")[1] == "Local")
        restarted.stop()
    finally:
        for server in (first, second):
            server.stop()


def test_proxied_watch_does_not_delay_shutdown(
    launcher: Launcher, proxy_authority: Authority, extension_server: AggregatedServer
) -> None:
    certificate, key = proxy_authority.issue("front-proxy-client")
    # A server that waited for the watch would not stop within the test.
    server = launcher(proxy_client_cert_file=certificate, proxy_client_key_file=key, request_timeout="1h")
    try:
        admin = server.admin
        admin.post("/api/v1/namespaces", {"metadata": {"name": "monitoring"}})
        service = {
            "metadata": {"name": "metrics"},
            "spec": {"type": "ExternalName", "externalName": "localhost"},
        }
        admin.post("/api/v1/namespaces/monitoring/services", service)
        admin.post(_SERVICES, api_service(extension_server.port, insecureSkipTLSVerify=True))
        eventually(lambda: available_condition(server)[0] == "True")
        with admin.open("GET", f"{_ROOT}/nodes?watch=1") as response:
            assert response.readline()
            assert server.stop() == 0
    finally:
        server.stop()


def test_invalid_front_proxy_certificate_gives_one_line_error(launch: Launcher, tmp_path: Path) -> None:
    (tmp_path / "x.crt").write_text("nothing")
    server = launch(
        wait=False,
        proxy_client_cert_file=str(tmp_path / "x.crt"),
        proxy_client_key_file=str(tmp_path / "x.crt"),
    )
    assert server.process.wait(60) == 1
    assert "client certificate" in only_line(server.log)


def test_backend_that_failed_its_first_probe_is_probed_again_before_the_resync(
    launcher, proxy_authority, extension_server
):
    certificate, key = proxy_authority.issue("front-proxy-client")
    periods = {"control_plane.apiserver.aggregator.availability.RESYNC": 3600}
    server = launcher(periods=periods, proxy_client_cert_file=certificate, proxy_client_key_file=key)
    service = {"metadata": {"name": "metrics"}, "spec": {"type": "ExternalName", "externalName": "localhost"}}
    server.admin.post("/api/v1/namespaces", {"metadata": {"name": "monitoring"}})
    server.admin.post("/api/v1/namespaces/monitoring/services", service)
    extension_server.set(down=True)
    try:
        server.admin.post(_SERVICES, api_service(extension_server.port, insecureSkipTLSVerify=True))
        eventually(lambda: available_condition(server)[1] == "FailedDiscoveryCheck")
        extension_server.set()
        eventually(lambda: available_condition(server)[1] == "Passed")
    finally:
        extension_server.set()
        server.stop()
