"""From Services and EndpointSlices to nftables transactions."""

from typing import Any

import pytest

from control_plane.node.kube_proxy.endpoint_selection import categorize_endpoints
from control_plane.node.kube_proxy.mode import Node
from control_plane.node.kube_proxy.nftables import ruleset as rules
from control_plane.node.kube_proxy.nftables import table
from control_plane.node.kube_proxy.services import (
    Endpoint,
    count_ports_without_local_endpoints,
    service_ports,
    slice_endpoints,
)


def service(name: str = "web", **spec: Any) -> dict[str, Any]:
    ports = [{"port": 80, "protocol": "TCP"}]
    base = {"clusterIP": "10.96.0.1", "clusterIPs": ["10.96.0.1"], "type": "ClusterIP", "ports": ports}
    return {"metadata": {"name": name, "namespace": "default"}, "spec": {**base, **spec}}


def endpoint(ip: str, **fields: Any) -> Endpoint:
    return Endpoint(ip=ip, port=8080, **fields)


def compile_service(obj: dict[str, Any], *endpoints: Endpoint, node: str = "n1") -> rules.Ruleset:
    compiler = rules.Compiler(family="ip", node=Node(pods="10.244.0.0/16"), masquerade_all=False)
    return compiler.compile(
        [(port, categorize_endpoints(port, endpoints, node, "z1")) for port in service_ports(obj)]
    )


@pytest.mark.parametrize(
    ("node_ip", "allowed"),
    [("10.99.0.1", "10.99.0.0/16, 192.0.2.10"), ("10.98.0.1", "10.99.0.0/16"), ("", "10.99.0.0/16")],
)
def test_node_within_source_ranges_may_reach_load_balancer_ip(node_ip: str, allowed: str) -> None:
    obj = service(type="LoadBalancer", loadBalancerSourceRanges=["10.99.0.0/16"])
    obj["status"] = {"loadBalancer": {"ingress": [{"ip": "192.0.2.10"}]}}
    compiler = rules.Compiler(family="ip", node=Node(ip=node_ip), masquerade_all=False)
    ruleset = compiler.compile(
        [
            (port, categorize_endpoints(port, [endpoint("10.244.0.2")], "n1", ""))
            for port in service_ports(obj)
        ]
    )
    firewall = [chain for name, chain in ruleset.chains.items() if name.startswith("firewall-")]
    assert firewall == [(f"ip saddr != {{ {allowed} }} drop",)]


def test_nftables_transaction_between_equal_rulesets_is_empty() -> None:
    before = compile_service(service(), endpoint("10.244.0.2"))
    assert (
        rules.render_transaction(before, compile_service(service(), endpoint("10.244.0.2")), family="ip")
        == ""
    )


def test_new_endpoint_rewrites_only_service_chain_and_adds_its_own() -> None:
    old = compile_service(service(), endpoint("10.244.0.2"))
    new = compile_service(service(), endpoint("10.244.0.2"), endpoint("10.244.0.3"))
    lines = rules.render_transaction(old, new, family="ip").splitlines()
    assert not any("element" in line or line.startswith("delete") for line in lines)
    assert sum(line.startswith("add chain") for line in lines) == 1
    assert sum(line.startswith("flush chain") for line in lines) == 1


def test_deleted_service_removes_all_its_nftables_objects() -> None:
    old = compile_service(
        service(type="NodePort", ports=[{"port": 80, "nodePort": 30080}]), endpoint("10.244.0.2")
    )
    script = rules.render_transaction(old, rules.EMPTY, family="ip")
    assert "delete element ip kube-proxy service-nodeports { tcp . 30080 }" in script
    assert "delete element ip kube-proxy cluster-ips { 10.96.0.1 }" in script
    assert script.count("delete chain") == len(old.chains)


def test_map_elements_are_deleted_before_their_chains() -> None:
    script = rules.render_transaction(
        compile_service(service(), endpoint("10.244.0.2")), rules.EMPTY, family="ip"
    )
    assert script.index("delete element") < script.index("delete chain")


def test_changed_session_affinity_timeout_creates_new_set() -> None:
    def ruleset_with_affinity(seconds: int) -> rules.Ruleset:
        spec = {
            "sessionAffinity": "ClientIP",
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": seconds}},
        }
        return compile_service(service(**spec), endpoint("10.244.0.2"))

    script = rules.render_transaction(ruleset_with_affinity(10), ruleset_with_affinity(20), family="ip")
    assert "timeout 20s" in script
    assert script.index("add set") < script.index("delete set")


def test_local_pod_traffic_is_detected_by_interface_when_configured() -> None:
    compiler = rules.Compiler(family="ip", node=Node(pods="veth*", by_interface=True), masquerade_all=False)
    [port] = service_ports(service())
    ruleset = compiler.compile([(port, categorize_endpoints(port, [endpoint("10.244.0.2")], "n1", ""))])
    [chain] = [chain for name, chain in ruleset.chains.items() if name.startswith("service-")]
    assert chain[0] == 'ip daddr 10.96.0.1 iifname != "veth*" jump mark-for-masquerade'


@pytest.mark.parametrize(
    ("endpoints", "expected"),
    [
        pytest.param([endpoint("1", ready=True), endpoint("2", ready=False)], ["1"], id="ready-only"),
        pytest.param(
            [
                endpoint("1", ready=False, serving=True, terminating=True),
                endpoint("2", ready=False, serving=False),
            ],
            ["1"],
            id="terminating-as-last-resort",
        ),
        pytest.param([endpoint("1", zones=("z1",)), endpoint("2", zones=("z2",))], ["1"], id="zone-hints"),
        pytest.param([endpoint("1", zones=("z1",)), endpoint("2")], ["1", "2"], id="incomplete-hints"),
        pytest.param(
            [endpoint("1", zones=("z3",)), endpoint("2", zones=("z2",))], ["1", "2"], id="no-such-zone"
        ),
        pytest.param(
            [endpoint("1", zones=("z1",), nodes=("n2",)), endpoint("2", zones=("z2",), nodes=("n1",))],
            ["2"],
            id="node-hints-come-first",
        ),
    ],
)
def test_cluster_traffic_endpoints_are_chosen_by_readiness_and_hints(
    endpoints: list[Endpoint], expected: list[str]
) -> None:
    port = service_ports(service())[0]
    assert [item.ip for item in categorize_endpoints(port, endpoints, "n1", "z1").cluster] == expected


def test_endpoint_slices_yield_unique_addresses_for_requested_port() -> None:
    def slice_of(*addresses: str) -> dict[str, Any]:
        return {
            "ports": [{"name": "web", "port": 8080, "protocol": "TCP"}, {"name": "x", "port": 1}],
            "endpoints": [{"addresses": [address], "conditions": {}} for address in addresses],
        }

    endpoints = slice_endpoints([slice_of("10.0.0.2", "10.0.0.1"), slice_of("10.0.0.2")], "web", "tcp")
    assert [(item.ip, item.port, item.ready) for item in endpoints] == [
        ("10.0.0.1", 8080, True),
        ("10.0.0.2", 8080, True),
    ]


@pytest.mark.parametrize(
    "obj",
    [
        pytest.param(service(clusterIP="None", clusterIPs=["None"]), id="headless"),
        pytest.param(service(type="ExternalName"), id="external-name"),
        pytest.param(service(clusterIPs=["fd00::1"], clusterIP="fd00::1"), id="other-family"),
    ],
)
def test_non_proxied_services_have_no_service_ports(obj: dict[str, Any]) -> None:
    assert service_ports(obj) == []


def test_addresses_are_canonicalized_or_dropped_before_nft() -> None:
    obj = service(
        type="LoadBalancer",
        externalIPs=["192.0.2.010", "::ffff:192.0.2.11", "2001:db8::1", "x; flush ruleset"],
        loadBalancerSourceRanges=[" 10.1.2.3/8 ", "010.0.0.0/8", "nowhere"],
    )
    obj["status"] = {"loadBalancer": {"ingress": [{"ip": "192.0.2.012"}, {"hostname": "lb.example"}]}}
    [port] = service_ports(obj)
    assert port.external_ips == ("192.0.2.10", "192.0.2.11")
    assert port.load_balancer_ips == ("192.0.2.12",)
    assert port.source_ranges == ("10.0.0.0/8", "10.0.0.0/8")
    endpoint_slice = {
        "ports": [{"name": "", "port": 1}],
        "endpoints": [{"addresses": ["10.0.0.010"]}, {"addresses": ["x"]}],
    }
    assert [item.ip for item in slice_endpoints([endpoint_slice], "", "tcp")] == ["10.0.0.10"]


def test_topology_hints_are_ignored_when_all_endpoints_terminate() -> None:
    terminating = [
        endpoint(ip, ready=False, terminating=True, zones=(zone,)) for ip, zone in (("1", "z1"), ("2", "z2"))
    ]
    selected = categorize_endpoints(service_ports(service())[0], terminating, "n1", "z1")
    assert [item.ip for item in selected.cluster] == ["1", "2"]


@pytest.mark.parametrize("internal", ["Cluster", "Local"])
def test_pods_reach_all_endpoints_via_external_address_despite_policies(internal: str) -> None:
    obj = service(
        type="NodePort",
        ports=[{"port": 80, "nodePort": 30080}],
        internalTrafficPolicy=internal,
        externalTrafficPolicy="Local",
    )
    ruleset = compile_service(obj, endpoint("10.244.0.2", node="n1"), endpoint("10.244.1.2", node="n2"))
    chains = {name.partition("-")[0]: (name, rules) for name, rules in ruleset.chains.items()}
    cluster_chain, local_chain = chains["service"][0], chains["local"][0]
    assert len([rule for rule in chains["service"][1] if "goto endpoint-" in rule]) == 2
    assert chains["local"][1][-1].startswith("goto endpoint-")
    assert chains["external"][1] == (
        f"ip saddr 10.244.0.0/16 goto {cluster_chain}",
        "fib saddr type local jump mark-for-masquerade",
        f"fib saddr type local goto {cluster_chain}",
        f"goto {local_chain}",
    )
    internally = local_chain if internal == "Local" else cluster_chain
    assert ruleset.maps["service-ips"] == {"10.96.0.1 . tcp . 80": f"goto {internally}"}


def test_existing_nftables_table_keeps_only_affinity_sets() -> None:
    def item(kind: str, name: str, table_name: str = "kube-proxy") -> dict[str, Any]:
        return {kind: {"table": table_name, "name": name}}

    installed = table.parse_installed_table(
        [
            {"metainfo": {}},
            item("chain", "services"),
            item("chain", "input", "filter"),
            item("map", "service-ips"),
            item("set", "cluster-ips"),
            item("set", "affinity-60-ABC-default/web"),
        ]
    )
    assert installed.affinity == {"affinity-60-ABC-default/web": 60}
    script = table.render_base_table(family="ip", mark=1, there=installed)
    deleted = [line.split()[1::3] for line in script.splitlines() if line.startswith("delete")]
    assert deleted == [["map", "service-ips"], ["set", "cluster-ips"], ["chain", "services"]]
    assert "delete table ip kube-proxy" in table.render_base_table(family="ip", mark=1, there=None)


@pytest.mark.parametrize(
    ("count", "expected"),
    [
        (1, [""]),
        (3, ["numgen random mod 3 == 0 ", "numgen random mod 2 == 0 ", ""]),
        (40, ["numgen random mod 40 vmap { 0 : "]),
    ],
)
def test_only_services_with_many_endpoints_get_own_nftables_verdict_map(
    count: int, expected: list[str]
) -> None:
    ruleset = compile_service(service(), *(endpoint(f"10.244.0.{number}") for number in range(1, count + 1)))
    [(_, *endpoint_rules)] = [rules for name, rules in ruleset.chains.items() if name.startswith("service-")]
    assert [rule.partition("goto endpoint-")[0] for rule in endpoint_rules] == expected


def test_local_policy_services_without_local_endpoints_are_counted() -> None:
    def entries(*endpoints: Endpoint, **spec: Any) -> list[Any]:
        return [
            (port, categorize_endpoints(port, endpoints, "n1", "")) for port in service_ports(service(**spec))
        ]

    on_node, remote = endpoint("10.244.0.2", node="n1"), endpoint("10.244.1.2", node="n2")
    local = {"internalTrafficPolicy": "Local"}
    services = [entries(remote, **local), entries(on_node, **local), entries(**local), entries(remote)]
    services.append(entries(remote, externalTrafficPolicy="Local"))
    assert count_ports_without_local_endpoints(services) == {"internal": 1, "external": 1}


@pytest.mark.parametrize("order", [1, -1])
def test_a_ready_pod_is_kept_when_a_terminating_pod_has_the_same_address(order: int) -> None:
    slices = [
        {"ports": [{"port": 80}], "endpoints": [{"addresses": ["10.244.0.2"], "conditions": conditions}]}
        for conditions in ({"ready": True}, {"ready": False, "serving": False, "terminating": True})
    ]
    assert slice_endpoints(slices[::order], "", "tcp") == [Endpoint("10.244.0.2", 80)]


def test_ipv4_mapped_source_range_restricts_ipv4_clients() -> None:
    obj = service(type="LoadBalancer", loadBalancerSourceRanges=["::ffff:192.0.2.0/120", "2001:DB8::/32"])
    assert service_ports(obj)[0].source_ranges == ("192.0.2.0/24",)
