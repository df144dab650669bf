"""Computes topology hints for device plugin resources.

Source: kubernetes pkg/kubelet/cm/devicemanager/topology_hints.go.
"""

from collections.abc import Collection, Mapping

from control_plane.api import v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.devices.manager import DeviceManager, numa_node_mask
from control_plane.node.kubelet.managers.cpu_manager import pod_peak_demand
from control_plane.node.kubelet.managers.topology import iter_numa_masks
from control_plane.node.kubelet.managers.topology_hints import Hint, Hints


def pod_device_requests(devices: DeviceManager, pod: v1.Pod) -> dict[str, int]:
    """Returns the pod's peak demand for each device resource, including that of sidecars."""
    names = {name for container in pod_util.all_containers(pod) for name in devices.wanted(container)}

    def peak_demand(name: str) -> int:
        return pod_peak_demand(pod, lambda container: devices.wanted(container).get(name, 0))

    return {name: peak_demand(name) for name in sorted(names)}


def device_topology_hints(
    devices: DeviceManager,
    counts: Mapping[str, int],
    reusable: Mapping[str, Collection[str]],
    nodes: Collection[int],
) -> Hints:
    """Returns the hints by resource. ``reusable`` holds the devices of the pod's init containers."""
    by_resource: dict[str, list[Hint] | None] = {}
    for name, count in counts.items():
        device_masks = {device: numa_node_mask(info) for device, info in devices.all_devices()[name].items()}
        if not any(device_masks.values()):
            by_resource[name] = None
            continue
        reused_masks = [device_masks.get(device, 0) for device in reusable.get(name, ())]
        free_masks = [device_masks[device] for device in devices.available_devices(name)]
        by_resource[name] = _resource_hints(
            count, list(device_masks.values()), reused_masks, free_masks, nodes
        )
    return by_resource


def _resource_hints(
    count: int,
    all_masks: Collection[int],
    reused_masks: Collection[int],
    free_masks: Collection[int],
    nodes: Collection[int],
) -> list[Hint]:
    """Computes one resource's hints. Each device is given as its NUMA node mask."""
    if len(reused_masks) + len(free_masks) < count:
        return []
    # The number of masks doubles with each node, and one without such devices adds nothing.
    nodes = [node for node in nodes if any(device >> node & 1 for device in all_masks)]
    min_nodes, candidates = len(nodes), []
    for mask in iter_numa_masks(nodes):
        if sum(bool(device & mask) for device in all_masks) >= count:
            min_nodes = min(min_nodes, mask.bit_count())
        if any(device and not device & mask for device in reused_masks):
            continue
        if sum(bool(device & mask) for device in (*reused_masks, *free_masks)) >= count:
            candidates.append(mask)
    return [Hint(mask, mask.bit_count() == min_nodes) for mask in candidates]
