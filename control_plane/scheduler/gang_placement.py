"""Gang scheduling: places at least ``minCount`` pods of a PodGroup together, or none.

Source: k8s.io/kubernetes/pkg/scheduler/schedule_one_podgroup.go.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence

import msgspec
import numpy as np

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, key_of, uid_of
from control_plane.client.rest import Unavailable
from control_plane.lib.clock import Clock
from control_plane.scheduler import preemption
from control_plane.scheduler.binding import Binder
from control_plane.scheduler.custom_plugins import PluginError
from control_plane.scheduler.devices.allocator import AllocationFailed
from control_plane.scheduler.extenders import ExtenderError
from control_plane.scheduler.filters import FilterResult
from control_plane.scheduler.gang_preemption import select_victims
from control_plane.scheduler.gangs import Gang, Gangs, min_count_message, next_group_condition, pod_group_key
from control_plane.scheduler.metrics import ALGORITHM_DURATION
from control_plane.scheduler.pod_info import PodInfo, is_preempted
from control_plane.scheduler.pod_writer import SCHEDULER_ERROR
from control_plane.scheduler.queue import EXTENDER, QueuedPod
from control_plane.scheduler.scheduling_cycle import Decider, Decision

log = logging.getLogger(__name__)


class GangPlacer:
    """Schedules a gang's pending pods in one cycle, and preempts for the gang if needed."""

    def __init__(
        self,
        gangs: Gangs,
        binder: Binder,
        decider: Decider,
        clock: Clock,
        budgets: Callable[[], Sequence[Object]],
        preempts: Callable[[PodInfo], bool],
    ) -> None:
        """Creates the placer. ``preempts`` returns whether a pod may preempt others."""
        self._gangs = gangs
        self._binder = binder
        self._decider = decider
        self._clock = clock
        self._list_pdbs = budgets
        self._can_preempt = preempts

    async def _try_assume_pods(self, items: Sequence[QueuedPod]) -> list[Decision]:
        """Returns a decision for each pod and assumes those that fit."""
        decisions = []
        for item in items:
            decision = await self._decider.schedule_without_preemption(item.info)
            if self._binder.queue.get(item.info.uid) is not item:
                # The pod was deleted or bound by someone else during an extender call.
                decision = Decision("")
            decisions.append(decision)
            if decision.node:
                self._binder.assume(item.info, decision)
        return decisions

    async def schedule_gang(self, gang: Gang, first: QueuedPod, group: asyncio.TaskGroup) -> None:
        """Schedules all pending pods of a gang. Either it reaches ``minCount`` or none is bound."""
        event_count, items = (
            self._binder.queue.cluster_event_count,
            self._gangs.take_pending_pods(gang, first),
        )
        for item in items:
            item.tried = first.tried
        inconsistency = self._gangs.inconsistency_message(gang, items)
        if inconsistency:
            decisions = [Decision("", inconsistency, reason=SCHEDULER_ERROR)] * len(items)
        else:
            decisions = await self._try_assume_pods(items)
        scheduled = self._gangs.scheduled_pod_count(gang)
        placed = sum(bool(decision.node) for decision in decisions)
        has_min_count = not inconsistency and scheduled >= gang.min_count
        shortfall = "" if has_min_count else min_count_message(gang, scheduled - placed, decisions)
        to_evict: tuple[PodInfo, ...] = ()
        rejecting_filters: set[str] = set()
        if not (has_min_count and placed) and not inconsistency:
            for item, decision in zip(items, decisions, strict=True):
                if decision.node:
                    self._binder.unreserve(item.info, decision)
            if self._gangs.has_member_being_rejected(gang, items):
                # The gang may fit with that pod, and no cluster event would cause another attempt.
                for item in items:
                    self._binder.queue.requeue(item, frozenset(), event_count)
                return
            if any(decision.reason == SCHEDULER_ERROR for decision in decisions):
                for item in items:
                    self._decider.clear_nomination(item.info)
            else:
                to_evict = await self._preempt_for_gang(gang, items, rejecting_filters)
        if shortfall and to_evict:
            shortfall += (
                f", pod group preemption: found a placement for podgroup, preempting {len(to_evict)} victims"
            )
        ALGORITHM_DURATION.observe(time.perf_counter() - first.tried)
        group.create_task(self._update_group_condition(self._gangs.get(gang.key), decisions, shortfall))
        # The pods wait for the evictions. An earlier retry would not see that preemption is in progress.
        eviction_task = group.create_task(self._evict_victims(first.info, to_evict)) if to_evict else None
        for item, decision in zip(items, decisions, strict=True):
            if self._binder.queue.get(item.info.uid) is not item:
                if has_min_count and decision.node:
                    self._binder.unreserve(item.info, decision)
                continue
            await self._binder.bind_semaphore.acquire()
            if has_min_count and decision.node:
                group.create_task(self._binder.bind(item, decision))
                continue
            if decision.node:
                message = f"pod group is unschedulable, {shortfall}"
                decision = Decision("", message, _retry_on_any_change_result(decision))
            elif (result := decision.result) is not None:
                result = msgspec.structs.replace(result, plugins=result.plugins | rejecting_filters)
                decision = msgspec.structs.replace(decision, result=result)
            group.create_task(self._binder.handle_unschedulable(item, decision, event_count, eviction_task))

    async def _preempt_for_gang(
        self, gang: Gang, items: Sequence[QueuedPod], rejecting_filters: set[str]
    ) -> tuple[PodInfo, ...]:
        """Returns the victims to preempt for a gang, and nominates nodes for its pods.

        It makes way for as many pods as can fit. The filters that reject a pod in a dry run are added to
        ``rejecting_filters``.
        """
        if not all(self._can_preempt(item.info) for item in items):
            return ()
        nodes = {item.info.nominated_node for item in items} - {""}
        neighbor_pods = (info for node in nodes for info in self._binder.table.pods_on_node(node))
        if any(info.priority < gang.priority and is_preempted(info) for info in neighbor_pods):
            return ()  # Earlier victims are still terminating.
        try:
            extender_results = [await self._decider.filter_with_extenders(item.info) for item in items]
        except ExtenderError as error:
            log.warning("PodGroup %s: preemption failed: %s", gang.key, error)
            return ()
        expected_nodes: list[str] = []
        goal = max(gang.min_count, self._gangs.scheduled_pod_count(gang) + 1)

        def gang_fits() -> bool:
            nonlocal goal
            decisions: list[Decision] = []
            try:
                for item, extender_result in zip(items, extender_results, strict=True):
                    decisions.append(self._decider.choose_node(item.info, extender_result))
                    if decisions[-1].node:
                        self._binder.assume(item.info, decisions[-1])
                    elif (result := decisions[-1].result) is not None:
                        rejecting_filters.update(result.plugins)
                scheduled = self._gangs.scheduled_pod_count(gang)
            except AllocationFailed, PluginError:
                scheduled = 0
            for item, decision in zip(items, decisions, strict=False):
                if decision.node:
                    self._binder.unreserve(item.info, decision)
            if scheduled < goal:
                return False
            if not expected_nodes:  # The first dry run is without any of the possible victims.
                goal = scheduled
            expected_nodes[:] = [decision.node for decision in decisions]
            return True

        units = self._gangs.victim_units(gang, preemption.parse_pdbs(self._list_pdbs()))
        selected_units = select_victims(self._binder.table, units, gang_fits)
        for item, node in zip(items, expected_nodes if selected_units else [""] * len(items), strict=True):
            if self._binder.nominations.put(item.info, node):
                self._binder.queue.requeue_unschedulable_pods()
        return selected_units

    async def _update_group_condition(
        self, group: Object, decisions: Sequence[Decision], shortfall: str
    ) -> None:
        condition = next_group_condition(group, decisions, self._clock.now(), shortfall=shortfall)
        try:
            if group and condition is not None:
                await self._binder.pod_writer.write_group_condition(group, condition)
        except (StatusError, Unavailable) as error:
            log.warning("PodGroup %s: %s", key_of(group), error)

    async def _evict_victims(self, info: PodInfo, to_evict: Sequence[PodInfo]) -> bool:
        """Evicts the victims and returns whether all requests succeeded."""
        all_succeeded, group_uid = True, uid_of(self._gangs.get(pod_group_key(info)))
        for victim in to_evict:
            try:
                if not victim.deleting:
                    await self._binder.pod_writer.evict_victim(victim, info, "cluster", group_uid)
            except (StatusError, Unavailable) as error:
                log.warning("cannot preempt pod %s/%s: %s", victim.namespace, victim.name, error)
                all_succeeded = False
        return all_succeeded


def _retry_on_any_change_result(decision: Decision) -> FilterResult:
    """Builds a result that retries a pod on any change, for when it fits but its gang does not."""
    if decision.result is not None:
        return msgspec.structs.replace(decision.result, plugins=frozenset({EXTENDER}))
    no_nodes = np.zeros(0, dtype=np.bool_)
    return FilterResult(no_nodes, {}, no_nodes, frozenset({EXTENDER}))
