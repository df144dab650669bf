"""Which UDP flows are stale."""

import pytest

from control_plane.node.kube_proxy import stale_udp_flows
from control_plane.node.kube_proxy.services import Backends, Endpoint, ServicePort

DNS = ServicePort(
    namespace="ns",
    name="dns",
    port_name="",
    protocol="udp",
    cluster_ip="10.96.0.10",
    port=53,
    node_port=30053,
    external_ips=("192.0.2.1",),
)
#: Client, where it sent to, who answers.
_FLOWS = (
    ("10.244.1.9", "10.96.0.10", 53, "10.244.1.2", 5353),
    ("10.244.1.9", "10.96.0.10", 53, "10.244.1.3", 5353),
    ("10.244.1.9", "10.96.0.10", 53, "10.96.0.10", 53),
    ("10.0.0.7", "10.0.0.1", 30053, "10.244.1.2", 53),
    ("10.0.0.7", "10.0.0.1", 53, "10.0.0.1", 53),
)
LISTING = b"".join(
    f"udp      17 29 src={client} dst={destination} sport=400 dport={port} [UNREPLIED] "
    f"src={server} dst={client} sport={number} dport=400 mark=0 use=1\n".encode()
    for client, destination, port, server, number in _FLOWS
)
TO_SERVICE, TO_NODE = ("10.96.0.10", 53), ("10.0.0.1", 30053)


def backends(*endpoints: Endpoint) -> Backends:
    return Backends((), (), bool(endpoints), endpoints)


@pytest.mark.parametrize(
    ("known", "expected"),
    [
        pytest.param(
            [Endpoint("10.244.1.2", 5353), Endpoint("10.244.1.3", 5353)],
            [(TO_NODE, ("10.244.1.2", 53)), (TO_SERVICE, ("10.96.0.10", 53))],
            id="another target port, and a flow from before the Service",
        ),
        pytest.param(
            [
                Endpoint("10.244.1.2", 5353, ready=False, terminating=True),
                Endpoint("10.244.1.2", 53, ready=False, terminating=True),
                Endpoint("10.244.1.3", 5353, ready=False, serving=False),
            ],
            [(TO_SERVICE, ("10.244.1.3", 5353)), (TO_SERVICE, ("10.96.0.10", 53))],
            id="who terminates may still serve",
        ),
        pytest.param(
            [],
            [
                (TO_NODE, ("10.244.1.2", 53)),
                (TO_SERVICE, ("10.244.1.2", 5353)),
                (TO_SERVICE, ("10.244.1.3", 5353)),
                (TO_SERVICE, ("10.96.0.10", 53)),
            ],
            id="nobody serves",
        ),
    ],
)
def test_udp_flows_to_non_serving_endpoints_are_stale(
    known: list[Endpoint], expected: list[tuple[stale_udp_flows.Peer, stale_udp_flows.Peer]]
) -> None:
    desired = stale_udp_flows.udp_frontends([(DNS, backends(*known))], ["10.0.0.1"])
    assert stale_udp_flows.find_stale_flows(LISTING, desired) == expected


def test_only_udp_services_have_conntrack_flows_to_clear() -> None:
    assert stale_udp_flows.udp_frontends([(DNS, backends())], ["10.0.0.1"]).keys() == {
        TO_SERVICE,
        TO_NODE,
        ("192.0.2.1", 53),
    }
    tcp = ServicePort(namespace="", name="", port_name="", protocol="tcp", cluster_ip="10.96.0.1", port=80)
    assert stale_udp_flows.udp_frontends([(tcp, backends())], []) == {}
