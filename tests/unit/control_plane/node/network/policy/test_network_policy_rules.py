"""NetworkPolicies and pods, compiled to rules and elements of sets."""

from typing import Any

import pytest

from control_plane.api import selectors
from control_plane.component_base import nftables
from control_plane.node.network.policy import families
from control_plane.node.network.policy import pods as members
from control_plane.node.network.policy.policies import (
    PodSelection,
    Policies,
    compile_policies,
    isolated_directions,
)
from tests.unit.control_plane.node.network.policy.policy_objects import compiled_rules, pod, policy

WEB = {"matchLabels": {"app": "web"}}


def port(name: str, number: int, **extra: Any) -> dict[str, Any]:
    return {"ports": [{"name": name, "containerPort": number, **extra}]}


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        pytest.param({}, ("ingress",), id="nothing-said"),
        pytest.param({"egress": [{}]}, ("ingress", "egress"), id="egress-rules"),
        pytest.param({"policyTypes": ["Egress"]}, ("egress",), id="egress-alone"),
        pytest.param({"policyTypes": ["Ingress"], "egress": [{}]}, ("ingress",), id="types-decide"),
    ],
)
def test_network_policy_isolates_directions_in_policy_types(
    spec: dict[str, Any], expected: tuple[str, ...]
) -> None:
    assert isolated_directions(spec) == expected
    assert {chain.partition("-")[0] for chain in compile_policies([policy(**spec)]).ruleset.chains} == set(
        expected
    )


@pytest.mark.parametrize(
    ("peer", "expected"),
    [
        pytest.param({"podSelector": WEB}, ["ip saddr @shop/None/app=web accept"], id="own-namespace"),
        pytest.param({"podSelector": {}}, ["ip saddr @shop/None/ accept"], id="all-of-own-namespace"),
        pytest.param({"namespaceSelector": WEB}, ["ip saddr @/app=web/ accept"], id="namespaces"),
        pytest.param({"namespaceSelector": {}}, ["ip saddr @// accept"], id="all-pods"),
        pytest.param(
            {"namespaceSelector": {}, "podSelector": WEB}, ["ip saddr @//app=web accept"], id="both-must-hold"
        ),
        pytest.param({"ipBlock": {"cidr": "192.0.2.0/24"}}, ["ip saddr 192.0.2.0/24 accept"], id="block"),
        pytest.param(
            {"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8", "10.1.0.0/16", "192.0.2.0/24"]}},
            ["ip saddr 0.0.0.0/0 ip saddr != { 10.0.0.0/8, 192.0.2.0/24 } accept"],
            id="exceptions-within-exceptions",
        ),
        pytest.param({"ipBlock": {"cidr": "2001:db8::/32"}}, [], id="an-ipv6-block-allows-nobody"),
    ],
)
def test_network_policy_peers_compile_to_address_rules(peer: dict[str, Any], expected: list[str]) -> None:
    assert list(compiled_rules("ingress", ingress=[{"from": [peer]}])) == expected
    mirrored = [rule.replace("saddr", "daddr") for rule in expected]
    assert list(compiled_rules("egress", egress=[{"to": [peer]}])) == mirrored


@pytest.mark.parametrize(
    ("ports", "expected"),
    [
        pytest.param([], ["accept"], id="all"),
        pytest.param([{"port": 80}], ["tcp dport { 80 } accept"], id="tcp-unless-told"),
        pytest.param([{"protocol": "SCTP"}], ["meta l4proto sctp accept"], id="a-whole-protocol"),
        pytest.param(
            [{"port": 90, "endPort": 99}, {"port": 95, "endPort": 120}, {"port": 121}, {"port": 80}],
            ["tcp dport { 80, 90-121 } accept"],
            id="ranges-that-overlap",
        ),
        pytest.param(
            [{"port": 53, "protocol": "UDP"}, {"port": "dns", "protocol": "UDP"}],
            ["ip daddr . udp dport @port-udp-dns accept", "udp dport { 53 } accept"],
            id="by-name",
        ),
    ],
)
def test_network_policy_ports_compile_to_port_rules(ports: list[dict[str, Any]], expected: list[str]) -> None:
    assert list(compiled_rules("ingress", ingress=[{"ports": ports}])) == expected


BOTH = (families.IPV4, families.IPV6)


def test_dual_stack_policy_has_separate_sets_and_rules_per_family() -> None:
    peers = [{"podSelector": WEB}, {"ipBlock": {"cidr": "2001:db8::/32", "except": ["2001:db8:1::/48"]}}]
    rule = {"from": peers, "ports": [{"port": "http"}, {"port": 80}]}
    policies = compile_policies([policy(ingress=[rule])], BOTH)
    (rules,) = policies.ruleset.chains.values()
    (selection,) = policies.selections
    block = "ip6 saddr 2001:db8::/32 ip6 saddr != { 2001:db8:1::/48 }"
    assert set(rules) == {
        f"ip saddr @{selection.nft_set_name} ip daddr . tcp dport @port-tcp-http accept",
        f"ip saddr @{selection.nft_set_name} tcp dport {{ 80 }} accept",
        f"ip6 saddr @{selection.nft_set_name}.ip6 ip6 daddr . tcp dport @port-tcp-http.ip6 accept",
        f"ip6 saddr @{selection.nft_set_name}.ip6 tcp dport {{ 80 }} accept",
        f"{block} ip6 daddr . tcp dport @port-tcp-http.ip6 accept",
        f"{block} tcp dport {{ 80 }} accept",
    }
    assert policies.ruleset.sets[f"{selection.nft_set_name}.ip6"] == "type ipv6_addr;"
    ruleset = members.compile_pod_ruleset("fd00::5", pod(labels={"app": "web"}), {}, policies, is_local=True)
    assert ruleset.elements["ingress-pods.ip6"] == {"fd00::5": "goto ingress-fd00..5"}
    assert ruleset.elements[f"{selection.nft_set_name}.ip6"] == {"fd00::5": ""}


def test_network_policy_rule_combines_every_peer_with_every_port() -> None:
    peers = [{"podSelector": WEB}, {"ipBlock": {"cidr": "192.0.2.0/24"}}]
    ports = [{"port": 80}, {"port": 53, "protocol": "UDP"}]
    assert len(compiled_rules("ingress", ingress=[{"from": peers, "ports": ports}])) == 4


def test_equal_pod_selectors_share_nftables_set_only_within_namespace() -> None:
    web = {"from": [{"podSelector": WEB}]}
    ruleset = compile_policies(
        [policy("a", ingress=[web]), policy("b", ingress=[web]), policy("a", "bank", ingress=[web])]
    )
    assert len(ruleset.selections) == len(ruleset.ruleset.sets) == 2
    all_namespaces = PodSelection(selectors.EVERYTHING, namespaces=selectors.EVERYTHING)
    assert all_namespaces.nft_set_name != PodSelection(selectors.EVERYTHING, "shop").nft_set_name


# -- pods


def compile_pod(
    policies: Policies, obj: dict[str, Any], *, is_local: bool = True, **labels: str
) -> nftables.Ruleset:
    return members.compile_pod_ruleset("10.244.1.5", obj, labels, policies, is_local=is_local)


def test_selected_pod_chain_runs_its_policies_then_drops() -> None:
    policies = compile_policies(
        [
            policy("all"),
            policy("web", podSelector=WEB, policyTypes=["Ingress", "Egress"]),
            policy("other", podSelector={"matchLabels": {"app": "db"}}),
            policy("all", "bank"),
        ]
    )
    ruleset = compile_pod(policies, pod(labels={"app": "web"}))
    ingress, egress = ruleset.chains["ingress-10.244.1.5"], ruleset.chains["egress-10.244.1.5"]
    assert {rule.rpartition("-")[2] for rule in ingress} == {"shop/all", "shop/web", "drop"}
    assert ingress[-1] == egress[-1] == "drop"
    assert len(egress) == 2
    assert ruleset.elements["ingress-pods"] == {"10.244.1.5": "goto ingress-10.244.1.5"}


def test_pod_without_network_policies_gets_no_filter_rules() -> None:
    policies = compile_policies([policy(namespace="bank")])
    assert compile_pod(policies, pod()) == members.unmanaged_container_ruleset("10.244.1.5")
    assert compile_pod(policies, pod(), is_local=False) == nftables.EMPTY


def test_remote_pod_is_only_added_to_network_policy_peer_sets() -> None:
    policies = compile_policies([policy(ingress=[{"from": [{"namespaceSelector": WEB}]}])])
    (selection,) = policies.selections
    ruleset = compile_pod(policies, pod(), is_local=False, app="web")
    assert ruleset == nftables.Ruleset(elements={selection.nft_set_name: {"10.244.1.5": ""}})
    assert compile_pod(policies, pod(), is_local=False, app="db") == nftables.EMPTY


@pytest.mark.parametrize(
    ("obj", "numbers"),
    [
        pytest.param(pod("shop", None, port("http", 8080)), [8080], id="as-the-pod-says"),
        pytest.param(pod("shop", None, port("http", 80, protocol="UDP")), [], id="another-protocol"),
        pytest.param(pod("shop", None, port("web", 80)), [], id="another-name"),
        pytest.param(
            pod(initContainers=[{**port("http", 81), "restartPolicy": "Always"}]), [81], id="sidecar"
        ),
        pytest.param(pod(initContainers=[port("http", 81)]), [], id="init-container"),
    ],
)
def test_named_port_resolves_to_pods_container_ports(obj: dict[str, Any], numbers: list[int]) -> None:
    policies = compile_policies([policy(namespace="bank", egress=[{"ports": [{"port": "http"}]}])])
    elements = compile_pod(policies, obj, is_local=False).elements.get("port-tcp-http", {})
    assert list(elements) == [f"10.244.1.5 . {number}" for number in numbers]


def test_network_policy_treats_dns_serving_nodes_as_dns_pods_on_dns_ports() -> None:
    dns = {"podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}, "namespaceSelector": {}}
    policies = compile_policies(
        [
            policy("dns", egress=[{"to": [dns], "ports": [{"port": "dns", "protocol": "UDP"}]}]),
            policy("others", egress=[{"to": [{"podSelector": {}}, {"namespaceSelector": WEB}]}]),
        ]
    )
    ports = [
        {"name": "dns", "port": 53, "protocol": "UDP"},
        {"name": "dns-tcp", "port": 53, "protocol": "TCP"},
    ]
    machine, dns_pod = (
        {"addresses": ["192.0.2.1"]},
        {"addresses": ["10.244.1.5"], "targetRef": {"kind": "Pod"}},
    )
    item = {"addressType": "IPv4", "endpoints": [machine, dns_pod], "ports": ports}
    (selection,) = [selection for selection in policies.selections if "kube-dns" in str(selection.pods)]
    assert members.dns_server_ruleset([item], {}, policies).elements == {
        selection.dns_set_name: {"192.0.2.1 . udp . 53": "", "192.0.2.1 . tcp . 53": ""},
        "port-udp-dns": {"192.0.2.1 . 53": ""},
    }


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        pytest.param({}, True, id="running"),
        pytest.param({"status": {"phase": "Succeeded"}}, False, id="succeeded"),
        pytest.param({"status": {"phase": "Failed"}}, False, id="failed"),
        pytest.param({"spec": {"hostNetwork": True}}, False, id="host-network"),
    ],
)
def test_network_policy_applies_only_to_eligible_pods(change: dict[str, Any], expected: bool) -> None:
    assert members.is_subject_to_policies({**pod(), **change}) is expected


def test_new_pod_only_adds_nftables_set_elements() -> None:
    policies = compile_policies([policy(ingress=[{"from": [{"podSelector": {}}]}])])
    script = nftables.render_transaction(
        "inet t", nftables.EMPTY, compile_pod(policies, pod(), is_local=False)
    )
    assert script.startswith("add element inet t pods-")
    assert script.count("\n") == 1


def test_deleting_network_policy_deletes_its_nftables_sets() -> None:
    policies = compile_policies([policy(ingress=[{"from": [{"podSelector": {}}]}])])
    old = nftables.merge_rulesets([policies.ruleset, compile_pod(policies, pod())])
    script = nftables.render_transaction("inet t", old, compile_pod(compile_policies([]), pod()))
    (selection,) = policies.selections
    assert f"delete set inet t {selection.nft_set_name}\n" in script
    assert f"delete element inet t {selection.nft_set_name}" not in script
    assert script.index("delete element inet t ingress-pods") < script.index("delete chain")


@pytest.mark.parametrize(
    ("reported", "expected"),
    [("FD00:0::0005", "fd00::5"), ("::ffff:10.0.0.5", "10.0.0.5"), ("010.0.0.5", "10.0.0.5")],
)
def test_pod_address_has_one_spelling_because_nft_treats_all_as_one_element(reported, expected) -> None:
    assert members.addresses_of({"status": {"podIPs": [{"ip": reported}]}}) == (expected,)
