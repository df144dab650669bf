"""What a node with a default-deny firewall forwards to its pods. The neighbor has a route to them."""

import runpy
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.component.kubeforge.firewall_machines import ELSEWHERE, Machines, reachable_addresses
from tests.component.netns import Namespaces
from tests.support.ufw import stock_ufw
from tests.support.waiting import eventually

_POD = ("10.244.1.5", "fd00:1::5")
_NODE = ("198.51.100.1", "fd00:9::1")
_CLUSTER_IP = "10.96.0.7"
_SERVICES = "10.96.0.0/12,fd00:96::/112"
_TRANSLATIONS = f"""table inet services {{ chain prerouting {{
    type nat hook prerouting priority dstnat
    tcp dport 30080 dnat ip to {_POD[0]}:80
    tcp dport 30080 dnat ip6 to [{_POD[1]}]:80
    ip daddr {_CLUSTER_IP} dnat ip to {_POD[0]}
}}
}}
"""


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    namespaces = Namespaces()
    try:
        machines = Machines(namespaces, tmp_path)
        namespaces.serve(machines.pod, 80, "pod")
        machines.node.exec("nft", "--file", "-", stdin=_TRANSLATIONS)
        machines.cloud.ip(f"route add {_CLUSTER_IP} via {_NODE[0]}")
        eventually(lambda: reachable_addresses(machines.cloud, *_POD) == [*_POD], "the pod is reachable")
        yield machines
    finally:
        namespaces.close()


def reject_forwarding(machines: Machines) -> None:
    for program in ("iptables", "ip6tables"):
        machines.node.exec(program, "-A", "FORWARD", "-j", "REJECT")


@pytest.mark.parametrize("firewall", ["iptables", "ufw"])
def test_neighbor_reaches_node_ports_but_neither_pod_ips_nor_cluster_ips(machines, tmp_path, firewall):
    if firewall == "ufw":
        stock_ufw(machines.node, tmp_path)("--force enable")
    else:
        reject_forwarding(machines)
    machines.firewall("start", base_firewall_services=_SERVICES)
    assert reachable_addresses(machines.cloud, *_POD, _CLUSTER_IP) == []
    assert reachable_addresses(machines.cloud, *_NODE, port=30080) == [*_NODE]
    assert reachable_addresses(machines.pod, *ELSEWHERE) == [*ELSEWHERE]


def test_other_machines_of_the_cluster_reach_pod_ips(machines):
    reject_forwarding(machines)
    groups = {"machines": ["198.51.100.2", "fd00:9::2"]}
    machines.firewall("start", base_firewall_groups=groups, base_firewall_rules=[])
    assert reachable_addresses(machines.cloud, *_POD) == [*_POD]


def test_administrators_rule_lets_a_neighbor_reach_pod_ips(machines, tmp_path):
    ufw = stock_ufw(machines.node, tmp_path)
    ufw("--force enable")
    ufw("route allow from 198.51.100.2 to 10.244.0.0/16")
    machines.firewall("start")
    assert reachable_addresses(machines.cloud, _POD[0]) == [_POD[0]]


def test_narrower_rules_replace_the_wide_ones_in_one_transaction(machines):
    def generation() -> int:
        program = runpy.run_path("roles/base/files/firewall.py")
        return int.from_bytes(machines.node.call(program["_ruleset_generation"]), "big")

    reject_forwarding(machines)
    machines.firewall("start", base_firewall_exposes_pods=True)
    assert "-d 10.244.1.0/24 -j ACCEPT" in machines.node.exec("iptables", "-S"), "as in release 0.7"
    assert reachable_addresses(machines.cloud, *_POD) == [*_POD]
    before = generation()
    machines.firewall("start")
    assert generation() - before == 2, "one for each IP family"
    assert reachable_addresses(machines.cloud, *_POD) == []


def test_firewalld_policy_accepts_only_pods_and_machines_as_sources():
    program = runpy.run_path("roles/base/files/firewall.py")
    configuration = program["Configuration"]({"machines": ["198.51.100.9"]}, [], ["10.244.0.0/16"], [])
    files = program["firewalld_files"](configuration, set())
    assert files["policies/kubeforge-forward.xml"].splitlines()[2:-1] == [
        '<rule family="ipv4"><source address="10.244.0.0/16"/><accept/></rule>',
        '<rule family="ipv4"><source ipset="kubeforge-machines4"/><destination address="10.244.0.0/16"/>'
        "<accept/></rule>",
    ]
    assert "198.51.100.9/32" in files["ipsets/kubeforge-machines4.xml"]
