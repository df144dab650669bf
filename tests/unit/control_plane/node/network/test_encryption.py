"""Which machines encrypt traffic to each other, and with what."""

import base64
from typing import Any

import pytest

from control_plane.node.network import wireguard

KEYS = [base64.b64encode(bytes([number]) * 32).decode() for number in range(4)]


def node(number: int, key: str = "", address: str = "") -> dict[str, Any]:
    return {
        "metadata": {"name": f"n{number}", "annotations": {wireguard.ANNOTATION: key}},
        "spec": {"podCIDRs": [f"10.244.{number}.0/24", f"fd00:{number}::/64"]},
        "status": {"addresses": [{"type": "InternalIP", "address": address or f"192.0.2.{number}"}]},
    }


def test_wireguard_peer_allowed_ips_are_only_its_pod_cidrs() -> None:
    nodes = [node(1, KEYS[1]), node(2, KEYS[2]), node(3, KEYS[3], "2001:db8::3")]
    assert wireguard.render_config(wireguard.peers_from_nodes(nodes, "n1")) == (
        f"[Peer]\nPublicKey = {KEYS[2]}\nAllowedIPs = 10.244.2.0/24, fd00:2::/64\n"
        "Endpoint = 192.0.2.2:51820\n\n"
        f"[Peer]\nPublicKey = {KEYS[3]}\nAllowedIPs = 10.244.3.0/24, fd00:3::/64\n"
        "Endpoint = [2001:db8::3]:51820\n"
    )


def test_pod_routes_use_wireguard_device() -> None:
    assert wireguard.desired_routes(wireguard.peers_from_nodes([node(2, KEYS[2])], "n1")) == {
        "10.244.2.0/24": ("10.244.2.0", "kubeforge-wg0"),
        "fd00:2::/64": ("fd00:2::", "kubeforge-wg0"),
    }


@pytest.mark.parametrize(
    "key", ["", "no key", "AAAA", KEYS[2] + "\nEndpoint = 192.0.2.66:1", KEYS[2][:-1], "ä" * 44]
)
def test_node_with_invalid_wireguard_key_is_skipped(key: str) -> None:
    assert wireguard.peers_from_nodes([node(2, key)], "n1") == ()


def test_node_with_duplicate_wireguard_key_is_skipped() -> None:
    selected = wireguard.peers_from_nodes([node(3, KEYS[2]), node(2, KEYS[2])], "n1")
    assert [peer.address for peer in selected] == ["192.0.2.2"]


def test_node_without_pod_cidr_or_address_is_not_wireguard_peer() -> None:
    no_cidr = {**node(2, KEYS[2]), "spec": {}}
    no_address = {**node(3, KEYS[3]), "status": {}}
    assert wireguard.peers_from_nodes([no_cidr, no_address], "n1") == ()
