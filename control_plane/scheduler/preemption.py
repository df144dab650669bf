"""Selects the lower-priority pods to evict for an unschedulable pod. It does no I/O.

On each candidate node, it simulates removing all lower-priority pods. If the pod then fits, as many as
possible are reprieved: first those that a PDB protects, then by descending priority. The node with the least
disruption wins.

Source: k8s.io/kubernetes/pkg/scheduler/framework/preemption, plugins/defaultpreemption.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec

from control_plane.api.meta import Object, namespace_of
from control_plane.api.selectors import LabelSelector, from_object
from control_plane.scheduler.filters import FilterResult, View
from control_plane.scheduler.node_table import rows_of
from control_plane.scheduler.pod_info import PodInfo, is_preempted
from control_plane.scheduler.preemption_dry_run import DryRun, NodeDryRun

_NO_VICTIMS = "No preemption victims found for incoming pod"
_NOT_HELPFUL = "Preemption is not helpful for scheduling"
#: Added to every priority in a sum, so that more pods always weigh more (priorities may be negative).
_ABOVE_ZERO = 1 << 31


#: Pods that must be evicted together, the most important first. Usually a single pod.
Unit = tuple[PodInfo, ...]


class Budget(msgspec.Struct):
    """A PodDisruptionBudget with its remaining disruptions and its already disrupted pods."""

    namespace: str
    selector: LabelSelector
    allowed: int
    disrupted: frozenset[str] = frozenset()

    def covers(self, info: PodInfo) -> bool:
        return (
            info.namespace == self.namespace
            and info.name not in self.disrupted
            and bool(info.labels)
            and bool(self.selector.matches(info.labels))
        )


class Candidate(msgspec.Struct, frozen=True):
    """A node where preemption would work, with its victims in descending importance."""

    node: str
    victims: tuple[PodInfo, ...]
    violations: int

    @property
    def cost(self) -> tuple[object, ...]:
        """The sort key for choosing among candidates, where lower is better.

        It compares PDB violations, the highest victim priority, the sum of priorities and the number of
        victims. The latest start time of the most important victim breaks ties.
        """
        highest = self.victims[0].priority
        return (
            self.violations,
            highest,
            sum(victim.priority + _ABOVE_ZERO for victim in self.victims),
            len(self.victims),
            _descending(self.victims[0].started),
        )


class SearchResult(msgspec.Struct, frozen=True):
    """The preemption candidates, and the number of other nodes for each rejection reason."""

    candidates: tuple[Candidate, ...]
    reasons: dict[str, int]


def _descending(text: str) -> tuple[int, ...]:
    return tuple(-ord(char) for char in text)


def importance(info: PodInfo) -> tuple[int, str, str]:
    """Sorts pods by descending priority, then the longest-running first."""
    return -info.priority, info.started, info.uid


def importance_of_unit(unit: Unit) -> tuple[object, ...]:
    """Sorts eviction units by priority, then groups before single pods, then larger groups first."""
    return -unit[0].priority, not unit[0].group, -len(unit), unit[0].started, unit[0].uid


def preemption_policy(info: PodInfo) -> str:
    return str((info.pod.get("spec") or {}).get("preemptionPolicy") or "PreemptLowerPriority")


def single_pod_unit(info: PodInfo) -> Unit:
    return (info,)


def budgets_of(objects: Sequence[Object]) -> list[Budget]:
    """Parses PodDisruptionBudgets. A missing or empty selector protects no pods here."""
    return [
        Budget(
            namespace_of(item),
            from_object((item.get("spec") or {}).get("selector") or None),
            int((item.get("status") or {}).get("disruptionsAllowed") or 0),
            frozenset((item.get("status") or {}).get("disruptedPods") or ()),
        )
        for item in objects
    ]


def not_eligible(view: View, info: PodInfo, result: FilterResult, enabled: Sequence[str]) -> str:
    """Returns why the pod may not preempt, or an empty string.

    Either its policy forbids it, or earlier victims on its nominated node are still terminating.
    """
    if preemption_policy(info) == "Never":
        return "not eligible due to preemptionPolicy=Never."
    row = view.table.index.get(info.nominated_node, -1)
    if row < 0 or result.unresolvable[row]:
        return ""
    if any(other.priority < info.priority and is_preempted(other) for other in view.table.pods[row].values()):
        return "not eligible due to a terminating pod on the nominated node."
    return ""


def find(
    view: View,
    info: PodInfo,
    result: FilterResult,
    enabled: Sequence[str],
    budgets: Sequence[Budget],
    *,
    rivals: Sequence[PodInfo] = (),
    offset: int = 0,
    unit_of: Callable[[PodInfo], Unit] = single_pod_unit,
    only_best: bool = False,
) -> SearchResult:
    """Finds the nodes where preemption would make the pod fit. The table is left unchanged.

    - ``result`` is the pod's failed filter result.
    - ``rivals`` are the nominated pods of equal or higher priority.
    - ``offset`` selects the node to start with.
    - ``unit_of`` returns a pod and the pods that must be evicted with it, on any node.
    - ``only_best`` skips the nodes that cannot be better than a candidate that was already found.
    """
    table = view.table
    rows = list(rows_of(table.alive & ~result.unresolvable))
    reasons = {_NOT_HELPFUL: len(table) - len(rows)}
    if min(table.priorities, default=info.priority) >= info.priority:
        return SearchResult((), _counted({**reasons, _NO_VICTIMS: len(rows)}))
    trials = DryRun(view, info, enabled, rivals)
    enough = view.arguments.default_preemption.enough(len(rows))
    candidates: list[Candidate] = []
    harmless = False
    leader: Candidate | None = None
    can_improve: Callable[[Iterable[PodInfo]], bool] | None = None
    for index in range(len(rows)):
        row = rows[(index + offset) % len(rows)]
        if can_improve is not None and not can_improve(table.pods[row].values()):
            continue
        lower = [other for other in table.pods[row].values() if other.priority < info.priority]
        units = {
            unit[0].uid: unit for unit in map(unit_of, lower) if unit[0].priority < info.priority
        }.values()
        if not units:
            reasons[_NO_VICTIMS] = reasons.get(_NO_VICTIMS, 0) + 1
            continue
        room = NodeDryRun(trials, row)
        try:
            found = _on_node(room, table.names[row], sorted(units, key=importance_of_unit), budgets)
        finally:
            room.restore()
        if isinstance(found, Candidate):
            candidates.append(found)
            harmless = harmless or not found.violations
            if harmless and len(candidates) >= enough:
                break
            if only_best and not found.violations and (leader is None or found.cost < leader.cost):
                leader, can_improve = found, _improves_on(found)
            continue
        for reason in found:
            reasons[reason] = reasons.get(reason, 0) + 1
    return SearchResult(tuple(candidates), _counted(reasons))


def _improves_on(leader: Candidate) -> Callable[[Iterable[PodInfo]], bool]:
    """Returns a quick test of whether evicting some of a node's pods could cost less than ``leader``.

    The leader violates no PDB. The cheapest eviction on a node is that of its least important pod alone.
    """
    highest = leader.victims[0].priority
    started = leader.victims[0].started if len(leader.victims) == 1 else ""

    def can_improve(pods: Iterable[PodInfo]) -> bool:
        for pod in pods:
            if pod.priority < highest or (pod.priority == highest and pod.started > started):
                return True
        return False

    return can_improve


def _counted(reasons: dict[str, int]) -> dict[str, int]:
    return {reason: count for reason, count in reasons.items() if count}


def best(candidates: Sequence[Candidate]) -> Candidate | None:
    return min(candidates, key=lambda candidate: candidate.cost, default=None)


def _on_node(
    room: NodeDryRun, node: str, units: Sequence[Unit], budgets: Sequence[Budget]
) -> Candidate | Sequence[str]:
    """Returns the victims on one node, or the reasons why preemption does not help there."""
    for unit in units:
        room.take(unit)
    problems = room.problems()
    if problems:
        return problems
    victims: list[PodInfo] = []
    violations = 0
    held = violating_pdbs([info for unit in units for info in unit], budgets)
    breaks = {unit[0].uid: sum(info.uid in held for info in unit) for unit in units}
    for unit in sorted(units, key=lambda unit: not breaks[unit[0].uid]):
        room.put_back(unit)
        if room.problems():
            room.take(unit)
            victims += unit
            violations += breaks[unit[0].uid]
    return Candidate(node, tuple(sorted(victims, key=importance)), violations) if victims else (_NO_VICTIMS,)


def violating_pdbs(pods: Sequence[PodInfo], budgets: Sequence[Budget]) -> set[str]:
    """Returns the UIDs of the pods whose eviction, in this order, would violate a PDB."""
    left = [msgspec.structs.replace(budget) for budget in budgets]
    held = set()
    for info in pods:
        for budget in left:
            if budget.covers(info):
                budget.allowed -= 1
                if budget.allowed < 0:
                    held.add(info.uid)
    return held
