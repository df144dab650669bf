"""IPVS mode in the kernel: every client reaches the Service, and termination is graceful.

Runs if the kernel has IPVS. Otherwise ``make test-emulated`` runs it in an emulated machine that does.
"""

import asyncio
import re
import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from control_plane.api.meta import ObjectKey
from control_plane.node.kube_proxy.config import FLAG_SET, build_settings
from control_plane.node.kube_proxy.endpoint_selection import categorize_endpoints
from control_plane.node.kube_proxy.ipvs import kernel
from control_plane.node.kube_proxy.ipvs.writer import IpvsRules
from control_plane.node.kube_proxy.mode import Node, Rules
from control_plane.node.kube_proxy.nftables.writer import NftablesRules
from control_plane.node.kube_proxy.services import Endpoint, service_ports
from control_plane.node.network.policy import families
from control_plane.node.network.policy import pods as policies
from tests.component.kube_proxy.node_with_pods import POD_IPV6, NodeWithPods, has_ipvs
from tests.component.netns import run
from tests.support.waiting import eventually

PODS = {"ip": {"pod-a": "10.244.1.2", "pod-b": "10.244.1.3"}, "ip6": POD_IPV6}
PODS_SEEN_FROM_NODE = "10.244.1.1"
FLAGS = (
    "--kubeconfig=/none",
    "--hostname-override=node-1",
    "--cluster-cidr=10.244.0.0/16,fd00:10:244::/56",
    "--ipvs-exclude-cidrs=192.0.2.200/32",
    "--ipvs-strict-arp",
    "--ipvs-udp-timeout=123s",
)


pytestmark = pytest.mark.skipif(not has_ipvs(), reason="this machine lacks ipvsadm, or its kernel IPVS")


class Proxy:
    """kube-proxy's rules on a node, for Services that the test defines."""

    def __init__(self, machine: NodeWithPods) -> None:
        self.machine = machine
        self.settings = build_settings(FLAG_SET.parse([*FLAGS, "--proxy-mode=ipvs"]))
        self.rules: dict[str, Rules] = {}
        self.services: dict[str, dict[ObjectKey, Any]] = {"ip": {}, "ip6": {}}
        self.change_mode(IpvsRules)
        self.run(lambda: kernel.prepare_kernel(self.settings.virtual_servers))

    def change_mode(self, mode: type[Rules]) -> None:
        self.rules = {family: mode(self.settings, family, lambda: None) for family in self.services}

    def write(self, family: str, *changed: ObjectKey) -> None:
        ipv6 = family == "ip6"
        address = self.machine.address6 if ipv6 else self.machine.address
        node = Node(
            ip=address,
            pods=self.settings.cluster_cidrs[family],
            node_port_addresses=(address, "::1" if ipv6 else "127.0.0.1"),
        )
        self.run(lambda: self.rules[family].write(self.services[family], changed, node))

    def run(self, act: Callable[[], Any]) -> None:
        self.machine.node.call(lambda: asyncio.run(act()))

    def serve(
        self,
        *pods: str,
        family: str = "ip",
        port: int = 8080,
        node: str = "node-1",
        balancer: str = "",
        **spec: Any,
    ) -> None:
        """Sets the IP family's only Service. Without pods it has no endpoints."""
        ip = "10.96.0.1" if family == "ip" else "fd00:10:96::1"
        base = {"clusterIP": ip, "clusterIPs": [ip], "ports": [{"port": 80, "nodePort": 30080}]}
        service = {
            "metadata": {"name": "web", "namespace": "default"},
            "spec": {**base, **spec},
            "status": {"loadBalancer": {"ingress": [{"ip": balancer}]}},
        }
        endpoints = [Endpoint(ip=PODS[family][pod], port=port, node=node) for pod in pods]
        key = ObjectKey("default", "web")
        self.services[family][key] = tuple(
            (port, categorize_endpoints(port, endpoints, "node-1", ""))
            for port in service_ports(service, ipv6=family == "ip6")
        )
        self.write(family, key)

    def list_virtual_servers(self) -> str:
        return self.machine.node.call(lambda: run("ipvsadm", "-Ln"))


@pytest.fixture(scope="module")
def machine() -> Iterator[NodeWithPods]:
    node_fixture = NodeWithPods()
    try:
        for pod in ("pod-a", "pod-b"):
            node_fixture.serve(pod, 8080)
            node_fixture.serve(pod, 5353, udp=True)
        yield node_fixture
    finally:
        node_fixture.close()


@pytest.fixture(scope="module")
def proxy(machine: NodeWithPods) -> Proxy:
    return Proxy(machine)


def is_refused(request: Callable[[], object]) -> bool:
    try:
        request()
    except ConnectionRefusedError:
        return True
    return False


def is_dropped(request: Callable[[], object]) -> bool:
    try:
        request()
    except TimeoutError:
        return True
    return False


def test_ipvs_cluster_ip_reaches_all_endpoints_on_service_ports_only(proxy: Proxy) -> None:
    request = proxy.machine.request_from
    proxy.serve("pod-a", "pod-b")
    responses = [request("pod-a", "10.96.0.1", 80) for _ in range(4)]
    # Through itself (hairpin) a pod is masqueraded as its node, else the answer would not come back this way.
    assert (
        sorted(map(tuple, responses)) == [("pod-a", PODS_SEEN_FROM_NODE)] * 2 + [("pod-b", "10.244.1.2")] * 2
    )
    assert {request("node", "10.96.0.1", 80)[0] for _ in range(2)} == {"pod-a", "pod-b"}
    for origin in ("pod-a", "node"):
        assert is_refused(lambda origin=origin: request(origin, "10.96.0.1", 81))
    assert "TCP  10.96.0.1:80 rr\n  -> 10.244.1.2:8080 " in proxy.list_virtual_servers()
    assert "inet 10.96.0.1/32 scope global kube-ipvs0" in proxy.machine.node.exec("ip", "address")
    proxy.serve()
    for origin in ("pod-a", "node"):
        assert is_refused(lambda origin=origin: request(origin, "10.96.0.1", 80))


def test_ipvs_node_port_is_reachable_and_local_policy_keeps_client_ip(proxy: Proxy) -> None:
    machine = proxy.machine
    proxy.serve("pod-a", type="NodePort")
    for origin in ("outside", "pod-b", "node"):
        assert machine.request_from(origin, machine.address, 30080)[0] == "pod-a"
    local = {"type": "NodePort", "externalTrafficPolicy": "Local"}
    proxy.serve("pod-a", **local)
    assert machine.request_from("outside", machine.address, 30080) == ["pod-a", machine.external_address]
    proxy.serve("pod-a", node="another", **local)
    assert is_dropped(lambda: machine.request_from("outside", machine.address, 30080, timeout=0.5))
    # Pods and the node itself are no outside traffic.
    for origin in ("pod-b", "node"):
        assert machine.request_from(origin, machine.address, 30080)[0] == "pod-a"
    proxy.serve("pod-a", node="another", internalTrafficPolicy="Local")
    assert is_dropped(lambda: machine.request_from("pod-b", "10.96.0.1", 80, timeout=0.5))


def test_ipvs_load_balancer_ip_honors_source_ranges(proxy: Proxy) -> None:
    machine = proxy.machine
    balanced = {"type": "LoadBalancer", "balancer": "192.0.2.10"}
    run("ip", "route", "replace", "192.0.2.10/32", "via", machine.address)
    try:
        proxy.serve("pod-a", loadBalancerSourceRanges=["10.99.0.0/16"], **balanced)
        assert is_dropped(lambda: machine.request_from("outside", "192.0.2.10", 80, timeout=0.5))
        proxy.serve("pod-a", loadBalancerSourceRanges=[f"{machine.external_address}/24"], **balanced)
        for origin in ("outside", "node"):
            assert machine.request_from(origin, "192.0.2.10", 80)[0] == "pod-a"
    finally:
        run("ip", "route", "del", "192.0.2.10/32")
    # An address that the node has itself stays where it is, with its other ports.
    proxy.serve("pod-a", externalIPs=[machine.address])
    assert machine.request_from("outside", machine.address, 80)[0] == "pod-a"
    assert machine.address not in machine.node.exec("ip", "address", "show", "kube-ipvs0")


def test_ipvs_serves_ipv6_services(proxy: Proxy) -> None:
    machine = proxy.machine
    proxy.serve("pod-b", family="ip6", type="NodePort")
    assert machine.request_from("pod-a", "fd00:10:96::1", 80) == ["pod-b", POD_IPV6["pod-a"]]
    assert machine.request_from("pod-b", "fd00:10:96::1", 80) == ["pod-b", "fd00:10:244:1::1"]
    assert machine.request_from("outside", machine.address6, 30080)[0] == "pod-b"
    assert machine.request_from("node", "fd00:10:96::1", 80)[0] == "pod-b"
    assert is_refused(lambda: machine.request_from("pod-a", "fd00:10:96::1", 81))


def test_ipvs_cluster_ip_is_not_taken_by_a_host_port(proxy: Proxy) -> None:
    """The rules are like those of the portmap plugin, which takes too long in an emulated machine."""
    machine, script = proxy.machine, "add table ip host-ports\n"
    for hook in ("prerouting", "output"):
        script += f"add chain ip host-ports {hook} {{ type nat hook {hook} priority -100; }}\n"
        script += f"add rule ip host-ports {hook} fib daddr type local tcp dport 53 dnat to 10.244.1.2:8080\n"
    machine.node.exec("nft", "-f", "-", stdin=script)
    try:
        proxy.serve("pod-b", ports=[{"port": 53}])
        for origin in ("pod-a", "pod-b", "node"):
            assert machine.request_from(origin, "10.96.0.1", 53)[0] == "pod-b"
        assert machine.request_from("outside", machine.address, 53)[0] == "pod-a"
    finally:
        machine.node.exec("nft", "delete table ip host-ports")


def test_ipvs_removes_endpoint_after_its_last_connection_closes(proxy: Proxy) -> None:
    proxy.serve("pod-a")

    def connect() -> socket.socket:
        return socket.create_connection(("10.96.0.1", 80), timeout=10)

    with proxy.machine.pods["pod-b"].call(connect) as connection:
        proxy.serve("pod-b")
        assert re.search(r"10.244.1.2:8080 +Masq +0 +1 ", proxy.list_virtual_servers())
        assert proxy.machine.request_from("node", "10.96.0.1", 80)[0] == "pod-b"
        connection.sendall(b"?")
        assert connection.recv(100) == b"pod-a 10.244.1.3\n"
        # As it was before, should the endpoint come back.
        proxy.serve("pod-a", "pod-b")
        assert re.search(r"10.244.1.2:8080 +Masq +1 +1 ", proxy.list_virtual_servers())


def test_ipvs_keeps_session_affinity_and_moves_udp_flow_to_new_endpoint(proxy: Proxy) -> None:
    proxy.serve("pod-a", "pod-b", sessionAffinity="ClientIP")
    assert len({proxy.machine.request_from("pod-b", "10.96.0.1", 80)[0] for _ in range(4)}) == 1
    assert "TCP  10.96.0.1:80 rr persistent 10800\n" in proxy.list_virtual_servers()
    dns = {"ports": [{"port": 53, "protocol": "UDP"}], "port": 5353}
    for pod in ("pod-a", "pod-b"):
        proxy.serve(pod, **dns)

        def is_served_by_pod(pod: str = pod) -> bool:
            response = proxy.machine.request_from(
                "pod-a", "10.96.0.1", 53, udp=True, source=20053, timeout=0.5
            )
            return bool(response[0] == pod)

        eventually(is_served_by_pod, passing=(OSError,))
    # It had no connection to wait for.
    assert f"{PODS['ip']['pod-a']}:5353" not in proxy.list_virtual_servers()


def test_ipvs_keeps_foreign_virtual_servers_and_sets_sysctls(proxy: Proxy) -> None:
    node = proxy.machine.node
    node.exec("ipvsadm", "-A", "-t", "192.0.2.200:80", "-s", "rr")
    node.exec("ipvsadm", "-A", "-t", "192.0.2.201:80", "-s", "rr")
    proxy.write("ip")
    assert "192.0.2.200:80" in proxy.list_virtual_servers()
    assert "192.0.2.201:80" not in proxy.list_virtual_servers()
    assert node.exec("sysctl", "-n", "net.ipv4.conf.all.arp_ignore", "net.ipv4.vs.conntrack") == "1\n1\n"
    assert node.exec("ipvsadm", "-Ln", "--timeout").split()[-1] == "123"


def test_ipvs_mode_change_keeps_connections_and_removes_old_rules(proxy: Proxy) -> None:
    proxy.change_mode(NftablesRules)
    proxy.serve("pod-a", "pod-b")
    proxy.serve("pod-a", "pod-b", family="ip6")
    for family in proxy.services:
        proxy.run(lambda family=family: IpvsRules.remove(family))
    leftovers = (
        proxy.list_virtual_servers()
        + proxy.machine.node.exec("nft", "list", "tables")
        + proxy.machine.node.exec("ip", "link")
    )
    assert not re.search("Masq|10.96.0.1|ipvs", leftovers)

    def connect() -> socket.socket:
        return socket.create_connection(("10.96.0.1", 80), timeout=10)

    with proxy.machine.pods["pod-b"].call(connect) as connection:
        connection.sendall(b"?")
        before = connection.recv(100)
        proxy.change_mode(IpvsRules)
        proxy.serve("pod-a", "pod-b")
        proxy.run(lambda: NftablesRules.remove("ip"))
        connection.sendall(b"?")
        assert connection.recv(100) == before
        assert {proxy.machine.request_from("node", "10.96.0.1", 80)[0] for _ in range(2)} == {
            "pod-a",
            "pod-b",
        }


def test_network_policies_apply_to_ipvs_forwarded_traffic(proxy: Proxy) -> None:
    node, request = proxy.machine.node, proxy.machine.request_from
    proxy.serve("pod-b")
    pod = PODS["ip"]["pod-b"]
    isolated = f"add element {policies.FAMILY} {policies.TABLE} ingress-pods {{ {pod} : drop }}"
    node.exec("nft", "-f", "-", stdin=f"{policies.render_base_table([families.IPV4])}\n{isolated}\n")
    try:
        assert is_dropped(lambda: request("pod-a", "10.96.0.1", 80, timeout=0.5))
        assert request("node", "10.96.0.1", 80)[0] == "pod-b"
        # A pod always reaches itself.
        itself = isolated.replace("ingress-pods", "itself").replace(" : drop", f" . {pod}")
        node.exec("nft", "-f", "-", stdin=f"{itself}\n")
        assert request("pod-b", "10.96.0.1", 80)[0] == "pod-b"
    finally:
        node.exec("nft", "-f", "-", stdin=policies.REMOVAL)
