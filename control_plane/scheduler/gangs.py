"""Tracks PodGroup membership, and holds a gang's pods until there are enough.

A group with the ``gang`` policy waits until it has ``minCount`` pods, which are then scheduled together. If
fewer fit, none is bound. A group with the ``basic`` policy is like a gang whose ``minCount`` is 1. This
requires the GenericWorkload feature gate.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/gangscheduling, schedule_one_podgroup.go,
framework/preemption/podgrouppreemption.go.
"""

from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime
from typing import Final

import msgspec

from control_plane.api.meta import Object, ObjectKey, format_time, get_condition, key_of, metadata
from control_plane.client.informer import Informer
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.pod_writer import SCHEDULER_ERROR, UNSCHEDULABLE
from control_plane.scheduler.preemption import (
    EvictionUnit,
    PdbState,
    importance_sort_key,
    pods_violating_pdbs,
    preemption_policy,
    unit_importance_sort_key,
)
from control_plane.scheduler.queue import QueuedPod, SchedulingQueue
from control_plane.scheduler.scheduling_cycle import Decision

_SCHEDULED_CONDITION: Final = "PodGroupInitiallyScheduled"
_ALL_PODS_IN_GROUP: Final = "all pods in a single pod group"


class Gang(msgspec.Struct, frozen=True):
    """A PodGroup's scheduling policy."""

    key: ObjectKey
    min_count: int
    priority: int


def pod_group_key(info: PodInfo) -> ObjectKey:
    return ObjectKey(info.namespace, info.group)


def min_count_message(gang: Gang, scheduled: int, decisions: Sequence[Decision]) -> str:
    """Says when ``minCount`` became unreachable. ``scheduled`` counts the pods that had a node before."""
    remaining = len(decisions)
    for decision in decisions:
        if scheduled + remaining < gang.min_count:
            break
        scheduled, remaining = scheduled + bool(decision.node), remaining - 1
    return f"minCount ({gang.min_count}) cannot be satisfied: {scheduled} scheduled, {remaining} remaining"


def _min_count(group: Object) -> int:
    policy = ((group.get("spec") or {}).get("schedulingPolicy") or {}).get("gang")
    return 1 if policy is None else int(policy["minCount"])


def next_group_condition(
    group: Object, decisions: Sequence[Decision], now: datetime, *, shortfall: str
) -> Object | None:
    """Returns the PodGroup's new condition, or None if it is unchanged or already true.

    ``shortfall`` says why too few pods have a node, and is empty if enough have one.
    """
    current_condition = get_condition(group, _SCHEDULED_CONDITION) or {}
    error = next((decision.message for decision in decisions if decision.reason == SCHEDULER_ERROR), "")
    desired_condition = {
        "type": _SCHEDULED_CONDITION,
        "status": str(not shortfall),
        "reason": "Scheduled" if not shortfall else SCHEDULER_ERROR if error else UNSCHEDULABLE,
        "message": shortfall and (error or shortfall),
        "observedGeneration": metadata(group).get("generation", 0),
    }
    if (
        current_condition.get("status") == "True"
        or desired_condition.items() <= {"observedGeneration": 0, **current_condition}.items()
    ):
        return None
    transition_time = (
        current_condition.get("lastTransitionTime")
        if current_condition.get("status") == desired_condition["status"]
        else None
    )
    return {**desired_condition, "lastTransitionTime": transition_time or format_time(now)}


def is_disrupted_together(group: Object | None) -> bool:
    """Returns whether the group's pods must be disrupted together."""
    return (((group or {}).get("spec") or {}).get("disruptionMode") or {}).get("all") is not None


class Gangs:
    """Tracks the members of PodGroups and holds pods in the queue until their gang is complete."""

    def __init__(self, groups: Informer, queue: SchedulingQueue, table: NodeTable) -> None:
        self._pod_group_informer = groups
        self._queue = queue
        self._node_table = table
        self._members_by_group: defaultdict[ObjectKey, set[str]] = defaultdict(set)
        self._group_by_pod_uid: dict[str, ObjectKey] = {}
        queue.is_gated = self._is_gated
        groups.on_change(lambda group: self._release_members(key_of(group)))
        groups.add_handler(on_update=self._on_group_updated)

    def _on_group_updated(self, old: Object, new: Object) -> None:
        if _min_count(new) < _min_count(old):
            for uid in self._members_by_group.get(key_of(new), ()):
                self._queue.retry_without_backoff(uid)

    def add_member(self, uid: str, key: ObjectKey) -> None:
        """Registers a pod as a member of a group."""
        if uid not in self._group_by_pod_uid:
            self._group_by_pod_uid[uid] = key
            self._members_by_group[key].add(uid)
            self._release_members(key)

    def remove_member(self, uid: str) -> None:
        key = self._group_by_pod_uid.pop(uid, None)
        if key is not None:
            self._members_by_group[key].discard(uid)
            if not self._members_by_group[key]:
                del self._members_by_group[key]

    def get(self, key: ObjectKey) -> Object:
        return self._pod_group_informer.lister.get_by_key(key) or {}

    def gang_of(self, info: PodInfo) -> Gang | None:
        """Returns the pod's gang, or None if the pod is scheduled individually."""
        group = self._pod_group_informer.lister.get_by_key(pod_group_key(info)) if info.group else None
        if group is None:
            return None
        return Gang(
            pod_group_key(info), _min_count(group), int((group.get("spec") or {}).get("priority") or 0)
        )

    def _is_gated(self, info: PodInfo) -> bool:
        """Returns whether the pod must wait because its group is missing or has too few pods."""
        if not info.group:
            return False
        gang = self.gang_of(info)
        return gang is None or len(self._members_by_group.get(gang.key, ())) < gang.min_count

    def _release_members(self, key: ObjectKey) -> None:
        for uid in tuple(self._members_by_group.get(key, ())):
            self._queue.recheck_gated_pod(uid)

    def take_pending_pods(self, gang: Gang, first: QueuedPod) -> list[QueuedPod]:
        """Takes the gang's pending pods from the queue, highest priority first."""
        siblings = (
            self._queue.pop_by_uid(uid)
            for uid in self._members_by_group.get(gang.key, ())
            if uid != first.info.uid
        )
        items = [first, *(item for item in siblings if item is not None)]
        return sorted(items, key=lambda item: (-item.info.priority, item.added, item.info.name))

    def has_member_being_rejected(self, gang: Gang, taken_items: Sequence[QueuedPod]) -> bool:
        """Whether ``take_pending_pods`` left out a pod whose last rejection is still being written."""
        other_members = self._members_by_group.get(gang.key, set()) - {item.info.uid for item in taken_items}
        return any(
            self._queue.is_in_flight(uid) and not self._node_table.node_of_pod(uid) for uid in other_members
        )

    def scheduled_pod_count(self, gang: Gang) -> int:
        """Counts the gang's pods that have a node."""
        return sum(
            bool(self._node_table.node_of_pod(uid)) for uid in self._members_by_group.get(gang.key, ())
        )

    def eviction_unit_of(self, info: PodInfo) -> EvictionUnit:
        """Returns a scheduled pod and the pods that must be evicted with it."""
        if not info.group or not is_disrupted_together(
            self._pod_group_informer.lister.get_by_key(pod_group_key(info))
        ):
            return (info,)
        siblings = (
            self._node_table.get_pod_info(uid) for uid in self._members_by_group.get(pod_group_key(info), ())
        )
        return tuple(
            sorted((sibling for sibling in siblings if sibling is not None), key=importance_sort_key)
        ) or (info,)

    def victim_units(self, gang: Gang, pdbs: Sequence[PdbState]) -> list[EvictionUnit]:
        """Returns the possible victims, the cheapest first.

        Those that are terminating anyway come first, then those without PDB protection by rising importance.
        """
        table = self._node_table
        lower_priority_pods = [
            info
            for row in table.row_by_node_name.values()
            for info in table.pods_by_row[row].values()
            if info.priority < gang.priority
        ]
        units = {
            victim_unit[0].uid: victim_unit for victim_unit in map(self.eviction_unit_of, lower_priority_pods)
        }.values()
        protected_pods = pods_violating_pdbs(
            [info for info in lower_priority_pods if not info.deleting], pdbs
        )

        def victim_sort_key(victim_unit: EvictionUnit) -> tuple[object, ...]:
            is_protected = any(info.uid in protected_pods for info in victim_unit)
            return (
                all(info.deleting for info in victim_unit),
                not is_protected,
                unit_importance_sort_key(victim_unit),
            )

        return sorted(units, key=victim_sort_key, reverse=True)

    def inconsistency_message(self, gang: Gang, items: Sequence[QueuedPod]) -> str:
        """Returns how the gang's pods are inconsistent, or an empty string."""
        placed_pods = (self._node_table.get_pod_info(uid) for uid in self._members_by_group.get(gang.key, ()))
        first_info = items[0].info
        for info in (*(item.info for item in items), *(info for info in placed_pods if info is not None)):
            if info.scheduler_name != first_info.scheduler_name:
                names = f'got: "{info.scheduler_name}" and "{first_info.scheduler_name}"'
                return f"{_ALL_PODS_IN_GROUP} should have the same .spec.schedulerName set, {names}"
            if info.priority != gang.priority:
                priorities = f"got {info.priority} and {gang.priority}"
                return (
                    f"{_ALL_PODS_IN_GROUP} should have the same priority as the pod group's priority, "
                    f"{priorities}"
                )
            policies = preemption_policy(info), preemption_policy(first_info)
            if policies[0] != policies[1]:
                return (
                    f"{_ALL_PODS_IN_GROUP} should have the same preemption policy, "
                    f"got {policies[0]} and {policies[1]}"
                )
        return ""
