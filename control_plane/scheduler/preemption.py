"""Selects the lower-priority pods to evict for an unschedulable pod. It does no I/O.

On each candidate node, it simulates removing all lower-priority pods. If the pod then fits, as many as
possible are reprieved: first those that a PDB protects, then by descending priority. The node with the least
disruption wins.

Source: k8s.io/kubernetes/pkg/scheduler/framework/preemption, plugins/defaultpreemption.
"""

from collections.abc import Callable, Iterable, Sequence

import msgspec

from control_plane.api.meta import Object, namespace_of
from control_plane.api.selectors import LabelSelector, from_pdb_selector
from control_plane.scheduler.filters import FilterResult, View
from control_plane.scheduler.node_table import rows_of
from control_plane.scheduler.pod_info import PodInfo, is_preempted
from control_plane.scheduler.preemption_dry_run import DryRun, NodeDryRun

_NO_VICTIMS = "No preemption victims found for incoming pod"
_NOT_HELPFUL = "Preemption is not helpful for scheduling"
#: Added to every priority in a sum, so that more pods always weigh more (priorities may be negative).
_PRIORITY_OFFSET = 1 << 31


#: Pods that must be evicted together, the most important first. Usually a single pod.
type EvictionUnit = tuple[PodInfo, ...]


class PdbState(msgspec.Struct):
    """A PodDisruptionBudget with its remaining disruptions and its already disrupted pods."""

    namespace: str
    selector: LabelSelector
    allowed: int
    disrupted: frozenset[str] = frozenset()

    def covers_pod(self, info: PodInfo) -> bool:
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
    def preemption_cost(self) -> tuple[object, ...]:
        """The sort key for choosing among candidates, where lower is better.

        It compares PDB violations, the highest victim priority, the sum of priorities and the number of
        victims. The latest start time of the most important victim breaks ties.
        """
        highest_priority = self.victims[0].priority
        return (
            self.violations,
            highest_priority,
            sum(victim.priority + _PRIORITY_OFFSET for victim in self.victims),
            len(self.victims),
            _descending_sort_key(self.victims[0].started),
        )


class SearchResult(msgspec.Struct, frozen=True):
    """The preemption candidates, and the number of other nodes for each rejection reason."""

    candidates: tuple[Candidate, ...]
    reasons: dict[str, int]
    #: Filters that rejected a node in a dry run. A change that satisfies one can let the pod preempt.
    plugins: frozenset[str] = frozenset()


def _descending_sort_key(text: str) -> tuple[int, ...]:
    return tuple(-ord(char) for char in text)


def importance_sort_key(info: PodInfo) -> tuple[int, str, str]:
    """Sorts pods by descending priority, then the longest-running first."""
    return -info.priority, info.started, info.uid


def unit_importance_sort_key(unit: EvictionUnit) -> tuple[object, ...]:
    """Sorts eviction units by priority, then groups before single pods, then larger groups first."""
    return -unit[0].priority, not unit[0].group, -len(unit), unit[0].started, unit[0].uid


def preemption_policy(info: PodInfo) -> str:
    return str((info.pod.get("spec") or {}).get("preemptionPolicy") or "PreemptLowerPriority")


def single_pod_unit(info: PodInfo) -> EvictionUnit:
    return (info,)


def parse_pdbs(objects: Sequence[Object]) -> list[PdbState]:
    """Parses PodDisruptionBudgets. A missing or empty selector protects no pods here."""
    return [
        PdbState(
            namespace_of(item),
            from_pdb_selector((item.get("spec") or {}).get("selector") or None),
            int((item.get("status") or {}).get("disruptionsAllowed") or 0),
            frozenset((item.get("status") or {}).get("disruptedPods") or ()),
        )
        for item in objects
    ]


def ineligibility_reason(view: View, info: PodInfo, result: FilterResult, enabled: Sequence[str]) -> str:
    """Returns why the pod may not preempt, or an empty string.

    Either its policy forbids it, or earlier victims on its nominated node are still terminating.
    """
    if preemption_policy(info) == "Never":
        return "not eligible due to preemptionPolicy=Never."
    row = view.table.row_by_node_name.get(info.nominated_node, -1)
    if row < 0 or result.unresolvable[row]:
        return ""
    if any(
        resident_pod.priority < info.priority and is_preempted(resident_pod)
        for resident_pod in view.table.pods_by_row[row].values()
    ):
        return "not eligible due to a terminating pod on the nominated node."
    return ""


def find_candidates(
    view: View,
    info: PodInfo,
    result: FilterResult,
    enabled: Sequence[str],
    pdbs: Sequence[PdbState],
    *,
    rivals: Sequence[PodInfo] = (),
    offset: int = 0,
    unit_of: Callable[[PodInfo], EvictionUnit] = single_pod_unit,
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
    rows = list(rows_of(table.live_rows_mask & ~result.unresolvable))
    reasons = {_NOT_HELPFUL: len(table) - len(rows)}
    if min(table.pod_counts_by_priority, default=info.priority) >= info.priority:
        return SearchResult((), _nonzero_counts({**reasons, _NO_VICTIMS: len(rows)}))
    trials = DryRun(view, info, enabled, rivals)
    limit = view.arguments.default_preemption.candidate_count(len(rows))
    candidates: list[Candidate] = []
    found_without_violations = False
    best_so_far: Candidate | None = None
    can_improve: Callable[[Iterable[PodInfo]], bool] | None = None
    for index in range(len(rows)):
        row = rows[(index + offset) % len(rows)]
        if can_improve is not None and not can_improve(table.pods_by_row[row].values()):
            continue
        lower_priority_pods = [
            resident_pod
            for resident_pod in table.pods_by_row[row].values()
            if resident_pod.priority < info.priority
        ]
        units = {
            victim_unit[0].uid: victim_unit
            for victim_unit in map(unit_of, lower_priority_pods)
            if victim_unit[0].priority < info.priority
        }.values()
        if not units:
            reasons[_NO_VICTIMS] = reasons.get(_NO_VICTIMS, 0) + 1
            continue
        dry_run = NodeDryRun(trials, row)
        try:
            outcome = _select_victims_on_node(
                dry_run, table.node_names[row], sorted(units, key=unit_importance_sort_key), pdbs
            )
        finally:
            dry_run.restore_removed_pods()
        if isinstance(outcome, Candidate):
            candidates.append(outcome)
            found_without_violations = found_without_violations or not outcome.violations
            if found_without_violations and len(candidates) >= limit:
                break
            if (
                only_best
                and not outcome.violations
                and (best_so_far is None or outcome.preemption_cost < best_so_far.preemption_cost)
            ):
                best_so_far, can_improve = outcome, _cheaper_candidate_predicate(outcome)
            continue
        for reason in outcome:
            reasons[reason] = reasons.get(reason, 0) + 1
    return SearchResult(tuple(candidates), _nonzero_counts(reasons), frozenset(trials.rejecting_filters))


def _cheaper_candidate_predicate(best_so_far: Candidate) -> Callable[[Iterable[PodInfo]], bool]:
    """Returns a quick test of whether evicting some of a node's pods could cost less than ``best_so_far``.

    The leader violates no PDB. The cheapest eviction on a node is that of its least important pod alone.
    """
    highest_priority = best_so_far.victims[0].priority
    victim_start_time = best_so_far.victims[0].started if len(best_so_far.victims) == 1 else ""

    def can_improve(pods: Iterable[PodInfo]) -> bool:
        for pod in pods:
            if pod.priority < highest_priority or (
                pod.priority == highest_priority and pod.started > victim_start_time
            ):
                return True
        return False

    return can_improve


def _nonzero_counts(reasons: dict[str, int]) -> dict[str, int]:
    return {reason: count for reason, count in reasons.items() if count}


def best_candidate(candidates: Sequence[Candidate]) -> Candidate | None:
    return min(candidates, key=lambda candidate: candidate.preemption_cost, default=None)


def _select_victims_on_node(
    dry_run: NodeDryRun, node: str, units: Sequence[EvictionUnit], pdbs: Sequence[PdbState]
) -> Candidate | Sequence[str]:
    """Returns the victims on one node, or the reasons why preemption does not help there."""
    for victim_unit in units:
        dry_run.remove_pods(victim_unit)
    problems = dry_run.failure_reasons()
    if problems:
        return problems
    victims: list[PodInfo] = []
    violations = 0
    violating_uids = pods_violating_pdbs([info for victim_unit in units for info in victim_unit], pdbs)
    violations_by_uid = {
        victim_unit[0].uid: sum(info.uid in violating_uids for info in victim_unit) for victim_unit in units
    }
    for victim_unit in sorted(units, key=lambda victim_unit: not violations_by_uid[victim_unit[0].uid]):
        dry_run.add_pods_back(victim_unit)
        if dry_run.failure_reasons():
            dry_run.remove_pods(victim_unit)
            victims += victim_unit
            violations += violations_by_uid[victim_unit[0].uid]
    return (
        Candidate(node, tuple(sorted(victims, key=importance_sort_key)), violations)
        if victims
        else (_NO_VICTIMS,)
    )


def pods_violating_pdbs(pods: Sequence[PodInfo], pdbs: Sequence[PdbState]) -> set[str]:
    """Returns the UIDs of the pods whose eviction, in this order, would violate a PDB."""
    pdb_copies = [msgspec.structs.replace(pdb) for pdb in pdbs]
    violating_uids = set()
    for info in pods:
        for pdb in pdb_copies:
            if pdb.covers_pod(info):
                pdb.allowed -= 1
                if pdb.allowed < 0:
                    violating_uids.add(info.uid)
    return violating_uids
