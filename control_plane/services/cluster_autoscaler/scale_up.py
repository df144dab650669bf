"""Decides which pools to scale up for unschedulable pods.

Source: k8s.io/autoscaler/cluster-autoscaler/core/scaleup, estimator/binpacking_estimator.go; the expander is
`least-waste`.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import datetime

import msgspec

from control_plane.api import v1
from control_plane.api.meta import (
    annotations_of,
    get_condition,
    is_deleting,
    labels_of,
    name_of,
    parse_time,
)
from control_plane.lib.duration import parse_duration
from control_plane.scheduler.pod_info import PodInfo, parse
from control_plane.services.cluster_autoscaler import templates
from control_plane.services.cluster_autoscaler.messages import Pool
from control_plane.services.cluster_autoscaler.simulation import Cluster, Simulation

DELAY = "cluster-autoscaler.kubernetes.io/pod-scale-up-delay"
MAX_SIZE_REASON = "max node group size reached"
BACKOFF_REASON = "in backoff after failed scale-up"


class ScaleUpPlan(msgspec.Struct, frozen=True):
    """The target pool ``sizes``, the pods that are ``helped``, and those ``left`` pending with reasons."""

    sizes: dict[str, int] = {}
    helped: tuple[PodInfo, ...] = ()
    left: tuple[tuple[PodInfo, str], ...] = ()


def triggers_scale_up(pod: v1.Pod, cutoff: int, now: datetime) -> bool:
    """Whether the pod is unschedulable and may trigger a scale-up. Pods awaiting preemption do not."""
    spec, status = pod["spec"], pod.get("status") or {}
    if spec.get("nodeName") or is_deleting(pod) or status.get("nominatedNodeName"):
        return False
    scheduled_condition = get_condition(pod, "PodScheduled") or {}
    if scheduled_condition.get("status") != "False" or scheduled_condition.get("reason") != "Unschedulable":
        return False
    return int(spec.get("priority") or 0) >= cutoff and _pod_age_seconds(pod, now) >= _scale_up_delay(pod)


def _pod_age_seconds(pod: v1.Pod, now: datetime) -> float:
    created_at = pod["metadata"].get("creationTimestamp")
    return (now - parse_time(created_at)).total_seconds() if created_at else float("inf")


def _scale_up_delay(pod: v1.Pod) -> float:
    try:
        return parse_duration(annotations_of(pod).get(DELAY) or "0")
    except ValueError:
        return 0.0  # Upstream also ignores an invalid value.


def plan_scale_up(
    simulation: Simulation, cluster: Cluster, pools: Sequence[Pool], cutoff: int, now: datetime
) -> ScaleUpPlan:
    """Plans a scale-up. Pods that fit on existing nodes stay in the simulation; trial nodes do not."""
    pending_pods = [parse(pod) for pod in cluster.pods if triggers_scale_up(pod, cutoff, now)]
    pending_pods.sort(key=lambda info: (-info.priority, info.namespace, info.name))
    # Some pods fit by now, and the scheduler is about to bind them.
    unplaced_pods = [info for info in pending_pods if not simulation.place_pod(info)]
    if not unplaced_pods:
        return ScaleUpPlan()
    options = {pool.name: option for pool in pools if (option := _expansion_option(pool, cluster))}
    sizes: dict[str, int] = {}
    helped_pods: list[PodInfo] = []
    while unplaced_pods and options:
        trials: list[tuple[tuple[float, float], int, ScaleUpTrial]] = []
        for option in options.values():
            scale_up_trial = ScaleUpTrial(simulation, option, cluster)
            scale_up_trial.run(unplaced_pods)
            if scale_up_trial.placed_pods and scale_up_trial.uses_new_nodes():
                trials.append((scale_up_trial.wasted_fractions(), len(trials), scale_up_trial))
            scale_up_trial.roll_back()
        if not trials:
            break
        *_, best_trial = min(trials)
        placed_uids = {info.uid for info in best_trial.placed_pods}
        helped_pods += best_trial.placed_pods
        unplaced_pods = [info for info in unplaced_pods if info.uid not in placed_uids]
        pool = best_trial.expansion_option.pool
        sizes[pool.name] = best_trial.required_pool_size()
        del options[pool.name]
    return ScaleUpPlan(
        sizes, tuple(helped_pods), tuple(_no_scale_up_reasons(simulation, cluster, pools, unplaced_pods))
    )


class ExpansionOption(msgspec.Struct, frozen=True):
    """A pool that may grow, and the nodes that it would get."""

    pool: Pool
    nodes: tuple[v1.Node, ...]


def _expansion_option(pool: Pool, cluster: Cluster) -> ExpansionOption | None:
    template = templates.find_node_template(pool, cluster.nodes) if pool.coming and not pool.paused else None
    if template is None:
        return None
    return ExpansionOption(
        pool, tuple(templates.build_template_node(machine, *template) for machine in pool.coming)
    )


class ScaleUpTrial:
    """Simulates adding nodes to a pool one at a time, as long as that lets more pods be scheduled."""

    def __init__(self, simulation: Simulation, option: ExpansionOption, cluster: Cluster) -> None:
        self.expansion_option = option
        self.placed_pods: list[PodInfo] = []
        self._simulation = simulation
        self._cluster_snapshot = cluster
        self._added_nodes: dict[str, v1.Node] = {}
        self._used_node_names: set[str] = set()
        self._daemon_set_pods: list[PodInfo] = []

    def run(self, pods: Sequence[PodInfo]) -> None:
        unschedulable_kinds: set[bytes] = set()
        for info in pods:
            is_independent = not (
                info.affinity or info.anti_affinity or info.spread or info.ports or info.claims
            )
            if is_independent and info.kind in unschedulable_kinds:
                continue
            name = self._simulation.place_pod(info) or self._place_on_new_node(info)
            if name:
                self.placed_pods.append(info)
                self._used_node_names.add(name)
            elif is_independent:
                unschedulable_kinds.add(info.kind)

    def _place_on_new_node(self, info: PodInfo) -> str:
        """Places the pod on a new node, unless an empty node was already added in the same zone."""
        for node in self.expansion_option.nodes[len(self._added_nodes) :]:
            if _node_zone(node) in {
                _node_zone(added_node)
                for name, added_node in self._added_nodes.items()
                if name not in self._used_node_names
            }:
                break
            self._add_node(node)
            if name := self._simulation.place_pod(info):
                return name
        return ""

    def _add_node(self, node: v1.Node) -> None:
        self._simulation.table.set_node(node)
        self._added_nodes[name_of(node)] = node
        for info in templates.daemon_set_pods(self._cluster_snapshot.daemon_sets, node):
            self._simulation.table.add_pod(info, name_of(node))
            self._daemon_set_pods.append(info)

    def uses_new_nodes(self) -> bool:
        return any(name in self._used_node_names for name in self._added_nodes)

    def required_pool_size(self) -> int:
        """How large the pool has to be."""
        last_used_number = max(
            number for number, name in enumerate(self._added_nodes, start=1) if name in self._used_node_names
        )
        return len(self.expansion_option.pool.nodes) + last_used_number

    def wasted_fractions(self) -> tuple[float, float]:
        """Returns the unused fractions of the new nodes' CPU and memory."""
        table = self._simulation.table
        rows = [table.row_by_node_name[name] for name in self._added_nodes]

        def unused_fraction(resource: str) -> float:
            total = int(table.allocatable[resource][rows].sum())
            return 1 - int(table.requested_resources[resource][rows].sum()) / total if total else 0.0

        return unused_fraction("cpu"), unused_fraction("memory")

    def roll_back(self) -> None:
        self._simulation.remove_pods((*self.placed_pods, *self._daemon_set_pods))
        for name in self._added_nodes:
            self._simulation.table.remove_node(name)


def _node_zone(node: v1.Node) -> str:
    return labels_of(node).get("topology.kubernetes.io/zone", "")


def _no_scale_up_reasons(
    simulation: Simulation, cluster: Cluster, pools: Sequence[Pool], unplaced_pods: Sequence[PodInfo]
) -> Iterator[tuple[PodInfo, str]]:
    """Yields each remaining pod with the reasons why it did not trigger a scale-up.

    Source: processors/status/eventing_scale_up_processor.go (ReasonsMessage).
    """
    cache: dict[bytes, str] = {}
    for info in unplaced_pods:
        if info.kind not in cache:
            reasons: Counter[str] = Counter()
            for pool in pools:
                reasons.update(_pool_rejection_reasons(simulation, cluster, pool, info))
            cache[info.kind] = ", ".join(f"{count} {reason}" for reason, count in sorted(reasons.items()))
        yield info, cache[info.kind]


def _pool_rejection_reasons(
    simulation: Simulation, cluster: Cluster, pool: Pool, info: PodInfo
) -> tuple[str, ...]:
    if pool.paused:
        return (BACKOFF_REASON,)
    if not pool.coming:
        return (MAX_SIZE_REASON,)
    option = _expansion_option(pool, cluster)
    if option is None:
        return (templates.UNKNOWN_SIZE_REASON,)
    return simulation.reasons_for_new_node(info, option.nodes[0]) or (MAX_SIZE_REASON,)
