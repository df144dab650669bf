"""Device hints consider only the NUMA nodes that have such devices."""

from control_plane.node.kubelet.managers import device_hints
from control_plane.node.kubelet.managers.topology_hints import Hint


def test_numa_nodes_without_devices_add_no_hints():
    """Some machines show each GPU's memory as NUMA nodes, 36 in all."""
    devices = [0b01, 0b01, 0b10, 0]
    hints = device_hints._resource_hints(2, devices, [], devices, range(12))
    assert hints == [Hint(0b01, True), Hint(0b11, False)]
    assert device_hints._resource_hints(2, devices, [], devices, range(36)) == hints
