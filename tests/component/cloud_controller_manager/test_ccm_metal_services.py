"""The real cloud-controller-manager on bare metal, with a real API server: addresses for Services."""

import asyncio
import contextlib
import functools
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import jinja2
import pytest
import yaml

from control_plane.api import node_load_balancers
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.api.resources import (
    ENDPOINT_SLICES,
    EVENTS,
    NAMESPACES,
    NODES,
    PODS,
    SERVICE_ACCOUNTS,
    SERVICES,
)
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from kubeforge.objects import manifests, metal_services

_ROOT = Path(__file__).parents[3]
_SECONDS = 60.0
FINALIZER = "service.kubernetes.io/load-balancer-cleanup"
CONFIG = """apiVersion: metal.kubeforge.io/v1
kind: MetalConfiguration
pools:
- {name: default, addresses: [192.0.2.100-192.0.2.101]}
- {name: special, addresses: [198.51.100.0/30], autoAssign: false, avoidBuggyIPs: true}
"""


class Cluster:
    """An API server, and the manager that a test starts and stops."""

    def __init__(self, kubeconfig: Path, directory: Path, client: Client) -> None:
        self._kubeconfig = kubeconfig
        self._folder = directory
        self.client = client

    @contextlib.contextmanager
    def running_manager(self, text: str = CONFIG) -> Iterator[None]:
        config = self._folder / "metal.yaml"
        config.write_text(text)
        log = self._folder / "ccm.log"
        command = [
            *(sys.executable, "-m", "control_plane.cloud_controller_manager"),
            *(f"--kubeconfig={self._kubeconfig}", "--secure-port=0", "--leader-elect=false"),
            *("--cloud-provider=metal", f"--cloud-config={config}"),
        ]
        with log.open("ab") as file:
            process = subprocess.Popen(command, cwd=_ROOT, stdout=file, stderr=file)
        try:
            yield
            process.send_signal(signal.SIGTERM)
            assert process.wait(60) == 0, log.read_text()
        finally:
            if process.poll() is None:
                process.kill()
                process.wait(60)

    async def create(self, name: str, annotations: dict[str, str] | None = None, **spec: Any) -> None:
        service: Object = {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name, "annotations": annotations or {}},
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80}], **spec},
        }
        await self.client.create(SERVICES, service, "default")

    async def address(self, name: str) -> str:
        service = await self.client.get(SERVICES, name, "default")
        ingress = (service["status"].get("loadBalancer") or {}).get("ingress") or []
        assert all(entry["ipMode"] == "VIP" for entry in ingress)
        return str(ingress[0]["ip"]) if ingress else ""

    async def is_deleted(self, name: str) -> bool:
        try:
            await self.client.get(SERVICES, name, "default")
        except StatusError as error:
            return error.code == 404
        return False

    async def has_event(self, name: str, text: str) -> bool:
        return any(
            item["involvedObject"]["name"] == name and text in item["message"]
            for item in (await self.client.list(EVENTS)).items
        )


async def eventually(check: Callable[[], Awaitable[Any]], what: str) -> None:
    deadline = time.monotonic() + _SECONDS
    while not await check():
        assert time.monotonic() < deadline, what
        await asyncio.sleep(0.05)


@pytest.fixture
async def cluster(launcher: Any, tmp_path: Path) -> AsyncIterator[Cluster]:
    server = launcher()
    kubeconfig = server.kubeconfig()
    try:
        async with Client(load_kubeconfig(str(kubeconfig))) as client:
            # A node of bare metal: nobody gives it a provider id.
            await client.create(NODES, {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}})
            template = jinja2.Template((_ROOT / "templates/addons/60-cloud.yaml.j2").read_text())
            for item in yaml.safe_load_all(template.render(cloud_provider="metal", uses_node_addresses=True)):
                resource = manifests.RESOURCES[item["apiVersion"], item["kind"]]
                await client.create(resource, item, item["metadata"].get("namespace", ""))
            yield Cluster(server.kubeconfig("system:cloud-controller-manager"), tmp_path, client)
    finally:
        server.stop()


async def wait_for_address(cluster: Cluster, name: str, address: str) -> None:
    async def has_address() -> bool:
        return await cluster.address(name) == address

    await eventually(has_address, f"{name} at {address}")


async def test_service_addresses_are_assigned_kept_across_restart_and_released(cluster: Cluster) -> None:
    with cluster.running_manager():
        await cluster.create("one")
        await wait_for_address(cluster, "one", "192.0.2.100")
        await cluster.create("two", loadBalancerClass="kubeforge.io/metal")
        await wait_for_address(cluster, "two", "192.0.2.101")
        await cluster.create("other", loadBalancerClass="example.com/other")
        await cluster.create("three")
        full = "no address is left in pool default (all 2 in use)"
        await eventually(lambda: cluster.has_event("three", f"Error syncing load balancer: {full}"), full)
        assert not await cluster.has_event("one", "There are no available nodes")
        service = await cluster.client.get(SERVICES, "one", "default")
        assert service["metadata"]["finalizers"] == [FINALIZER]
    # Of two that are there before the manager is, each keeps its own, whoever is looked at first.
    await cluster.client.delete(SERVICES, "one", "default")
    with cluster.running_manager():
        await eventually(lambda: cluster.is_deleted("one"), "the end of one")
        await wait_for_address(cluster, "three", "192.0.2.100")
        assert await cluster.address("two") == "192.0.2.101"
        assert await cluster.address("other") == ""


async def test_service_requests_address_or_pool_and_releases_it_on_type_change(cluster: Cluster) -> None:
    with cluster.running_manager():
        await cluster.create("pool", {"kubeforge.io/address-pool": "special"})
        await wait_for_address(cluster, "pool", "198.51.100.1")
        await cluster.create("same", loadBalancerIP="198.51.100.1")
        in_use_message = (
            "the address 198.51.100.1 is in use by Service default/pool; addresses are not shared"
        )
        await eventually(lambda: cluster.has_event("same", in_use_message), in_use_message)
        change = {"spec": {"type": "ClusterIP"}}
        await cluster.client.patch(SERVICES, "pool", change, "default")

        async def is_address_released() -> bool:
            service = await cluster.client.get(SERVICES, "pool", "default")
            return not service["metadata"].get("finalizers") and not await cluster.address("pool")

        await eventually(is_address_released, "an ordinary Service")
        await wait_for_address(cluster, "same", "198.51.100.1")


async def test_up_releases_services_once_the_manager_is_removed(cluster: Cluster) -> None:
    with cluster.running_manager():
        await cluster.create("one")
        await wait_for_address(cluster, "one", "192.0.2.100")
    assert await metal_services.release(cluster.client, dry_run=False) == ["Service default/one"]
    assert await cluster.address("one") == ""
    await cluster.client.delete(SERVICES, "one", "default")
    assert await cluster.is_deleted("one")


async def test_shared_address_is_withdrawn_from_a_service_that_changes_its_key(cluster: Cluster) -> None:
    key, address = "metallb.io/allow-shared-ip", "198.51.100.2"
    annotations = {"metallb.io/loadBalancerIPs": address, key: "dns", "kube-vip.io/egress": "true"}
    with cluster.running_manager():
        for protocol in ("tcp", "udp"):
            await cluster.create(protocol, annotations, ports=[{"port": 53, "protocol": protocol.upper()}])
            await wait_for_address(cluster, protocol, address)
        await eventually(lambda: cluster.has_event("tcp", "ignored: kube-vip.io/egress"), "the warning")
        for value, expected in (("other", ""), ("dns", address)):
            await cluster.client.patch(
                SERVICES, "udp", {"metadata": {"annotations": {key: value}}}, "default"
            )
            await wait_for_address(cluster, "udp", expected)
            assert await cluster.address("tcp") == address


async def test_service_from_before_the_upgrade_keeps_its_address_and_gets_an_event(cluster: Cluster) -> None:
    await cluster.create("old", {"metallb.io/address-pool": "special"})
    status = {"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.101", "ipMode": "VIP"}]}}}
    await cluster.client.patch(SERVICES, "old", status, "default", subresource="status")
    with cluster.running_manager():
        await eventually(lambda: cluster.has_event("old", "keeps 192.0.2.101"), "the warning")
        await eventually(lambda: cluster.has_event("old", "Ensured load balancer"), "the sync")
        assert await cluster.address("old") == "192.0.2.101"
        change = {"metadata": {"annotations": {"kubeforge.io/address-pool": "special"}}}
        await cluster.client.patch(SERVICES, "old", change, "default")
        await wait_for_address(cluster, "old", "198.51.100.1")


@pytest.mark.parametrize(
    "finalizers", [[], ["example.com/hold"], [FINALIZER, "example.com/hold"]], ids=["none", "other", "both"]
)
async def test_deleted_service_gives_up_its_address_whatever_its_finalizers(
    cluster: Cluster, finalizers: list[str]
) -> None:
    """kube-proxy routes by the status, so a Service left on the address would get the new one's traffic."""
    address = "198.51.100.1"
    with cluster.running_manager():
        await cluster.create("old", loadBalancerIP=address)
        await wait_for_address(cluster, "old", address)
        await cluster.client.patch(SERVICES, "old", {"metadata": {"finalizers": finalizers}}, "default")
        await cluster.client.delete(SERVICES, "old", "default")
        await eventually(lambda: cluster.has_event("old", "Deleted load balancer"), "the release")
        await cluster.create("new", loadBalancerIP=address)
        await wait_for_address(cluster, "new", address)
        assert await cluster.is_deleted("old") or await cluster.address("old") == ""


NODE_CONFIG = """apiVersion: metal.kubeforge.io/v1
kind: MetalConfiguration
nodeAddresses:
  gateways: true
  reservedPorts: [{protocol: TCP, first: 22, last: 22, purpose: SSH}]
"""


async def set_node(cluster: Cluster, name: str, address: str, ready: str = "True") -> None:
    status = {
        "addresses": [{"type": "InternalIP", "address": address}],
        "conditions": [{"type": "Ready", "status": ready}],
    }
    await cluster.client.patch(NODES, name, {"status": status}, subresource="status")


async def wait_for_grant(cluster: Cluster, name: str, *expected: str) -> None:
    async def is_granted() -> bool:
        service = await cluster.client.get(SERVICES, name, "default")
        granted = [f"{ip}:{port}" for ip, port in node_load_balancers.granted_ports(service)]
        return granted == list(expected)

    await eventually(is_granted, f"{name} at {expected}")


async def test_node_addresses_follow_ready_nodes_and_are_released(cluster: Cluster) -> None:
    await cluster.client.create(NODES, {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}})
    await set_node(cluster, "n1", "192.0.2.1")
    await set_node(cluster, "n2", "192.0.2.2")
    with cluster.running_manager(NODE_CONFIG):
        await cluster.create("dns", ports=[{"port": 53, "protocol": "UDP"}], loadBalancerIP="192.0.2.53")
        await wait_for_grant(cluster, "dns", "192.0.2.1:53/UDP", "192.0.2.2:53/UDP")
        await eventually(lambda: cluster.has_event("dns", "ignored: loadBalancerIP"), "a warning")
        await cluster.create("local", ports=[{"port": 81}], externalTrafficPolicy="Local")
        await wait_for_grant(cluster, "local", "192.0.2.1:81/TCP", "192.0.2.2:81/TCP")
        endpoints = {
            "metadata": {"name": "local", "labels": {"kubernetes.io/service-name": "local"}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": ["10.244.0.5"], "nodeName": "n1"}],
        }
        await cluster.client.create(ENDPOINT_SLICES, endpoints, "default")
        await wait_for_grant(cluster, "local", "192.0.2.1:81/TCP")
        await cluster.client.delete(SERVICES, "local", "default")
        await set_node(cluster, "n1", "192.0.2.1", ready="False")
        await wait_for_grant(cluster, "dns", "192.0.2.2:53/UDP")
        await cluster.create("deleted")
        await wait_for_grant(cluster, "deleted", "192.0.2.2:80/TCP")
        await cluster.client.delete(SERVICES, "deleted", "default")
        await eventually(lambda: cluster.is_deleted("deleted"), "the deletion")
        await eventually(lambda: cluster.is_deleted("local"), "the deletion")
    assert await metal_services.release(cluster.client, dry_run=False) == ["Service default/dns"]
    await wait_for_grant(cluster, "dns")


async def test_service_cannot_take_a_node_port_of_ssh_a_pod_or_another_service(cluster: Cluster) -> None:
    client = cluster.client
    await set_node(cluster, "n1", "192.0.2.1")
    await client.create(NAMESPACES, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "other"}})
    await client.create(SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, "other")
    container = {"name": "c", "image": "x", "ports": [{"containerPort": 80, "hostPort": 8080}]}
    await client.create(PODS, {"metadata": {"name": "p"}, "spec": {"containers": [container]}}, "other")
    with cluster.running_manager(NODE_CONFIG):
        await cluster.create("a-older", ports=[{"port": 81}])
        await cluster.create("holder")
        await wait_for_grant(cluster, "holder", "192.0.2.1:80/TCP")
        for name, port, reason in (("ssh", 22, "reserved for SSH"), ("pod", 8080, "a pod's hostPort")):
            await cluster.create(name, ports=[{"name": "a", "port": port}, {"name": "b", "port": 90}])
            await eventually(functools.partial(cluster.has_event, name, reason), reason)
            await wait_for_grant(cluster, name)
    ports = [{"name": "own", "port": 81}, {"name": "taken", "port": 80}]
    await client.patch(SERVICES, "a-older", {"spec": {"ports": ports}}, "default")
    with cluster.running_manager(NODE_CONFIG):
        await eventually(lambda: cluster.has_event("a-older", "in use by the Service holder"), "the conflict")
        await wait_for_grant(cluster, "a-older", "192.0.2.1:81/TCP")
        await client.delete(SERVICES, "holder", "default")
        await wait_for_grant(cluster, "a-older", "192.0.2.1:80/TCP", "192.0.2.1:81/TCP")
        await client.delete(PODS, "p", "other")
        await wait_for_grant(cluster, "pod", "192.0.2.1:90/TCP", "192.0.2.1:8080/TCP")


async def test_services_move_between_a_pool_and_the_node_addresses(cluster: Cluster) -> None:
    await set_node(cluster, "n1", "192.0.2.1")
    await cluster.create("web")
    with cluster.running_manager():
        await wait_for_address(cluster, "web", "192.0.2.100")
    with cluster.running_manager(NODE_CONFIG):
        await wait_for_grant(cluster, "web", "192.0.2.1:80/TCP")
    with cluster.running_manager():
        await wait_for_grant(cluster, "web")
        await wait_for_address(cluster, "web", "192.0.2.100")
