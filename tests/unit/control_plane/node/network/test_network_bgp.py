"""What a node advertises to its BGP peers, and the configuration that BIRD reads."""

from typing import Any

import pytest

from control_plane.api import address_ranges
from control_plane.lib.clock import RealClock
from control_plane.node.network import bgp, load_balancer_services, masquerade, vrrp

RANGES = address_ranges.parse_all(["192.0.2.100-192.0.2.109", "2001:db8::100-2001:db8::109"])
PEER = bgp.Peer(address="198.51.100.1", asn=64513)


def node(**metadata: Any) -> dict[str, Any]:
    return {
        "metadata": {"name": "n1", **metadata},
        "spec": {"podCIDRs": ["10.244.1.0/24", "fd00:10:244:1::/64"]},
        "status": {"addresses": [{"type": "InternalIP", "address": "198.51.100.11"}]},
    }


def service(*addresses: str, policy: str = "Cluster", **spec: Any) -> dict[str, Any]:
    return {
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {"type": "LoadBalancer", "externalTrafficPolicy": policy, **spec},
        "status": {"loadBalancer": {"ingress": [{"ip": address} for address in addresses]}},
    }


def slices(*, ready: bool, on: str = "n1") -> dict[str, list[dict[str, Any]]]:
    return {"default/web": [{"endpoints": [{"nodeName": on, "conditions": {"ready": ready}}]}]}


def settings(*announce: bgp.Announced, peer: bgp.Peer = PEER) -> bgp.Configuration:
    return bgp.Configuration(asn=64512, peers=(peer,), announce=announce)


@pytest.mark.parametrize(
    ("one", "pods", "at", "wanted"),
    [
        pytest.param(service("192.0.2.100", "2001:db8::100"), {}, node(), 2, id="both families"),
        pytest.param(service("192.0.2.200"), {}, node(), 0, id="an address of somebody else's"),
        pytest.param(service("192.0.2.100", type="ClusterIP"), {}, node(), 0, id="no load balancer any more"),
        pytest.param(service("192.0.2.100", policy="Local"), slices(ready=True), node(), 1, id="a pod here"),
        pytest.param(service("192.0.2.100", policy="Local"), slices(ready=False), node(), 0, id="not ready"),
        pytest.param(
            service("192.0.2.100", policy="Local"), slices(ready=True, on="n2"), node(), 0, id="elsewhere"
        ),
        pytest.param(service("192.0.2.100"), {}, node(labels={vrrp.EXCLUDED: ""}), 0, id="excluded node"),
    ],
)
def test_bgp_announces_only_load_balancer_ips_that_node_can_serve(
    one: dict[str, Any], pods: dict[str, Any], at: dict[str, Any], wanted: int
) -> None:
    assert len(bgp.load_balancer_ips([one], pods, RANGES, at)) == wanted


def test_bgp_announces_pod_and_service_routes_with_worse_med_without_kube_proxy() -> None:
    text = bgp.render_config(settings("pods", "load_balancers"), node(), ["192.0.2.100"], proxy_works=True)
    assert bgp.announced_prefixes(text) == ["10.244.1.0/24", "192.0.2.100/32", "fd00:10:244:1::/64"]
    assert "bgp_med" not in text and "router id 198.51.100.11;" in text
    text = bgp.render_config(settings("load_balancers"), node(), ["192.0.2.100"], proxy_works=False)
    assert "route 192.0.2.100/32 unreachable { bgp_med = 100; };" in text
    assert bgp.announced_prefixes(text) == ["192.0.2.100/32"]


@pytest.mark.parametrize("password", ['a"; }', "a\n", "ä", "a" * 81])
def test_unsafe_bgp_password_is_rejected(password: str) -> None:
    data = bgp.msgspec.json.encode(settings("pods", peer=bgp.Peer("192.0.2.1", 64513, 179, password)))
    with pytest.raises(ValueError, match="password"):
        bgp.decode(data)


def test_node_without_ipv4_address_gets_unique_bgp_router_id() -> None:
    ids = {bgp.router_id({"metadata": {"name": name}}) for name in ("a", "b")}
    assert len(ids) == 2 and all(text.count(".") == 3 for text in ids)


def test_traffic_to_unused_load_balancer_ips_is_rejected() -> None:
    text = masquerade.render_ruleset(["10.244.1.0/24"], ["10.244.0.0/16"], RANGES)
    assert "ip daddr 192.0.2.100-192.0.2.109 reject" in text
    assert "ip6 daddr 2001:db8::100-2001:db8::109 reject" in text
    assert "reject" not in masquerade.render_ruleset(["10.244.1.0/24"], ["10.244.0.0/16"])


def test_brief_kube_proxy_outage_does_not_change_proxy_health() -> None:
    changes: list[bool | None] = []
    proxy = load_balancer_services.ProxyHealth(
        ("", 0), RealClock(), lambda: changes.append(proxy.is_healthy), patience=3
    )
    for is_healthy in (True, False, False, True, False, False, False, True):
        proxy.record_check_result(is_healthy)
    assert changes == [True, False, True]
