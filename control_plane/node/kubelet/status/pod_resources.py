"""Computes the pod-level ``status.allocatedResources`` and ``status.resources``.

Source: KEP-5419, kubernetes pkg/kubelet/kubelet_pods.go (convertToAPIPodLevelResourcesStatus).
"""

import itertools
from collections.abc import Mapping

from control_plane.api import quantity, v1
from control_plane.node.kubelet import pod_util, resource_conversion


def pod_resource_status(pod: v1.Pod, before: v1.Pod | None, *, running: bool) -> v1.PodStatus:
    """Returns both fields. ``pod`` has the allocated resources, and ``before`` the actuated ones in
    a resize.
    """
    allocated_resources = _format_amounts(pod, resource_conversion.pod_requests(pod))
    effective_pod = before if running and before is not None else pod
    requests = (
        allocated_resources
        if effective_pod is pod
        else _format_amounts(effective_pod, resource_conversion.pod_requests(effective_pod))
    )
    limits = _format_amounts(effective_pod, resource_conversion.pod_limits(effective_pod))
    if running:
        # What the pod's cgroup enforces.
        pod_level = (pod_util.spec_of(effective_pod).get("resources") or {}).get("requests") or {}
        enforced_names = {"cpu", "memory", *pod_level}
        requests = {name: text for name, text in requests.items() if name in enforced_names}
        pod_level_limits = resource_conversion.pod_level_limits(effective_pod)
        limits = {
            name: text
            for name, text in limits.items()
            if name in pod_level_limits or _do_all_containers_limit(effective_pod, name)
        }
    status: v1.PodStatus = {"allocatedResources": allocated_resources} if allocated_resources else {}
    if limits:
        status["resources"] = {"limits": limits}
    if requests:
        status.setdefault("resources", {})["requests"] = requests
    return status


def _do_all_containers_limit(pod: v1.Pod, name: str) -> bool:
    all_containers = itertools.chain(pod_util.containers(pod), pod_util.init_containers(pod))
    return name in ("cpu", "memory") and all(
        name in resource_conversion.container_limits(container) for container in all_containers
    )


def _format_amounts(pod: v1.Pod, amounts: resource_conversion.Amounts) -> dict[str, str]:
    """Each sum is written in the format of the first quantity that the pod gives for that resource."""
    if not amounts:
        return {}
    spec = pod_util.spec_of(pod)
    containers = (*pod_util.containers(pod), *pod_util.init_containers(pod))
    declared_sections: list[Mapping[str, str]] = [
        section or {}
        for resources in (spec.get("resources"), *(container.get("resources") for container in containers))
        if resources
        for section in (resources.get("requests"), resources.get("limits"))
    ]
    declared_sections.append(spec.get("overhead") or {})
    first_texts = {name: text for section in reversed(declared_sections) for name, text in section.items()}
    return {
        name: quantity.render(amount, quantity.format_of(first_texts[name]))
        for name, amount in amounts.items()
    }
