"""Decides the size of a memory-backed volume.

Source: kubernetes pkg/volume/emptydir/empty_dir.go (calculateEmptyDirMemorySize).
"""

from control_plane.api import quantity, v1
from control_plane.node.kubelet import resource_conversion


def size_in_bytes(pod: v1.Pod, allocatable: int, size_limit: str | None = None) -> int:
    """Returns the smallest of the node's allocatable memory, the pod's limit and ``size_limit``, in bytes."""
    pod_limit = resource_conversion.pod_cgroup_limits(pod, enforce_cpu=False).memory
    return min(allocatable, pod_limit or allocatable, quantity.value(size_limit or "0") or allocatable)
