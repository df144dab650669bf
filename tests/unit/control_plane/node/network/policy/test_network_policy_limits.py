"""A NetworkPolicy that is too large or invalid fails closed, and affects no other namespace."""

from typing import Any

import pytest

from control_plane.node.network.policy import limits, pods
from control_plane.node.network.policy.policies import compile_policies
from tests.unit.control_plane.node.network.policy.policy_objects import compiled_rules, pod, policy


def peers(count: int, kind: str = "podSelector") -> list[dict[str, Any]]:
    return [{kind: {"matchLabels": {"app": f"a{n}"}}} for n in range(count)]


def ports(count: int) -> list[dict[str, Any]]:
    return [{"port": f"p{n}"} for n in range(count)]


def blocks(count: int) -> list[dict[str, Any]]:
    return [{"ipBlock": {"cidr": f"10.{n // 250}.{n % 250}.0/25"}} for n in range(count)]


@pytest.mark.parametrize(
    "rule",
    [
        pytest.param({"from": peers(1000), "ports": ports(1000)}, id="product"),
        pytest.param({"from": blocks(1000), "ports": ports(1000)}, id="bytes"),
        pytest.param({"from": peers(limits.NAMESPACE_POLICY_SETS + 1)}, id="sets"),
        pytest.param({"from": peers(limits.NAMESPACE_CLUSTER_PEERS + 1, "namespaceSelector")}, id="cluster"),
        pytest.param({"from": [{"ipBlock": {"cidr": "nonsense"}}]}, id="cidr"),
        pytest.param({"from": [{"podSelector": {"matchExpressions": [{"key": "a"}]}}]}, id="selector"),
    ],
)
def test_uncompilable_network_policy_isolates_pods_and_allows_nothing(rule: dict[str, Any]) -> None:
    invalid = policy("bad", ingress=[{}, rule])
    compiled = compile_policies([invalid, policy("good", ingress=[{"ports": [{"port": 80}]}])])
    assert [rejected_policy for rejected_policy, _ in compiled.rejected] == [invalid]
    assert list(compiled.ruleset.chains.values()) == [(), ("tcp dport { 80 } accept",)]
    assert not compiled.ruleset.sets
    isolated = pods.compile_pod_ruleset("10.244.1.5", pod(), {}, compile_policies([invalid]), is_local=True)
    assert isolated.chains["ingress-10.244.1.5"][-1] == "drop"


def test_network_policies_share_per_namespace_rule_limit() -> None:
    rule = {"from": peers(40), "ports": ports(100)}
    many_policies = [policy(f"p{n}", ingress=[rule]) for n in range(7)]
    compiled = compile_policies([*many_policies, policy("z", "bank", ingress=[rule])])
    assert [rejected_policy for rejected_policy, _ in compiled.rejected] == many_policies[5:]


def test_many_network_policy_ip_blocks_compile_to_one_rule() -> None:
    (rule,) = compiled_rules("ingress", ingress=[{"from": blocks(5000), "ports": [{"port": 443}]}])
    assert rule.count("/25") == 5000


def test_a_stored_cidr_with_leading_zeros_is_read_as_decimal() -> None:
    rule = {"from": [{"ipBlock": {"cidr": "010.0.0.0/8"}}]}
    assert compiled_rules("ingress", ingress=[rule]) == ("ip saddr 10.0.0.0/8 accept",)
