"""The binding cycle: binds a pod in the background or reports why it is unschedulable.

A pod is assumed on its node as soon as the node is chosen, so that the next decision accounts for it. A
failed binding removes it again. A binding releases its concurrency slot while it waits for volumes, devices
or permit plugins, and during a slow request.

Source: k8s.io/kubernetes/pkg/scheduler/schedule_one.go (assume, bindingCycle, handleSchedulingFailure).
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Mapping, Sequence

from control_plane.api.errors import StatusError, is_conflict
from control_plane.client.request_slots import reacquire, release_if_slow
from control_plane.client.rest import Unavailable
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.scheduler import preemption
from control_plane.scheduler.custom_plugins import PluginError
from control_plane.scheduler.devices.binder import DeviceBinder, DevicesNotBound
from control_plane.scheduler.devices.claims import CLAIM_NOT_AVAILABLE, STALE_EXTENDED_CLAIM
from control_plane.scheduler.extenders import ExtenderError, Extenders
from control_plane.scheduler.metrics import ATTEMPT_DURATION, ATTEMPTS, E2E, POD_ATTEMPTS, ExtensionPoint
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.nominations import Nominations
from control_plane.scheduler.plugin_view import PluginRunner
from control_plane.scheduler.plugins import ProfileSettings
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.pod_writer import SCHEDULER_ERROR, UNSCHEDULABLE, PodWriter
from control_plane.scheduler.queue import QueuedPod, SchedulingQueue
from control_plane.scheduler.scheduling_cycle import Decider, Decision
from control_plane.scheduler.volume_binder import VolumeBinder, VolumesNotBound

log = logging.getLogger(__name__)

#: The maximum number of concurrent bindings. On a busy API server, more only add to every client's latency.
_MAX_CONCURRENT_BINDS = 16
#: The plugin recorded for a pod that was rejected because the cluster has no nodes.
_AFTER_NODE_ADDED = frozenset({"NodeName"})


class NotPermitted(Exception):
    """A custom permit plugin rejected the pod."""


class _BindingAbandoned(Exception):
    """The pod was preempted or its node was deleted while it waited to be bound."""


_BINDING_ERRORS = (
    _BindingAbandoned,
    StatusError,
    Unavailable,
    VolumesNotBound,
    DevicesNotBound,
    ExtenderError,
    NotPermitted,
    PluginError,
)
_PRE_BIND_PLUGINS: Mapping[type, str] = {
    VolumesNotBound: "VolumeBinding",
    DevicesNotBound: "DynamicResources",
}


def _record_attempt(item: QueuedPod, result: str) -> None:
    profile = item.info.scheduler_name
    ATTEMPTS.labels(result, profile).inc()
    ATTEMPT_DURATION.labels(profile, result).observe(time.perf_counter() - item.tried)


class Binder:
    """Carries out scheduling decisions and requeues the pods that could not be bound."""

    def __init__(
        self,
        *,
        table: NodeTable,
        queue: SchedulingQueue,
        nominations: Nominations,
        writer: PodWriter,
        clock: Clock,
        profiles: Mapping[str, ProfileSettings],
        permits: Mapping[str, Sequence[PluginRunner]],
        decider: Decider,
        volumes: VolumeBinder,
        devices: DeviceBinder,
        extenders: Extenders,
    ) -> None:
        """Creates the binder. ``permits`` holds the permit plugins of each profile."""
        self.table = table
        self.queue = queue
        self.nominations = nominations
        self.pod_writer = writer
        self.bind_semaphore = asyncio.Semaphore(_MAX_CONCURRENT_BINDS)
        self._clock = clock
        self._profiles = profiles
        self._permit_plugins = permits
        self._decider = decider
        self._volume_binder = volumes
        self._device_binder = devices
        self._extenders = extenders
        self._assumed_node_by_uid: dict[str, str] = {}
        #: The assumed pods that wait for volumes, devices or permit plugins, each with an event that
        #: ends the wait for permit plugins.
        self._pre_bind_pods: dict[str, asyncio.Event] = {}

    def is_assumed(self, uid: str) -> bool:
        """Returns whether the pod is counted on a node before the API server has confirmed it."""
        return uid in self._assumed_node_by_uid

    def confirm_assumed_pod(self, uid: str) -> str:
        """Stops assuming a pod that was bound or deleted, and returns its assumed node."""
        return self._assumed_node_by_uid.pop(uid, "")

    def assume(self, info: PodInfo, decision: Decision) -> None:
        """Counts the pod on its chosen node and reserves its volumes and devices."""
        self.table.add_pod(info, decision.node)
        self._assumed_node_by_uid[info.uid] = decision.node
        with ExtensionPoint("Reserve", info.scheduler_name):
            if decision.plan is not None:
                self._volume_binder.reserve_volumes(decision.plan, decision.node)
            if decision.devices is not None:
                self._device_binder.reserve(decision.devices)

    def unreserve(self, info: PodInfo, decision: Decision) -> None:
        self.table.remove_pod(info.uid)
        self._assumed_node_by_uid.pop(info.uid, None)
        if decision.plan is not None:
            self._volume_binder.release_volumes(decision.plan)
        if decision.devices is not None:
            self._device_binder.release(decision.devices)

    async def _wait_for_pre_bind(self, info: PodInfo, decision: Decision) -> None:
        """Waits for the pod's volumes, devices and permit plugins. That can take minutes, so it releases the
        binding slot.

        Raises: each of ``_BINDING_ERRORS``.
        """
        node, plan, devices = decision.node, decision.plan, decision.devices
        arguments = self._profiles[info.scheduler_name].arguments

        def is_still_assumed_on_node() -> bool:
            return self._assumed_node_by_uid.get(info.uid) == node and node in self.table.row_by_node_name

        self.bind_semaphore.release()
        abandoned_event = self._pre_bind_pods[info.uid] = asyncio.Event()
        try:
            await self._nominate_node(info, node)
            with ExtensionPoint("PreBind", info.scheduler_name):
                if plan is not None:
                    limit = arguments.volume_binding.bind_timeout_seconds
                    await self._volume_binder.bind_pod_volumes(plan, node, is_still_assumed_on_node, limit)
                if devices is not None:
                    if devices.has_binding_conditions:
                        message = f"waiting for binding conditions for device on node {node}"
                        self.pod_writer.record_event(info, "Normal", "BindingConditionsPending", message)
                    seconds = arguments.dynamic_resources.binding_timeout_seconds
                    await self._device_binder.bind(devices, info, is_still_assumed_on_node, seconds)
            await tasks.first(self._run_permit_plugins(info, node), abandoned_event.wait())
        except VolumesNotBound, DevicesNotBound:
            if is_still_assumed_on_node():
                raise
        finally:
            self._pre_bind_pods.pop(info.uid, None)
            if plan is not None:
                self._volume_binder.release_volumes(plan)
            if devices is not None:
                self._device_binder.release(devices)
            await reacquire(self.bind_semaphore)
        if node not in self.table.row_by_node_name:
            raise _BindingAbandoned(f'node "{node}" not found')
        if not is_still_assumed_on_node():
            raise _BindingAbandoned("preempted by DefaultPreemption")
        if plan is not None:
            self._volume_binder.check_pv_node_affinity(info, self.table, node)

    async def _run_permit_plugins(self, info: PodInfo, node: str) -> None:
        with ExtensionPoint("Permit", info.scheduler_name) as extension_point:
            for plugin in self._permit_plugins.get(info.scheduler_name, ()):
                if reason := await plugin.permit(info, node):
                    extension_point.status = "Unschedulable"
                    raise NotPermitted(f"{plugin.name}: {reason}")

    async def _nominate_node(self, info: PodInfo, node: str) -> None:
        """Nominates the node of a pod that must wait, for autoscalers and for the next leader."""
        info.nominated_node = node
        try:
            await self.pod_writer.write_nominated_node(info)
        except (StatusError, Unavailable) as error:
            log.warning("pod %s/%s: cannot set its nominated node: %s", info.namespace, info.name, error)
        # Updates of an assumed pod are ignored, and a failure must clear this nomination.
        info.update_pod_object(
            {**info.pod, "status": {**(info.pod.get("status") or {}), "nominatedNodeName": node}}
        )

    async def bind(self, item: QueuedPod, decision: Decision) -> None:
        info, node = item.info, decision.node
        if self.nominations.remove_nomination(info.uid) and info.nominated_node != node:
            self.queue.requeue_unschedulable_pods()  # The capacity on its nominated node is free again.
        step = "binding rejected"
        try:
            if decision.plan or decision.devices or self._permit_plugins.get(info.scheduler_name):
                await self._wait_for_pre_bind(info, decision)
            async with release_if_slow(self.bind_semaphore, self._clock):
                if not (self._extenders and await self._extenders.bind(info, node)):
                    step = 'running Bind plugin "DefaultBinder"'
                    with ExtensionPoint("Bind", info.scheduler_name):
                        await self.pod_writer.bind_pod(info, node)
        except _BINDING_ERRORS as error:
            if decision.devices is not None:
                async with release_if_slow(self.bind_semaphore, self._clock):
                    await self._device_binder.unreserve(decision.devices, info)
            await self._handle_binding_failure(item, node, step, error)
            return
        finally:
            self.bind_semaphore.release()
        self.queue.remove_bound_pod(info.uid)
        _record_attempt(item, "scheduled")
        POD_ATTEMPTS.observe(item.attempts)
        attempts = str(item.attempts) if item.attempts < 15 else "15+"
        E2E.labels(attempts).observe(self._clock.monotonic() - item.added - item.gated_seconds)
        message = f"Successfully assigned {info.namespace}/{info.name} to {node}"
        self.pod_writer.record_event(info, "Normal", "Scheduled", message)

    def _forget_assumed_pod(self, uid: str) -> None:
        if self._assumed_node_by_uid.pop(uid, None) is not None:
            self.table.remove_pod(uid)
            if uid in self._pre_bind_pods:
                self._pre_bind_pods[uid].set()
            # Other pods may have been rejected because of the capacity that was just freed.
            self.queue.requeue_unschedulable_pods()

    async def _handle_binding_failure(self, item: QueuedPod, node: str, step: str, error: Exception) -> None:
        """Retries the pod, even after a 404: that may be about its PV, and the watch removes deleted pods."""
        info = item.info
        self._forget_assumed_pod(info.uid)
        if self.queue.get(info.uid) is None:
            return
        log.warning("pod %s/%s could not be bound to %s: %s", info.namespace, info.name, node, error)
        _record_attempt(item, "error")
        self._decider.clear_nomination(info)
        plugin = _PRE_BIND_PLUGINS.get(type(error))
        message = f'running PreBind plugin "{plugin}": {error}' if plugin else f"{step}: {error}"
        self.pod_writer.record_event(info, "Warning", "FailedScheduling", message)
        reason = UNSCHEDULABLE if isinstance(error, NotPermitted) else SCHEDULER_ERROR
        try:
            # After a conflict, another scheduler may have bound the pod, whose condition is then true.
            if not (isinstance(error, StatusError) and is_conflict(error)):
                async with release_if_slow(self.bind_semaphore, self._clock):
                    await self.pod_writer.report_unschedulable(info, reason, message)
        except (StatusError, Unavailable) as failure:
            log.warning("pod %s/%s: %s", info.namespace, info.name, failure)
        finally:
            # Only now, or a slow write could mark the pod as unscheduled after its next binding.
            self.queue.requeue(item, frozenset(), self.queue.cluster_event_count)

    async def handle_unschedulable(
        self, item: QueuedPod, decision: Decision, moves: int, evicted: Awaitable[bool] | None = None
    ) -> None:
        """Handles an unschedulable pod: evicts its victims, reports the reason and requeues it.

        The pod waits for a cluster change, or backs off after an error. ``evicted`` resolves to whether all
        of its gang's victims were evicted.
        """
        info = item.info
        plugins = decision.result.plugins if decision.result is not None else _AFTER_NODE_ADDED
        if decision.reason == SCHEDULER_ERROR:
            plugins = frozenset()
        _record_attempt(item, "error" if decision.reason == SCHEDULER_ERROR else "unschedulable")
        self.pod_writer.record_event(info, "Warning", "FailedScheduling", decision.message)
        try:
            async with release_if_slow(self.bind_semaphore, self._clock):
                if decision.result is not None and decision.result.reasons.keys() & {
                    CLAIM_NOT_AVAILABLE,
                    STALE_EXTENDED_CLAIM,
                }:
                    args = self._profiles[info.scheduler_name].arguments.dynamic_resources
                    await self._device_binder.deallocate_unused_claim(info, self.table, args)
                if decision.preempted is not None:
                    await self._preempt(info, decision.preempted)
                if evicted is not None and not await evicted:
                    plugins = frozenset()
        except (StatusError, Unavailable) as error:
            log.warning("pod %s/%s: cannot preempt its victims: %s", info.namespace, info.name, error)
            plugins = frozenset()
        try:
            async with release_if_slow(self.bind_semaphore, self._clock):
                await self.pod_writer.report_unschedulable(info, decision.reason, decision.message)
        except (StatusError, Unavailable) as error:
            log.warning("pod %s/%s: %s", info.namespace, info.name, error)
            # Retry after a backoff so that the condition gets written.
            plugins = frozenset()
        finally:
            self.bind_semaphore.release()
            self.queue.requeue(item, plugins, moves)

    async def _preempt(self, info: PodInfo, candidate: preemption.Candidate) -> None:
        """Clears lower-priority nominations on the chosen node and evicts the victims.

        Raises: StatusError, Unavailable.
        """
        for nominated_pod in self.nominations.lower_priority_pods(info, candidate.node):
            # These pods may no longer fit on the node, so they are retried immediately.
            self._decider.clear_nomination(nominated_pod)
            try:
                await self.pod_writer.write_nominated_node(nominated_pod)
            except (StatusError, Unavailable) as error:
                # Its next attempt writes it again. The victims must not wait for that.
                log.warning(
                    "pod %s/%s: cannot clear its nomination: %s",
                    nominated_pod.namespace,
                    nominated_pod.name,
                    error,
                )
            if self.queue.get(nominated_pod.uid) is not None:
                self.queue.add(nominated_pod)
        for victim in candidate.victims:
            if victim.uid in self._pre_bind_pods and not victim.group:
                # It runs nowhere yet, so it only has to be scheduled again.
                self._forget_assumed_pod(victim.uid)
                self._volume_binder.wake()
                self._device_binder.wake_pending_bindings()
                message = f"Preempted by pod {info.uid} on node {candidate.node} (in kube-scheduler memory)."
                self.pod_writer.record_event(victim, "Normal", "Preempted", message)
            elif not victim.deleting:
                await self.pod_writer.evict_victim(victim, info, candidate.node)
