"""Predicts which running pods a starting kubelet would stop. No I/O.

Upstream's kubelet admits all pods of its node again when it starts, oldest first. KubeForge's keeps running
pods and their containers, because our container hash is upstream's. Only static pods restart in an adoption,
because their UIDs change.
"""

import re
from collections import Counter
from collections.abc import Sequence
from fractions import Fraction
from typing import Final, cast

from control_plane.api import meta, quantity, v1, validation_names
from control_plane.dev.rehearsal.findings import Findings, object_display_name
from control_plane.lib import rehearsal_protocol as protocol
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.node import admission, preemption

_CONTROL_PLANE_POD_NAME: Final = re.compile(r"(etcd|kube-(apiserver|controller-manager|scheduler))-")


def check(node: v1.Node, pods: Sequence[v1.Pod], request: protocol.Request, findings: Findings) -> None:
    """Reports the pods of one node that its kubelet would reject, preempt or restart."""
    if meta.name_of(node) in request.nodes_keeping_pods:
        return
    pods = sorted(
        (pod for pod in pods if _is_running(pod) and not (request.adoption and _is_control_plane(pod))),
        key=lambda pod: meta.metadata(pod).get("creationTimestamp") or "",
    )
    # Device plugins decide about extended resources.
    allocatable = {
        name: amount
        for name, amount in ((node.get("status") or {}).get("allocatable") or {}).items()
        if not validation_names.is_extended_resource(name)
    }
    is_overcommitted = not _all_pods_fit(pods, allocatable)
    sysctls = request.unsafe_sysctls.get(meta.name_of(node), ())
    admitted_pods: list[v1.Pod] = []
    for pod in pods:
        if pod_util.is_mirror(pod):
            if request.adoption:
                findings.add("change", "static pods restart once", _pod_display_name(pod))
            admitted_pods.append(pod)
            continue
        # Comparing each pod with all others is slow, and matters only for capacity and host ports.
        other_pods = admitted_pods if is_overcommitted or _has_host_port(pod) else ()
        if rejection := admission.check(pod, node, other_pods, allocatable, {}, sysctls):
            findings.add(
                "destructive", f"would be stopped by the kubelet ({rejection[0]})", _pod_display_name(pod)
            )
            continue
        if is_overcommitted and pod_util.is_critical(pod):
            for victim in _preemption_victims(pod, admitted_pods, allocatable):
                findings.add("destructive", "would be preempted by the kubelet", _pod_display_name(victim))
                admitted_pods.remove(victim)
        admitted_pods.append(pod)


def _preemption_victims(
    pod: v1.Pod, other_pods: Sequence[v1.Pod], allocatable: dict[str, str]
) -> list[v1.Pod]:
    try:
        return preemption.select_victims(
            pod, other_pods, preemption.resource_shortfall(pod, other_pods, allocatable)
        )
    except preemption.NoVictims:
        return []


def _pod_display_name(pod: v1.Pod) -> str:
    return object_display_name(cast(meta.Object, pod))


def _is_running(pod: v1.Pod) -> bool:
    """Whether the previous kubelet has admitted the pod, and it is neither finished nor being deleted."""
    status = pod.get("status") or {}
    has_started = status.get("phase") == "Running" or bool(status.get("startTime"))
    return has_started and not pod_util.is_terminal(pod) and not meta.is_deleting(pod)


def _is_control_plane(pod: v1.Pod) -> bool:
    return pod_util.is_mirror(pod) and bool(_CONTROL_PLANE_POD_NAME.match(meta.name_of(pod)))


def _has_host_port(pod: v1.Pod) -> bool:
    containers = pod_util.long_running_containers(pod)
    return any(port.get("hostPort") for container in containers for port in container.get("ports") or ())


def _all_pods_fit(pods: Sequence[v1.Pod], allocatable: dict[str, str]) -> bool:
    requested_totals: Counter[str] = Counter(pods=len(pods))
    for pod in pods:
        requested_totals.update(cast(dict[str, int], admission.held_requests(pod)))
    return all(
        Fraction(requested_totals[name]) <= quantity.parse(amount) for name, amount in allocatable.items()
    )
