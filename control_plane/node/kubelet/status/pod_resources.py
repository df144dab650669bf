"""A pod's own ``status.allocatedResources`` and ``status.resources``. Pure.

Source: KEP-5419, kubernetes pkg/kubelet/kubelet_pods.go (convertToAPIPodLevelResourcesStatus).
"""

from __future__ import annotations

from collections.abc import Mapping

from control_plane.api import meta, quantity
from control_plane.node.kubelet import pod_util, resources


def of(pod: meta.Object, before: meta.Object | None, *, running: bool) -> meta.Object:
    """``pod`` has the resources allocated to it; ``before`` those it still has while a resize is applied."""
    allocated = _rendered(pod, resources.pod_requests(pod))
    present = before if running and before is not None else pod
    requests = allocated if present is pod else _rendered(present, resources.pod_requests(present))
    limits = _rendered(present, resources.pod_limits(present))
    if running:
        # What the pod's cgroup enforces.
        own = (pod_util.spec_of(present).get("resources") or {}).get("requests") or {}
        requests = {name: text for name, text in requests.items() if name in ("cpu", "memory", *own)}
        limits = {name: text for name, text in limits.items() if _is_enforced(present, name)}
    enacted = {side: amounts for side, amounts in (("limits", limits), ("requests", requests)) if amounts}
    return {key: value for key, value in (("allocatedResources", allocated), ("resources", enacted)) if value}


def _is_enforced(pod: meta.Object, name: str) -> bool:
    if name in resources.shared_limits(pod):
        return True
    everyone = (*pod_util.containers(pod), *pod_util.init_containers(pod))
    return name in ("cpu", "memory") and all(name in resources.container_limits(one) for one in everyone)


def _rendered(pod: meta.Object, amounts: resources.Amounts) -> dict[str, str]:
    """Each sum is written in the format of the first quantity that the pod gives for that resource."""
    if not amounts:
        return {}
    spec = pod_util.spec_of(pod)
    given: list[Mapping[str, str]] = [
        (holder.get("resources") or {}).get(side) or {}
        for holder in (spec, *pod_util.containers(pod), *pod_util.init_containers(pod))
        for side in ("requests", "limits")
    ]
    given.append(spec.get("overhead") or {})
    return {
        name: quantity.render(amount, quantity.format_of(next(one[name] for one in given if name in one)))
        for name, amount in amounts.items()
    }
