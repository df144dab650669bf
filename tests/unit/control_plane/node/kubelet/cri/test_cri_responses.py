"""Converting the runtime's responses to the kubelet's representation."""

import pytest

from control_plane.node.kubelet.cri import replies
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.server import cadvisor


@pytest.mark.parametrize("ipv6_first", [False, True])
def test_pod_ips_are_ordered_by_node_ip_family(ipv6_first: bool) -> None:
    # containerd names the IPv4 one first, whatever the network gave it first.
    network = cri.PodSandboxNetworkStatus(ip="10.244.0.5", additional_ips=[cri.PodIP(ip="fd00::5")])
    ips = replies.sandbox_status(cri.PodSandboxStatus(network=network), ipv6_first=ipv6_first).ips
    assert ips == (("fd00::5", "10.244.0.5") if ipv6_first else ("10.244.0.5", "fd00::5"))


@pytest.mark.parametrize(("period", "reported"), [(20_000, 20_000), (0, 100_000)])
def test_cadvisor_reports_the_containers_cpu_period(period: int, reported: int) -> None:
    resources = cri.ContainerResources(linux=cri.LinuxContainerResources(cpu_period=period))
    status = replies.container_status(cri.ContainerStatus(resources=resources), "s", runtime="containerd")
    assert ("spec_cpu_period", {}, reported) in list(cadvisor._limit_samples(status))
