"""Which NetworkPolicies block DNS by mistake if cluster DNS has no pods."""

from typing import Any

import pytest

from kubeforge.addons import dns_policies

SYSTEM = {"kubernetes.io/metadata.name": "kube-system"}
DNS_PODS = {"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}
UDP = [{"protocol": "UDP", "port": 53}]
MACHINES = {"cidr": "192.0.2.0/24"}


@pytest.mark.parametrize(
    ("egress", "is_named"),
    [
        pytest.param([{"to": [DNS_PODS], "ports": UDP}], True, id="by-label"),
        pytest.param([{"to": [DNS_PODS]}], True, id="all-ports"),
        pytest.param([{"to": [DNS_PODS], "ports": [{"protocol": "UDP", "port": "dns"}]}], True, id="named"),
        pytest.param([{"to": [{"namespaceSelector": {"matchLabels": SYSTEM}}]}], True, id="by-namespace"),
        pytest.param([{"to": [DNS_PODS]}, {"ports": UDP}], False, id="also-to-anywhere"),
        pytest.param([{"to": [DNS_PODS, {"ipBlock": MACHINES}]}], False, id="also-by-address"),
        pytest.param(
            [{"to": [DNS_PODS, {"ipBlock": {**MACHINES, "except": ["192.0.2.8/29"]}}]}], True, id="excepted"
        ),
        pytest.param([{"to": [DNS_PODS], "ports": [{"protocol": "TCP", "port": 9153}]}], False, id="metrics"),
        pytest.param([{"to": [{"podSelector": {}}]}], False, id="own-namespace"),
        pytest.param([], False, id="denies-everything"),
    ],
)
def test_policy_is_named_if_it_allows_dns_only_to_pods(egress: list[Any], is_named: bool) -> None:
    policy = {
        "metadata": {"namespace": "shop", "name": "dns"},
        "spec": {"policyTypes": ["Egress"], "egress": egress},
    }
    assert dns_policies.blocking_policies([policy], SYSTEM, ["192.0.2.11"]) == ["shop/dns"] * is_named
