"""Decides which nodes run a DaemonSet's pods, and which pods to delete or replace.

Source: k8s.io/kubernetes/pkg/controller/daemon (daemon_controller.go, update.go, util/daemonset_util.go).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from datetime import datetime

import msgspec

from control_plane.api import node_affinity, v1
from control_plane.api.meta import annotations_of, is_deleting, labels_of, metadata, name_of
from control_plane.api.tolerations import tolerations_tolerate_taint
from control_plane.controller_manager.empty_fields import omit_empty
from control_plane.controller_manager.node.lifecycle import taints_of
from control_plane.controller_manager.pods import (
    is_pod_available,
    is_pod_ready,
    is_pod_terminated,
    phase_of,
)
from control_plane.controller_manager.workload.controller_revisions import HASH_LABEL
from control_plane.controller_manager.workload.deployment_rolling_update import scale_int_or_percent

TEMPLATE_GENERATION = "deprecated.daemonset.template.generation"
GENERATION_LABEL = "pod-template-generation"
_NODE_NAME_FIELD = "metadata.name"

_DEFAULT_TOLERATIONS = (
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
)
_HOST_NETWORK_TOLERATED = ("node.kubernetes.io/network-unavailable", "NoSchedule")


def daemon_pod_tolerations(spec: v1.PodSpec) -> list[v1.Toleration]:
    """The template's tolerations and those every daemon pod has."""
    required_tolerations = (
        [*_DEFAULT_TOLERATIONS, _HOST_NETWORK_TOLERATED]
        if spec.get("hostNetwork")
        else list(_DEFAULT_TOLERATIONS)
    )
    result = list(spec.get("tolerations") or ())
    for key, effect in required_tolerations:
        added_toleration: v1.Toleration = {"key": key, "operator": "Exists", "effect": effect}
        # A time limit in the template would get the pod evicted from an unready node.
        result = [
            added_toleration
            if (item.get("key"), item.get("operator"), item.get("effect")) == (key, "Exists", effect)
            else item
            for item in result
        ]
        if added_toleration not in result:
            result.append(added_toleration)
    return result


def affinity_pinned_to_node(affinity: v1.Affinity | None, node_name: str) -> v1.Affinity:
    """The affinity with its required node terms replaced by the node's name."""
    node_affinity: v1.NodeAffinity = {
        **((affinity or {}).get("nodeAffinity") or {}),
        "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [
                {"matchFields": [{"key": _NODE_NAME_FIELD, "operator": "In", "values": [node_name]}]}
            ]
        },
    }
    return {**(affinity or {}), "nodeAffinity": node_affinity}


def pod_template(daemon_set: v1.DaemonSet, digest: str, node_name: str) -> v1.PodTemplateSpec:
    """The template of a pod for one node."""
    template = daemon_set["spec"]["template"]
    meta = template.get("metadata") or {}
    labels = {**(meta.get("labels") or {}), HASH_LABEL: digest}
    generation = template_generation(daemon_set)
    if generation:
        labels[GENERATION_LABEL] = generation
    spec = template.get("spec") or {}
    return {
        "metadata": {**meta, "labels": labels},
        "spec": {
            **spec,
            "tolerations": daemon_pod_tolerations(spec),
            "affinity": affinity_pinned_to_node(spec.get("affinity"), node_name),
        },
    }


def template_generation(daemon_set: v1.DaemonSet) -> str:
    return str(annotations_of(daemon_set).get(TEMPLATE_GENERATION) or "")


def target_node_name(pod: v1.Pod) -> str:
    """Returns the node that a daemon pod is bound or pinned to, or an empty string."""
    spec = pod.get("spec") or {}
    if spec.get("nodeName"):
        return str(spec["nodeName"])
    affinity = (spec.get("affinity") or {}).get("nodeAffinity") or {}
    required_affinity = affinity.get("requiredDuringSchedulingIgnoredDuringExecution") or {}
    for term in required_affinity.get("nodeSelectorTerms") or ():
        for rule in term.get("matchFields") or ():
            if rule.get("key") == _NODE_NAME_FIELD and rule.get("operator") == "In":
                values: list[str] = list(rule.get("values") or [])
                if len(values) == 1:
                    return str(values[0])
    return ""


def node_should_run_daemon_pod(daemon_set: v1.DaemonSet, node: v1.Node) -> tuple[bool, bool]:
    """Returns whether a pod should start on the node, and whether a running one may stay."""
    template = daemon_set["spec"]["template"]
    spec = template.get("spec") or {}
    if spec.get("nodeName") not in (None, "", name_of(node)) or not node_affinity.matches_required_affinity(
        spec, node
    ):
        return False, False
    tolerations = daemon_pod_tolerations(spec)
    hard_taints = [taint for taint in taints_of(node) if taint["effect"] in ("NoExecute", "NoSchedule")]
    untolerated_taints = [
        taint for taint in hard_taints if not tolerations_tolerate_taint(tolerations, taint)
    ]
    if untolerated_taints:
        return False, all(taint["effect"] != "NoExecute" for taint in untolerated_taints)
    return True, True


def sort_by_age(pods: Iterable[v1.Pod]) -> list[v1.Pod]:
    """Sorts scheduled pods first, then the oldest first."""
    return sorted(
        pods,
        key=lambda pod: (
            not (pod.get("spec") or {}).get("nodeName"),
            str(metadata(pod).get("creationTimestamp") or ""),
            name_of(pod),
        ),
    )


def is_pod_updated(pod: v1.Pod, digest: str, generation: str) -> bool:
    labels = labels_of(pod)
    return labels.get(HASH_LABEL) == digest or (
        bool(generation) and labels.get(GENERATION_LABEL) == generation
    )


def rolling_update_limits(daemon_set: v1.DaemonSet, desired: int) -> tuple[int, int]:
    """(maxSurge, maxUnavailable) in pods, both rounded up. Both are zero only if no pod is desired."""
    rolling_update = (daemon_set["spec"].get("updateStrategy") or {}).get("rollingUpdate") or {}
    max_surge = scale_int_or_percent(rolling_update.get("maxSurge") or 0, desired, up=True)
    value = rolling_update.get("maxUnavailable")
    max_unavailable = scale_int_or_percent(1 if value is None else value, desired, up=True)
    return max_surge, 1 if desired and max_surge == 0 and max_unavailable == 0 else max_unavailable


def allows_surge(daemon_set: v1.DaemonSet) -> bool:
    strategy = daemon_set["spec"].get("updateStrategy") or {}
    return (
        bool(strategy.get("type", "RollingUpdate") == "RollingUpdate")
        and rolling_update_limits(daemon_set, 1)[0] > 0
    )


class NodePlan(msgspec.Struct):
    """The actions for one node. Finished pods are deleted too, the ``failed`` ones with backoff."""

    create: bool = False
    delete: list[v1.Pod] = msgspec.field(default_factory=list)
    failed: list[v1.Pod] = msgspec.field(default_factory=list)
    succeeded: list[v1.Pod] = msgspec.field(default_factory=list)


def plan_node_actions(
    daemon_set: v1.DaemonSet, node: v1.Node, pods: Sequence[v1.Pod], digest: str, now: datetime
) -> NodePlan:
    """Decides whether a node needs a new daemon pod, and which of its pods to delete.

    Source: podsShouldBeOnNode.
    """
    start, can_stay = node_should_run_daemon_pod(daemon_set, node)
    if not can_stay:
        return NodePlan(delete=[pod for pod in pods if not is_deleting(pod)])
    if not pods:
        return NodePlan(create=start)
    plan = NodePlan()
    running_pods: list[v1.Pod] = []
    for pod in pods:
        if is_deleting(pod):
            continue
        if phase_of(pod) == "Failed":
            plan.failed.append(pod)
        elif phase_of(pod) == "Succeeded":
            plan.succeeded.append(pod)
        else:
            running_pods.append(pod)
    sorted_pods = sort_by_age(running_pods)
    if not allows_surge(daemon_set):
        plan.delete.extend(sorted_pods[1:])
        return plan
    if len(sorted_pods) <= 1:
        # With surge, the replacement does not wait for terminating pods.
        plan.create = start and not sorted_pods
        return plan
    new_pods = [pod for pod in sorted_pods if labels_of(pod).get(HASH_LABEL) == digest]
    old_pods = [pod for pod in sorted_pods if labels_of(pod).get(HASH_LABEL) != digest]
    plan.delete.extend([*new_pods[1:], *old_pods[1:]])
    min_ready_seconds = int(daemon_set["spec"].get("minReadySeconds") or 0)
    if (
        new_pods
        and old_pods
        and (not is_pod_ready(old_pods[0]) or is_pod_available(new_pods[0], min_ready_seconds, now))
    ):
        plan.delete.append(old_pods[0])
    return plan


type _NodeState = tuple[v1.Pod | None, v1.Pod | None, bool]


def _find_updated_and_old_pod(pods: Iterable[v1.Pod], digest: str, generation: str) -> _NodeState:
    """Returns a node's new pod and old pod, and False if it has more than one of either.

    Source: findUpdatedPodsOnNode.
    """
    new_pod: v1.Pod | None = None
    old_pod: v1.Pod | None = None
    for pod in pods:
        if is_deleting(pod):
            continue
        if is_pod_updated(pod, digest, generation):
            if new_pod is not None:
                return None, None, False
            new_pod = pod
        else:
            if old_pod is not None:
                return None, None, False
            old_pod = pod
    return new_pod, old_pod, True


def plan_rolling_update(
    daemon_set: v1.DaemonSet,
    nodes: Iterable[v1.Node],
    pods_by_node: Mapping[str, Sequence[v1.Pod]],
    digest: str,
    now: datetime,
) -> tuple[list[v1.Pod], list[str]]:
    """Returns the old pods to delete and the nodes that get a surge pod.

    Source: update.go (rollingUpdate).
    """
    desired_nodes = [name_of(node) for node in nodes if node_should_run_daemon_pod(daemon_set, node)[0]]
    max_surge, max_unavailable = rolling_update_limits(daemon_set, len(desired_nodes))
    generation = template_generation(daemon_set)
    states = {
        name: _find_updated_and_old_pod(pods_by_node.get(name, ()), digest, generation)
        for name in dict.fromkeys([*pods_by_node, *desired_nodes])
    }
    min_ready_seconds = int(daemon_set["spec"].get("minReadySeconds") or 0)

    def is_available(pod: v1.Pod) -> bool:
        return is_pod_available(pod, min_ready_seconds, now)

    if max_surge == 0:
        return _plan_update_without_surge(states.values(), max_unavailable, is_available), []
    return _plan_update_with_surge(states, set(desired_nodes), max_surge, is_available)


def _plan_update_without_surge(
    states: Iterable[_NodeState], limit: int, is_serving: Callable[[v1.Pod], bool]
) -> list[v1.Pod]:
    """Returns the old pods to delete: all unavailable ones, and more up to ``maxUnavailable``."""
    pods_to_delete: list[v1.Pod] = []
    candidates: list[v1.Pod] = []
    unavailable_count = 0
    for new, old, should_run in states:
        if not should_run or (new is None) == (old is None):
            unavailable_count += 1
        elif new is not None:
            unavailable_count += not is_serving(new)
        elif old is not None:
            if is_serving(old):
                candidates.append(old)
            else:
                pods_to_delete.append(old)
                unavailable_count += 1
    return pods_to_delete + candidates[: max(0, limit - unavailable_count)]


def _plan_update_with_surge(
    states: Mapping[str, _NodeState],
    desired_nodes: Set[str],
    limit: int,
    is_serving: Callable[[v1.Pod], bool],
) -> tuple[list[v1.Pod], list[str]]:
    """Returns the old pods whose replacement is available, and the nodes to surge on.

    A node that no longer accepts new pods keeps its old one until enough others are available.
    """
    pods_to_delete: list[v1.Pod] = []
    to_delete: list[v1.Pod] = []
    replace_now: list[str] = []
    surge_candidates: list[str] = []
    surge_count = serving_count = 0
    for node_name, (new, old, should_run) in states.items():
        if not should_run:
            surge_count += 1
            continue
        oldest_pod = old or new
        serving_count += oldest_pod is not None and is_serving(oldest_pod)
        if old is None:
            continue
        if new is not None:
            if is_serving(new):
                pods_to_delete.append(old)
            else:
                surge_count += 1
        elif node_name in desired_nodes:
            (surge_candidates if is_serving(old) else replace_now).append(node_name)
        else:
            (to_delete if is_serving(old) else pods_to_delete).append(old)
    pods_to_delete.extend(to_delete[: max(0, serving_count - len(desired_nodes))])
    return pods_to_delete, replace_now + surge_candidates[: max(0, limit - surge_count)]


def daemon_set_status(
    daemon_set: v1.DaemonSet,
    nodes: Iterable[v1.Node],
    pods_by_node: Mapping[str, Sequence[v1.Pod]],
    digest: str,
    now: datetime,
    *,
    observed: bool,
) -> v1.DaemonSetStatus:
    """Computes the DaemonSet's status from the pods on all nodes.

    Source: updateDaemonSetStatus.
    """
    min_ready_seconds = int(daemon_set["spec"].get("minReadySeconds") or 0)
    generation = template_generation(daemon_set)
    desired_count = current_count = misscheduled_count = ready_count = available_count = updated_count = 0
    for node in nodes:
        start, _ = node_should_run_daemon_pod(daemon_set, node)
        pods = pods_by_node.get(name_of(node)) or ()
        if not start:
            misscheduled_count += bool(pods)
            continue
        desired_count += 1
        if not pods:
            continue
        current_count += 1
        oldest_pod = sort_by_age(pods)[0]
        ready_count += is_pod_ready(oldest_pod)
        available_count += is_pod_available(oldest_pod, min_ready_seconds, now)
        updated_count += is_pod_updated(oldest_pod, digest, generation)
    old_status = daemon_set.get("status") or {}
    status: v1.DaemonSetStatus = {
        "desiredNumberScheduled": desired_count,
        "currentNumberScheduled": current_count,
        "numberMisscheduled": misscheduled_count,
        "numberReady": ready_count,
        "updatedNumberScheduled": updated_count,
        "numberAvailable": available_count,
        "numberUnavailable": desired_count - available_count,
        "observedGeneration": metadata(daemon_set).get("generation", 0)
        if observed
        else old_status.get("observedGeneration", 0),
    }
    omit_empty(status, "updatedNumberScheduled", "numberAvailable", "numberUnavailable", "observedGeneration")
    if old_status.get("collisionCount") is not None:
        status["collisionCount"] = old_status["collisionCount"]
    if old_status.get("conditions") is not None:
        status["conditions"] = old_status["conditions"]
    return status


def group_by_node(pods: Iterable[v1.Pod]) -> dict[str, list[v1.Pod]]:
    """Groups daemon pods by node, ignoring terminated pods that are being deleted."""
    by_node: dict[str, list[v1.Pod]] = {}
    for pod in pods:
        if is_pod_terminated(pod) and is_deleting(pod):
            continue
        name = target_node_name(pod)
        if name:
            by_node.setdefault(name, []).append(pod)
    return by_node
