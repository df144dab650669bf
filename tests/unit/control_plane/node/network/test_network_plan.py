"""What a node's network should look like, computed from Node objects."""

import json
from typing import Any

import pytest

from control_plane.node.network import cni_configuration, masquerade, pod_routes
from control_plane.node.network.mtu import pod_mtu


def node(name: str, cidr: str, address: str) -> dict[str, Any]:
    return {
        "metadata": {"name": name},
        "spec": {"podCIDR": cidr} if cidr else {},
        "status": {"addresses": [{"type": "InternalIP", "address": address}] if address else []},
    }


A = pod_routes.Peer("10.244.1.0/24", "192.0.2.1")
B = pod_routes.Peer("10.244.2.0/24", "192.0.2.2")


def test_peers_are_other_nodes_with_pod_cidr_and_address() -> None:
    nodes = [
        node("b", "10.244.2.0/24", "192.0.2.2"),
        node("a", "10.244.1.0/24", "192.0.2.1"),
        node("self", "10.244.0.0/24", "192.0.2.9"),
        node("new", "", "192.0.2.3"),
        node("lost", "10.244.4.0/24", ""),
    ]
    assert (
        pod_routes.pod_cidr_peers(nodes, "self", "routes")
        == pod_routes.pod_cidr_peers(nodes, "self", "vxlan")
        == (A, B)
    )


def test_pod_routes_use_node_address_or_vxlan_device_by_mode() -> None:
    assert pod_routes.desired_routes([A], "routes") == {"10.244.1.0/24": ("192.0.2.1", "")}
    assert pod_routes.desired_routes([A], "vxlan") == {
        "10.244.1.0/24": ("10.244.1.0", pod_routes.VXLAN_DEVICE)
    }


@pytest.mark.parametrize(
    ("present", "expected"),
    [
        pytest.param({}, ["route replace 10.244.1.0/24 via 192.0.2.1 proto 157"], id="missing"),
        pytest.param({"10.244.1.0/24": ("192.0.2.1", "")}, [], id="as-wanted"),
        pytest.param(
            {"10.244.1.0/24": ("192.0.2.7", "")},
            ["route replace 10.244.1.0/24 via 192.0.2.1 proto 157"],
            id="another-machine",
        ),
        pytest.param(
            {"10.244.1.0/24": ("192.0.2.1", ""), "10.244.9.0/24": ("192.0.2.9", "")},
            ["route del 10.244.9.0/24 proto 157"],
            id="deleted-node",
        ),
    ],
)
def test_route_commands_change_only_differing_routes(
    present: dict[str, tuple[str, str]], expected: list[str]
) -> None:
    assert pod_routes.route_commands(present, pod_routes.desired_routes([A], "routes")) == expected


def test_vxlan_neighbor_and_fdb_entries_follow_peers() -> None:
    ip_lines, bridge_lines = pod_routes.tunnel_commands([A], {}, set())
    assert ip_lines == [
        f"neigh replace 10.244.1.0 lladdr {A.tunnel_mac} dev {pod_routes.VXLAN_DEVICE} nud permanent"
    ]
    assert bridge_lines == [
        f"fdb replace {A.tunnel_mac} dev {pod_routes.VXLAN_DEVICE} dst 192.0.2.1 self permanent"
    ]
    existing = {"10.244.1.0": A.tunnel_mac, "10.244.2.0": B.tunnel_mac}
    entries = {(A.tunnel_mac, A.address), (B.tunnel_mac, B.address)}
    ip_lines, bridge_lines = pod_routes.tunnel_commands([A], existing, entries)
    assert ip_lines == [f"neigh del 10.244.2.0 dev {pod_routes.VXLAN_DEVICE}"]
    assert bridge_lines == [f"fdb del {B.tunnel_mac} dev {pod_routes.VXLAN_DEVICE} dst 192.0.2.2 self"]


def test_tunnel_macs_are_stable_local_and_unicast() -> None:
    assert A.tunnel_mac == pod_routes.tunnel_mac("192.0.2.1") != B.tunnel_mac
    first = int(A.tunnel_mac.split(":")[0], 16)
    assert first & 0b11 == 0b10


def test_cni_config_has_node_pod_cidr_and_default_route() -> None:
    config = json.loads(cni_configuration.cni_config(["10.244.1.0/24"], 1450))
    bridge, portmap = config["plugins"]
    assert bridge["ipam"]["ranges"] == [[{"subnet": "10.244.1.0/24"}]]
    assert bridge["ipam"]["routes"] == [{"dst": "0.0.0.0/0"}]
    assert (bridge["mtu"], bridge["hairpinMode"], portmap["type"]) == (1450, True, "portmap")


def test_only_traffic_that_leaves_the_cluster_is_masqueraded() -> None:
    rules = masquerade.render_ruleset(["10.244.1.0/24"], ["10.244.0.0/16"])
    assert "ip saddr 10.244.1.0/24 ip daddr != 10.244.0.0/16" in rules
    assert "ip6" not in rules
    rules = masquerade.render_ruleset(["10.244.1.0/24", "fd00:0:0:1::/64"], ["10.244.0.0/16", "fd00::/48"])
    assert "ip saddr 10.244.1.0/24 ip daddr != 10.244.0.0/16" in rules
    assert "ip6 saddr fd00:0:0:1::/64 ip6 daddr != fd00::/48" in rules


def test_dual_stack_pod_cidrs_get_routes_per_family_or_via_vxlan() -> None:
    dual_stack = node("both", "", "192.0.2.1")
    dual_stack["spec"]["podCIDRs"] = ["10.244.1.0/24", "fd00:0:0:1::/64"]
    dual_stack["status"]["addresses"].append({"type": "InternalIP", "address": "2001:db8::1"})
    ipv4_machine = node("one", "", "192.0.2.2")
    ipv4_machine["spec"]["podCIDRs"] = ["10.244.2.0/24", "fd00:0:0:2::/64"]
    desired = pod_routes.desired_routes(
        pod_routes.pod_cidr_peers([dual_stack, ipv4_machine], "self", "routes"), "routes"
    )
    assert desired == {
        "10.244.1.0/24": ("192.0.2.1", ""),
        "10.244.2.0/24": ("192.0.2.2", ""),
        "fd00:0:0:1::/64": ("2001:db8::1", ""),
    }
    peers = pod_routes.pod_cidr_peers([dual_stack, ipv4_machine], "self", "vxlan")
    assert {peer.address for peer in peers} == {"192.0.2.1", "192.0.2.2"}
    assert pod_routes.desired_routes(peers, "vxlan")["fd00:0:0:2::/64"] == (
        "fd00:0:0:2::",
        pod_routes.VXLAN_DEVICE,
    )
    ranges = json.loads(cni_configuration.cni_config(["10.244.1.0/24", "fd00:0:0:1::/64"], 1450))["plugins"][
        0
    ]["ipam"]
    assert ranges["ranges"] == [[{"subnet": "10.244.1.0/24"}], [{"subnet": "fd00:0:0:1::/64"}]]
    assert ranges["routes"] == [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}]


def test_pod_mtu_ignores_loopback_when_it_has_the_node_address() -> None:
    links = [{"ifname": "lo", "link_type": "loopback", "mtu": 65536, "addr_info": [{"local": "10.0.0.1"}]}]
    assert pod_mtu(links, "10.0.0.1", "vxlan", None) == 1450


@pytest.mark.parametrize("mode", ["routes", "vxlan"])
@pytest.mark.parametrize(
    "address", ["192.0.2.2\nlink delete eth0", "192.0.2.2 dev lo", "fe80::2%a\nlink delete eth0", "name"]
)
def test_node_whose_address_is_not_an_ip_is_no_peer(address: str, mode: str) -> None:
    """Its kubelet can report any text, which would become commands of `ip -batch` on the other nodes."""
    other = node("b", "fd00:2::/64" if ":" in address else "10.244.2.0/24", address)
    assert pod_routes.pod_cidr_peers([node("a", A.pod_cidr, A.address), other], "self", mode) == (A,)
