"""Decides whether a pod may be evicted for a scale-down.

Source: k8s.io/autoscaler/cluster-autoscaler/simulator/drainability/rules, in their order.
"""

from control_plane.api import v1
from control_plane.api.meta import annotations_of, controller_of, name_of, namespace_of
from control_plane.services.cluster_autoscaler.messages import Options
from control_plane.services.cluster_autoscaler.simulation import is_pod_terminated

SAFE_TO_EVICT_ANNOTATION = "cluster-autoscaler.kubernetes.io/safe-to-evict"
SAFE_VOLUMES_ANNOTATION = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
_MIRROR = "kubernetes.io/config.mirror"
_REPLICATED = ("ReplicationController", "Job", "ReplicaSet", "StatefulSet")


def needs_no_rescheduling(pod: v1.Pod, options: Options) -> bool:
    """Whether the pod needs no new node: it is a mirror or DaemonSet pod, finished, or expendable."""
    owner = controller_of(pod)
    return (
        _MIRROR in annotations_of(pod)
        or is_pod_terminated(pod)
        or (owner is not None and owner["kind"] == "DaemonSet")
        or int(pod["spec"].get("priority") or 0) < options.expendable_pods_priority_cutoff
    )


def blocking_reason(pod: v1.Pod, options: Options, *, has_budget: bool) -> str:
    """Returns why the pod blocks its node's removal, or an empty string."""
    name = f"{namespace_of(pod)}/{name_of(pod)}"
    safe_to_evict = annotations_of(pod).get(SAFE_TO_EVICT_ANNOTATION)
    if safe_to_evict == "true":
        return ""
    owner = controller_of(pod)
    if owner is None or owner["kind"] not in _REPLICATED:
        return f"{name} is not replicated"
    if options.skip_nodes_with_system_pods and namespace_of(pod) == "kube-system" and not has_budget:
        return f"{name} is a kube-system pod without a PodDisruptionBudget"
    if safe_to_evict == "false":
        return f"{name} has the annotation {SAFE_TO_EVICT_ANNOTATION}: false"
    if pod["spec"].get("resourceClaims"):  # The simulation allocates none, so it cannot tell where they fit.
        return f"{name} has devices from a ResourceClaim"
    if options.skip_nodes_with_local_storage and (volume := _blocking_local_volume(pod)):
        return f"{name} has local storage: {volume}"
    return ""


def _blocking_local_volume(pod: v1.Pod) -> str:
    """The first volume whose data would be lost and that the pod does not name as safe."""
    safe_volumes = {name.strip() for name in annotations_of(pod).get(SAFE_VOLUMES_ANNOTATION, "").split(",")}
    for volume in pod["spec"].get("volumes") or ():
        is_local = "hostPath" in volume or (
            "emptyDir" in volume and (volume["emptyDir"] or {}).get("medium") != "Memory"
        )
        if is_local and volume["name"] not in safe_volumes:
            return str(volume["name"])
    return ""
