"""Computes the pod-level ``status.allocatedResources`` and ``status.resources``.

Source: KEP-5419, kubernetes pkg/kubelet/kubelet_pods.go (convertToAPIPodLevelResourcesStatus).
"""

from __future__ import annotations

from collections.abc import Mapping

from control_plane.api import quantity, v1
from control_plane.node.kubelet import pod_util, resource_conversion


def of(pod: v1.Pod, before: v1.Pod | None, *, running: bool) -> v1.PodStatus:
    """Returns both fields. ``pod`` has the allocated resources, and ``before`` the actuated ones in
    a resize.
    """
    allocated = _rendered(pod, resource_conversion.pod_requests(pod))
    present = before if running and before is not None else pod
    requests = allocated if present is pod else _rendered(present, resource_conversion.pod_requests(present))
    limits = _rendered(present, resource_conversion.pod_limits(present))
    if running:
        # What the pod's cgroup enforces.
        own = (pod_util.spec_of(present).get("resources") or {}).get("requests") or {}
        requests = {name: text for name, text in requests.items() if name in ("cpu", "memory", *own)}
        limits = {name: text for name, text in limits.items() if _is_enforced(present, name)}
    status: v1.PodStatus = {"allocatedResources": allocated} if allocated else {}
    if limits:
        status["resources"] = {"limits": limits}
    if requests:
        status.setdefault("resources", {})["requests"] = requests
    return status


def _is_enforced(pod: v1.Pod, name: str) -> bool:
    if name in resource_conversion.pod_level_limits(pod):
        return True
    everyone = (*pod_util.containers(pod), *pod_util.init_containers(pod))
    return name in ("cpu", "memory") and all(
        name in resource_conversion.container_limits(one) for one in everyone
    )


def _rendered(pod: v1.Pod, amounts: resource_conversion.Amounts) -> dict[str, str]:
    """Each sum is written in the format of the first quantity that the pod gives for that resource."""
    if not amounts:
        return {}
    spec = pod_util.spec_of(pod)
    containers = (*pod_util.containers(pod), *pod_util.init_containers(pod))
    given: list[Mapping[str, str]] = [
        side or {}
        for own in (spec.get("resources"), *(one.get("resources") for one in containers))
        if own
        for side in (own.get("requests"), own.get("limits"))
    ]
    given.append(spec.get("overhead") or {})
    return {
        name: quantity.render(amount, quantity.format_of(next(one[name] for one in given if name in one)))
        for name, amount in amounts.items()
    }
