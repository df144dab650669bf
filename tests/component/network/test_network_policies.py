"""The real kube-network with the real nft enforces NetworkPolicies on real traffic."""

import json
import signal
import socket

import pytest

from tests.component.kube_proxy.proxy_machine import eventually
from tests.component.network.policy_machine import OUTSIDE, PODS, PolicyNode, label_selector

EVERYBODY = {*PODS, *OUTSIDE, "node"}


def test_default_deny_policy_allows_only_node_and_pod_itself(policies: PolicyNode) -> None:
    assert policies.policy_table() == ""
    policies.assert_allowed_sources("pod-b", EVERYBODY)
    policies.apply_policy()
    for target in ("pod-a", "pod-b"):
        policies.assert_allowed_sources(target, {target, "node"})
        policies.assert_allowed_sources(target, {target, "node"}, 5353, udp=True)
    # Who asks gets answers.
    policies.assert_allowed_targets("pod-a", {"pod-a", "far-c", "far-d", *OUTSIDE})
    policies.delete_policy()
    eventually(lambda: policies.policy_table() == "")
    policies.assert_allowed_sources("pod-b", EVERYBODY)


def test_policy_peers_match_by_pod_selector_namespace_selector_and_ip_block(policies: PolicyNode) -> None:
    rules = [
        {"from": [{"podSelector": label_selector(app="a")}], "ports": [{"port": 8080}]},
        {"from": [{"namespaceSelector": label_selector(team="other")}], "ports": [{"port": 8081}]},
        {"from": [{"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.128/25", "192.0.2.192/26"]}}]},
    ]
    policies.apply_policy(podSelector=label_selector(app="b"), ingress=rules)
    policies.assert_allowed_sources("pod-b", {"pod-a", "internet", "pod-b", "node"}, 8080)
    policies.assert_allowed_sources("pod-b", {"far-d", "internet", "pod-b", "node"}, 8081)
    policies.assert_allowed_sources("pod-a", EVERYBODY, 8080)
    # Policies add up.
    combined_peer = {
        "namespaceSelector": {},
        "podSelector": {"matchExpressions": [{"key": "app", "operator": "In", "values": ["c"]}]},
    }
    policies.apply_policy("more", podSelector=label_selector(app="b"), ingress=[{"from": [combined_peer]}])
    policies.assert_allowed_sources("pod-b", {"pod-a", "internet", "far-c", "pod-b", "node"}, 8080)


def test_egress_named_ports_are_resolved_per_destination_pod(policies: PolicyNode) -> None:
    rule = {"to": [{"podSelector": {}}], "ports": [{"port": "http"}]}
    policies.apply_policy(podSelector=label_selector(app="b"), policyTypes=["Egress"], egress=[rule])
    policies.assert_allowed_targets("pod-b", {"pod-b", "far-c"}, 8080)
    policies.assert_allowed_targets("pod-b", {"pod-b", "pod-a"}, 8081)
    policies.assert_allowed_sources("pod-b", EVERYBODY, 8080)


def test_long_port_list_is_written_once_for_all_peers(policies: PolicyNode) -> None:
    peers = [{"podSelector": label_selector(app=name)} for name in ("a", "absent")]
    ports = [{"port": number} for number in range(7080, 8082, 2)]
    policies.apply_policy(podSelector=label_selector(app="b"), ingress=[{"from": peers, "ports": ports}])
    eventually(lambda: not policies.can_reach("pod-a", "pod-b", 8081))
    assert policies.can_reach("pod-a", "pod-b", 8080, timeout=10)
    assert not policies.can_reach("far-c", "pod-b", 8080)
    assert policies.policy_table().count(" 7082,") == 1


def test_same_node_connection_needs_both_egress_and_ingress_allowed(policies: PolicyNode) -> None:
    policies.apply_policy("out", podSelector=label_selector(app="a"), policyTypes=["Egress"], egress=[{}])
    policies.apply_policy("in", podSelector=label_selector(app="b"))
    assert not policies.can_reach("pod-a", "pod-b")
    policies.apply_policy(
        "in-too", podSelector=label_selector(app="b"), ingress=[{"ports": [{"port": 8000, "endPort": 8080}]}]
    )
    assert policies.can_reach("pod-a", "pod-b", 8080, timeout=10)
    assert not policies.can_reach("pod-a", "pod-b", 8081)
    policies.delete_policy("out")
    policies.apply_policy("out", podSelector=label_selector(app="a"), policyTypes=["Egress"])
    assert not policies.can_reach("pod-a", "pod-b", 8080)


def test_network_policy_applies_to_pods_behind_service(policies: PolicyNode) -> None:
    addresses = {}
    for name, pod in (("near", "pod-b"), ("itself", "pod-a")):
        addresses[name] = policies.create_service(name)["spec"]["clusterIP"]
        policies.set_endpoints(name, pod)
    for address in addresses.values():
        eventually(lambda address=address: policies.request_from("pod-a", address, 80, timeout=1.0))
    rules = [{"to": [{"podSelector": label_selector(app="b")}], "ports": [{"port": 8080}]}]
    policies.apply_policy("out", podSelector=label_selector(app="a"), policyTypes=["Egress"], egress=rules)
    policies.apply_policy(
        "in",
        podSelector=label_selector(app="b"),
        ingress=[{"from": [{"podSelector": label_selector(app="a")}]}],
    )
    # The receiver sees the calling pod itself, and a pod reaches itself whatever is allowed.
    assert policies.request_from("pod-a", addresses["near"], 80, timeout=10) == ["pod-b", PODS["pod-a"][0]]
    assert policies.request_from("pod-a", addresses["itself"], 80, timeout=10)[0] == "pod-a"
    policies.delete_policy("in")
    policies.apply_policy("in", podSelector=label_selector(app="b"))
    with pytest.raises(TimeoutError):
        policies.request_from("pod-a", addresses["near"], 80, timeout=1.0)


def test_egress_rule_for_dns_pods_also_allows_cluster_dns_nodes(policies: PolicyNode) -> None:
    item = {
        "metadata": {"name": "kube-dns-x", "labels": {"kubernetes.io/service-name": "kube-dns"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [OUTSIDE["internet"]]}],
        "ports": [{"name": "dns-tcp", "port": 8080, "protocol": "TCP"}],
    }
    policies.post("/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices", item)
    dns = {"namespaceSelector": {}, "podSelector": label_selector(**{"k8s-app": "kube-dns"})}
    policies.apply_policy(podSelector=label_selector(app="b"), policyTypes=["Egress"], egress=[{"to": [dns]}])
    policies.assert_allowed_targets("pod-b", {"pod-b", "internet"}, 8080)
    policies.assert_allowed_targets("pod-b", {"pod-b"}, 8081)


@pytest.mark.parametrize(
    ("rule", "is_allowed"),
    [
        pytest.param({"ports": [{"port": 53}]}, True, id="any-peer"),
        pytest.param({"ports": [{"port": 1, "endPort": 1023}]}, True, id="range"),
        pytest.param({"to": [{"namespaceSelector": {}}], "ports": [{"port": 53}]}, True, id="dns-pods"),
        pytest.param({"to": [{"ipBlock": {"cidr": "0.0.0.0/0"}}], "ports": [{"port": 53}]}, True, id="block"),
        pytest.param({"to": [{"podSelector": {}}], "ports": [{"port": 53}]}, False, id="other-pods"),
        pytest.param({"ports": [{"port": 53, "protocol": "UDP"}]}, False, id="other-protocol"),
        pytest.param({"ports": [{"port": 54}]}, False, id="other-port"),
    ],
)
def test_egress_rule_for_port_53_allows_cluster_dns_on_its_own_port(
    policies: PolicyNode, rule: dict, is_allowed: bool
) -> None:
    slices = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices"
    item = {
        "metadata": {"generateName": "kube-dns-", "labels": {"kubernetes.io/service-name": "kube-dns"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [OUTSIDE["internet"]]}],
        "ports": [{"name": "dns-tcp", "port": 8080, "protocol": "TCP"}],
    }
    policies.post(slices, item)
    policies.apply_policy(podSelector=label_selector(app="b"), policyTypes=["Egress"], egress=[rule])
    policies.assert_allowed_targets("pod-b", {"pod-b", "internet"} if is_allowed else {"pod-b"}, 8080)
    policies.assert_allowed_targets("pod-b", {"pod-b"}, 8081)


def test_established_connection_survives_new_deny_policy(policies: PolicyNode) -> None:
    def connect() -> socket.socket:
        sock = socket.create_connection((PODS["pod-b"][0], 8080), timeout=2)
        sock.sendall(b"?")
        assert sock.recv(100).startswith(b"pod-b")
        return sock

    with policies.pods["pod-a"].call(connect) as connection:
        policies.apply_policy()
        connection.sendall(b"?")
        assert connection.recv(100).startswith(b"pod-b")
        assert not policies.can_reach("pod-a", "pod-b")


def test_label_changes_update_network_policy_peers(policies: PolicyNode) -> None:
    policies.apply_policy(ingress=[{"from": [{"podSelector": label_selector(role="friend")}]}])
    assert not policies.can_reach("far-c", "pod-b")
    path = "/api/v1/namespaces/shop/pods/far-c"
    policies.patch(path, {"metadata": {"labels": {"role": "friend"}}})
    eventually(lambda: policies.can_reach("far-c", "pod-b"))
    policies.patch(path, {"metadata": {"labels": {"role": None}}})
    eventually(lambda: not policies.can_reach("far-c", "pod-b"))
    policies.apply_policy(
        "teams", ingress=[{"from": [{"namespaceSelector": label_selector(team="friends")}]}]
    )
    assert not policies.can_reach("far-d", "pod-b")
    policies.patch("/api/v1/namespaces/other", {"metadata": {"labels": {"team": "friends"}}})
    eventually(lambda: policies.can_reach("far-d", "pod-b"))
    policies.patch("/api/v1/namespaces/other", {"metadata": {"labels": {"team": "other"}}})


def test_network_policy_stays_enforced_while_kube_network_restarts(policies: PolicyNode) -> None:
    policies.apply_policy(podSelector=label_selector(app="b"))
    with policies.probe_continuously("far-c", "pod-b") as results:
        policies.stop_network(signal.SIGKILL)
        policies.start_network()
    assert results
    assert not any(results)


def test_rules_of_policies_deleted_while_down_are_removed_at_startup(policies: PolicyNode) -> None:
    policies.apply_policy()
    policies.stop_network()
    policies.clear(wait=False)
    assert "shop/policy" in policies.policy_table()
    policies.start_network()
    assert policies.policy_table() == ""


def test_policy_rules_are_restored_after_flush_or_bridge_sysctl_change(policies: PolicyNode) -> None:
    policies.node.exec("sysctl", "-q", "-w", "net.bridge.bridge-nf-call-iptables=0")
    policies.apply_policy()
    eventually(lambda: not policies.can_reach("pod-a", "pod-b"))
    policies.node.exec("nft", "flush", "ruleset")
    eventually(lambda: "shop/policy" in policies.policy_table())
    assert not policies.can_reach("far-c", "pod-b")


def test_new_pod_is_isolated_before_its_ip_is_in_pod_status(policies: PolicyNode) -> None:
    policies.apply_policy(
        podSelector=label_selector(app="new"), ingress=[{"from": [{"podSelector": label_selector(app="a")}]}]
    )
    address = "10.244.1.9"
    policies.pods["new"] = policies.spaces.pod(policies.node, "new", address, "10.244.1.1")
    policies.serve("new", 8080)

    paths = {name: (name, address) for name in ("pod-a", "far-c", "node")}

    def is_reachable_only_from(*expected: str) -> bool:
        return policies.reachable_paths(paths, set(expected)) == set(expected)

    # Its first instant: nobody knows whose the address is.
    assert is_reachable_only_from("node")
    new_pod = policies.create_pod("new", "", {"app": "new"})
    # Pods are told in order: who knows the later one has seen this one.
    later_ip = "10.244.2.99"
    policies.create_pod("later", later_ip, {"app": "a"}, node="elsewhere")
    eventually(lambda: later_ip in policies.policy_table())
    assert is_reachable_only_from("node")
    # The runtime wrote down whose sandbox it is; the pod's status has no address yet.
    arguments = [
        ["K8S_POD_NAMESPACE", "shop"],
        ["K8S_POD_NAME", "new"],
        ["K8S_POD_UID", new_pod["metadata"]["uid"]],
    ]
    record = {"ifName": "eth0", "cniArgs": arguments, "result": {"ips": [{"address": f"{address}/24"}]}}
    (policies.directory / "cni/results/kubeforge-1-eth0").write_text(json.dumps(record))
    eventually(lambda: is_reachable_only_from("node", "pod-a"))
    # The address of a finished pod is nobody's.
    policies.patch("/api/v1/namespaces/shop/pods/new/status", {"status": {"phase": "Succeeded"}})
    eventually(lambda: is_reachable_only_from("node"))


def test_ipv6_link_local_traffic_cannot_bypass_network_policy(policies: PolicyNode) -> None:
    interfaces = json.loads(
        policies.pods["pod-b"].exec("ip", "-j", "-6", "address", "show", "dev", "eth0", "scope", "link")
    )
    address = next(info["local"] for info in interfaces[0]["addr_info"] if "local" in info)

    def can_connect() -> bool:
        with socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as client:
            client.settimeout(0.4)
            try:
                client.connect((address, 9999, 0, socket.if_nametoindex("eth0")))
            except ConnectionRefusedError:
                return True
            except TimeoutError:
                return False
            return True

    eventually(lambda: policies.pods["pod-a"].call(can_connect))
    policies.apply_policy()
    assert not policies.pods["pod-a"].call(can_connect)


def test_oversized_network_policy_fails_closed_and_others_still_apply(policies: PolicyNode) -> None:
    peers = [{"podSelector": label_selector(app=f"a{number}")} for number in range(1000)]
    ports = [{"port": f"p{number}"} for number in range(1000)]
    policies.apply_policy("large", ingress=[{}, {"from": peers, "ports": ports}])
    blocks = [{"ipBlock": {"cidr": f"192.0.2.{number}/32"}} for number in range(1, 40, 2)]
    policies.apply_policy("blocks", ingress=[{"from": blocks}])
    policies.assert_allowed_sources("pod-b", {"node", "pod-b", "internet"})
    (event,) = eventually(lambda: policies.server.admin.get("/api/v1/namespaces/shop/events").json["items"])
    assert (event["involvedObject"]["name"], event["reason"]) == ("large", "Refused")
