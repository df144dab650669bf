"""API server shutdown as clients see it, SNI certificates, and requests from browsers."""

import http.client
import json
import signal
import socket
import ssl
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from tests.component.apiserver.running_server import QUICK_TLS_RELOAD, Authority, Launcher, RunningServer, pod
from tests.support.service_logs import only_line


def _start_stalled_create(
    server: RunningServer, results: list[Any], release: threading.Event
) -> threading.Thread:
    """Starts a create request whose body is sent only when the test releases it."""
    context = server.new_admin().context
    body = json.dumps({"metadata": {"name": "late"}}).encode()
    started = threading.Event()

    def run() -> None:
        connection = http.client.HTTPSConnection("127.0.0.1", server.port, context=context, timeout=30)
        connection.putrequest("POST", "/api/v1/namespaces")
        connection.putheader("Content-Type", "application/json")
        connection.putheader("Content-Length", str(len(body)))
        connection.endheaders(body[:5])
        started.set()
        release.wait(20)
        connection.send(body[5:])
        response = connection.getresponse()
        results.append((response.status, response.headers.get("Connection")))
        connection.close()

    thread = threading.Thread(target=run)
    thread.start()
    assert started.wait(10)
    return thread


def _wait_for_inflight_request(server: RunningServer) -> None:
    deadline = time.monotonic() + 60
    expected = 'apiserver_current_inflight_requests{request_kind="mutating"} 1.0'
    while expected not in server.new_admin().get("/metrics").body.decode():
        assert time.monotonic() < deadline


def test_shutdown_sends_retry_after_while_inflight_requests_finish(launch: Launcher) -> None:
    server = launch(shutdown_send_retry_after="true", shutdown_delay_duration="1s")
    results: list[Any] = []
    release = threading.Event()
    thread = _start_stalled_create(server, results, release)
    _wait_for_inflight_request(server)
    server.process.send_signal(signal.SIGTERM)
    deadline = time.monotonic() + 60
    while server.new_admin().get("/readyz").status == 200:
        assert time.monotonic() < deadline
    # Not ready, but still serving everything during the delay.
    assert server.new_admin().get("/version").status == 200
    while (response := server.new_admin().get("/version")).status == 200:
        assert time.monotonic() < deadline
    assert (response.status, response.headers["Retry-After"]) == (429, "5")
    assert response.headers["Connection"] == "close"
    assert response.body == b"The apiserver is shutting down, please try again later.\n"
    assert server.new_admin().get("/livez").status == 200
    release.set()
    thread.join(20)
    assert results == [(201, "close")]
    assert server.process.wait(60) == 0


@pytest.mark.parametrize("grace", ["0s", "1s"])
def test_shutdown_closes_watches_cleanly(launch: Launcher, grace: str) -> None:
    server = launch(shutdown_watch_termination_grace_period=grace)
    bodies: list[bytes] = []

    def watch() -> None:
        with server.new_admin().open(
            "GET", "/api/v1/namespaces?watch=1&allowWatchBookmarks=true"
        ) as response:
            ready.release()
            bodies.append(response.read())

    ready = threading.Semaphore(0)
    threads = [threading.Thread(target=watch) for _ in range(3)]
    for thread in threads:
        thread.start()
        assert ready.acquire(timeout=10)
    assert server.stop() == 0
    for thread in threads:
        thread.join(10)
    # A body that is cut off raises IncompleteRead: these ended with their last chunk.
    assert len(bodies) == 3 and all(b'"ADDED"' in body for body in bodies)


def _issue_serving_certificate(directory: Path, name: str) -> tuple[Authority, str, str]:
    ca = Authority(directory, name)
    certificate, key = ca.issue(name, usage="server")
    return ca, certificate, key


def _served_certificate_subject(server: RunningServer, name: str | None) -> str:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with (
        socket.create_connection(("127.0.0.1", server.port), 10) as tcp_socket,
        context.wrap_socket(tcp_socket, server_hostname=name) as secure,
    ):
        der = secure.getpeercert(True)
    assert der is not None
    from cryptography import x509

    return x509.load_der_x509_certificate(der).subject.rfc4514_string()


def test_sni_certificates_are_selected_by_name_and_reloaded(launch: Launcher, tmp_path: Path) -> None:
    _, first, first_key = _issue_serving_certificate(tmp_path, "first.example.com")
    _, second, second_key = _issue_serving_certificate(tmp_path, "second.example.com")
    pair = f"{first},{first_key}:*.example.com"
    server = launch(periods=QUICK_TLS_RELOAD, tls_sni_cert_key=pair)
    assert _served_certificate_subject(server, "api.example.com") == "CN=first.example.com"
    assert _served_certificate_subject(server, "other.example.org") == "CN=kube-apiserver"
    assert _served_certificate_subject(server, None) == "CN=kube-apiserver"
    # The client's certificate counts whichever certificate the server has shown.
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(*server.authority.issue("kubernetes-admin", ("system:masters",)))
    with (
        socket.create_connection(("127.0.0.1", server.port), 10) as tcp_socket,
        context.wrap_socket(tcp_socket, server_hostname="api.example.com") as secure,
    ):
        secure.sendall(b"GET /api/v1/nodes HTTP/1.1\r\nHost: api.example.com\r\n\r\n")
        assert secure.recv(64).startswith(b"HTTP/1.1 200 OK")
    Path(first_key).write_bytes(Path(second_key).read_bytes())
    Path(first).write_bytes(Path(second).read_bytes())
    deadline = time.monotonic() + 60
    while _served_certificate_subject(server, "api.example.com") != "CN=second.example.com":
        assert time.monotonic() < deadline
        time.sleep(0.2)


def test_server_without_certificate_generates_one_in_cert_dir(launch: Launcher, tmp_path: Path) -> None:
    directory = tmp_path / "certificates"
    server = launch(wait=False, tls_cert_file=None, tls_private_key_file=None, cert_dir=str(directory))
    deadline = time.monotonic() + 60
    while True:
        assert server.process.poll() is None and time.monotonic() < deadline, server.log
        try:
            assert "@" in _served_certificate_subject(server, "localhost")
            break
        except OSError:
            time.sleep(0.05)
    assert (directory / "apiserver.key").stat().st_mode & 0o777 == 0o600


def test_cors_allows_only_configured_origins(launch: Launcher) -> None:
    server = launch(
        cors_allowed_origins="^https://console\\.example\\.com$",
        strict_transport_security_directives="max-age=31536000,includeSubDomains",
        goaway_chance="0.02",
    )
    preflight = server.anonymous.request(
        "OPTIONS", "/api/v1/pods", None, {"Origin": "https://console.example.com"}
    )
    assert preflight.status == 204
    assert preflight.headers["Access-Control-Allow-Origin"] == "https://console.example.com"
    assert "PATCH" in preflight.headers["Access-Control-Allow-Methods"]
    assert preflight.headers["Strict-Transport-Security"] == "max-age=31536000; includeSubDomains"
    disallowed = server.new_admin().get("/version", Origin="https://console.example.com.evil.org")
    assert disallowed.status == 200 and "Access-Control-Allow-Origin" not in disallowed.headers


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        pytest.param({"goaway_chance": "0.5"}, "--goaway-chance 0.5 can not be less than 0", id="goaway"),
        pytest.param({"cors_allowed_origins": "example.com"}, "--cors-allowed-origins", id="cors"),
        pytest.param({"tls_sni_cert_key": "a"}, "--tls-sni-cert-key", id="sni"),
        pytest.param({"feature_gates": "AllAlpha=true"}, "--feature-gates: AllAlpha=true", id="gate"),
        pytest.param({"watch_cache": "false"}, "every read is served from the cache", id="only"),
        pytest.param({"peer_ca_file": "x"}, "all API servers of a cluster", id="refused"),
        pytest.param({"runtime_config": "example.com/v1=true"}, "unknown api groups example.com", id="group"),
        pytest.param({"runtime_config": "v1=false"}, "the API server itself needs it", id="needed"),
        pytest.param({"emulated_version": "1.36"}, "--emulated-version 1.36", id="emulated"),
        pytest.param(
            {"max_requests_inflight": "0", "max_mutating_requests_inflight": "0"}, "both", id="limits"
        ),
    ],
)
def test_unsupported_flags_fail_startup_with_flag_name(
    launch: Launcher, flags: dict[str, str], message: str
) -> None:
    server = launch(wait=False, **flags)
    assert server.process.wait(60) == 1
    assert message in only_line(server.log)


def test_runtime_config_disables_group_versions_and_resources(launch: Launcher) -> None:
    server = launch(runtime_config="autoscaling/v1=false,apps/v1/daemonsets=false,api/beta=false")
    admin = server.new_admin()
    assert admin.get("/apis/autoscaling/v1").status == 404
    assert admin.get("/apis/autoscaling/v2/horizontalpodautoscalers").status == 200
    assert admin.get("/apis/apps/v1/daemonsets").status == 404
    names = {resource["name"] for resource in admin.get("/apis/apps/v1").json["resources"]}
    assert "deployments" in names and "daemonsets" not in names
    groups = admin.get("/apis").json["groups"]
    assert not [version for group in groups for version in group["versions"] if "beta" in version["version"]]


def test_runtime_config_enables_beta_versions(launch: Launcher) -> None:
    server = launch(runtime_config="resource.k8s.io/v1beta2=true,certificates.k8s.io/v1beta1=true")
    admin = server.new_admin()
    path = "/apis/resource.k8s.io/v1beta2/deviceclasses"
    created = admin.post(path, {"metadata": {"name": "gpu"}, "spec": {}})
    assert (created.status, created.json["apiVersion"]) == (201, "resource.k8s.io/v1beta2"), created.body
    responses = [admin.get(f"/apis/resource.k8s.io/{version}/deviceclasses") for version in ("v1", "v1beta2")]
    assert [response.json["items"][0]["metadata"]["name"] for response in responses] == ["gpu", "gpu"]
    assert [response.json["apiVersion"] for response in responses] == [
        "resource.k8s.io/v1",
        "resource.k8s.io/v1beta2",
    ]
    applied = admin.request(
        "PATCH",
        f"{path}/gpu?fieldManager=m",
        b"{apiVersion: resource.k8s.io/v1beta2, kind: DeviceClass, metadata: {name: gpu, labels: {a: b}}}",
        {"Content-Type": "application/apply-patch+yaml"},
    )
    assert applied.status == 200, applied.body
    relabelled = admin.merge_patch("/apis/resource.k8s.io/v1/deviceclasses/gpu", {"metadata": {"labels": {}}})
    managers = {
        entry["manager"]: entry["apiVersion"] for entry in relabelled.json["metadata"]["managedFields"]
    }
    assert managers["m"] == "resource.k8s.io/v1beta2"
    (group,) = [entry for entry in admin.get("/apis").json["groups"] if entry["name"] == "resource.k8s.io"]
    assert [entry["version"] for entry in group["versions"]] == ["v1", "v1beta2"]
    assert group["preferredVersion"]["version"] == "v1"
    assert admin.get("/openapi/v3/apis/resource.k8s.io/v1beta2").status == 200
    bundle = {"metadata": {"name": "b"}, "spec": {"trustBundle": "x"}}
    assert admin.post("/apis/certificates.k8s.io/v1beta1/clustertrustbundles", bundle).status == 422
    assert admin.get("/apis/storagemigration.k8s.io/v1beta1").status == 404
    assert "gpu" in server.kubectl("get", "deviceclasses.v1beta2.resource.k8s.io")


def test_discovery_links_use_external_hostname(launch: Launcher) -> None:
    server = launch(external_hostname="api.example.com")
    discovery = server.new_admin().get("/.well-known/openid-configuration").json
    assert discovery["jwks_uri"] == f"https://api.example.com:{server.port}/openid/v1/jwks"
    (address,) = server.new_admin().get("/api").json["serverAddressByClientCIDRs"]
    assert address == {"clientCIDR": "0.0.0.0/0", "serverAddress": f"api.example.com:{server.port}"}


def test_privileged_containers_require_allow_privileged_flag(launch: Launcher) -> None:
    server = launch(allow_privileged="false", disable_admission_plugins="ServiceAccount")
    privileged = pod("p")
    privileged["spec"]["containers"][0]["securityContext"] = {"privileged": True}
    response = server.new_admin().post("/api/v1/namespaces/default/pods", privileged)
    assert response.status == 422
    field_path = "spec.containers[0].securityContext.privileged"
    assert f"{field_path}: Forbidden: disallowed by cluster policy" in response.json["message"]
