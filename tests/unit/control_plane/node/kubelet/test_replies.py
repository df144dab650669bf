"""What the runtime answers, in the kubelet's words."""

from __future__ import annotations

import pytest

from control_plane.node.kubelet.cri import replies
from control_plane.node.kubelet.cri.proto import api_pb2 as cri


@pytest.mark.parametrize("ipv6_first", [False, True])
def test_a_pods_addresses_are_in_the_order_of_its_nodes(ipv6_first: bool) -> None:
    # containerd names the IPv4 one first, whatever the network gave it first.
    told = cri.PodSandboxNetworkStatus(ip="10.244.0.5", additional_ips=[cri.PodIP(ip="fd00::5")])
    found = replies.sandbox_status(cri.PodSandboxStatus(network=told), ipv6_first=ipv6_first).ips
    assert found == (("fd00::5", "10.244.0.5") if ipv6_first else ("10.244.0.5", "fd00::5"))
