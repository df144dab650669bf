"""The role's HAProxy in front of real API servers and etcd tells slow servers from dead ones."""

import contextlib
import json
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jinja2
import pytest

from tests.component.apiserver.protocol.interchange import etcd_flags
from tests.component.apiserver.running_server import Client, Launcher, RunningServer
from tests.component.conftest import Etcd
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.ports import free_port
from tests.support.waiting import eventually

_TEMPLATE = Path(__file__).parents[3] / "roles/haproxy/templates/haproxy.cfg.j2"
_ADDRESSES = ("127.0.0.11", "127.0.0.12")


class LoadBalancedServers:
    """Two API servers behind one HAProxy. ``client`` sends its requests through HAProxy."""

    def __init__(self, start: Launcher, folder: Path, *etcd_servers: str, **flags: str | None) -> None:
        """``etcd_servers`` gives each API server its own etcd endpoint."""
        self.directory = folder
        self._admin = str(folder / "admin.sock")
        certificate, key = start.authority.issue(
            "kube-apiserver", usage="server", names=("kubernetes",), addresses=_ADDRESSES
        )
        port = free_port()
        shared = {
            "secure_port": str(port),
            "tls_cert_file": certificate,
            "tls_private_key_file": key,
            **flags,
        }
        server_flags = [{"etcd_servers": endpoint} for endpoint in etcd_servers] or [{}, {}]
        self.servers = [
            start(wait=False, bind_address=address, **shared | extra_flags)
            for address, extra_flags in zip(_ADDRESSES, server_flags, strict=True)
        ]
        haproxy_port = free_port()
        self.client: Client = RunningServer(
            start.authority, start.folder, haproxy_port, self.servers[0].process
        ).new_admin()
        text = jinja2.Template(_TEMPLATE.read_text(), trim_blocks=True).render(
            haproxy_maxconn=200,
            haproxy_bind_address="127.0.0.1",
            haproxy_bind_port=haproxy_port,
            haproxy_server_port=port,
            haproxy_check_interval="500ms",
            haproxy_ready_interval="1s",
            haproxy_servers=[{"name": address, "address": address} for address in _ADDRESSES],
        )
        text = text.replace("/etc/haproxy/kubernetes-ca.crt", str(start.authority.cafile))
        text = text.replace("/run/haproxy/admin.sock", self._admin)
        config = folder / "haproxy.cfg"
        config.write_text(text)
        with (folder / "haproxy.log").open("wb") as log:
            self._process = subprocess.Popen(["haproxy", "-db", "-f", str(config)], stdout=log, stderr=log)
        eventually(lambda: self.server_states("readyz") == ["UP", "UP"], "both API servers up", 120)
        # The TCP check has its own timer, and a server gets no connections until that passes too.
        eventually(lambda: self.server_states("kube-apiserver") == ["UP", "UP"], "both API servers reachable")

    def server_states(self, backend: str) -> list[str]:
        """UP or DOWN for each server that has been health-checked."""
        with socket.socket(socket.AF_UNIX) as sock:
            try:
                sock.connect(self._admin)
            except OSError:
                assert self._process.poll() is None, (self.directory / "haproxy.log").read_text()
                return []
            sock.sendall(b"show stat\n")
            text = b"".join(iter(lambda: sock.recv(65536), b"")).decode()
        rows = [line.split(",") for line in text.splitlines()]
        return [
            row[17].split()[0]
            for row in rows
            if row[0] == backend and row[1] in _ADDRESSES and row[36].lstrip("* ") not in ("", "INI")
        ]

    def close(self) -> None:
        self._process.terminate()
        self._process.wait(60)


@pytest.fixture
def balanced(launch: Launcher, etcd_cluster: Etcd, tmp_path: Path) -> Iterator[LoadBalancedServers]:  # noqa: F811
    cluster = LoadBalancedServers(launch, tmp_path, **etcd_flags(etcd_cluster))
    yield cluster
    cluster.close()


def config_map(name: str) -> dict[str, Any]:
    return {"metadata": {"name": name}, "data": {"a": "b"}}


MAPS = "/api/v1/namespaces/default/configmaps"


def test_haproxy_keeps_client_connections_while_etcd_has_no_leader(
    balanced: LoadBalancedServers, etcd_cluster: Etcd
) -> None:
    client = balanced.client
    version = client.get(MAPS).json["metadata"]["resourceVersion"]
    with client.open("GET", f"{MAPS}?watch=1&resourceVersion={version}&timeoutSeconds=60") as watch:
        stopped = etcd_cluster.members[:2]
        for member in stopped:
            member.signal(signal.SIGSTOP)
        try:
            eventually(lambda: balanced.server_states("readyz") == ["DOWN", "DOWN"], "no server ready")
            assert client.get("/readyz").status == 500
            assert client.get("/version").status == 200
        finally:
            for member in stopped:
                member.signal(signal.SIGCONT)
        eventually(lambda: balanced.server_states("readyz") == ["UP", "UP"], "both ready again")
        assert client.post(MAPS, config_map("after")).status == 201
        assert json.loads(watch.readline())["object"]["metadata"]["name"] == "after"


def test_haproxy_keeps_connections_to_busy_server_and_drops_dead_one(
    balanced: LoadBalancedServers,
) -> None:
    client = balanced.client
    watch_contexts = [client.open("GET", f"{MAPS}?watch=1&timeoutSeconds=60") for _ in range(2)]
    watches = [opening.__enter__() for opening in watch_contexts]
    for server in balanced.servers:
        server.process.send_signal(signal.SIGSTOP)
    eventually(lambda: balanced.server_states("readyz") == ["DOWN", "DOWN"], "no server answers")
    assert balanced.server_states("kube-apiserver") == ["UP", "UP"]
    for server in balanced.servers:
        server.process.send_signal(signal.SIGCONT)
    assert client.post(MAPS, config_map("during")).status == 201
    assert all(b'"during"' in watch.readline() for watch in watches)

    balanced.servers[0].stop(signal.SIGKILL)
    eventually(lambda: balanced.server_states("kube-apiserver") == ["DOWN", "UP"], "one server gone")
    assert all(client.get("/readyz").status == 200 for _ in range(4))
    assert client.post(MAPS, config_map("last")).status == 201
    first_bytes = sorted(watch.readline()[:1] for watch in watches)
    assert first_bytes == [b"", b"{"], "leastconn had given each server one watch"
    for opening in watch_contexts:
        opening.__exit__(None, None, None)


def test_haproxy_health_check_passes_with_anonymous_auth_disabled(
    launch: Launcher,  # noqa: F811
    etcd: Etcd,
    tmp_path: Path,
) -> None:
    cluster = LoadBalancedServers(launch, tmp_path, **etcd_flags(etcd), anonymous_auth="false")
    try:
        eventually(lambda: cluster.client.get("/livez").status == 200, "alive")
        eventually(lambda: cluster.client.get("/readyz").status == 200, "ready")
        assert cluster.server_states("readyz") == ["UP", "UP"]
    finally:
        cluster.close()


def test_haproxy_drops_server_without_etcd_while_another_is_ready(
    launch: Launcher,  # noqa: F811
    etcd_cluster: Etcd,
    tmp_path: Path,
) -> None:
    balanced = LoadBalancedServers(launch, tmp_path, *etcd_cluster.endpoints[:2], **etcd_flags(etcd_cluster))
    with contextlib.closing(balanced), contextlib.ExitStack() as stack:
        client = balanced.client
        watches = [stack.enter_context(client.open("GET", f"{MAPS}?watch=1")) for _ in range(2)]
        etcd_cluster.members[0].signal(signal.SIGSTOP)
        stack.callback(etcd_cluster.members[0].signal, signal.SIGCONT)
        eventually(
            lambda: balanced.server_states("kube-apiserver") == ["DOWN", "UP"], "the server is abandoned", 30
        )
        assert client.post(MAPS, config_map("after")).status == 201
        assert sorted(watch.readline()[:1] for watch in watches) == [b"", b"{"]
        etcd_cluster.members[0].signal(signal.SIGCONT)
        eventually(
            lambda: balanced.server_states("kube-apiserver") == ["UP", "UP"], "the server is used again"
        )
