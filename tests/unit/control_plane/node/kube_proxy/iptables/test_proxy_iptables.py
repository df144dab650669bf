"""Services become upstream's iptables chains: names, comments, verdicts, and what a change writes.

Source: chain names are those that k8s.io/kubernetes/pkg/proxy/iptables/proxier_test.go expects.
"""

import re
from typing import Any

import pytest

from control_plane.node.kube_proxy.endpoint_selection import categorize_endpoints
from control_plane.node.kube_proxy.iptables import chains, ruleset
from control_plane.node.kube_proxy.iptables.installed_rules import parse_installed_rules
from control_plane.node.kube_proxy.mode import Node
from control_plane.node.kube_proxy.services import Endpoint, service_ports


def service(name: str, ip: str, ingress: str = "", port: dict[str, Any] | None = None, **spec: Any) -> Any:
    """A Service as in upstream's tests: ns1/svc1 and so on, with a port p80."""
    ports = [{"name": "p80", "port": 80, **(port or {})}]
    return {
        "metadata": {"name": f"svc{name}", "namespace": f"ns{name}"},
        "spec": {"clusterIP": ip, "ports": ports, **spec},
        "status": {"loadBalancer": {"ingress": [{"ip": ingress}] if ingress else []}},
    }


def endpoint(ip: str, node: str = "") -> Endpoint:
    return Endpoint(ip=ip, port=80, node=node)


def compile_service(
    obj: Any, *endpoints: Endpoint, ipv6: bool = False, **options: Any
) -> ruleset.ServiceRules:
    node = Node(pods="fd00::/56" if ipv6 else "10.0.0.0/8", ip=options.pop("node_ip", ""))
    compiler = ruleset.Compiler(node=node, masquerade_all=options.pop("masquerade_all", False), **options)
    ports = service_ports(obj, ipv6=ipv6)
    return compiler.compile([(port, categorize_endpoints(port, endpoints, "here", "")) for port in ports])


def shared_rules(part: ruleset.ServiceRules, table: str, chain: str) -> list[str]:
    return [rule for rule_table, name, rule in part.shared if (rule_table, name) == (table, chain)]


def test_cluster_ip_reaches_endpoint_through_upstream_iptables_chains() -> None:
    part = compile_service(service("1", "172.30.0.41"), endpoint("10.180.0.1"))
    match = '-m comment --comment "ns1/svc1:p80 cluster IP" -m tcp -p tcp -d 172.30.0.41 --dport 80'
    assert part.shared == (("nat", "KUBE-SERVICES", f"{match} -j KUBE-SVC-XPGD46QRK7WJZT7O"),)
    assert part.own == {
        "KUBE-SVC-XPGD46QRK7WJZT7O": (
            f"{match} ! -s 10.0.0.0/8 -j KUBE-MARK-MASQ",
            '-m comment --comment "ns1/svc1:p80 -> 10.180.0.1:80" -j KUBE-SEP-SXIVWICOYRO3J4NJ',
        ),
        "KUBE-SEP-SXIVWICOYRO3J4NJ": (
            '-m comment --comment "ns1/svc1:p80" -s 10.180.0.1 -j KUBE-MARK-MASQ',
            '-m comment --comment "ns1/svc1:p80" -m tcp -p tcp -j DNAT --to-destination 10.180.0.1:80',
        ),
    }


def test_service_without_endpoints_rejects_on_all_addresses() -> None:
    obj = service(
        "6", "172.30.0.46", "1.2.3.4", {"nodePort": 3001}, type="LoadBalancer", externalIPs=["192.168.99.22"]
    )
    part = compile_service(obj)
    comment = '-m comment --comment "ns6/svc6:p80 has no endpoints"'
    assert not part.own
    assert {table for table, _, _ in part.shared} == {"filter"}
    assert shared_rules(part, "filter", "KUBE-SERVICES") == [
        f"{comment} -m tcp -p tcp -d 172.30.0.46 --dport 80 -j REJECT"
    ]
    assert shared_rules(part, "filter", "KUBE-EXTERNAL-SERVICES") == [
        f"{comment} -m tcp -p tcp -d 192.168.99.22 --dport 80 -j REJECT",
        f"{comment} -m tcp -p tcp -d 1.2.3.4 --dport 80 -j REJECT",
        f"{comment} -m addrtype --dst-type LOCAL -m tcp -p tcp --dport 3001 -j REJECT",
    ]


def test_external_traffic_policy_local_drops_without_local_endpoint() -> None:
    obj = service(
        "2",
        "172.30.0.42",
        "1.2.3.4",
        {"nodePort": 3001},
        type="LoadBalancer",
        externalTrafficPolicy="Local",
        healthCheckNodePort=30000,
    )
    part = compile_service(obj, endpoint("10.180.0.2"))
    external, cluster_chain = "KUBE-EXT-GNZBNJ2PO5MGZ6GT", "KUBE-SVC-GNZBNJ2PO5MGZ6GT"
    rules = [re.sub(r'-m comment --comment "[^"]*" ', "", rule) for rule in part.own[external]]
    assert rules == [
        f"-s 10.0.0.0/8 -j {cluster_chain}",
        "-m addrtype --src-type LOCAL -j KUBE-MARK-MASQ",
        f"-m addrtype --src-type LOCAL -j {cluster_chain}",
    ]
    assert all(rule.endswith("-j DROP") for rule in shared_rules(part, "filter", "KUBE-EXTERNAL-SERVICES"))
    assert len(shared_rules(part, "filter", "KUBE-EXTERNAL-SERVICES")) == 2
    assert shared_rules(part, "filter", "KUBE-NODEPORTS") == [
        '-m comment --comment "ns2/svc2:p80 health check node port" -m tcp -p tcp --dport 30000 -j ACCEPT'
    ]
    with_local = compile_service(obj, endpoint("10.180.0.2", "here"))
    assert with_local.own[external][-1] == "-j KUBE-SVL-GNZBNJ2PO5MGZ6GT"
    assert not shared_rules(with_local, "filter", "KUBE-EXTERNAL-SERVICES")


@pytest.mark.parametrize(("node_ip", "more"), [("203.0.113.9", ["5.6.7.8"]), ("10.0.0.1", [])])
def test_iptables_rules_implement_source_ranges_and_session_affinity(node_ip: str, more: list[str]) -> None:
    obj = service(
        "5",
        "172.30.0.45",
        "5.6.7.8",
        type="LoadBalancer",
        loadBalancerSourceRanges=[" 203.0.113.0/25"],
        sessionAffinity="ClientIP",
    )
    part = compile_service(obj, endpoint("10.180.0.3"), node_ip=node_ip)
    firewall, endpoint_chain = "KUBE-FW-NUKIZ6OKUXPJNT4C", "KUBE-SEP-I77PXRDZVX7PMWMN"
    *allowed, last = part.own[firewall]
    assert [rule.split(" -s ")[1] for rule in allowed] == [
        f"{source} -j KUBE-EXT-NUKIZ6OKUXPJNT4C" for source in ("203.0.113.0/25", *more)
    ]
    assert last.endswith('will be dropped by KUBE-PROXY-FIREWALL"')
    assert shared_rules(part, "nat", "KUBE-SERVICES")[1].endswith(f"-d 5.6.7.8 --dport 80 -j {firewall}")
    [dropped] = shared_rules(part, "filter", "KUBE-PROXY-FIREWALL")
    assert f"traffic not accepted by {firewall}" in dropped and dropped.endswith("-j DROP")
    assert f"-m recent --name {endpoint_chain} --set -m tcp -p tcp -j DNAT" in part.own[endpoint_chain][1]
    affinity_rule = part.own["KUBE-SVC-NUKIZ6OKUXPJNT4C"][1]
    assert affinity_rule.endswith(
        f"-m recent --name {endpoint_chain} --rcheck --seconds 10800 --reap -j {endpoint_chain}"
    )


def test_iptables_endpoints_get_equal_probability() -> None:
    part = compile_service(service("4", "172.30.0.44"), *(endpoint(f"10.180.0.{last}") for last in (4, 5, 6)))
    rules = part.own["KUBE-SVC-4SW47YFZTEDKD3PK"][1:]
    assert [re.findall(r"--probability (\S+)", rule) for rule in rules] == [
        ["0.3333333333"],
        ["0.5000000000"],
        [],
    ]
    assert {"KUBE-SEP-UKSFD7AGPMPPLUHC", "KUBE-SEP-C6EBXVWJJZMIWKLZ"} < part.own.keys()


def test_ipv6_dnat_destinations_use_brackets() -> None:
    obj = service("1", "fd00:10:96::1")
    part = compile_service(obj, endpoint("fd00::2"), ipv6=True, comments=False, masquerade_all=True)
    [name] = [name for name in part.own if name.startswith("KUBE-SEP-")]
    assert name == chains.chain_name("KUBE-SEP-", "ns1/svc1:p80", "tcp", "[fd00::2]:80")
    assert part.own[name][1] == "-m tcp -p tcp -j DNAT --to-destination [fd00::2]:80"
    assert part.own["KUBE-SVC-XPGD46QRK7WJZT7O"][0].endswith("--dport 80 -j KUBE-MARK-MASQ")


def tables(*parts: ruleset.ServiceRules) -> ruleset.Tables:
    fixed = chains.static_rules(mark=1 << 14, drop_invalid=True, localhost_node_ports=True)
    last = ruleset.node_port_rules(Node(node_port_addresses=None), ipv6=False, localhost=True)
    service_chains = {name: rules for part in parts for name, rules in part.own.items()}
    return ruleset.with_service_chains(ruleset.build_shared_chains(fixed, parts, last), service_chains)


def test_only_chains_that_changed_are_written() -> None:
    unchanged = compile_service(service("1", "172.30.0.41"), endpoint("10.180.0.1"))
    old = tables(unchanged, compile_service(service("4", "172.30.0.44"), endpoint("10.180.0.4")))
    assert ruleset.render_transaction(old, old) == ""
    another = compile_service(service("4", "172.30.0.44"), endpoint("10.180.0.5"))
    lines = ruleset.render_transaction(old, tables(unchanged, another)).splitlines()
    assert [line for line in lines if line[0] in "*:" or line.startswith("-X")] == [
        "*nat",
        ":KUBE-SVC-4SW47YFZTEDKD3PK - [0:0]",
        ":KUBE-SEP-UKSFD7AGPMPPLUHC - [0:0]",
        ":KUBE-SEP-C6EBXVWJJZMIWKLZ - [0:0]",
        "-X KUBE-SEP-UKSFD7AGPMPPLUHC",
    ]
    assert lines[-1] == "COMMIT"


def test_node_ports_rule_is_last_in_kube_services_chain() -> None:
    chain = tables(compile_service(service("1", "172.30.0.41"), endpoint("10.180.0.1")))["nat"][
        "KUBE-SERVICES"
    ]
    assert chain and chain[-1].endswith("-m addrtype --dst-type LOCAL -j KUBE-NODEPORTS")
    node = Node(node_port_addresses=("127.0.0.1", "10.0.0.7"))
    [rule] = ruleset.node_port_rules(node, ipv6=False, localhost=False)
    assert rule.endswith("-d 10.0.0.7 -j KUBE-NODEPORTS")


SAVED = """# Generated by iptables-save
*nat
:PREROUTING ACCEPT [0:0]
:CNI-HOSTPORT - [0:0]
:KUBE-MARK-MASQ - [0:0]
:KUBE-SERVICES - [0:0]
:KUBE-SVC-OLD - [0:0]
-A PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
-A PREROUTING -j CNI-HOSTPORT
-A CNI-HOSTPORT -j KUBE-MARK-MASQ
-A KUBE-SERVICES -d 10.96.0.1/32 -j KUBE-SVC-OLD
-A KUBE-SVC-OLD -j KUBE-MARK-MASQ
COMMIT
*filter
:INPUT ACCEPT [0:0]
:KUBE-FIREWALL - [0:0]
-A INPUT -j KUBE-FIREWALL
COMMIT
"""


def test_existing_iptables_chains_are_adopted_at_startup() -> None:
    installed = parse_installed_rules(SAVED)
    assert installed.ours["nat"] == ["KUBE-MARK-MASQ", "KUBE-SERVICES", "KUBE-SVC-OLD"]
    jumps = (*chains.JUMPS, *chains.LOCALHOST_JUMPS)
    missing = {(jump.table, jump.source, jump.target) for jump in installed.missing_jumps(jumps)}
    assert len(missing) == len(jumps) - 2
    assert ("filter", "INPUT", "KUBE-FIREWALL") not in missing
    assert ("nat", "PREROUTING", "KUBE-SERVICES") not in missing


def test_iptables_cleanup_keeps_chains_that_others_need() -> None:
    assert parse_installed_rules(SAVED).cleanup_script().splitlines() == [
        "*nat",
        ":KUBE-SERVICES - [0:0]",
        ":KUBE-SVC-OLD - [0:0]",
        '-D PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES',
        "-X KUBE-SERVICES",
        "-X KUBE-SVC-OLD",
        "COMMIT",
    ]
    assert parse_installed_rules("").cleanup_script() == ""
