"""Computes a container's ``oom_score_adj`` from its QoS class and memory request.

Source: kubernetes pkg/kubelet/qos/policy.go.
"""

from fractions import Fraction
from typing import Final

from control_plane.api import v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.resource_conversion import (
    ceil_value,
    container_requests,
    parse_quantities,
    pod_requests,
)

GUARANTEED_OOM: Final = -997
BEST_EFFORT_OOM: Final = 1000


def oom_score_adj(pod: v1.Pod, container: v1.Container, memory_capacity: int) -> int:
    """Returns a container's OOM score adjustment.

    BestEffort pods are killed first, and Guaranteed and node-critical pods last. A sidecar is never killed
    before all main containers.

    Source: kubernetes pkg/kubelet/qos/{policy,helpers}.go.
    """
    qos, priority_class = pod_util.qos_class(pod), pod_util.spec_of(pod).get("priorityClassName")
    if qos == "Guaranteed" or (pod_util.is_critical(pod) and priority_class == "system-node-critical"):
        return GUARANTEED_OOM
    if qos == "BestEffort":
        return BEST_EFFORT_OOM
    request = _memory_request(container)
    if pod_util.is_sidecar(container) and container in pod_util.init_containers(pod):
        request = max(request, min(map(_memory_request, pod_util.containers(pod))))
    score = 1000 - 1000 * (request + _unrequested_pod_memory_share(pod, container)) // max(memory_capacity, 1)
    return max(1000 + GUARANTEED_OOM, min(score, BEST_EFFORT_OOM - 1))


def _memory_request(container: v1.Container) -> int:
    return ceil_value(container_requests(container).get("memory", Fraction(0)))


def _unrequested_pod_memory_share(pod: v1.Pod, container: v1.Container) -> int:
    """Returns the container's share of the pod-level memory request that no container requests."""
    spec, inits = pod_util.spec_of(pod), pod_util.init_containers(pod)
    pod_request = parse_quantities((spec.get("resources") or {}).get("requests")).get("memory")
    if not pod_request:
        return 0
    containers_only: v1.PodSpec = {**spec, "resources": {}, "overhead": {}}
    remaining_bytes = pod_request - pod_requests({"spec": containers_only}).get("memory", Fraction(0))
    container_count = len(pod_util.long_running_containers(pod))
    if container in inits and not pod_util.is_sidecar(container):
        container_count = 1 + sum(map(pod_util.is_sidecar, inits[: inits.index(container)]))
    return max(0, ceil_value(remaining_bytes) // container_count)
