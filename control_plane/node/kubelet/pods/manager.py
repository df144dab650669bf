"""Keeps a worker for each pod from the API server and the static sources.

There is one worker per UID. A pod waits until its predecessor of the same name has stopped. Once all
sources have synced, pods in the runtime without a worker are killed.

Source: kubernetes pkg/kubelet/kubelet.go (HandlePod*, HandlePodCleanups), pkg/kubelet/pod_workers.go.
"""

import asyncio
import functools
import itertools
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

from control_plane.api import errors, meta, v1
from control_plane.client import rest
from control_plane.lib import tasks
from control_plane.node.kubelet import metrics, pod_util, resource_conversion
from control_plane.node.kubelet.cri import client, state
from control_plane.node.kubelet.node import admission
from control_plane.node.kubelet.pods.mirror import MirrorClient
from control_plane.node.kubelet.pods.worker import PodWorker
from control_plane.node.kubelet.pods.worker_dependencies import PodServices
from control_plane.node.kubelet.pods.workers import PodWorkers
from control_plane.node.kubelet.resource_claims.driver import ClaimError
from control_plane.node.kubelet.runtime import cgroups
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

HOUSEKEEPING_SECONDS: Final = 2.0
_LOG_CLEANUP_ROUNDS: Final = 30
_CLEANUP_POLL_SECONDS: Final = 0.1
#: The original grace period of an orphaned pod is unknown.
_ORPHANS_GRACE_SECONDS: Final = 1


class Node(Protocol):
    """The admission checks that the pod manager needs."""

    def admit(self, pod: v1.Pod, others: Sequence[v1.Pod]) -> admission.Rejection | None: ...

    async def prepare(self, pod: v1.Pod) -> admission.Rejection | None:
        """Waits until an admitted pod can start, or returns a late rejection."""


class PodManager:
    """Admits pods, starts and stops their workers, and cleans up orphans."""

    def __init__(
        self,
        workers: PodWorkers,
        services: PodServices,
        mirrors: MirrorClient,
        group: asyncio.TaskGroup,
        node: Node,
    ) -> None:
        self._workers = workers
        self._pod_services = services
        self._mirror_client = mirrors
        self._task_group = group
        self._node_admission = node
        self._static_pods: dict[str, v1.Pod] = {}
        self._unadmitted_workers: dict[str, PodWorker] = {}
        self._orphans_being_killed: set[str] = set()
        self._running_cleanups: set[str] = set()

    # ---- the API
    def add_api_pod(self, pod: v1.Pod) -> None:
        """Accepts a pod from the API server. Its author cannot claim that it has another source."""
        if not pod_util.is_mirror(pod):
            worker = self._workers.get(meta.uid_of(pod))
            first_seen = meta.annotations_of(worker.pod).get(pod_util.CONFIG_SEEN) if worker else None
            local_annotations = {
                pod_util.CONFIG_SOURCE: "api",
                pod_util.CONFIG_SEEN: first_seen
                or self._pod_services.clock.now().strftime(pod_util.SEEN_FORMAT),
            }
            pod = {
                **pod,
                "metadata": {
                    **pod["metadata"],
                    "annotations": {**meta.annotations_of(pod), **local_annotations},
                },
            }
        self.on_add(pod)

    def on_add(self, pod: v1.Pod) -> None:
        if pod_util.is_mirror(pod):
            self._on_mirror_pod(pod)
        else:
            self._add_or_update_pod(pod)

    def on_update(self, _: v1.Pod, pod: v1.Pod) -> None:
        self.on_add(pod)

    def on_delete(self, pod: v1.Pod) -> None:
        if pod_util.is_mirror(pod):
            self._mirror_client.forget_mirror(pod)
            owner = self._static_worker_for_mirror(pod)
            if owner is not None:
                owner.wake()
            return
        worker = self._workers.get(meta.uid_of(pod))
        if worker is not None:
            worker.request_termination(
                removed=True, grace=meta.metadata(pod).get("deletionGracePeriodSeconds")
            )
        self._pod_services.status_manager.forget(meta.uid_of(pod))

    def _on_mirror_pod(self, mirror: v1.Pod) -> None:
        self._mirror_client.record_mirror(mirror)
        owner = self._static_worker_for_mirror(mirror)
        if owner is None:
            return
        if self._mirror_client.get_mirror(owner.pod) is None:
            owner.wake()
        else:
            self._pod_services.status_manager.on_mirror_pod_created(owner.pod)
            self._pod_services.status_manager.observe_pod_update(owner.pod)

    def _static_worker_for_mirror(self, mirror: v1.Pod) -> PodWorker | None:
        name = pod_util.pod_full_name(mirror)
        for uid in self._static_pods:
            worker = self._workers.get(uid)
            if worker is not None and pod_util.pod_full_name(worker.pod) == name:
                return worker
        return None

    # ---- static pods
    def sync_static_pods(self, pods: dict[str, v1.Pod]) -> None:
        for uid in self._static_pods.keys() - pods.keys():
            worker = self._workers.get(uid)
            if worker is not None:
                worker.request_termination(removed=True)
        self._static_pods = dict(pods)
        for uid, pod in pods.items():
            worker = self._workers.get(uid)
            # A manifest that sets its own UID is updated in place.
            if worker is None or (not worker.removed and worker.pod is not pod):
                self._add_or_update_pod(pod)

    # ---- workers
    def _add_or_update_pod(self, pod: v1.Pod) -> None:
        uid = meta.uid_of(pod)
        worker = self._workers.get(uid)
        if worker is not None:
            self._pod_services.status_manager.observe_pod_update(pod)
            worker.update(pod)
            return
        name = pod_util.pod_full_name(pod)
        # A pod that vanishes from the API, as in a restore, gets its whole grace period. Meanwhile, a
        # StatefulSet's next pod must not use the same volumes.
        predecessors = [
            other_worker
            for other_worker in self._workers
            if pod_util.pod_full_name(other_worker.pod) == name
            and pod_util.is_static(other_worker.pod) == pod_util.is_static(pod)
            and (pod_util.is_static(pod) or not meta.is_deleting(other_worker.pod))
        ]
        worker = PodWorker(self._pod_services, pod)
        self._workers.add(worker)
        if meta.is_deleting(pod):
            worker.request_termination(grace=meta.metadata(pod).get("deletionGracePeriodSeconds"))
        elif not pod_util.is_terminal(pod) and not (
            self._pod_services.runtime_cache.get(uid).sandboxes
            or self._pod_services.runtime_cache.last_read_error(uid)
        ):
            self._unadmitted_workers[uid] = worker
        self._task_group.create_task(
            self._run_worker(worker, uid in self._unadmitted_workers, predecessors), name=f"pod-{name}"
        )
        if self._workers.sources_ready():
            # Otherwise the task admits them, once the source has delivered its whole list.
            self._admit_waiting_pods()

    def _admit_waiting_pods(self) -> None:
        """Admits the pods that arrived together, oldest first. Pods that already run keep their resources."""
        for worker in sorted(
            self._unadmitted_workers.values(),
            key=lambda item: meta.metadata(item.pod).get("creationTimestamp") or "",
        ):
            del self._unadmitted_workers[worker.uid]
            other_pods = [
                pod
                for pod in self._workers.other_active_pods(worker.uid)
                if meta.uid_of(pod) not in self._unadmitted_workers
            ]
            if not worker.is_terminating and (rejection := self._admit(worker.pod, other_pods)) is not None:
                self._reject_pod(worker, rejection)

    async def _run_worker(self, worker: PodWorker, is_new: bool, predecessors: Sequence[PodWorker]) -> None:
        """Runs a worker. ``is_new`` means that the pod is new to the node and has no allocations yet."""
        try:
            self._admit_waiting_pods()
            # A static pod can return with the same UID while its directory is being removed.
            while f"orphan-volumes-{worker.uid}" in self._running_cleanups:
                await self._pod_services.clock.sleep(_CLEANUP_POLL_SECONDS)
            for predecessor in predecessors:
                await predecessor.stopped_event.wait()
            if is_new and not worker.is_terminating:
                rejection = await self._run_async_admission(worker.pod)
                if rejection is not None:
                    self._reject_pod(worker, rejection)
            await tasks.run_with_restarts(f"pod-{worker.uid}", worker.run, self._pod_services.clock)
        finally:
            worker.stopped_event.set()
            self._workers.remove(worker.uid)
            self._pod_services.status_manager.forget(worker.uid)
            # The freed resources may unblock a deferred resize.
            self._workers.retry_resizes(self._pod_services.check_resize_fits)
        if worker.uid in self._static_pods:
            # Its manifest came back while the pod was stopping.
            self._add_or_update_pod(self._static_pods[worker.uid])

    def _admit(self, pod: v1.Pod, other_pods: Sequence[v1.Pod]) -> admission.Rejection | None:
        try:
            return self._node_admission.admit(pod, other_pods)
        except Exception as error:
            return _unexpected_error_rejection(pod, error)

    async def _run_async_admission(self, pod: v1.Pod) -> admission.Rejection | None:
        try:
            return await self._node_admission.prepare(pod) or await self._pod_services.placement.admit(pod)
        except Exception as error:
            return _unexpected_error_rejection(pod, error)

    def _reject_pod(self, worker: PodWorker, rejection: admission.Rejection) -> None:
        self._pod_services.record_event(worker.pod, "Warning", *rejection, "")
        metrics.record_admission_rejection(rejection[0])
        worker.reject(rejection[0], f"Pod was rejected: {rejection[1]}")

    # ---- housekeeping
    async def run(self) -> None:
        round_counter = itertools.count(1)
        while True:
            await self._pod_services.clock.sleep(HOUSEKEEPING_SECONDS)
            resource_conversion.CONTAINER_TOTALS.prune()
            if not self._workers.sources_ready():
                continue
            self._kill_orphans()
            self._workers.retry_resizes(self._pod_services.check_resize_fits)
            self._update_gauges()
            try:
                await self._run_housekeeping()
                if next(round_counter) % _LOG_CLEANUP_ROUNDS == 0:
                    self._remove_orphaned_logs()
            except (OSError, cgroups.CgroupError) as error:
                log.info("pod cleanup will be retried: %s", error)
            # A mirror pod stays until its static pod has stopped.
            names = {
                pod_util.pod_full_name(worker.pod)
                for worker in self._workers
                if pod_util.is_static(worker.pod)
            }
            for mirror in self._mirror_client.orphaned_mirrors(names):
                try:
                    await self._mirror_client.delete(mirror)
                except (errors.StatusError, rest.Unavailable) as error:
                    log.info("cannot delete the mirror pod %s: %s", pod_util.pod_full_name(mirror), error)

    def _update_gauges(self) -> None:
        """Updates the pod, container and volume gauges."""
        pods = self._pod_services.runtime_cache.all()
        metrics.RUNNING_PODS.set(sum(any(sandbox.ready for sandbox in pod.sandboxes) for pod in pods))
        states = Counter(container.state for pod in pods for container in pod.containers)
        for container_state in state.State:
            metrics.RUNNING_CONTAINERS.labels(str(container_state)).set(states[container_state])
        metrics.VOLUMES.clear()
        for plugin, count in self._pod_services.volumes.volume_counts_by_plugin().items():
            for state_label in ("desired_state_of_world", "actual_state_of_world"):
                metrics.VOLUMES.labels(plugin, state_label).set(count)

    async def _run_housekeeping(self) -> None:
        services = self._pod_services
        services.references.prune_unused()
        self._start_cleanup("unused-volumes", services.volumes.clean_up_unused_volumes)
        for uid in filter(self._is_orphan, services.claim_manager.pod_uids()):
            try:
                await services.claim_manager.release(uid)
            except ClaimError as error:
                log.info("orphaned pod %s: its ResourceClaims are not unprepared yet: %s", uid, error)
        for uid in services.volumes.pods_on_disk():
            if self._is_orphan(uid):
                self._start_cleanup(
                    f"orphan-volumes-{uid}", functools.partial(self._unmount_orphan_volumes, uid)
                )
        if services.cgroup_manager is None:
            return
        await services.update_qos_cgroups(services.cgroup_manager, self._workers.active_pods())
        for name, uid in services.cgroup_manager.list_pod_cgroups():
            if self._is_orphan(uid):
                await services.cgroup_manager.remove(name)

    def _start_cleanup(self, name: str, cleanup: Callable[[], Awaitable[None]]) -> None:
        """Runs a cleanup beside the housekeeping, unless it still runs. A driver can take minutes."""

        async def run_once() -> None:
            try:
                await cleanup()
            finally:
                self._running_cleanups.discard(name)

        if name not in self._running_cleanups:
            self._running_cleanups.add(name)
            self._task_group.create_task(run_once(), name=name)

    def _remove_orphaned_logs(self) -> None:
        """Removes the logs of pods that vanished from the API and the runtime while the kubelet was down."""
        for pod in self._pod_services.pods_with_logs():
            if self._is_orphan(meta.uid_of(pod)):
                self._pod_services.remove_logs(pod)

    def _is_orphan(self, uid: str) -> bool:
        """Whether a pod has neither a worker nor anything in the runtime."""
        return uid not in self._workers and uid not in self._pod_services.runtime_cache.pod_uids()

    async def _unmount_orphan_volumes(self, uid: str) -> None:
        """Unmounts an orphaned pod's volumes. A failure does not block other pods."""
        try:
            await self._pod_services.volumes.unmount_pod(uid)
        except (VolumeError, OSError) as error:
            log.info("orphaned pod %s: its volumes still exist, trying again: %s", uid, error)

    def _kill_orphans(self) -> None:
        for status in self._pod_services.runtime_cache.all():
            if status.uid not in self._workers and status.uid not in self._orphans_being_killed:
                self._orphans_being_killed.add(status.uid)
                name = f"orphan-{status.name}_{status.namespace}"
                self._task_group.create_task(self._kill_orphan(status), name=name)

    async def _kill_orphan(self, status: state.PodRuntimeStatus) -> None:
        """Kills a pod that was deleted while the kubelet was down."""
        pod: v1.Pod = {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": status.name, "namespace": status.namespace, "uid": status.uid},
            "spec": {"containers": [{"name": container.name} for container in status.containers]},
        }
        log.info("killing %s, which is not in any pod source", pod_util.format_pod(pod))
        try:
            await self._pod_services.runtime_manager.kill_pod(pod, status, _ORPHANS_GRACE_SECONDS)
            await self._pod_services.runtime_cache.refresh_pod_status(status.uid)
            await self._pod_services.runtime_manager.remove_pod(status.uid)
            self._pod_services.remove_logs(pod)
        except client.RuntimeCallError as error:
            log.warning("cannot kill %s: %s", pod_util.format_pod(pod), error)
            self._pod_services.record_event(
                pod, "Warning", "FailedKillPod", f"error killing pod: {error}", ""
            )
        finally:
            self._orphans_being_killed.discard(status.uid)


def _unexpected_error_rejection(pod: v1.Pod, error: Exception) -> admission.Rejection:
    """Turns an internal error into a rejection, so that the pod neither stays Pending nor blocks others."""
    log.error("%s: unexpected failure during admission", pod_util.format_pod(pod), exc_info=error)
    return "UnexpectedAdmissionError", f"{type(error).__name__}: {error}"
