"""Builds upstream's `kube-system/cluster-autoscaler-status` ConfigMap and Events.

Source: k8s.io/autoscaler/cluster-autoscaler/clusterstate/api/types.go, utils/status.go,
processors/status/eventing_scale_up_processor.go, core/scaledown/actuation.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

import yaml

from control_plane.api import v1, yaml_merges
from control_plane.api.meta import Object, format_time, is_condition_true, name_of, namespace_of
from control_plane.services.cluster_autoscaler.decisions import Decision
from control_plane.services.cluster_autoscaler.messages import Pool, Request

NAME, NAMESPACE = "cluster-autoscaler-status", "kube-system"
UPDATED = "cluster-autoscaler.kubernetes.io/last-updated"
REFERENCE: Object = {"apiVersion": "v1", "kind": "ConfigMap", "name": NAME, "namespace": NAMESPACE}
type Event = tuple[Object, str, str, str]
"""The involved object, type, reason and message."""


def build_status_config_map(
    nodes: Sequence[v1.Node], request: Request, decision: Decision, now: datetime, before: Object | None
) -> Object:
    """Builds the status ConfigMap. Transition times carry over from the current one, ``before``."""
    parsed_status = yaml_merges.safe_load(((before or {}).get("data") or {}).get("status") or "{}")
    previous_status = parsed_status if isinstance(parsed_status, dict) else {}
    groups = {group.get("name"): group for group in previous_status.get("nodeGroups") or ()}
    text = str(now)
    content = {
        "time": text,
        "autoscalerStatus": "Running",
        "clusterWide": _build_conditions(
            nodes, None, decision, now, previous_status.get("clusterWide") or {}
        ),
        "nodeGroups": [
            {"name": pool.name, **_build_conditions(nodes, pool, decision, now, groups.get(pool.name) or {})}
            for pool in request.pools
        ],
    }
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": NAME, "namespace": NAMESPACE, "annotations": {UPDATED: text}},
        "data": {"status": yaml.safe_dump(content, sort_keys=False)},
    }


def _build_conditions(
    nodes: Sequence[v1.Node],
    pool: Pool | None,
    decision: Decision,
    now: datetime,
    old_conditions: dict[str, Any],
) -> dict[str, Any]:
    pool_nodes = [node for node in nodes if pool is None or name_of(node) in pool.nodes]
    ready_count = sum(is_condition_true(node, "Ready") for node in pool_nodes)
    missing_count = len(set(pool.nodes) - {name_of(node) for node in pool_nodes}) if pool else 0
    unneeded_nodes = [
        candidate for candidate in decision.shrinking.unneeded if pool is None or candidate.name in pool.nodes
    ]
    is_scaling_up = bool(decision.growth.sizes) if pool is None else pool.name in decision.growth.sizes
    counts = {
        "registered": {
            "total": len(pool_nodes),
            "ready": ready_count,
            "notStarted": 0,
            "unready": {"total": len(pool_nodes) - ready_count, "resourceUnready": 0},
        },
        "longUnregistered": 0,
        "unregistered": missing_count,
    }
    bounds = (
        {"cloudProviderTarget": len(pool.nodes), "minSize": pool.min, "maxSize": pool.max} if pool else {}
    )
    scale_up_status = "InProgress" if is_scaling_up else "Backoff" if pool and pool.paused else "NoActivity"
    conditions: dict[str, dict[str, Any]] = {
        "health": {
            "status": "Healthy" if decision.healthy else "Unhealthy",
            "nodeCounts": counts,
            **bounds,
        },
        "scaleUp": {"status": scale_up_status},
        "scaleDown": {
            "status": "CandidatesPresent" if unneeded_nodes else "NoCandidates",
            **({"candidates": len(unneeded_nodes)} if unneeded_nodes else {}),
        },
    }
    for name, condition in conditions.items():
        previous_condition = old_conditions.get(name) or {}
        unchanged_since = previous_condition.get("status") == condition["status"] and previous_condition.get(
            "lastTransitionTime"
        )
        condition["lastProbeTime"] = format_time(now)
        condition["lastTransitionTime"] = str(unchanged_since or format_time(now))
    return conditions


def decision_events(request: Request, decision: Decision, nodes: Sequence[v1.Node]) -> Iterator[Event]:
    """Yields the Events to record on pods, nodes and the ConfigMap."""
    scale_up_plan = decision.growth
    pools = {pool.name: pool for pool in request.pools}
    groups = [
        f"{{{name} {len(pools[name].nodes)}->{size} (max: {pools[name].max})}}"
        for name, size in scale_up_plan.sizes.items()
    ]
    for info in scale_up_plan.helped:
        yield (
            _with_type_meta("Pod", info.pod),
            "Normal",
            "TriggeredScaleUp",
            f"pod triggered scale-up: [{' '.join(groups)}]",
        )
    for name, size in scale_up_plan.sizes.items():
        pool = pools[name]
        text = f"Scale-up: setting group {name} size to {size} instead of {len(pool.nodes)} (max: {pool.max})"
        yield REFERENCE, "Normal", "ScaledUpGroup", text
    if not scale_up_plan.sizes:
        for info, reason in scale_up_plan.left:
            yield (
                _with_type_meta("Pod", info.pod),
                "Normal",
                "NotTriggerScaleUp",
                f"pod didn't trigger scale-up: {reason}",
            )
    by_name = {name_of(node): node for node in nodes}
    for candidate in decision.removed:
        yield from _scale_down_events(by_name[candidate.name], candidate.pods, candidate.utilization)
    for name in _filter_registered_names(request.failed, by_name):
        yield (
            _with_type_meta("Node", by_name[name]),
            "Warning",
            "ScaleDownFailed",
            f"failed to drain the node: {request.failed[name]}",
        )


def _scale_down_events(node: v1.Node, pods: Sequence[v1.Pod], utilization: float) -> Iterator[Event]:
    name = name_of(node)
    yield _with_type_meta("Node", node), "Normal", "ScaleDown", "marked the node as toBeDeleted/unschedulable"
    for pod in pods:
        yield _with_type_meta("Pod", pod), "Normal", "ScaleDown", "deleting pod for node scale down"
    if not pods:
        yield REFERENCE, "Normal", "ScaleDownEmpty", f'Scale-down: removing empty node "{name}"'
        return
    moved_pods = ",".join(f"{namespace_of(pod)}/{name_of(pod)}" for pod in pods)
    text = (
        f"Scale-down: removing node {name}, utilization: {utilization:.2f}, pods to reschedule: {moved_pods}"
    )
    yield REFERENCE, "Normal", "ScaleDown", text


def _with_type_meta(kind: str, obj: Mapping[str, Any]) -> Object:
    """Adds ``apiVersion`` and ``kind``, which list items lack."""
    return {"apiVersion": "v1", "kind": kind, **obj}


def _filter_registered_names(names: Collection[str], nodes: Collection[str]) -> list[str]:
    return [name for name in names if name in nodes]
