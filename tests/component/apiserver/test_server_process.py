"""The server as a process: its flags, its TLS, its limits, and how it stops."""

import asyncio
import contextlib
import http.client
import json
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.component.apiserver.running_server import (
    QUICK_TLS_RELOAD,
    Authority,
    Client,
    Launcher,
    RunningServer,
    wait_ready,
)
from tests.component.conftest import Etcd
from tests.support.service_logs import only_line


@pytest.mark.parametrize(
    ("flag", "message"),
    [
        ("--secure-prot=1", "unknown flag: --secure-prot (did you mean --secure-port?)"),
        ("--peer-ca-file=x", "--peer-ca-file=x is not supported by KubeForge: all API servers"),
        ("--tls-cert-file=/none.crt", "cannot read /none.crt (--tls-cert-file): No such file or directory"),
        ("--authorization-mode=Webhook", "authorization config file not passed"),
        ("--enable-admission-plugins=LimitRange", "did you mean LimitRanger?"),
        ("--service-cluster-ip-range=10.0.0.0/33", '"10.0.0.0/33" is not a valid CIDR'),
        ("--workers=2", "--workers must be 1 with --datastore"),
        ("--tls-cipher-suites=TLS_RSA_WITH_RC4_128_SHA", "TLS_RSA_WITH_RC4_128_SHA not supported"),
        ("--client-ca-file=/none.crt", "cannot read /none.crt"),
        ("--service-account-signing-key-file=/none.key", "/none.key"),
    ],
)
def test_invalid_flag_gives_one_line_error(launcher: Launcher, flag: str, message: str) -> None:
    name = flag.partition("=")[0].removeprefix("--")
    flags = [f"--{key}={value}" for key, value in launcher.flags(0).items() if key != name]
    result = subprocess.run(
        [sys.executable, "-m", "control_plane.apiserver", *flags, flag],
        capture_output=True,
        text=True,
        timeout=30,
    )
    line = only_line(result.stderr)
    assert result.returncode == 1
    assert line.startswith("Error: ") and message in line


def test_plain_http_request_gets_400(apiserver: RunningServer) -> None:
    with socket.create_connection(("127.0.0.1", apiserver.port), timeout=5) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        received = b""
        while data := connection.recv(4096):
            received += data
    assert received.startswith(b"HTTP/1.0 400 Bad Request\r\n")
    assert received.endswith(b"Client sent an HTTP request to an HTTPS server.\n")


@pytest.mark.parametrize("offered", [["h2", "http/1.1"], ["http/1.1"]])
def test_alpn_selects_client_preferred_protocol(apiserver: RunningServer, offered: list[str]) -> None:
    context = ssl.create_default_context(cafile=str(apiserver.authority.cafile))
    context.set_alpn_protocols(offered)
    with (
        socket.create_connection(("127.0.0.1", apiserver.port), timeout=5) as tcp_socket,
        context.wrap_socket(tcp_socket, server_hostname="localhost") as secure,
    ):
        assert secure.selected_alpn_protocol() == offered[0]
        assert secure.version() == "TLSv1.3"


def test_curl_reads_and_writes_over_http2(apiserver: RunningServer, tmp_path: Path) -> None:
    certificate, key = apiserver.authority.issue("kubernetes-admin", ("system:masters",))
    trust = ("--cacert", str(apiserver.authority.cafile), "--cert", certificate, "--key", key)
    body = tmp_path / "map.json"
    data = {"text": "x" * 700_000}
    body.write_text(json.dumps({"metadata": {"name": "by-http-2"}, "data": data}))
    url = f"https://127.0.0.1:{apiserver.port}/api/v1/namespaces/default/configmaps"
    sending = ("--header", "Content-Type: application/json", "--data-binary", f"@{body}", url)
    for request in (sending, (f"{url}/by-http-2",)):
        result = subprocess.run(
            ["curl", "--silent", "--http2", "--write-out", "%{stderr}%{http_version}", *trust, *request],
            capture_output=True,
            text=True,
            timeout=30,
            check=True,
        )
        assert result.stderr == "2" and json.loads(result.stdout)["data"] == data


def test_negotiated_tls_cipher_matches_upstream(apiserver: RunningServer) -> None:
    context = ssl.create_default_context(cafile=apiserver.authority.cafile)
    tcp_socket = socket.create_connection(("127.0.0.1", apiserver.port))
    with context.wrap_socket(tcp_socket, server_hostname="127.0.0.1") as connection:
        assert connection.cipher()[0] == "TLS_AES_128_GCM_SHA256"


def test_old_tls_version_is_rejected(apiserver: RunningServer) -> None:
    old = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    old.check_hostname, old.verify_mode = False, ssl.CERT_NONE
    old.set_ciphers("ALL:@SECLEVEL=0")
    with pytest.warns(DeprecationWarning):
        old.maximum_version = ssl.TLSVersion.TLSv1_1
    with (
        socket.create_connection(("127.0.0.1", apiserver.port), timeout=5) as tcp_socket,
        pytest.raises((ssl.SSLError, ConnectionError)),
    ):
        old.wrap_socket(tcp_socket)


@pytest.mark.parametrize("case", ["another CA", "the same name, another key", "for servers", "expired"])
@pytest.mark.parametrize("path", ["/api/v1/nodes", "/version"])
def test_invalid_client_certificate_returns_401(
    apiserver: RunningServer, tmp_path: Path, case: str, path: str
) -> None:
    groups = ("system:masters",)
    match case:
        case "another CA":
            pair = Authority(tmp_path, "stranger").issue("kubernetes-admin", groups)
        case "the same name, another key":
            pair = Authority(tmp_path, "kubernetes").issue("kubernetes-admin", groups)
        case "for servers":
            pair = apiserver.authority.issue("kubernetes-admin", groups, usage="server")
        case _:
            pair = apiserver.authority.issue("kubernetes-admin", ("system:masters", "late"), expired=True)
    context = ssl.create_default_context(cafile=str(apiserver.authority.cafile))
    context.load_cert_chain(*pair)
    response = Client(apiserver.port, context).get(path)
    # Not even as the anonymous user, who may read /version.
    assert (response.status, response.json["reason"], response.json["message"]) == (
        401,
        "Unauthorized",
        "Unauthorized",
    )


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_valid_client_certificate_is_accepted_in_every_tls_version(
    apiserver: RunningServer, version: ssl.TLSVersion
) -> None:
    admin = apiserver.new_admin()
    admin.context.minimum_version = admin.context.maximum_version = version
    assert admin.get("/api/v1/nodes").status == 200


def test_pipelined_requests_get_responses_in_order(apiserver: RunningServer) -> None:
    context = ssl.create_default_context(cafile=str(apiserver.authority.cafile))
    with (
        socket.create_connection(("127.0.0.1", apiserver.port), timeout=5) as tcp_socket,
        context.wrap_socket(tcp_socket, server_hostname="localhost") as secure,
    ):
        heads = [f"GET {path} HTTP/1.1\r\nHost: x\r\n" for path in ("/version", "/healthz", "/none")]
        secure.sendall("\r\n".join(heads).encode() + b"Connection: close\r\n\r\n")
        received = b""
        while data := secure.recv(65536):
            received += data
    assert re.findall(rb"HTTP/1\.1 (\d+)", received) == [b"200", b"200", b"403"]


def test_renewed_serving_certificate_is_reloaded_without_restart(launch: Launcher, tmp_path: Path) -> None:
    first = launch.authority.issue("first", usage="server")
    certificate, key = tmp_path / "tls.crt", tmp_path / "tls.key"
    shutil.copy(first[0], certificate)
    shutil.copy(first[1], key)
    server = launch(periods=QUICK_TLS_RELOAD, tls_cert_file=str(certificate), tls_private_key_file=str(key))
    second = server.authority.issue("second", usage="server")
    shutil.copy(second[0], certificate)
    shutil.copy(second[1], key)

    def subject() -> str:
        context = ssl.create_default_context(cafile=str(server.authority.cafile))
        with (
            socket.create_connection(("127.0.0.1", server.port), timeout=5) as tcp_socket,
            context.wrap_socket(tcp_socket, server_hostname="localhost") as secure,
        ):
            peer_certificate = secure.getpeercert()
            assert peer_certificate is not None
            return str(peer_certificate["subject"][0][0][1])

    async def wait_for_renewed_certificate() -> None:
        async with asyncio.timeout(20):
            while await asyncio.to_thread(subject) != "second":  # noqa: ASYNC110
                await asyncio.sleep(0.2)

    asyncio.run(wait_for_renewed_certificate())


def test_requests_over_max_inflight_are_rejected(launch: Launcher) -> None:
    server = launch(
        enable_priority_and_fairness="false", max_mutating_requests_inflight="1", request_timeout="8s"
    )
    admin = server.new_admin()
    assert admin.post("/api/v1/namespaces", {"metadata": {"name": "a"}}).status == 201
    role = {"metadata": {"name": "w"}, "rules": [{"apiGroups": [""], "resources": ["*"], "verbs": ["*"]}]}
    admin.post("/apis/rbac.authorization.k8s.io/v1/clusterroles", role)
    reference = {"kind": "ClusterRole", "name": "w", "apiGroup": "rbac.authorization.k8s.io"}
    subject = {"kind": "User", "name": "writer", "apiGroup": "rbac.authorization.k8s.io"}
    binding = {"metadata": {"name": "w"}, "roleRef": reference, "subjects": [subject]}
    assert admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).status == 201
    writer = server.user("writer")
    slow: list[int] = []

    def hang() -> None:
        # Says that a body follows and never sends it: the request holds its place until its time is over.
        with writer.open(
            "POST", "/api/v1/namespaces/a/configmaps", None, {"Content-Length": "9"}
        ) as response:
            slow.append(response.status)
            assert json.loads(response.read())["reason"] == "Timeout"

    thread = threading.Thread(target=hang)
    thread.start()
    try:
        # The place is taken once the metric says so; how long that takes depends on the machine.
        inflight_metric = 'apiserver_current_inflight_requests{request_kind="mutating"} 1.0'
        while thread.is_alive() and inflight_metric not in admin.get("/metrics").body.decode():
            pass
        write_response = writer.post("/api/v1/namespaces/a/configmaps", {"metadata": {"generateName": "x-"}})
        assert write_response.status == 429
        assert write_response.headers["Retry-After"] == "1"
        assert write_response.body == b"Too many requests, please try again later.\n"
        # Administrators get through all the same.
        assert admin.post("/api/v1/namespaces/a/configmaps", {"metadata": {"name": "y"}}).status == 201
    finally:
        thread.join()
    assert slow == [504]


@pytest.mark.real_start
def test_graceful_shutdown_fails_readyz_while_still_serving(launch: Launcher) -> None:
    server = launch(shutdown_delay_duration="1s")
    server.process.send_signal(signal.SIGTERM)
    statuses = []
    while True:
        try:
            statuses.append(
                (server.new_admin().get("/readyz").status, server.new_admin().get("/livez").status)
            )
        except OSError, http.client.HTTPException:
            break
    assert (500, 200) in statuses
    assert server.process.wait(60) == 0


def test_idle_connection_does_not_delay_shutdown(launch: Launcher) -> None:
    server = launch()
    admin = server.new_admin()
    idle = http.client.HTTPSConnection("127.0.0.1", server.port, context=admin.context, timeout=20)
    with contextlib.closing(idle):
        idle.request("GET", "/livez")
        assert idle.getresponse().read() == b"ok"
        # The connection stays open and is not read any more: TLS' goodbye goes unanswered.
        server.process.send_signal(signal.SIGTERM)
        assert server.process.wait(60) == 0


def test_server_with_loopback_advertise_address_becomes_ready(launch: Launcher) -> None:
    server = launch(advertise_address="127.0.0.1")
    response = server.new_admin().get("/api/v1/componentstatuses")
    health = {item["metadata"]["name"]: item["conditions"][0]["status"] for item in response.json["items"]}
    assert health["etcd-0"] == "True" and set(health) == {"controller-manager", "scheduler", "etcd-0"}
    assert "ComponentStatus is deprecated" in response.headers["Warning"]


def test_objects_survive_server_restart(launch: Launcher) -> None:
    first = launch()
    created = first.admin.post("/api/v1/namespaces", {"metadata": {"name": "kept"}}).json
    first.stop(signal.SIGKILL)
    second = launch(secure_port=str(first.port))
    assert second.admin.get("/api/v1/namespaces/kept").json == created


def test_apiserver_worker_processes_share_one_port_with_etcd_backend(launch: Launcher, etcd: Etcd) -> None:
    server = launch(
        datastore=None,
        etcd_servers=",".join(etcd.endpoints),
        etcd_cafile=etcd.pki.cafile,
        etcd_certfile=etcd.pki.certfile,
        etcd_keyfile=etcd.pki.keyfile,
        workers="2",
    )
    admin = server.new_admin()
    # Each request may meet the other worker, and must find there what was written here.
    for number in range(20):
        name = f"n{number}"
        assert admin.post("/api/v1/namespaces", {"metadata": {"name": name}}).status == 201
        assert admin.get(f"/api/v1/namespaces/{name}").status == 200
        assert name in {item["metadata"]["name"] for item in admin.get("/api/v1/namespaces").json["items"]}
    # Whoever is asked tells what all have counted.
    created = 'apiserver_request_total{code="201",.*resource="namespaces",.*verb="POST",.*} 20.0'
    for _ in range(6):
        assert re.search(created, admin.get("/metrics").body.decode())
    health = admin.get("/metrics/slis").body.decode()
    assert 'kubernetes_healthcheck{name="ping",type="readyz"} 1.0' in health
    assert server.stop() == 0


def test_flagz_and_statusz_report_configuration(apiserver: RunningServer) -> None:
    assert {"/flagz", "/statusz"} <= set(apiserver.new_admin().get("/").json["paths"])
    assert "Paths" in apiserver.new_admin().get("/statusz").body.decode()
    accept = "application/json;v=v1beta1;g=config.k8s.io;as=Flagz"
    flags = apiserver.new_admin().get("/flagz", Accept=accept).json["flags"]
    assert flags["authorization-mode"] == "[Node,RBAC]"
    assert flags["service-cluster-ip-range"] == "[10.96.0.0/12]"
    assert apiserver.user("somebody").get("/flagz").status == 403


def test_server_waits_for_etcd_and_survives_etcd_outage(launch: Launcher, etcd_cluster: Etcd) -> None:
    member = etcd_cluster.members[0]
    peers = etcd_cluster.members[1:]
    for peer in peers:
        peer.signal(signal.SIGSTOP)
    server = launch(
        wait=False,
        datastore=None,
        etcd_servers=member.endpoint,
        etcd_cafile=etcd_cluster.pki.cafile,
        etcd_certfile=etcd_cluster.pki.certfile,
        etcd_keyfile=etcd_cluster.pki.keyfile,
        request_timeout="20s",
    )
    with pytest.raises(OSError):
        server.new_admin().get("/readyz")
    for peer in peers:
        peer.signal(signal.SIGCONT)
    wait_ready(server)
    for peer in peers:
        peer.signal(signal.SIGSTOP)
    response = server.new_admin().post("/api/v1/namespaces", {"metadata": {"name": "a"}})
    assert (response.status, response.json["reason"]) == (500, "ServerTimeout")
    assert "Retry-After" not in response.headers  # client-go would send the write again
    assert server.new_admin().get("/readyz").status == 500
    for peer in peers:
        peer.signal(signal.SIGCONT)
    wait_ready(server)
    assert server.new_admin().post("/api/v1/namespaces", {"metadata": {"name": "b"}}).status == 201
