"""Carries out the in-place resizes of one pod and records their events. ``resize`` tracks their stages.

Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_manager.go (doPodResizeAction).
"""

import asyncio

from control_plane.api import meta, v1
from control_plane.node.kubelet.cri import client, state
from control_plane.node.kubelet.pods import resize
from control_plane.node.kubelet.pods.worker_dependencies import PodServices
from control_plane.node.kubelet.runtime import cgroups, manager


class Resizer:
    """A pod sync's resize steps: ``allocate_desired``, ``actuate_resize`` and ``complete_resize``."""

    def __init__(self, services: PodServices, allocation: resize.Allocation) -> None:
        self._pod_services = services
        self._allocation = allocation
        self._resizing = False

    async def save(self) -> None:
        if self._allocation.has_unsaved_changes:
            await asyncio.to_thread(self._allocation.save)

    def allocate_desired(self, desired: v1.Pod) -> v1.Pod:
        """Takes the latest version of the pod, and allocates its resize if that fits."""
        old_state = self._allocation.pending_rejection, self._allocation.allocated_generation
        pod = self._allocation.allocate_desired(desired, self._pod_services.check_resize_fits)
        pending_rejection = self._allocation.pending_rejection
        if pending_rejection is not None and pending_rejection != old_state[0]:
            generation = meta.metadata(pod).get("generation") or 0
            text = resize.resize_event_message(
                desired, pending_rejection[0], generation, pending_rejection[1]
            )
            self._pod_services.record_event(pod, "Warning", f"Resize{pending_rejection[0]}", text, "")
        if self._allocation.is_in_progress and (
            not self._resizing or self._allocation.allocated_generation != old_state[1]
        ):
            self._resizing = True
            text = resize.resize_event_message(pod, "started", self._allocation.allocated_generation)
            self._pod_services.record_event(pod, "Normal", "ResizeStarted", text, "")
        return pod

    async def actuate_resize(self, pod: v1.Pod, runtime: state.PodRuntimeStatus) -> dict[str, str]:
        """Resizes containers in place. Returns the IDs and names of those that must restart instead."""
        if not self._allocation.is_in_progress:
            return {}
        self._allocation.mark_stopped_as_actuated(runtime)
        in_place, restart = self._allocation.containers_to_resize(pod, runtime)
        try:
            if not restart:  # A restart frees memory. ``complete_resize`` checks afterwards.
                self._pod_services.check_memory_limit(pod)
            for container_id, container in in_place.items():
                await self._pod_services.runtime_manager.resize_container(pod, container, container_id)
                self._allocation.mark_actuated(container["name"])
        except (client.RuntimeCallError, manager.ResizeRejected) as error:
            self._record_resize_failure(pod, error)
        else:
            self._allocation.resize_error = ""
        return restart

    def _record_resize_failure(self, pod: v1.Pod, error: Exception) -> None:
        if self._allocation.resize_error != str(error):
            self._allocation.resize_error = str(error)
            text = resize.resize_event_message(
                pod, "error", self._allocation.allocated_generation, str(error)
            )
            self._pod_services.record_event(pod, "Warning", "ResizeError", text, "")

    async def complete_resize(self, pod: v1.Pod) -> None:
        """Completes a resize by setting the pod's limits, which covered both sizes until now."""
        if not self._resizing or self._allocation.resize_error:
            return
        try:
            self._pod_services.check_memory_limit(pod)
            await self._pod_services.runtime_manager.resize_sandbox(pod)
            await self._pod_services.apply_cgroup_limits(pod)
        except (manager.ResizeRejected, client.RuntimeCallError, cgroups.CgroupError) as error:
            self._record_resize_failure(pod, error)
            return
        self._allocation.mark_complete()
        await self.save()
        self._resizing = False
        text = resize.resize_event_message(pod, "completed", self._allocation.allocated_generation)
        self._pod_services.record_event(pod, "Normal", "ResizeCompleted", text, "")
