"""Memory QoS: computes cgroup v2 memory protection and throttling limits.

Source: KEP-2570, kubernetes pkg/kubelet/kuberuntime/kuberuntime_container_linux.go,
pkg/kubelet/cm/{helpers_linux,qos_container_manager_linux}.go.
"""

from __future__ import annotations

from collections.abc import Iterable
from fractions import Fraction
from typing import Final, NamedTuple

from control_plane.api import v1
from control_plane.node.kubelet import pod_util, resource_conversion

_PAGE: Final = 4096


class Protection(NamedTuple):
    """Protected bytes: ``least`` (memory.min) is never reclaimed, and ``low`` only as a last resort."""

    least: int
    low: int


def _request(container: v1.Container) -> int:
    return resource_conversion.whole(
        resource_conversion.container_requests(container).get("memory", Fraction(0))
    )


def of_container(
    pod: v1.Pod, container: v1.Container, *, factor: float | None, tiered: bool, allocatable: int
) -> dict[str, str]:
    """Returns a container's cgroup settings.

    ``factor`` places the throttling limit between request and limit, and None disables it. The node's
    ``allocatable`` memory replaces a missing limit.
    """
    request = _request(container)
    limit = resource_conversion.whole(
        resource_conversion.container_limits(container).get("memory", Fraction(0))
    )
    guaranteed = pod_util.qos_class(pod) == "Guaranteed"
    found = {
        "memory.min": str(request if tiered and guaranteed else 0),
        "memory.low": str(request if tiered and not guaranteed else 0),
    }
    if not limit and "memory" in resource_conversion.pod_level_limits(pod):
        # The pod's cgroup throttles the container.
        return found
    if factor is not None and (request != limit or not request):
        high = int(request + ((limit or allocatable) - request) * factor) // _PAGE * _PAGE
        if high > request:
            found["memory.high"] = str(high)
    return found


def of_pod(pod: v1.Pod) -> Protection:
    request = resource_conversion.whole(resource_conversion.pod_requests(pod).get("memory", Fraction(0)))
    return Protection(request, 0) if pod_util.qos_class(pod) == "Guaranteed" else Protection(0, request)


def of_all(pods: Iterable[v1.Pod]) -> Protection:
    """Sums the pods' protection for their parent cgroups, which cap the protection of their children."""
    found = [of_pod(pod) for pod in pods]
    return Protection(sum(one.least for one in found), sum(one.low for one in found))
