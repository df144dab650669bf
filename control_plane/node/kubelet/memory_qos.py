"""Memory QoS: computes cgroup v2 memory protection and throttling limits.

Source: KEP-2570, kubernetes pkg/kubelet/kuberuntime/kuberuntime_container_linux.go,
pkg/kubelet/cm/{helpers_linux,qos_container_manager_linux}.go.
"""

import mmap
from collections.abc import Iterable
from fractions import Fraction
from typing import NamedTuple

from control_plane.api import v1
from control_plane.node.kubelet import pod_util, resource_conversion


class Protection(NamedTuple):
    """Protected bytes: ``least`` (memory.min) is never reclaimed, and ``low`` only as a last resort."""

    least: int
    low: int


def _memory_request(container: v1.Container) -> int:
    return resource_conversion.ceil_value(
        resource_conversion.container_requests(container).get("memory", Fraction(0))
    )


def container_cgroup_settings(
    pod: v1.Pod, container: v1.Container, *, factor: float | None, tiered: bool, allocatable: int
) -> dict[str, str]:
    """Returns a container's cgroup settings.

    ``factor`` places the throttling limit between request and limit, and None disables it. The node's
    ``allocatable`` memory replaces a missing limit.
    """
    request = _memory_request(container)
    limit = resource_conversion.ceil_value(
        resource_conversion.container_limits(container).get("memory", Fraction(0))
    )
    is_guaranteed = pod_util.qos_class(pod) == "Guaranteed"
    settings = {
        "memory.min": str(request if tiered and is_guaranteed else 0),
        "memory.low": str(request if tiered and not is_guaranteed else 0),
    }
    if not limit and "memory" in resource_conversion.pod_level_limits(pod):
        # The pod's cgroup throttles the container.
        return settings
    if factor is not None and (request != limit or not request):
        memory_high = _throttling_limit(request, limit or allocatable, factor)
        if memory_high > request:
            settings["memory.high"] = str(memory_high)
    return settings


def _throttling_limit(request: int, limit: int, factor: float) -> int:
    amount = int(request + (limit - request) * factor)
    return amount - amount % mmap.PAGESIZE  # Some aarch64 kernels have pages of 16 or 64 KiB.


def _pod_memory_request(pod: v1.Pod) -> int:
    return resource_conversion.ceil_value(resource_conversion.pod_requests(pod).get("memory", Fraction(0)))


def pod_memory_high(pod: v1.Pod, factor: float | None) -> int:
    """Returns the throttling limit of a pod that has a pod-level memory limit, or ``UNLIMITED``."""
    request = _pod_memory_request(pod)
    limit = resource_conversion.ceil_value(resource_conversion.pod_limits(pod).get("memory", Fraction(0)))
    memory_high = 0 if factor is None else _throttling_limit(request, limit, factor)
    return memory_high if memory_high > request else resource_conversion.UNLIMITED


def pod_memory_protection(pod: v1.Pod) -> Protection:
    request = _pod_memory_request(pod)
    return Protection(request, 0) if pod_util.qos_class(pod) == "Guaranteed" else Protection(0, request)


def total_memory_protection(pods: Iterable[v1.Pod]) -> Protection:
    """Sums the pods' protection for their parent cgroups, which cap the protection of their children."""
    protections = [pod_memory_protection(pod) for pod in pods]
    return Protection(sum(item.least for item in protections), sum(item.low for item in protections))
