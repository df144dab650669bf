"""cluster-dns with a real API server registers itself, follows changes and survives outages."""

import asyncio
import functools
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import dns.message
import dns.query
import dns.rcode
import pytest

from control_plane.api.resources import ENDPOINT_SLICES
from control_plane.client.config import load_kubeconfig
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base.endpoints import HEARTBEAT_INTERVAL, Instance, Registration, desired_slice
from control_plane.lib.clock import MovableClock, RealClock
from tests.component.live_apiserver import RunningServer
from tests.component.netns import run
from tests.support import waiting
from tests.support.subnets import ReservedSubnet

_ROOT = Path(__file__).parents[3]
SLICE = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices/kube-dns-n1"
PORTS = (("dns", "UDP", 53),)
eventually = functools.partial(waiting.eventually, passing=(OSError, dns.exception.Timeout))


@pytest.fixture
def address() -> Iterator[str]:
    """A non-loopback address, because EndpointSlices reject loopback addresses."""
    with closing(ReservedSubnet()) as subnet:
        ip = f"{subnet.ipv4_prefix}.1"
        run("ip", "address", "add", f"{ip}/32", "dev", "lo")
        yield ip
        run("ip", "address", "del", f"{ip}/32", "dev", "lo")


def start(server: RunningServer, address: str, directory: Path) -> subprocess.Popen[bytes]:
    command = [
        *(sys.executable, "-m", "control_plane.services.cluster_dns"),
        f"--kubeconfig={server.kubeconfig()}",
        f"--bind-address={address}",
        "--hostname-override=n1",
        "--cluster-dns=10.96.0.10",
        "--cluster-cidr=10.244.0.0/16",
        f"--healthz-bind-address={address}:10262",
    ]
    with (directory / "dns.log").open("ab") as log:
        return subprocess.Popen(command, cwd=_ROOT, stdout=log, stderr=log)


def test_dns_registers_itself_follows_changes_and_survives_api_outage(
    launch: Any, address: str, tmp_path: Path
) -> None:
    server: RunningServer = launch()
    admin = server.admin
    process = start(server, address, tmp_path)

    def resolve(name: str, timeout: float = 0.5) -> list[str]:
        query = dns.message.make_query(f"{name}.cluster.local", "A")
        rrsets = dns.query.udp(query, address, timeout=timeout).answer
        return [item.to_text() for rrset in rrsets for item in rrset]

    try:
        # The machine's own queries come from an address that is allowed once it is a Node's.
        with pytest.raises((dns.exception.Timeout, OSError)):
            resolve("kubernetes.default.svc")
        node = {
            "metadata": {"name": "n1"},
            "status": {
                "addresses": [{"type": "InternalIP", "address": address}],
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        }
        assert admin.post("/api/v1/nodes", node).status == 201
        assert eventually(lambda: resolve("kubernetes.default.svc")) == ["10.96.0.1"]
        registered = eventually(lambda: (response := admin.get(SLICE)).status == 200 and response.json)
        assert registered["endpoints"][0]["conditions"]["ready"] is True
        assert {(port["name"], port["port"]) for port in registered["ports"]} == {
            ("dns", 53),
            ("dns-tcp", 53),
        }

        # Another machine's slice is marked when its Node goes down, and removed with its Node.
        other_node = {
            "metadata": {"name": "n2"},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        }
        assert admin.post("/api/v1/nodes", other_node).status == 201
        body = {
            **registered,
            "endpoints": [{**registered["endpoints"][0], "addresses": ["10.1.1.1"], "nodeName": "n2"}],
        }
        body["metadata"] = {"name": "kube-dns-n2", "labels": registered["metadata"]["labels"]}
        assert admin.post(os.path.dirname(SLICE), body).status == 201
        down = {"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}
        assert admin.merge_patch("/api/v1/nodes/n2/status", down).status == 200
        path = SLICE.replace("n1", "n2")
        eventually(lambda: not admin.get(path).json["endpoints"][0]["conditions"]["ready"])
        admin.request("DELETE", "/api/v1/nodes/n2")
        eventually(lambda: admin.get(path).status == 404)

        # A slice that moves to another Service changes the cached answers of both.
        for name in ("old", "new"):
            headless = {"metadata": {"name": name}, "spec": {"clusterIP": "None"}}
            assert admin.post("/api/v1/namespaces/default/services", headless).status == 201
        slices = os.path.dirname(SLICE).replace("kube-system", "default")
        body["metadata"] = {"name": "moving", "labels": {"kubernetes.io/service-name": "old"}}
        assert admin.post(slices, body).status == 201
        assert eventually(lambda: resolve("old.default.svc")) == ["10.1.1.1"]
        assert not resolve("new.default.svc")
        moved = {"metadata": {"labels": {"kubernetes.io/service-name": "new"}}}
        assert admin.merge_patch(f"{slices}/moving", moved).status == 200
        assert eventually(lambda: resolve("new.default.svc")) == ["10.1.1.1"]
        assert not resolve("old.default.svc")

        assert not resolve("web.default.svc")
        spec = {"ports": [{"port": 80}]}
        created = admin.post(
            "/api/v1/namespaces/default/services", {"metadata": {"name": "web"}, "spec": spec}
        )
        assert eventually(lambda: resolve("web.default.svc")) == [created.json["spec"]["clusterIP"]]

        server.stop(signal.SIGKILL)
        assert resolve("web.default.svc", 10) == [created.json["spec"]["clusterIP"]]
        assert process.poll() is None
    finally:
        process.terminate()
        process.wait(60)
    assert process.returncode == 0, (tmp_path / "dns.log").read_text()


def test_stopping_dns_instance_deregisters_from_service_first(
    launch: Any, address: str, tmp_path: Path
) -> None:
    server: RunningServer = launch()
    process = start(server, address, tmp_path)
    try:
        eventually(lambda: server.admin.get(SLICE).status == 200)
        process.terminate()
        eventually(lambda: not server.admin.get(SLICE).json["endpoints"][0]["conditions"]["ready"])
    finally:
        process.terminate()
        process.wait(60)


async def test_dns_instance_deregisters_before_seeing_its_own_endpoint_slice(launch: Any) -> None:
    server: RunningServer = launch()
    instance = Instance(service="kube-dns", manager="m", node_name="n1", address="10.1.1.1", ports=())
    config = load_kubeconfig(str(server.kubeconfig()))
    async with Client(config, "test") as client:
        own_slice = desired_slice(instance)
        await client.create(ENDPOINT_SLICES, own_slice)
        clock = RealClock()
        await Registration(client, SharedInformerFactory(client, clock), clock, instance).mark_terminating()
    endpoint = server.admin.get(SLICE).json["endpoints"][0]
    assert endpoint["conditions"] == {"ready": False, "serving": False, "terminating": True}


@pytest.mark.parametrize("has_node", [True, False], ids=["not-ready", "not-there"])
async def test_dns_endpoint_stays_serving_without_kubelet_until_process_dies(
    launch: Any, has_node: bool
) -> None:
    server: RunningServer = launch()
    if has_node:
        node = {"metadata": {"name": "n1"}, "status": {"conditions": [{"type": "Ready", "status": "False"}]}}
        assert server.admin.post("/api/v1/nodes", node).status == 201

    def has_ready_endpoint() -> bool:
        response = server.admin.get(SLICE)
        return response.status == 200 and response.json["endpoints"][0]["conditions"]["ready"]

    def version() -> str:
        return str(server.admin.get(SLICE).json["metadata"]["resourceVersion"])

    clock = MovableClock()
    async with Client(load_kubeconfig(str(server.kubeconfig())), "test") as client:
        informers = SharedInformerFactory(client, clock)
        local, peer = (
            Registration(client, informers, clock, instance)
            for instance in (
                Instance(service="kube-dns", manager="m", node_name=name, address="10.1.1.1", ports=PORTS)
                for name in ("n1", "n2")
            )
        )
        tasks = [asyncio.create_task(runner.run()) for runner in (informers, local, peer)]
        try:
            await asyncio.to_thread(eventually, has_ready_endpoint)
            first = server.admin.get(SLICE).json["metadata"]
            for _ in range(12):
                before = version()
                await clock.advance(HEARTBEAT_INTERVAL)
                await asyncio.to_thread(eventually, lambda before=before: version() != before)
            last = server.admin.get(SLICE).json["metadata"]
            # Nobody has taken it out meanwhile, to which every node's proxy would have had to react.
            assert (last["uid"], last["generation"]) == (first["uid"], first["generation"])

            tasks[1].cancel()
            for _ in range(1000):
                if not has_ready_endpoint():
                    break
                await clock.advance(HEARTBEAT_INTERVAL)
            assert not has_ready_endpoint()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


def test_dns_instance_stands_by_while_the_service_has_ready_pods(
    launch: Any, address: str, tmp_path: Path
) -> None:
    server: RunningServer = launch()
    admin, slices = server.admin, os.path.dirname(SLICE)

    def is_ready() -> bool:
        response = admin.get(SLICE)
        return response.status == 200 and response.json["endpoints"][0]["conditions"]["ready"]

    def pods(*, ready: bool) -> dict[str, Any]:
        return {"endpoints": [{"addresses": ["10.244.0.5"], "conditions": {"ready": ready}}]}

    labels = {
        "kubernetes.io/service-name": "kube-dns",
        "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
    }
    body = {"metadata": {"name": "pods", "labels": labels}, "addressType": "IPv4", **pods(ready=False)}
    assert admin.post(slices, body).status == 201
    other = {"name": "other", "labels": labels | {"kubernetes.io/service-name": "other"}}
    assert admin.post(slices, {**body, "metadata": other, **pods(ready=True)}).status == 201
    process = start(server, address, tmp_path)
    try:
        eventually(is_ready)
        for are_pods_ready in (True, False, True):
            assert admin.merge_patch(f"{slices}/pods", pods(ready=are_pods_ready)).status == 200
            eventually(lambda expected=not are_pods_ready: is_ready() == expected)
        assert admin.request("DELETE", f"{slices}/pods").status == 200
        eventually(is_ready)
    finally:
        process.terminate()
        process.wait(60)
