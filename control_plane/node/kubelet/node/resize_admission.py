"""Decides whether an in-place resize is accepted, deferred or infeasible.

Source: kubernetes pkg/kubelet/allocation/handlers.go.
"""

from collections.abc import Mapping, Sequence

from control_plane.api import v1
from control_plane.node.kubelet import pod_util, resource_conversion, swap
from control_plane.node.kubelet.node.admission import Rejection, check_resources


def check_resize(
    pod: v1.Pod, other_pods: Sequence[v1.Pod], allocatable: Mapping[str, str], problem: str = ""
) -> Rejection | None:
    """Returns why a resize is deferred or infeasible, or None. A ``problem`` makes it infeasible.

    A request above the node's capacity is only deferred, because the capacity can change.
    """
    if problem:
        return "Infeasible", problem
    rejection = check_resources(pod, other_pods, allocatable)
    return ("Deferred", rejection[1]) if rejection is not None else None


def swap_resize_problem(pod: v1.Pod, allocated: v1.Pod) -> str:
    """Objects to changing the memory request of a container that swaps, unless it restarts for that."""
    for container in (*pod_util.containers(pod), *pod_util.init_containers(pod)):
        old_container = pod_util.find_container(allocated, container["name"]) or container
        requests = {
            resource_conversion.container_requests(spec).get("memory") for spec in (old_container, container)
        }
        needs_restart = any(
            rule["resourceName"] == "memory" and rule["restartPolicy"] == "RestartContainer"
            for rule in old_container.get("resizePolicy") or ()
        )
        uses_swap = swap.is_eligible_for_swap(pod, container) or swap.is_eligible_for_swap(
            allocated, old_container
        )
        if len(requests) > 1 and uses_swap and not needs_restart:
            return "In-place resize of containers with swap is not supported."
    return ""
