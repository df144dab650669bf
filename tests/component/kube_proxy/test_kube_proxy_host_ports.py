"""A pod's hostPort, set up by the real portmap plugin, takes no traffic that is meant for a Service."""

import json
import sys
from collections.abc import Iterator

import pytest

from control_plane.node.kube_proxy import dns_guard
from control_plane.node.kube_proxy.ipvs import table as ipvs_table
from control_plane.node.kube_proxy.mode import Node
from tests.component.kube_proxy.node_with_pods import POD_IPV6, NodeWithPods
from tests.component.kube_proxy.proxy_machine import NODE, ProxyNode, eventually

_SLICES = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices"


def serve_port_53_on_node_and_pod(machine: NodeWithPods) -> None:
    """Starts a server on the node, and one in pod-a that has the same port as its hostPort."""
    for udp in (False, True):
        machine.spaces.serve(machine.node, 53, "node", udp=udp)
        machine.serve("pod-a", 53, udp=udp)
    map_host_port(machine)


def map_host_port(machine: NodeWithPods) -> None:
    sandbox = f"/run/netns/{machine.pods['pod-a'].name}"
    mappings = [{"hostPort": 53, "containerPort": 53, "protocol": name} for name in ("tcp", "udp")]
    ips = [{"address": text, "interface": 0} for text in ("10.244.1.2/24", f"{POD_IPV6['pod-a']}/64")]
    config = {
        "cniVersion": "1.0.0",
        "name": "test",
        "type": "portmap",
        "runtimeConfig": {"portMappings": mappings},
        "prevResult": {"interfaces": [{"name": "eth0", "sandbox": sandbox}], "ips": ips},
    }
    environment = ("CNI_COMMAND=ADD", "CNI_CONTAINERID=a", f"CNI_NETNS={sandbox}", "CNI_IFNAME=eth0")
    machine.node.exec(
        "env", *environment, "CNI_PATH=/usr/lib/cni", "/usr/lib/cni/portmap", stdin=json.dumps(config)
    )


def test_host_port_53_gets_no_dns_queries_from_other_nodes(proxy_machine: ProxyNode) -> None:
    machine, admin = proxy_machine, proxy_machine.server.admin
    serve_port_53_on_node_and_pod(machine)

    def responders() -> set[str]:
        return {
            machine.request_from("outside", address, 53, udp=udp, timeout=2)[0]
            for address in (machine.address, machine.address6)
            for udp in (False, True)
        }

    def has_table() -> bool:
        return dns_guard.TABLE in machine.node.exec("nft", "list", "tables")

    def add_node(name: str, *addresses: str) -> None:
        status = {"addresses": [{"type": "InternalIP", "address": address} for address in addresses]}
        assert admin.post("/api/v1/nodes", {"metadata": {"name": name}, "status": status}).status == 201

    for family, address in (("IPv4", machine.address), ("IPv6", machine.address6)):
        endpoint_slice = {
            "metadata": {"name": family.lower(), "labels": {"kubernetes.io/service-name": "kube-dns"}},
            "addressType": family,
            "endpoints": [{"addresses": [address], "nodeName": NODE}],
            "ports": [{"name": "dns", "protocol": "UDP", "port": 53}],
        }
        assert admin.post(_SLICES, endpoint_slice).status == 201
    add_node("far", "198.51.100.7", "2001:db8::7", "not an address")
    eventually(has_table)
    assert eventually(responders) == {"pod-a"}, "clients outside the cluster keep reaching the pod"

    add_node("worker", machine.external_address, machine.external_address6)
    eventually(lambda: responders() == {"node"})
    machine.node.exec("nft", "flush", "ruleset")
    map_host_port(machine)
    eventually(lambda: has_table() and responders() == {"node"})
    machine.change_mode("iptables")
    assert responders() == {"node"}
    machine.stop()
    assert responders() == {"node"}

    machine.node.exec(sys.executable, "-m", "control_plane.node.kube_proxy", "--cleanup")
    assert not has_table()
    machine.start()
    eventually(has_table)

    # While CoreDNS pods serve the cluster, other nodes may use the pod as their resolver.
    for is_ready in (False, True):
        for name, address in (("ipv4", machine.address), ("ipv6", machine.address6)):
            endpoint = {"addresses": [address], "nodeName": NODE, "conditions": {"ready": is_ready}}
            assert admin.merge_patch(f"{_SLICES}/{name}", {"endpoints": [endpoint]}).status == 200
        eventually(lambda expected=is_ready: has_table() == expected)

    machine.stop()
    for name in ("ipv4", "ipv6"):
        ports = [{"name": "dns", "protocol": "UDP", "port": 10253}]
        assert admin.merge_patch(f"{_SLICES}/{name}", {"ports": ports}).status == 200
    machine.start()
    eventually(lambda: not has_table())
    assert responders() == {"pod-a"}


@pytest.fixture
def bare_machine() -> Iterator[NodeWithPods]:
    machine = NodeWithPods()
    yield machine
    machine.close()


@pytest.mark.parametrize(("family", "cluster_ip"), [("ip", "10.96.0.10"), ("ip6", "fd00:10:96::a")])
def test_host_port_does_not_take_the_local_cluster_ips_of_ipvs_mode(
    bare_machine: NodeWithPods, family: str, cluster_ip: str
) -> None:
    """The node's server stands where IPVS would take the packet, so this needs no kernel with IPVS."""
    machine, table = bare_machine, f"{family} {ipvs_table.TABLE}"
    serve_port_53_on_node_and_pod(machine)
    machine.node.ip(f"address add {cluster_ip} dev lo")
    script = ipvs_table.render_base_table(family=family, mark=1 << 14, node=Node(), masquerade_all=False)
    script += f"add element {table} addresses {{ {cluster_ip} }}\n"
    script += f"add element {table} services {{ {cluster_ip} . tcp . 53 : accept }}\n"
    machine.node.exec("nft", "-f", "-", stdin=script)
    for client in ("pod-b", "node"):
        assert eventually(lambda source=client: machine.request_from(source, cluster_ip, 53))[0] == "node"
    address = machine.address if family == "ip" else machine.address6
    assert eventually(lambda: machine.request_from("outside", address, 53))[0] == "pod-a"
