"""kube-network works beside the sets of a newer nft, which a host-network pod can create."""

import asyncio
from pathlib import Path

from control_plane.node.network import ipsec
from tests.component import newer_nft
from tests.component.network.policy_machine import PolicyNode, label_selector


def test_policies_are_enforced_beside_a_set_of_a_newer_nft(policies: PolicyNode) -> None:
    newer_nft.add_set(policies.node)
    policies.stop_network()
    policies.start_network()
    policies.apply_policy()
    policies.assert_allowed_sources("pod-b", {"pod-b", "node"})
    policies.apply_policy("more", ingress=[{"from": [{"podSelector": label_selector(app="a")}]}])
    policies.assert_allowed_sources("pod-b", {"pod-a", "pod-b", "node"})
    policies.clear()
    assert {"ip other", "inet kubeforge-network"} <= newer_nft.table_names(policies.node)
    assert "sync failed" not in policies.network_log


def test_ipsec_table_is_removed_beside_a_set_of_a_newer_nft(policies: PolicyNode, tmp_path: Path) -> None:
    newer_nft.add_set(policies.node, f"inet {ipsec.TABLE}")
    policies.node.call(lambda: asyncio.run(ipsec.remove(tmp_path)))
    assert f"inet {ipsec.TABLE}" not in newer_nft.table_names(policies.node)
