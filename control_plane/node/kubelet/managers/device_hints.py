"""Computes topology hints for device plugin resources.

Source: kubernetes pkg/kubelet/cm/devicemanager/topology_hints.go.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from control_plane.api import v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.devices.manager import DeviceManager, nodes_mask
from control_plane.node.kubelet.managers.cpu_manager import pod_total
from control_plane.node.kubelet.managers.topology import masks
from control_plane.node.kubelet.managers.topology_hints import Hint, Hints


def pod_device_requests(devices: DeviceManager, pod: v1.Pod) -> dict[str, int]:
    """Returns the pod's peak demand for each device resource, including that of sidecars."""
    names = {name for container in pod_util.all_containers(pod) for name in devices.wanted(container)}

    def total(name: str) -> int:
        return pod_total(pod, lambda container: devices.wanted(container).get(name, 0))

    return {name: total(name) for name in sorted(names)}


def of(
    devices: DeviceManager,
    counts: Mapping[str, int],
    reusable: Mapping[str, Collection[str]],
    nodes: Collection[int],
) -> Hints:
    """Returns the hints by resource. ``reusable`` holds the devices of the pod's init containers."""
    found: dict[str, list[Hint] | None] = {}
    for name, count in counts.items():
        near = {device: nodes_mask(one) for device, one in devices.all_devices()[name].items()}
        if not any(near.values()):
            found[name] = None
            continue
        own = [near.get(device, 0) for device in reusable.get(name, ())]
        free = [near[device] for device in devices.free(name)]
        found[name] = _hints(count, list(near.values()), own, free, nodes)
    return found


def _hints(
    count: int, every: Collection[int], own: Collection[int], free: Collection[int], nodes: Collection[int]
) -> list[Hint]:
    """Computes one resource's hints. Each device is given as its NUMA node mask."""
    if len(own) + len(free) < count:
        return []
    least, found = len(nodes), []
    for mask in masks(nodes):
        if sum(bool(one & mask) for one in every) >= count:
            least = min(least, mask.bit_count())
        if any(one and not one & mask for one in own):
            continue
        if sum(bool(one & mask) for one in (*own, *free)) >= count:
            found.append(mask)
    return [Hint(mask, mask.bit_count() == least) for mask in found]
