"""The main scheduling loop and the event handlers that feed it and requeue unschedulable pods.

The loop pops a pod, chooses a node with ``scheduling_cycle.py`` and assumes the pod there. Bindings,
evictions and status updates (``binding.py``) run in background tasks.

Source: k8s.io/kubernetes/pkg/scheduler (schedule_one.go, eventhandlers.go).
"""

import asyncio
import random
import time
from collections.abc import Mapping
from typing import Any

import msgspec

from control_plane.api import v1
from control_plane.api.meta import (
    Object,
    ObjectKey,
    annotations_of,
    is_deleting,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.api.resources import (
    NAMESPACES,
    NODES,
    POD_DISRUPTION_BUDGETS,
    POD_GROUPS,
    PODS,
)
from control_plane.client.events import EventRecorder
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.lib.clock import Clock
from control_plane.scheduler import event_labels, preemption, volume_binder
from control_plane.scheduler.binding import Binder
from control_plane.scheduler.default_spread import DefaultSpread
from control_plane.scheduler.devices import binder as device_binder
from control_plane.scheduler.devices.binder import DeviceBinder
from control_plane.scheduler.extenders import Extenders, keep_full_pod, unwrap_full_pod
from control_plane.scheduler.gang_placement import GangPlacer
from control_plane.scheduler.gangs import Gangs
from control_plane.scheduler.metrics import ALGORITHM_DURATION, PENDING
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.nominations import Nominations
from control_plane.scheduler.plugin_view import PluginRunner
from control_plane.scheduler.plugins import ProfileSettings
from control_plane.scheduler.pod_info import PodInfo, nominated_node_of, parse, slim_pod
from control_plane.scheduler.pod_writer import PodWriter
from control_plane.scheduler.queue import SchedulingQueue
from control_plane.scheduler.scheduling_cycle import Decider
from control_plane.scheduler.volume_binder import VolumeBinder

#: The number of decisions after which the loop yields to other tasks.
_DECISIONS_PER_YIELD = 32
#: The plugins whose rejections a newly bound pod can resolve.
_AFTER_POD_ADDED = frozenset({"InterPodAffinity", "PodTopologySpread"})
#: The plugins whose rejections the pods of another node can cause.
_AFTER_NODE_DELETED = _AFTER_POD_ADDED | {"VolumeRestrictions"}


class Scheduler:
    """Connects the informers, node table, queue and binder, and runs the scheduling loop."""

    def __init__(
        self,
        client: Client,
        informers: SharedInformerFactory,
        recorder: EventRecorder,
        clock: Clock,
        profiles: Mapping[str, ProfileSettings],
        *,
        first_backoff: float = 1.0,
        max_backoff: float = 10.0,
        max_unschedulable: float = 300.0,
        extenders: Extenders | None = None,
        rng: random.Random | None = None,
        gangs: bool = False,
        recorders: Mapping[str, EventRecorder] | None = None,
    ) -> None:
        """Creates the scheduler. ``gangs`` enables PodGroups, and ``recorders`` is keyed by profile."""
        writer = PodWriter(client, recorder, clock, recorders)
        self._clock = clock
        extenders = extenders or Extenders()
        custom_plugins = {
            name: tuple(map(PluginRunner, profile.own)) for name, profile in profiles.items() if profile.own
        }
        permit_plugins = {
            name: tuple(plugin for plugin in plugins if plugin.has_permit)
            for name, plugins in custom_plugins.items()
        }
        self._profiles = {
            name: msgspec.structs.replace(
                profile,
                filters=(
                    *profile.filters,
                    *(plugin.name for plugin in custom_plugins.get(name, ()) if plugin.has_filter),
                ),
            )
            for name, profile in profiles.items()
        }
        self._has_external_filters = bool(extenders or custom_plugins)
        self.table = NodeTable()
        self.queue = SchedulingQueue(
            clock,
            first_backoff=first_backoff,
            max_backoff=max_backoff,
            max_unschedulable=max_unschedulable,
        )
        self._nominations = Nominations(self.table)
        self._node_informer: Informer[v1.Node] = informers.informer(NODES)
        self._pod_informer: Informer[v1.Pod] = informers.informer(
            PODS,
            field_selector="status.phase!=Succeeded,status.phase!=Failed",
            transform=keep_full_pod if self._has_external_filters else slim_pod,
        )
        self.pod_lister = self._pod_informer.lister
        self._namespace_informer = informers.informer(NAMESPACES)
        self._pdb_informer = informers.informer(POD_DISRUPTION_BUDGETS)
        latest_event = event_labels.LatestEvent(
            map(informers.informer, (*volume_binder.RESOURCES, *device_binder.RESOURCES))
        )

        def requeue_rejected_by(plugins: frozenset[str]) -> None:
            self.queue.requeue_unschedulable_pods(plugins, event=latest_event.label)

        self._volume_binder = VolumeBinder(client, informers, requeue_rejected_by)
        self._device_binder = DeviceBinder(client, informers, clock, requeue_rejected_by)
        binder_informers = (*self._volume_binder.informers, *self._device_binder.informers)
        self._all_informers: tuple[Informer[Any], ...] = (
            self._node_informer,
            self._pod_informer,
            self._namespace_informer,
            self._pdb_informer,
            *binder_informers,
        )
        self._default_spread_resolver = DefaultSpread(informers)
        self._gang_tracker: Gangs | None = None
        if gangs:
            groups = informers.informer(POD_GROUPS)
            self._gang_tracker = Gangs(groups, self.queue, self.table)
            self._all_informers = (*self._all_informers, groups)
        self._node_decider = Decider(
            self.table,
            self._profiles,
            self._nominations,
            namespace_labels=self._namespace_labels,
            volumes=self._volume_binder.volume_cache,
            devices=self._device_binder.devices,
            default_spread=self._default_spread_resolver,
            budgets=self._pdb_informer.lister.list,
            extenders=extenders,
            freed=self.queue.requeue_unschedulable_pods,
            rng=rng or random.Random(),
            own=custom_plugins,
            unit_of=self._gang_tracker.eviction_unit_of
            if self._gang_tracker is not None
            else preemption.single_pod_unit,
        )
        self._binder = Binder(
            table=self.table,
            queue=self.queue,
            nominations=self._nominations,
            writer=writer,
            clock=clock,
            profiles=self._profiles,
            permits=permit_plugins,
            decider=self._node_decider,
            volumes=self._volume_binder,
            devices=self._device_binder,
            extenders=extenders,
        )
        if self._gang_tracker is not None:
            self._gang_placer = GangPlacer(
                self._gang_tracker,
                self._binder,
                self._node_decider,
                clock,
                budgets=self._pdb_informer.lister.list,
                preempts=self._may_preempt,
            )
        self._node_informer.add_handler(
            on_add=self._on_node_event,
            on_update=lambda old, new: self._on_node_event(new, old),
            on_delete=self._on_node_deleted,
        )
        self._pod_informer.add_handler(
            on_add=self._on_pod_event, on_update=self._on_pod_updated, on_delete=self._on_pod_deleted
        )
        self._namespace_informer.add_handler(
            on_add=lambda new: self._on_namespace_updated({}, new), on_update=self._on_namespace_updated
        )

    def _may_preempt(self, info: PodInfo) -> bool:
        return self._profiles[info.scheduler_name].preempts and preemption.preemption_policy(info) != "Never"

    # --- event handlers

    def _namespace_labels(self, name: str) -> Mapping[str, str]:
        return labels_of(self._namespace_informer.lister.get(name) or {})

    def _on_node_event(self, node: v1.Node, old: v1.Node | None = None) -> None:
        if self.table.set_node(node):
            event = "NodeAdd" if old is None else event_labels.node_update_label(old, node)
            self.queue.requeue_unschedulable_pods(event=event)
        elif (
            self._has_external_filters and old is not None and _external_inputs(old) != _external_inputs(node)
        ):
            self.queue.record_external_change()

    def _on_node_deleted(self, node: v1.Node) -> None:
        self.table.remove_node(name_of(node))
        self.queue.requeue_unschedulable_pods(_AFTER_NODE_DELETED, event="NodeDelete")
        self._volume_binder.wake()
        self._device_binder.wake_pending_bindings()
        for uid in self._nominations.pod_uids_for_node(name_of(node)):
            self.queue.retry_without_backoff(uid)

    def _on_pod_updated(self, old: v1.Pod, new: v1.Pod) -> None:
        if uid_of(old) != uid_of(new):
            # The pod was deleted and recreated while the watch was interrupted.
            self._on_pod_deleted(old)
        self._on_pod_event(new)
        if self._has_external_filters and _pod_annotations(old) != _pod_annotations(new):
            uid = uid_of(new)
            self.queue.record_external_change(None if self.table.node_of_pod(uid) else uid)

    def _on_pod_event(self, pod: v1.Pod) -> None:
        node = str((pod.get("spec") or {}).get("nodeName") or "")
        uid = uid_of(pod)
        if self._gang_tracker is not None and (group := (pod.get("spec") or {}).get("schedulingGroup")):
            self._gang_tracker.add_member(
                uid, ObjectKey(namespace_of(pod), str(group.get("podGroupName") or ""))
            )
        if node:
            self._on_bound_pod(pod, uid, node)
            return
        if is_deleting(pod):
            self._on_pod_deleted(pod)
            return
        scheduler = str((pod.get("spec") or {}).get("schedulerName") or "default-scheduler")
        if scheduler not in self._profiles or self._binder.is_assumed(uid):
            return
        existing_item = self.queue.get(uid)
        nominated_node = nominated_node_of(pod)
        if existing_item is not None and nominated_node == nominated_node_of(existing_item.info.pod):
            # The scheduler's own nomination may not have been written yet.
            nominated_node = existing_item.info.nominated_node
        if existing_item is not None and _is_equivalent_for_scheduling(existing_item.info.pod, pod):
            existing_item.info.update_pod_object(pod)
            if self._nominations.put(existing_item.info, nominated_node):
                self.queue.requeue_unschedulable_pods()
            return
        known_pod = existing_item.info.pod if existing_item is not None else {}
        info = parse(pod)
        has_freed_node = self._nominations.put(info, nominated_node)
        self.queue.add(info)
        if has_freed_node:
            self.queue.requeue_unschedulable_pods()
        if existing_item is not None and _claim_statuses(known_pod) != _claim_statuses(pod):
            # The pod's claims now exist, but an attempt in flight could still mark it as unschedulable.
            self.queue.retry_without_backoff(uid)

    def _on_bound_pod(self, pod: v1.Pod, uid: str, node: str) -> None:
        was_assumed = self._binder.confirm_assumed_pod(uid) == node
        if self._nominations.remove_nomination(uid):
            # Someone else bound it, maybe to another node than the nominated one.
            self.queue.requeue_unschedulable_pods()
        self.queue.delete(uid)
        existing_info = self.table.get_pod_info(uid)
        if existing_info is None or self.table.node_of_pod(uid) != node:
            self.table.add_pod(parse(pod), node)
            self.queue.requeue_unschedulable_pods(_AFTER_POD_ADDED, event="AssignedPodAdd")
        elif was_assumed and _is_unchanged_since_assumed(existing_info, pod):
            existing_info.update_pod_object(pod)
            if existing_info.labels != labels_of(pod):  # A binding adds the node's zone and region.
                self.table.add_pod(msgspec.structs.replace(existing_info, labels=labels_of(pod)), node)
            self.queue.requeue_unschedulable_pods(_AFTER_POD_ADDED, event="AssignedPodAdd")
        elif not _is_equivalent_for_scheduling(existing_info.pod, pod):
            self.table.add_pod(parse(pod), node)
            # The pod may request less than before, or now match another pod's affinity.
            change = "Label" if existing_info.labels != labels_of(pod) else "ScaleDown"
            self.queue.requeue_unschedulable_pods(event=f"AssignedPodUpdatePod{change}")
        elif existing_info.deleting != is_deleting(pod):
            existing_info.update_pod_object(pod)
            self.table.add_pod(msgspec.structs.replace(existing_info, deleting=is_deleting(pod)), node)
            self.queue.requeue_unschedulable_pods(_AFTER_POD_ADDED, event="AssignedPodUpdate")
        else:
            existing_info.update_pod_object(pod)

    def _on_pod_deleted(self, pod: v1.Pod) -> None:
        uid = uid_of(pod)
        if self._gang_tracker is not None:
            self._gang_tracker.remove_member(uid)
        self.queue.delete(uid)
        had_nomination = self._nominations.remove_nomination(uid)
        self._binder.confirm_assumed_pod(uid)
        node_name = self.table.node_of_pod(uid)
        # Also remove a pod whose node was deleted, because a node with that name may return.
        self.table.remove_pod(uid)
        if node_name or had_nomination:
            self.queue.requeue_unschedulable_pods()
        for nominated_uid in self._nominations.pod_uids_for_node(node_name) if node_name else ():
            # It may have been the last victim.
            self.queue.retry_without_backoff(nominated_uid)
        self._volume_binder.wake()
        self._device_binder.wake_pending_bindings()

    def _on_namespace_updated(self, old: Object, new: Object) -> None:
        if labels_of(old) != labels_of(new):
            self.table.drop_namespace_counters()
            self.queue.requeue_unschedulable_pods(event="NamespaceUpdate")

    # --- the loop

    async def run(self) -> None:
        """Schedules until cancelled."""
        for informer in (*self._all_informers, *self._default_spread_resolver.informers):
            await informer.wait_for_sync()
        async with asyncio.TaskGroup() as group:
            group.create_task(self.queue.run(), name="queue")
            group.create_task(self._scheduling_loop(group), name="schedule")
            group.create_task(self._report_queue_metrics(), name="pending-pods")

    async def _report_queue_metrics(self) -> None:
        while True:
            for state, count in self.queue.pending_pod_counts().items():
                PENDING.labels(state).set(count)
            await self._clock.sleep(5.0)

    async def _scheduling_loop(self, group: asyncio.TaskGroup) -> None:
        decisions = 0
        while True:
            item = await self.queue.pop()
            await self._binder.bind_semaphore.acquire()
            if self.queue.get(item.info.uid) is not item:
                self._binder.bind_semaphore.release()
                continue
            start_time = item.tried = time.perf_counter()
            event_count = self.queue.cluster_event_count
            gang = self._gang_tracker.gang_of(item.info) if self._gang_tracker is not None else None
            if gang is not None:
                self._binder.bind_semaphore.release()
                await self._gang_placer.schedule_gang(gang, item, group)
                continue
            decision = await self._node_decider.schedule_with_preemption(item.info)
            ALGORITHM_DURATION.observe(time.perf_counter() - start_time)
            if self.queue.get(item.info.uid) is not item:
                # The pod was deleted or bound by someone else during an extender call.
                self._nominations.remove_nomination(item.info.uid)
                self._binder.bind_semaphore.release()
                continue
            if decision.node:
                self._binder.assume(item.info, decision)
                group.create_task(self._binder.bind(item, decision))
            else:
                group.create_task(self._binder.handle_unschedulable(item, decision, event_count))
            decisions += 1
            if decisions % _DECISIONS_PER_YIELD == 0:
                await asyncio.sleep(0)


def _is_equivalent_for_scheduling(old: v1.Pod, new: v1.Pod) -> bool:
    """Returns whether two versions of a pod are equivalent for scheduling.

    Status changes, mostly the scheduler's own condition, are ignored unless they name a new ResourceClaim.
    """
    return (
        labels_of(old) == labels_of(new)
        and key_of(old) == key_of(new)
        and old.get("spec") == new.get("spec")
        and _claim_statuses(old) == _claim_statuses(new)
    )


def _is_unchanged_since_assumed(info: PodInfo, bound_pod: v1.Pod) -> bool:
    """Returns whether a pod was neither relabeled, resized nor deleted while it waited to be bound."""
    old_spec, new_spec = info.pod["spec"], bound_pod["spec"]
    return (
        info.labels.items() <= labels_of(bound_pod).items()
        and not is_deleting(bound_pod)
        and old_spec.get("containers") == new_spec.get("containers")
        and old_spec.get("initContainers") == new_spec.get("initContainers")
        and old_spec.get("resources") == new_spec.get("resources")
    )


def _external_inputs(node: v1.Node) -> tuple[object, ...]:
    """Returns what only extenders and custom plugins read. Many keep their state in annotations."""
    conditions = (node.get("status") or {}).get("conditions") or ()
    return annotations_of(node), {condition["type"]: condition["status"] for condition in conditions}


def _pod_annotations(cached_pod: v1.Pod) -> Mapping[str, str]:
    return annotations_of(unwrap_full_pod(cached_pod))


def _claim_statuses(pod: v1.Pod) -> object:
    return (pod.get("status") or {}).get("resourceClaimStatuses")
