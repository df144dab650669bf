"""The scheduling cycle: chooses a pod's node with filters, scores, extenders and preemption.

``Decider.decide`` is synchronous and does no I/O. Only calls to extenders are awaited.

Source: k8s.io/kubernetes/pkg/scheduler (schedule_one.go).
"""

import contextlib
import logging
import random
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec
import numpy as np
from prometheus_client import Counter, Histogram

from control_plane.api import v1
from control_plane.api.meta import Object
from control_plane.scheduler import preemption
from control_plane.scheduler.custom_plugins import PluginError
from control_plane.scheduler.default_spread import DefaultSpread
from control_plane.scheduler.devices.allocator import TIMED_OUT, AllocationFailed
from control_plane.scheduler.devices.claims import PLUGIN, DevicePlan, Devices
from control_plane.scheduler.equivalence_cache import Placer
from control_plane.scheduler.extenders import ExtenderError, ExtenderResult, Extenders, Victims
from control_plane.scheduler.filters import FilterResult, View
from control_plane.scheduler.metrics import ExtensionPoint
from control_plane.scheduler.node_matching import nodes_named_by_affinity
from control_plane.scheduler.node_table import Ints, Mask, NodeTable, rows_of
from control_plane.scheduler.nominations import Nominations, filter_with_nominated_pods
from control_plane.scheduler.plugin_view import PluginRunner
from control_plane.scheduler.plugins import ProfileSettings
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.pod_writer import SCHEDULER_ERROR, UNSCHEDULABLE
from control_plane.scheduler.queue import EXTENDER
from control_plane.scheduler.scores import best_scoring_row, run_scores
from control_plane.scheduler.volumes import Plan, Volumes, plan_for_node

log = logging.getLogger(__name__)

PREEMPTIONS = Counter("scheduler_preemption_attempts", "Total preemption attempts in the cluster")
VICTIMS = Histogram(
    "scheduler_preemption_victims",
    "Number of selected preemption victims",
    buckets=[2.0**i for i in range(7)],
)


class Decision(msgspec.Struct, frozen=True):
    """The outcome of a scheduling attempt. If ``node`` is empty, ``message`` says why.

    - ``result`` is the filter result, or None if the decision was made without one.
    - ``plan`` and ``devices`` say how to bind the pod's PVCs and ResourceClaims first.
    - ``preempted`` holds the victims to evict from the pod's nominated node.
    - ``reason`` is used in the PodScheduled condition if the pod has no node.
    """

    node: str
    message: str = ""
    result: FilterResult | None = None
    plan: Plan | None = None
    devices: DevicePlan | None = None
    preempted: preemption.Candidate | None = None
    reason: str = UNSCHEDULABLE


class Decider:
    """Chooses a node for a pod, or the victims to preempt if no node fits.

    It shares ``table`` and ``nominations`` with the scheduler. ``budgets`` lists the PodDisruptionBudgets.
    ``freed`` is called when a cleared nomination frees capacity. ``own`` holds the custom plugins of each
    profile, whose filters the profile must list. ``unit_of`` returns the pods that must be evicted together
    with a pod.
    """

    def __init__(
        self,
        table: NodeTable,
        profiles: Mapping[str, ProfileSettings],
        nominations: Nominations,
        *,
        namespace_labels: Callable[[str], Mapping[str, str]],
        volumes: Volumes,
        devices: Devices,
        default_spread: DefaultSpread,
        budgets: Callable[[], Sequence[Object]],
        extenders: Extenders,
        freed: Callable[[], None],
        rng: random.Random,
        own: Mapping[str, Sequence[PluginRunner]] | None = None,
        unit_of: Callable[[PodInfo], preemption.EvictionUnit] = preemption.single_pod_unit,
    ) -> None:
        own = own or {}
        self.table = table
        self._profiles = profiles
        #: One view for each profile, because profiles have different arguments.
        self._views_by_profile = {
            name: View(
                table,
                namespace_labels,
                volumes,
                profile.arguments,
                devices,
                {plugin.name: plugin.run_filter for plugin in own.get(name, ()) if plugin.has_filter},
            )
            for name, profile in profiles.items()
        }
        self._custom_score_plugins = {
            name: tuple(plugin for plugin in plugins if plugin.has_score) for name, plugins in own.items()
        }
        self._placers_by_profile = {
            name: Placer(
                self._views_by_profile[name],
                profile,
                partial(self._custom_scores, name) if self._custom_score_plugins.get(name) else None,
            )
            for name, profile in profiles.items()
        }
        self._nominations = nominations
        self._volume_cache = volumes
        self._default_spread_resolver = default_spread
        self._list_pdbs = budgets
        self._extenders = extenders
        self._on_capacity_freed = freed
        self._random = rng
        self._eviction_unit_of = unit_of

    async def schedule_with_preemption(self, info: PodInfo) -> Decision:
        """Runs one scheduling attempt, with preemption. An internal error fails only this attempt."""
        try:
            if self._extenders.has_interested_extender(info):
                return await self._schedule_with_extenders(info)
            decision = self.choose_node(info)
            if decision.node:
                return decision
            preemption_search = self._find_preemption_candidates(info, decision)
            return (
                preemption_search
                if isinstance(preemption_search, Decision)
                else self._nominate_best_candidate(info, decision, preemption_search.candidates)
            )
        except (ExtenderError, AllocationFailed, PluginError) as error:
            self.clear_nomination(info)
            return Decision("", str(error), reason=SCHEDULER_ERROR)
        except Exception as error:
            log.exception("pod %s/%s: scheduling failed", info.namespace, info.name)
            self.clear_nomination(info)
            return Decision("", f"running scheduling algorithm: {error}", reason=SCHEDULER_ERROR)

    async def schedule_without_preemption(self, info: PodInfo) -> Decision:
        """Runs one scheduling attempt without preemption. An internal error fails only this attempt."""
        try:
            return (
                await self._decide_with_extenders(info)
                if self._extenders.has_interested_extender(info)
                else self.choose_node(info)
            )
        except (ExtenderError, AllocationFailed, PluginError) as error:
            return Decision("", str(error), reason=SCHEDULER_ERROR)
        except Exception as error:
            log.exception("pod %s/%s: scheduling failed", info.namespace, info.name)
            return Decision("", f"running scheduling algorithm: {error}", reason=SCHEDULER_ERROR)

    async def filter_with_extenders(self, info: PodInfo) -> ExtenderResult | None:
        """Filters all nodes through the extenders, for use in a simulated preemption.

        Raises: ExtenderError.
        """
        if not self._extenders.has_interested_extender(info):
            return None
        return await self._extenders.filter(info, self._feasible_nodes(self.table.live_rows_mask))

    def choose_node(self, info: PodInfo, verdict: ExtenderResult | None = None) -> Decision:
        """Returns the pod's node, or why it has none, without I/O or changes to the cluster state.

        ``verdict`` is the combined result of the extenders.
        """
        if not len(self.table):
            return Decision("", "no nodes available to schedule pods")
        profile, cluster_view = (
            self._profiles[info.scheduler_name],
            self._views_by_profile[info.scheduler_name],
        )
        with ExtensionPoint("PreFilter", info.scheduler_name) as extension_point:
            if info.claims or info.resource_claims or info.node_affinity:
                plugin, reason = _prefilter_rejection(cluster_view, info, profile)
                if reason:
                    extension_point.status = "UnschedulableAndUnresolvable"
                    no_nodes = np.zeros(len(self.table.live_rows_mask), dtype=np.bool_)
                    result = FilterResult(no_nodes, {}, ~no_nodes, frozenset({plugin}))
                    return Decision("", f"0/{len(self.table)} nodes are available: {reason}.", result)
        if not (info.pod.get("spec") or {}).get("topologySpreadConstraints"):
            info.spread = self._default_spread_resolver.default_constraints(
                info, profile.arguments.pod_topology_spread
            )
        nominated_pods = self._nominations.equal_or_higher_priority_pods(info)
        has_claims = info.resource_claims or cluster_view.devices.dra_extended_resources(info)
        if not nominated_pods and not self._extenders and not has_claims:
            placement = self._placers_by_profile[info.scheduler_name].select_node(info, self._pick_random_row)
            if placement >= 0:
                return self._decision_for_row(info, placement)
        # No node fits. The failure message requires running all filters on all nodes.
        with ExtensionPoint("Filter", info.scheduler_name):
            result = filter_with_nominated_pods(cluster_view, info, profile.filters, nominated_pods)
        if verdict is not None:
            result = _apply_extender_filter(result, verdict, self.table)
        if not result.fits.any():
            if TIMED_OUT in result.reasons:
                # A timeout needs only a retry, not a change in the cluster.
                raise PluginError(PLUGIN, "filter", TIMED_OUT)
            return Decision("", _no_nodes_message(len(self.table), result.reasons), result)
        if skipped_count := result.reasons.get(TIMED_OUT):
            # The time limit covers all nodes. As an error, it could keep pods out of a large cluster forever.
            log.warning(
                "pod %s/%s: %d node(s) skipped: %s", info.namespace, info.name, skipped_count, TIMED_OUT
            )
        if info.nominated_node:
            row = self.table.row_by_node_name.get(info.nominated_node)
            if row is not None and result.fits[row]:
                return self._decision_for_row(info, row, result)
        if int(result.fits.sum()) == 1:
            return self._decision_for_row(info, int(result.fits.argmax()), result)
        with ExtensionPoint("Score", info.scheduler_name):
            totals = run_scores(cluster_view, info, result.fits, profile.scores)
            if self._custom_score_plugins.get(info.scheduler_name):
                totals += self._custom_scores(info.scheduler_name, info, result.fits)
        if verdict is not None and verdict.scores:
            totals = _add_extender_scores(totals, result.fits, verdict.scores, self.table)
        return self._decision_for_row(info, best_scoring_row(totals, self._pick_random_row), result)

    def _decision_for_row(self, info: PodInfo, row: int, result: FilterResult | None = None) -> Decision:
        pvc_options = self._volume_cache.unbound_claim_options(info, self.table) if info.claims else ()
        devices = None
        profile = self._profiles[info.scheduler_name]
        cluster_view = self._views_by_profile[info.scheduler_name]
        if (
            info.resource_claims or cluster_view.devices.dra_extended_resources(info)
        ) and PLUGIN in profile.filters:
            devices = cluster_view.devices.plan_allocations(
                info, self.table, row, profile.arguments.dynamic_resources
            )
        plan = plan_for_node(row, pvc_options) if pvc_options else None
        return Decision(self.table.node_names[row], result=result, plan=plan, devices=devices)

    def _custom_scores(self, profile: str, info: PodInfo, feasible_mask: Mask) -> Ints:
        """Returns the weighted scores of the custom plugins, with zero for infeasible nodes."""
        total = np.zeros(len(feasible_mask), dtype=np.int64)
        for plugin in self._custom_score_plugins[profile]:
            total += plugin.score(self._views_by_profile[profile], info, feasible_mask) * plugin.weight
        return total

    def _pick_random_row(self, rows: Ints) -> int:
        return int(rows[self._random.randrange(len(rows))])

    def _find_preemption_candidates(
        self, info: PodInfo, decision: Decision
    ) -> preemption.SearchResult | Decision:
        """Finds preemption candidates, or returns the final decision if there are none."""
        with ExtensionPoint("PostFilter", info.scheduler_name) as extension_point:
            outcome = self._search_for_victims(info, decision)
            if isinstance(outcome, Decision):
                extension_point.status = "Unschedulable"
            return outcome

    def _search_for_victims(self, info: PodInfo, decision: Decision) -> preemption.SearchResult | Decision:
        result = decision.result
        profile, cluster_view = (
            self._profiles[info.scheduler_name],
            self._views_by_profile[info.scheduler_name],
        )
        if result is None or not profile.preempts:
            self.clear_nomination(info)
            return decision
        ineligibility = preemption.ineligibility_reason(cluster_view, info, result, profile.filters)
        if ineligibility:
            return msgspec.structs.replace(
                decision, message=f"{decision.message} preemption: {ineligibility}"
            )
        PREEMPTIONS.inc()
        preemption_search = preemption.find_candidates(
            cluster_view,
            info,
            result,
            profile.filters,
            preemption.parse_pdbs(self._list_pdbs()),
            rivals=self._nominations.equal_or_higher_priority_pods(info),
            offset=self._random.randrange(len(self.table)),
            unit_of=self._eviction_unit_of,
            only_best=not self._extenders.has_interested_extender(
                info
            ),  # An extender can reject the best one.
        )
        if preemption_search.candidates:
            return preemption_search
        # The nominated node can no longer help this pod.
        self.clear_nomination(info)
        text = f"preemption: {_no_nodes_message(len(self.table), preemption_search.reasons)}"
        result = msgspec.structs.replace(result, plugins=result.plugins | preemption_search.plugins)
        return msgspec.structs.replace(decision, message=f"{decision.message} {text}", result=result)

    def _nominate_best_candidate(
        self, info: PodInfo, decision: Decision, candidates: Sequence[preemption.Candidate]
    ) -> Decision:
        """Picks the best candidate and nominates its node in memory, which reserves the capacity."""
        best_candidate = preemption.best_candidate(candidates)
        if best_candidate is None:
            return msgspec.structs.replace(
                decision, message=f"{decision.message} preemption: no candidate node for preemption"
            )
        VICTIMS.observe(len(best_candidate.victims))
        if self._nominations.put(info, best_candidate.node):
            self._on_capacity_freed()
        message = (
            f"{decision.message} preemption: found a potential placement for pod on node "
            f"{best_candidate.node}, preempting {len(best_candidate.victims)} victims"
        )
        return msgspec.structs.replace(decision, message=message, preempted=best_candidate)

    # --- extenders

    async def _decide_with_extenders(self, info: PodInfo) -> Decision:
        """Runs ``choose_node`` and consults the extenders about the feasible nodes.

        The cluster can change during the calls, so their results are applied to the state afterwards.

        Raises: ExtenderError.
        """
        decision = self.choose_node(info)
        if decision.node and decision.result is not None:
            nodes = self._feasible_nodes(decision.result.fits)
            extender_result = None
            if info.nominated_node in nodes:
                nominated_only = {info.nominated_node: nodes[info.nominated_node]}
                with contextlib.suppress(ExtenderError):  # It may concern only this node.
                    extender_result = await self._extenders.filter(info, nominated_only)
            if extender_result is None or not extender_result.nodes:
                extender_result = await self._extenders.filter(info, nodes)
            if len(extender_result.nodes) > 1:
                allowed_nodes = {name: nodes[name] for name in extender_result.nodes}
                extender_result.scores = await self._extenders.prioritize(info, allowed_nodes)
            decision = self.choose_node(info, extender_result)
        return decision

    async def _schedule_with_extenders(self, info: PodInfo) -> Decision:
        """Chooses a node or preemption victims, subject to the extenders' approval.

        Raises: ExtenderError.
        """
        decision = await self._decide_with_extenders(info)
        if decision.node:
            return decision
        preemption_search = self._find_preemption_candidates(info, decision)
        if isinstance(preemption_search, Decision):
            return preemption_search
        try:
            candidates = await self._approved_candidates(info, preemption_search.candidates)
        except ExtenderError as error:
            return msgspec.structs.replace(decision, message=f"{decision.message} preemption: {error}")
        return self._nominate_best_candidate(info, decision, candidates)

    def _feasible_nodes(self, feasible_mask: Mask) -> dict[str, v1.Node]:
        rows = [int(row) for row in np.flatnonzero(feasible_mask)]
        return {self.table.node_names[row]: self.table.nodes[row] or {} for row in rows}

    async def _approved_candidates(
        self, info: PodInfo, candidates: Sequence[preemption.Candidate]
    ) -> list[preemption.Candidate]:
        """Returns the preemption candidates as filtered and amended by the extenders.

        Raises: ExtenderError.
        """
        pods = {victim.uid: victim for candidate in candidates for victim in candidate.victims}
        proposed_victims = {
            candidate.node: Victims(tuple(victim.uid for victim in candidate.victims), candidate.violations)
            for candidate in candidates
        }
        approved_candidates = []
        for node, to_evict in (await self._extenders.preempt(info, proposed_victims, pods)).items():
            victims = []
            # Pods that are evicted as a group may be on other nodes.
            proposed_uids = proposed_victims[node].uids if node in proposed_victims else ()
            for uid in to_evict.uids:
                victim = self.table.get_pod_info(uid)
                if victim is None or (uid not in proposed_uids and self.table.node_of_pod(uid) != node):
                    raise ExtenderError(
                        f"pod {uid} should be preempted on node {node}, but it is not on that node"
                    )
                victims.append(victim)
            victims.sort(key=preemption.importance_sort_key)
            approved_candidates.append(preemption.Candidate(node, tuple(victims), to_evict.violations))
        return approved_candidates

    def clear_nomination(self, info: PodInfo) -> None:
        """Clears the pod's nomination, which frees the capacity for other pods."""
        if info.nominated_node:
            self._nominations.put(info, "")
            self._on_capacity_freed()


def _prefilter_rejection(view: View, info: PodInfo, profile: ProfileSettings) -> tuple[str, str]:
    """Returns the plugin that rules out every node and its reason, which is empty if there is none."""
    if "NodeAffinity" in profile.filters and nodes_named_by_affinity(info.node_affinity) == set():
        return "NodeAffinity", "pod affinity terms conflict"
    if info.claims and (reason := view.volumes.pvc_unschedulable_reason(info)):
        return "VolumeBinding", reason
    return PLUGIN, view.devices.unschedulable_reason(
        info
    ) if info.resource_claims and PLUGIN in profile.filters else ""


def _apply_extender_filter(
    result: FilterResult, extender_result: ExtenderResult, table: NodeTable
) -> FilterResult:
    """Removes the nodes that extenders rejected from a filter result.

    A rejection is unresolvable unless the extender reports that preemption could help.
    """
    allowed_mask = np.zeros(len(table.live_rows_mask), dtype=np.bool_)
    allowed_mask[
        [table.row_by_node_name[name] for name in extender_result.nodes if name in table.row_by_node_name]
    ] = True
    rejected_mask = result.fits & ~allowed_mask
    if not rejected_mask.any():
        return result
    unresolvable_mask, reasons = rejected_mask.copy(), dict(result.reasons)
    for name, reason in extender_result.reasons.items():
        row = table.row_by_node_name.get(name)
        if row is not None and rejected_mask[row]:
            reasons[reason] = reasons.get(reason, 0) + 1
            unresolvable_mask[row] = name in extender_result.hopeless
    return FilterResult(
        result.fits & allowed_mask,
        reasons,
        result.unresolvable | unresolvable_mask,
        result.plugins | {EXTENDER},
    )


def _add_extender_scores(totals: Ints, fits: Mask, scores: Mapping[str, int], table: NodeTable) -> Ints:
    """Returns 1 for the feasible nodes with the highest sum, and 0 for all others.

    An extender's scores can be negative or arbitrarily large, and must never favor an infeasible node.
    """
    sums = {row: int(totals[row]) + scores.get(table.node_names[row], 0) for row in rows_of(fits)}
    highest_sum, ranks = max(sums.values()), np.zeros_like(totals)
    ranks[[row for row, value in sums.items() if value == highest_sum]] = 1
    return ranks


def _no_nodes_message(node_count: int, reasons: Mapping[str, int]) -> str:
    """Returns the message for a failed search. An extender can reject nodes without a reason."""
    return f"0/{node_count} nodes are available:" + (f" {_format_reason_counts(reasons)}." if reasons else "")


def _format_reason_counts(reasons: Mapping[str, int]) -> str:
    return ", ".join(sorted(f"{count} {reason}" for reason, count in reasons.items()))
