"""Which node announces which address, computed from objects."""

import ipaddress
from typing import Any

import pytest

from control_plane.api import address_ranges
from control_plane.component_base.flags import UsageError
from control_plane.node.network import __main__ as program
from control_plane.node.network import keepalived, vrrp

SETTINGS = vrrp.Settings(ranges=address_ranges.parse_all(["192.0.2.100-192.0.2.119"]), first_id=100)
NODES = tuple(vrrp.Node(f"n{number}", f"192.0.2.{number}") for number in range(1, 5))


def service(name: str, address: str, *, age: int = 0, **spec: Any) -> dict[str, Any]:
    return {
        "metadata": {
            "name": name,
            "namespace": "default",
            "uid": name,
            "creationTimestamp": f"2026-01-01T00:00:{age:02}Z",
        },
        "spec": {"type": "LoadBalancer", **spec},
        "status": {"loadBalancer": {"ingress": [{"ip": address, "ipMode": "VIP"}]}},
    }


def router_ids_by_address(*services: dict[str, Any]) -> dict[str, int]:
    return {item.address: item.router_id for item in vrrp.build_announcements(services, {}, SETTINGS)}


def test_vrrp_router_id_follows_address_position_in_ranges() -> None:
    router_ids = router_ids_by_address(service("a", "192.0.2.107"), service("b", "192.0.2.100"))
    assert router_ids == {"192.0.2.100": 100, "192.0.2.107": 107}


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(service("a", "198.51.100.1"), id="of-no-range"),
        pytest.param(service("a", "192.0.2.100", loadBalancerClass="example.com/other"), id="other-class"),
        pytest.param({**service("a", "192.0.2.100"), "spec": {"type": "NodePort"}}, id="no-load-balancer"),
        pytest.param(service("a", "2001:db8::1"), id="ipv6"),
        pytest.param(
            {
                **service("a", ""),
                "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.100", "ipMode": "Proxy"}]}},
            },
            id="proxy",
        ),
        pytest.param(
            {**service("a", "192.0.2.100"), "metadata": {"name": "a", "deletionTimestamp": "2026-01-01"}},
            id="deleted",
        ),
    ],
)
def test_unmanaged_service_addresses_are_not_announced(other: dict[str, Any]) -> None:
    assert router_ids_by_address(other) == {}


def test_nodes_agree_on_vrrp_priorities_and_share_addresses() -> None:
    announced = vrrp.build_announcements(
        [service(str(number), f"192.0.2.{100 + number}") for number in range(20)], {}, SETTINGS
    )
    firsts: dict[str, int] = {}
    for item in announced:
        by_node = {
            node.name: next(
                instance
                for instance in vrrp.build_instances(announced, NODES, node.name)
                if instance.address == item.address
            )
            for node in NODES
        }
        priorities = {instance.priority for instance in by_node.values()}
        assert len(priorities) == len(NODES)
        assert all(len(instance.peers) == len(NODES) - 1 for instance in by_node.values())
        first = max(by_node, key=lambda name: by_node[name].priority)
        firsts[first] = firsts.get(first, 0) + 1
    assert len(firsts) == len(NODES)


def test_removing_node_moves_only_its_own_load_balancer_ips() -> None:
    texts = [f"192.0.2.{number}" for number in range(100, 120)]
    before = {text: vrrp.rank_nodes(text, NODES)[0].name for text in texts}
    after = {text: vrrp.rank_nodes(text, NODES[1:])[0].name for text in texts}
    assert {text for text in texts if before[text] != after[text]} == {
        text for text, name in before.items() if name == "n1"
    }


def test_vrrp_ranks_unready_nodes_last_and_limits_node_count() -> None:
    nodes = [vrrp.Node(f"n{number}", f"192.0.2.{number}", number != 3) for number in range(1, 30)]
    order = vrrp.rank_nodes("192.0.2.100", nodes)
    assert len(order) == vrrp.MAX_NODES and all(node.ready for node in order)
    assert vrrp.rank_nodes("192.0.2.100", nodes[:4])[-1].name == "n3"


def test_local_traffic_policy_announces_only_from_nodes_with_ready_pods() -> None:
    lb_service = service("a", "192.0.2.100", externalTrafficPolicy="Local")
    slices: dict[str, list[dict[str, Any]]] = {
        "default/a": [
            {"endpoints": [{"nodeName": "n1", "conditions": {"ready": False}}]},
            {"endpoints": [{"nodeName": "n2", "conditions": {"ready": True}}, {"nodeName": "n1"}]},
            {"endpoints": [{"nodeName": "n3", "conditions": {"ready": False}}]},
        ]
    }
    announced = vrrp.build_announcements([lb_service], slices, SETTINGS)
    by_node = {node.name: vrrp.build_instances(announced, NODES, node.name) for node in NODES}
    assert by_node["n4"] == ()
    assert {name: instances[0].local for name, instances in by_node.items() if instances} == {
        "n1": True,
        "n2": True,
        "n3": False,
    }
    assert vrrp.render_track_files(by_node["n3"], proxy_works=True) == {"kube-proxy": "0", "local-100": "1"}
    assert vrrp.render_track_files(by_node["n1"], proxy_works=False) == {
        "kube-proxy": "-100",
        "local-100": "0",
    }


def test_older_service_wins_shared_load_balancer_address() -> None:
    newer = service("young", "192.0.2.100", age=2, externalTrafficPolicy="Local")
    old = service("old", "192.0.2.100", age=1)
    assert [item.pods for item in vrrp.build_announcements([newer, old], {}, SETTINGS)] == [None]


def test_excluded_deleted_and_addressless_nodes_do_not_announce() -> None:
    def node(name: str, **parts: Any) -> dict[str, Any]:
        metadata = {"name": name, **parts.pop("metadata", {})}
        status = {
            "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
            "conditions": [{"type": "Ready", "status": "True"}],
        }
        return {"metadata": metadata, "status": status, **parts}

    nodes = [
        node("good"),
        node("excluded", metadata={"labels": {vrrp.EXCLUDED: ""}}),
        node("deleted", metadata={"deletionTimestamp": "2026-01-01"}),
        node("leaving", spec={"taints": [{"key": vrrp.LEAVING}]}),
        node("new", status={}),
    ]
    assert vrrp.candidate_nodes(nodes) == (vrrp.Node("good", "192.0.2.1", True),)


@pytest.mark.parametrize(
    ("value", "accepts"), [("false", True), ("0", True), ("true", False), ("", False), ("no", False)]
)
def test_exclusion_label_has_no_effect_if_it_is_false(value: str, accepts: bool) -> None:
    assert vrrp.accepts_load_balancer_traffic({"metadata": {"labels": {vrrp.EXCLUDED: value}}}) is accepts


def test_ipv6_address_is_announced_over_ipv6_vrrp() -> None:
    ranges = address_ranges.parse_all(["2001:db8::100-2001:db8::109", "192.0.2.100-192.0.2.119"])
    settings = vrrp.Settings(ranges=ranges, first_id=100)
    lb_service = service("a", "192.0.2.101")
    lb_service["status"]["loadBalancer"]["ingress"] += [{"ip": "2001:db8::101"}, {"ip": "2001:db9::7"}]
    announced = vrrp.build_announcements([lb_service], {}, settings)
    assert [(item.address, item.router_id) for item in announced] == [
        ("192.0.2.101", 101),
        ("2001:db8::101", 101),
    ]
    node = {
        "metadata": {"name": "n1"},
        "status": {
            "addresses": [{"type": "InternalIP", "address": text} for text in ("192.0.2.1", "fd00::1")]
        },
    }
    nodes = (*vrrp.candidate_nodes([node], ipv6=True), vrrp.Node("n2", "fd00::2"))
    network = ipaddress.IPv6Network("fd00::/64")
    (instance,) = vrrp.build_instances(announced[1:], nodes, "n1", network)
    link = vrrp.Link("fd00::1", "eth0", "eth0", network)
    text = vrrp.render_config([instance], own_name="n1", links=[link], folder="/run/x")
    for line in (
        "unicast_src_ip fd00::1",
        "unicast_ttl 255",
        "fd00::2 min_ttl 255",
        "2001:db8::101/128 dev eth0",
    ):
        assert line in text


def test_keepalived_config_has_peers_interface_and_track_files() -> None:
    instance = vrrp.Instance(
        address="192.0.2.100", router_id=100, priority=230, peers=("192.0.2.2", "192.0.2.3"), local=True
    )
    text = vrrp.render_config(
        [instance], own_name="n1", links=[vrrp.Link("192.0.2.1", "eth0", "eth1")], folder="/run/x"
    )
    for line in (
        "virtual_router_id 100",
        "priority 230",
        "unicast_src_ip 192.0.2.1",
        "check_unicast_src",
        "192.0.2.2 min_ttl 255",
        "interface eth0",
        "192.0.2.100/32 dev eth1",
        "track_interface {",
        'file "/run/x/local-100"',
        'file "/run/x/kube-proxy"',
    ):
        assert line in text
    assert text.count("{") == text.count("}")


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        (["--load-balancer-addresses=x"], "--load-balancer-addresses: 'x' is not a range"),
        (["--load-balancer-addresses=192.0.2.0/28,192.0.2.8"], "overlaps"),
        (
            ["--load-balancer-addresses=192.0.2.0/28", "--load-balancer-router-ids=1-15"],
            "1-15 is not enough for 16 addresses",
        ),
        (["--load-balancer-addresses=192.0.2.1", "--load-balancer-router-ids=0-15"], "between 1 and 255"),
        (["--load-balancer-addresses=192.0.2.1", "--load-balancer-router-ids=many"], "is not a range like"),
    ],
)
def test_invalid_announcer_flags_are_rejected(flags: list[str], problem: str) -> None:
    with pytest.raises(UsageError) as raised:
        program.announcer_settings(program.FLAG_SET.parse(flags))
    assert problem in str(raised.value)


def test_announcer_is_disabled_without_address_ranges() -> None:
    assert program.announcer_settings(program.FLAG_SET.parse([])) is None


def test_load_balancer_ip_is_announced_only_by_nodes_on_its_link() -> None:
    local_nodes, remote_nodes = NODES[:2], (vrrp.Node("f1", "198.51.100.1"), vrrp.Node("f2", "198.51.100.2"))
    local_net, remote_net = ipaddress.IPv4Network("192.0.2.0/24"), ipaddress.IPv4Network("198.51.100.0/24")
    assert list(vrrp.nodes_on_link("192.0.2.100", (*local_nodes, *remote_nodes), local_net)) == list(
        local_nodes
    )
    assert vrrp.nodes_on_link("192.0.2.100", (*local_nodes, *remote_nodes), remote_net) == ()
    # Of no node's network: a router sends it to the one link that there is, or nobody knows where it belongs.
    assert list(vrrp.nodes_on_link("203.0.113.1", local_nodes, local_net)) == list(local_nodes)
    assert vrrp.nodes_on_link("203.0.113.1", (*local_nodes, *remote_nodes), local_net) == ()
    assert vrrp.nodes_on_link("203.0.113.1", (*local_nodes, *remote_nodes), None) == (
        *local_nodes,
        *remote_nodes,
    )


LINKS = [
    {"ifname": "eth0", "addr_info": [{"local": "192.0.2.1", "prefixlen": 24}]},
    {"ifname": "eth1", "addr_info": [{"local": "198.51.100.1", "prefixlen": 24}]},
]


def test_vrrp_interface_is_node_ip_interface_or_configured_one() -> None:
    network = ipaddress.IPv4Network("192.0.2.0/24")
    assert keepalived.select_vrrp_link(LINKS, "192.0.2.1", "") == vrrp.Link(
        "192.0.2.1", "eth0", "eth0", network
    )
    assert keepalived.select_vrrp_link(LINKS, "192.0.2.1", "eth1") == vrrp.Link(
        "192.0.2.1", "eth0", "eth1", None
    )
    with pytest.raises(OSError, match="no interface has the node's address"):
        keepalived.select_vrrp_link(LINKS, "192.0.2.9", "")
    with pytest.raises(OSError, match="interface eth2 does not exist"):
        keepalived.select_vrrp_link(LINKS, "192.0.2.1", "eth2")


def test_keepalived_starts_the_guard_with_a_program_in_usr_bin(monkeypatch) -> None:
    monkeypatch.setattr("sys.executable", "/opt/a/bin/python3")
    command = "/usr/bin/env /opt/a/bin/python3"
    assert f'"{command} -IS' in vrrp.render_config([], own_name="a", links=[], folder="/run/a")
