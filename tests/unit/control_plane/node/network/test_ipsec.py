"""Which machines encrypt traffic to each other with IPsec."""

from typing import Any

from control_plane.node.network import ipsec


def node(number: int, annotation: str = "true", address: str = "") -> dict[str, Any]:
    return {
        "metadata": {"name": f"n{number}.example", "annotations": {ipsec.ANNOTATION: annotation}},
        "spec": {"podCIDRs": [f"10.244.{number}.0/24", f"fd00:{number}::/64"]},
        "status": {"addresses": [{"type": "InternalIP", "address": address or f"192.0.2.{number}"}]},
    }


def test_nodes_without_ipsec_pod_cidr_or_address_are_not_peers() -> None:
    no_cidr, no_address = {**node(4), "spec": {}}, {**node(5), "status": {}}
    nodes = [node(3, "no"), node(2), node(1), no_cidr, no_address]
    assert [peer.name for peer in ipsec.ipsec_peers(nodes, "n1.example")] == ["n2.example"]


def test_ipsec_tunnel_covers_pod_traffic_but_not_node_to_node() -> None:
    (local_peer,) = ipsec.ipsec_peers([node(1)], "")
    text = ipsec.render_config(local_peer, ipsec.ipsec_peers([node(2)], ""), 2)
    local_cidrs, remote_cidrs = "10.244.1.0/24, fd00:1::/64", "10.244.2.0/24, fd00:2::/64"
    lines = [line.strip() for line in text.splitlines()]
    selectors = [line.partition(" = ")[2] for line in lines if line.startswith(("local_ts", "remote_ts"))]
    pods = "10.244.1.2-10.244.1.255, fd00:1::2-fd00:1::ffff:ffff:ffff:ffff"
    assert selectors == [local_cidrs, remote_cidrs, "192.0.2.1", remote_cidrs, pods, "192.0.2.2"]
    assert "kubeforge-n2_example {" in lines
    assert 'id = "O=system:kube-networks, CN=system:kube-network:n2.example"' in lines
    assert "cacerts = kubeforge-0.pem, kubeforge-1.pem" in lines


def test_ipsec_guard_drops_unencrypted_pod_traffic() -> None:
    rules = ipsec.render_unencrypted_drop_rules(ipsec.ipsec_peers([node(2)], ""))
    assert 'ip daddr 10.244.2.0/24 oifname != "ipsec0" rt ipsec missing drop' in rules
    assert 'ip6 daddr fd00:2::/64 oifname != "ipsec0" rt ipsec missing drop' in rules
