"""NetworkPolicies are enforced for IPv6 as for IPv4 in a dual-stack cluster."""

from tests.component.network.policy_machine import ADDRESSES6, PolicyNode, label_selector


def test_network_policy_enforces_peers_and_named_ports_over_ipv6(policies: PolicyNode) -> None:
    policies.assert_allowed_sources("pod-b", {*ADDRESSES6, "node"}, ipv6=True)
    policies.apply_policy()
    policies.assert_allowed_sources("pod-b", {"pod-b", "node"}, ipv6=True)
    policies.assert_allowed_sources("far-c", {*ADDRESSES6, "node"}, ipv6=True)
    web = [{"from": [{"podSelector": label_selector(app="a")}], "ports": [{"port": "http"}]}]
    policies.apply_policy("web", podSelector=label_selector(app="b"), ingress=web)
    policies.assert_allowed_sources("pod-b", {"pod-a", "pod-b", "node"}, ipv6=True)
    policies.assert_allowed_sources("pod-b", {"pod-b", "node"}, 8081, ipv6=True)
    block = {"ipBlock": {"cidr": "fd00:10:244:2::/64", "except": [f"{ADDRESSES6['far-c']}/128"]}}
    policies.apply_policy("block", podSelector=label_selector(app="b"), ingress=[{"from": [block]}])
    policies.assert_allowed_sources("pod-b", {"far-d", "pod-b", "node"}, 8081, ipv6=True)
