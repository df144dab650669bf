"""The task that syncs one pod to its desired state and finally terminates it.

It is level-triggered: ``wake`` only signals that the pod, the runtime, a probe or a ConfigMap may have
changed. A worker moves one way through the values of ``PodWorkerState``. Each step runs in its own task,
while the worker keeps the status and the probes current, so that neither waits for a slow call.

Source: kubernetes pkg/kubelet/pod_workers.go, pkg/kubelet/kubelet.go (SyncPod, SyncTerminatingPod,
SyncTerminatedPod).
"""

import asyncio
import enum
import logging
import random
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

from control_plane.api import errors, meta, v1
from control_plane.client import paused_namespaces, rest
from control_plane.lib import tasks
from control_plane.lib.backoff import exponential_delay, exponential_delays
from control_plane.node.kubelet import config_map_and_secret_watches, limits, metrics, pod_actions, pod_util
from control_plane.node.kubelet.cri import client, state
from control_plane.node.kubelet.pods import active_deadline, resize
from control_plane.node.kubelet.pods.address_check import AddressCheck
from control_plane.node.kubelet.pods.plan_progress import PlanProgress
from control_plane.node.kubelet.pods.resizer import Resizer
from control_plane.node.kubelet.pods.worker_dependencies import PodServices, SyncFailed
from control_plane.node.kubelet.resource_claims.driver import ClaimError
from control_plane.node.kubelet.runtime import cgroups, containers, manager
from control_plane.node.kubelet.status import facts, generate, phase
from control_plane.node.kubelet.volumes.manager import MountFailed
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

_INITIAL_RETRY_SECONDS: Final = 0.3
_MAX_RETRY: Final = 30.0
_NETWORK_RETRY: Final = 1.0
#: A step's own progress is reported once it has stood still this long, which spares quick steps the writes.
_SLOW_START_SECONDS: Final = 1.0
_RESIZE_RETRY: Final = 10.0


class PodWorkerState(enum.StrEnum):
    """The stages of a pod's lifecycle on the node, in order."""

    SYNC_POD = "syncing"
    """Containers are started and restarted as the spec says."""
    TERMINATION_PENDING = "done"
    """A sync saw that the pod has succeeded or failed. Termination starts when that sync returns."""
    TERMINATING_POD = "terminating"
    """Containers are being stopped."""
    TERMINATED_POD = "terminated"
    """No container runs. Volumes and cgroups are released, and the worker waits for the pod's removal."""
    FINISHED = "finished"
    """The pod has been removed, and the worker has exited."""


class PodWorker:
    """Runs one pod's lifecycle."""

    def __init__(self, services: PodServices, pod: v1.Pod) -> None:
        self._pod_services = services
        self.pod = pod
        self.uid = meta.uid_of(pod)
        self.state: PodWorkerState = PodWorkerState.SYNC_POD
        self.failure: tuple[str, str] | None = None
        self.disruption_message = ""
        """The DisruptionTarget message, if the node caused the pod to fail."""
        self.may_succeed = False
        """Whether ``failure`` is dropped if all containers exit with 0."""
        self._rejected = False
        self._termination_requested = False
        self.removed = False
        self.stopped_event = asyncio.Event()
        """Set when no container of the pod runs any more."""
        self.resources_released = False
        """Whether all containers have stopped and all volumes are unmounted."""
        self._grace_seconds: int | None = None
        self._wake_event = asyncio.Event()
        self._step_task: asyncio.Task[float | None] | None = None
        #: Completing it makes the worker report the status in the middle of a step.
        self._report_request: asyncio.Future[None] | None = None
        self._wake_count = 0
        self._plan_progress: PlanProgress | None = None
        self._waiting_reasons: dict[str, tuple[str, str]] = {}
        self._failure_count = 0
        self._network_error_reported = False
        self._allocation = resize.Allocation(pod, services.volumes.pod_dir(self.uid))
        self._effective_pod = self._allocation.pod_with_allocated_resources(pod)
        self._resizer = Resizer(services, self._allocation)
        #: The runtime state from which the latest status was computed, and whether its phase is terminal.
        self._last_status_inputs: tuple[state.PodRuntimeStatus | None, bool] = None, False
        self._last_replaced: frozenset[str] = frozenset()
        self._operation_type = "create"
        self._address_check = AddressCheck(services.clock, services.get_pod_cidrs)
        services.probe_manager.restore_results(self.uid, services.status_manager.get(pod))
        self._pending_since = (
            None if pod_util.phase(pod) not in ("", "Pending") else services.clock.monotonic()
        )

    # ---- signals to the worker (synchronous)
    def wake(self) -> None:
        self._wake_event.set()
        self._wake_count += 1
        request, reported_runtime = self._report_request, self._last_status_inputs[0]
        # Only a running container can be ready. Other pods are mostly woken by their own progress.
        if request and not request.done() and reported_runtime and reported_runtime.running_containers:
            request.set_result(None)

    def update(self, pod: v1.Pod) -> None:
        """Accepts a new version of the pod."""
        self.pod = pod
        self._operation_type = "update"
        if meta.is_deleting(pod):
            self.request_termination(grace=meta.metadata(pod).get("deletionGracePeriodSeconds"))
        self.wake()

    def request_termination(
        self, *, removed: bool = False, failure: tuple[str, str] | None = None, grace: int | None = None
    ) -> None:
        """Terminates the pod because it was deleted, ``removed`` from its source or failed by the node."""
        spec_grace = pod_util.spec_of(self.pod).get("terminationGracePeriodSeconds", 30)
        current_grace = self._grace_seconds or (None if self.state == PodWorkerState.SYNC_POD else spec_grace)
        # Even a forced deletion leaves a second for preStop hooks.
        grace_seconds = max(
            int((spec_grace if current_grace is None else current_grace) if grace is None else grace), 1
        )
        is_shorter = current_grace is None or grace_seconds < current_grace
        if is_shorter:
            self._grace_seconds = grace_seconds
        self.removed = self.removed or removed
        if failure is not None and self.failure is None:
            self.failure = failure
        if self._step_task is not None and is_shorter:
            self._step_task.cancel()
        self._termination_requested = True
        self.wake()

    def reject(self, reason: str, message: str) -> None:
        """Fails the pod at admission, without starting anything."""
        self._rejected = True
        self.request_termination(failure=(reason, message))

    @property
    def allocated_pod(self) -> v1.Pod:
        """The pod with its allocated resources."""
        return self._allocation.pod_with_allocated_resources(self.pod)

    @property
    def resize_pending(self) -> bool:
        return self._allocation.pending_rejection is not None

    @property
    def resize_arrival(self) -> int:
        """Orders the pending resizes: an older one has a smaller number."""
        return self._allocation.arrival_order

    @property
    def is_rejected(self) -> bool:
        return self._rejected

    @property
    def is_terminating(self) -> bool:
        return self._termination_requested

    # ---- lifecycle
    async def run(self) -> None:
        while not self._termination_requested:
            pause_seconds = await self._run_cancellable_step(self._sync_pod())
            if self.state != PodWorkerState.SYNC_POD:
                break
            await self._sleep_until_woken(pause_seconds)
        self.state, self._failure_count = PodWorkerState.TERMINATING_POD, 0
        while (pause_seconds := await self._run_cancellable_step(self._sync_terminating_pod())) is not None:
            log.info("%s: still killing the pod", pod_util.format_pod(self.pod))
            await self._sleep_until_woken(pause_seconds)
        self.state = PodWorkerState.TERMINATED_POD
        self.stopped_event.set()
        await self._retry_until_success(self._release_resources)
        if self._pod_services.status_manager.get(self.pod).get("reason") == "Evicted":
            # Its writable layers or logs may be what filled the disk. Source: ShouldPodContentBeRemoved.
            await self._retry_until_success(self._remove_pod_from_node)
        self.resources_released = True
        self._pod_services.status_manager.notify_pod_terminated(self.pod)
        while not (self.removed or meta.is_deleting(self.pod)):
            await self._sleep_until_woken(None)
        if not self.removed:
            self._pod_services.status_manager.delete_pod_after_final_status(self.pod)
        await self._retry_until_success(self._remove_pod_from_node)
        while not self.removed:
            await self._sleep_until_woken(None)
        self.state = PodWorkerState.FINISHED

    async def _run_cancellable_step(self, operation: Coroutine[Any, Any, float | None]) -> float | None:
        """Runs a step that ``request_termination`` can cancel. Returns the seconds until the next step."""
        task = tasks.start_awaited("pod-step", operation)
        self._wake_event.clear()
        self._step_task = task
        try:
            await self._report_status_until_done(task)
        except asyncio.CancelledError:
            task.cancel()
            # If the kubelet exited now, the runtime would mark a starting container as failed.
            await asyncio.wait([task], timeout=containers.STARTING_SECONDS)
            raise
        finally:
            self._step_task = self._report_request = None
        if task.cancelled():
            return 0.0
        try:
            return task.result()
        except Exception:
            # A bug in one pod's sync must not stop the kubelet. Log it and retry.
            log.exception("%s: unexpected failure", pod_util.format_pod(self.pod))
            return self._next_retry_delay()

    async def _sleep_until_woken(self, seconds: float | None) -> None:
        if self._wake_event.is_set():
            self._wake_event.clear()
            return
        if seconds is not None and seconds <= 0:
            return
        try:
            async with asyncio.timeout(seconds):
                await self._wake_event.wait()
        except TimeoutError:
            return
        self._wake_event.clear()

    async def _retry_until_success(self, operation: Callable[[], Awaitable[None]]) -> None:
        """Retries a cleanup step after any error, because giving up would leave the pod stuck."""
        delays = exponential_delays(_INITIAL_RETRY_SECONDS, _MAX_RETRY)
        while True:
            try:
                await operation()
                return
            except (client.RuntimeCallError, cgroups.CgroupError, VolumeError, ClaimError, OSError) as error:
                log.warning("%s: cannot clean up: %s", pod_util.format_pod(self.pod), error)
            except Exception:
                log.exception("%s: unexpected failure while cleaning up", pod_util.format_pod(self.pod))
            await self._pod_services.clock.sleep(next(delays))

    # ---- syncing
    async def _sync_pod(self) -> float | None:
        """Syncs once and returns the seconds until the next periodic sync or retry."""
        services = self._pod_services
        operation, self._operation_type = self._operation_type, "sync"
        try:
            span = services.spans.pod_span("syncPod", self.pod, operation)
            with metrics.POD_WORKER.labels(operation).time(), span:
                retry = await self._run_sync_steps()
        except SyncFailed as error:
            if error.reason:
                services.record_event(self.pod, "Warning", error.reason, str(error), "")
            log.info("%s: %s", pod_util.format_pod(self.pod), error)
            retry = self._next_retry_delay()
        except (
            MountFailed,
            cgroups.CgroupError,
            manager.SandboxError,
            config_map_and_secret_watches.CacheTimeout,
        ) as error:
            reason = error.event_reason if isinstance(error, MountFailed) else ""
            if isinstance(error, cgroups.CgroupError):
                reason = "FailedCreatePodContainer"
            if reason:
                services.record_event(self.pod, "Warning", reason, str(error), "")
            log.info("%s: %s", pod_util.format_pod(self.pod), error)
            retry = self._next_retry_delay()
        except (client.RuntimeCallError, rest.Unavailable, errors.StatusError) as error:
            log.warning("%s: sync failed: %s", pod_util.format_pod(self.pod), error)
            retry = self._next_retry_delay()
        else:
            self._failure_count = 0
        if self.state == PodWorkerState.SYNC_POD:
            self._publish_status()
        resync_seconds = services.sync_seconds * random.uniform(1.0, 1.5)
        deadline = active_deadline.remaining_seconds(
            self.pod, services.status_manager.get(self.pod), services.clock.now()
        )
        # An expired deadline needs no timer: this sync could not enforce it, and the retry will.
        return min(
            seconds
            for seconds in (
                resync_seconds,
                retry,
                self._address_check.take_retry_seconds(),
                deadline if deadline and deadline > 0 else None,
            )
            if seconds is not None
        )

    def _next_retry_delay(self) -> float:
        self._failure_count += 1
        return exponential_delay(_INITIAL_RETRY_SECONDS, _MAX_RETRY, self._failure_count)

    async def _run_sync_steps(self) -> float | None:
        services = self._pod_services
        await self._ensure_runtime_status_known()
        self._effective_pod = pod = self._resizer.allocate_desired(self.pod)
        status = self._publish_status()
        if self._stop_if_finished():
            return None
        if len(pod_util.spec_of(pod).get("ephemeralContainers") or ()) > limits.POD_EPHEMERAL_CONTAINERS:
            text = (
                f"Only the first {limits.POD_EPHEMERAL_CONTAINERS} ephemeral containers of a pod are started"
            )
            services.record_event(pod, "Warning", "PodTooLarge", text, "")
        if self._stop_if_past_deadline():
            return None
        deadline = active_deadline.remaining_seconds(self.pod, status, services.clock.now())
        services.probe_manager.reconcile(pod, services.runtime_cache.get(self.uid))
        if cause := paused_namespaces.reasons.get(meta.namespace_of(pod)):
            raise SyncFailed("NamespacePaused", f"The kubelet ran out of memory {cause}")
        if not pod_util.is_host_network(pod) and services.get_network_error():
            if not self._network_error_reported:
                self._network_error_reported = True
                services.record_event(
                    pod,
                    "Warning",
                    "NetworkNotReady",
                    f"network is not ready: {services.get_network_error()}",
                    "",
                )
            return _NETWORK_RETRY
        self._network_error_reported = False
        context, problem = await self._prepare_pod_context(pod)
        if isinstance(problem, MountFailed) and problem.rejection_reason and status.get("phase") == "Pending":
            services.record_event(pod, "Warning", problem.rejection_reason, str(problem), "")
            self.failure, self.state = (
                (problem.rejection_reason, f"Pod was rejected: {problem}"),
                PodWorkerState.TERMINATION_PENDING,
            )
            return None
        while not self._stop_if_finished():
            runtime = services.runtime_cache.get(self.uid)
            services.probe_manager.reconcile(pod, runtime)
            to_restart = await self._resizer.actuate_resize(pod, runtime)
            health = pod_actions.ProbeResults(
                services.probe_manager.liveness_results, services.probe_manager.startup_results, to_restart
            )
            plan = pod_actions.compute_pod_actions(pod, self._address_check.usable_state(runtime), health)
            if plan.is_empty:
                break
            if problem is not None and plan.has_pending_starts:
                raise problem
            if plan.restart_all:
                self._publish_status()
            outcome = await self._apply_pod_actions(pod, plan, context)
            for name in (*plan.ephemeral_to_start, *plan.init_to_start, *plan.to_start):
                self._waiting_reasons.pop(name, None)
            self._waiting_reasons |= outcome.waiting
            self._allocation.mark_actuated(*to_restart.values())
            services.probe_manager.reconcile(pod, services.runtime_cache.get(self.uid))
            self._publish_status()
            if plan.kill_pod and not plan.create_sandbox:
                break
            if outcome.retry_after is not None:
                await self._resizer.complete_resize(pod)
                await services.runtime_manager.prune_dead_containers(pod)
                return outcome.retry_after if deadline is None else min(outcome.retry_after, deadline)
        await self._resizer.complete_resize(pod)
        await services.runtime_manager.prune_dead_containers(pod)
        self._publish_status()
        if not self._stop_if_finished() and problem is not None:
            raise problem
        return _RESIZE_RETRY if self._allocation.resize_error and deadline is None else deadline

    async def _ensure_runtime_status_known(self) -> None:
        """Raises SyncFailed if the pod's state is not known, because its containers would seem to be lost."""
        if self._pod_services.runtime_cache.last_read_error(self.uid):
            try:
                await self._pod_services.runtime_cache.refresh_pod_status(self.uid)
            except client.RuntimeCallError as error:
                raise SyncFailed("FailedSync", f"error determining status: {error}") from error

    def _stop_if_finished(self) -> bool:
        """Stops syncing if the phase is terminal.

        This must precede every plan. Only the phase keeps a lost container from running a second time.
        """
        if self._last_status_inputs[0] != self._pod_services.runtime_cache.get(self.uid):
            self._publish_status()
        if self._last_status_inputs[1]:
            self.state = PodWorkerState.TERMINATION_PENDING
        return self._last_status_inputs[1]

    def _stop_if_past_deadline(self) -> bool:
        """Fails the pod if it has exceeded its ``activeDeadlineSeconds``."""
        services = self._pod_services
        status = services.status_manager.get(self.pod)
        remaining_seconds = active_deadline.remaining_seconds(self.pod, status, services.clock.now())
        if remaining_seconds is None or remaining_seconds > 0:
            return False
        self.failure = (active_deadline.REASON, active_deadline.MESSAGE)
        services.record_event(self.pod, "Normal", active_deadline.REASON, active_deadline.MESSAGE, "")
        self.state = PodWorkerState.TERMINATION_PENDING
        return True

    async def _apply_pod_actions(
        self, pod: v1.Pod, plan: pod_actions.PodActions, context: containers.PodContext | None
    ) -> manager.SyncResult:
        services = self._pod_services
        if plan.has_pending_starts and context is not None:
            services.report_warnings(pod, context)
        self._plan_progress = PlanProgress(plan, services.runtime_cache.get(self.uid))
        try:
            outcome = await services.runtime_manager.apply(pod, plan, context, self._plan_progress.result)
        finally:
            self._plan_progress = None
        if context is not None:
            services.report_missing_pull_secrets(pod, context, outcome)
        return outcome

    async def _prepare_pod_context(
        self, pod: v1.Pod
    ) -> tuple[containers.PodContext | None, Exception | None]:
        """Returns the context for starting containers, or the error. Running containers do not need it."""
        if pod_util.is_static(pod):
            await self._pod_services.ensure_mirror_pod(pod)
        try:
            context = await self._pod_services.build_pod_context(
                pod, self._allocation.pod_with_actuated_resources(pod)
            )
        except (
            MountFailed,
            SyncFailed,
            config_map_and_secret_watches.CacheTimeout,
            cgroups.CgroupError,
        ) as error:
            return None, error
        await self._resizer.save()
        return context, None

    # ---- status
    async def _report_status_until_done(self, step: asyncio.Task[float | None]) -> None:
        """Waits for a step, and meanwhile reports what changes."""
        reported = previous = self._progress_marker()
        while True:
            self._report_request = request = asyncio.get_running_loop().create_future()
            await asyncio.wait(
                [step, request], timeout=_SLOW_START_SECONDS, return_when=asyncio.FIRST_COMPLETED
            )
            if step.done():
                return
            current = self._progress_marker()
            try:
                if request.done() or (current == previous and current != reported):
                    reported = current
                    self._report_progress()
                if self._should_abandon_sync():
                    step.cancel()
            except Exception:
                log.exception("%s: cannot report the status", pod_util.format_pod(self.pod))
            previous = current

    def _progress_marker(self) -> tuple[object, ...]:
        """Returns a value that changes whenever the status may have."""
        starting = self._plan_progress.result.starting if self._plan_progress else ""
        return self._wake_count, starting, self._pod_services.runtime_cache.get(self.uid)

    def _report_progress(self) -> None:
        self._effective_pod = self.allocated_pod
        self._publish_status()
        if self.state == PodWorkerState.SYNC_POD and (runtime := self._last_status_inputs[0]) is not None:
            self._pod_services.probe_manager.reconcile(self._effective_pod, runtime)

    def _should_abandon_sync(self) -> bool:
        """Whether the pod has finished or run out of time during a sync. If so, termination comes next."""
        if self.state != PodWorkerState.SYNC_POD or self._termination_requested:
            return False
        if self._plan_progress and self._plan_progress.result.is_killing:
            return False  # Termination would run the preStop hooks again, with a new grace period.
        if self._last_status_inputs[1]:
            self.state = PodWorkerState.TERMINATION_PENDING
            return True
        return self._stop_if_past_deadline()

    def _publish_status(self, *, terminal: bool = False) -> v1.PodStatus:
        """Computes the status and hands it to the status manager."""
        services = self._pod_services
        if self._rejected and self.failure is not None:
            old_status = services.status_manager.get(self.pod)
            status = generate.rejected_status(self.pod, *self.failure, old_status, services.clock.now())
            services.status_manager.set_pod_status(self.pod, status)
            return status
        runtime, old_status = services.runtime_cache.get(self.uid), services.status_manager.get(self.pod)
        progress, waiting_reasons = self._plan_progress, self._waiting_reasons
        if services.runtime_cache.last_read_error(self.uid) and not terminal:
            if self._last_status_inputs[0] is None:
                return old_status
            runtime = self._last_status_inputs[0]  # Probe results still count.
        elif progress is not None:
            runtime, self._last_replaced = progress.visible_state(runtime), progress.replaced_containers()
            waiting_reasons = waiting_reasons | progress.result.waiting
        else:
            self._last_replaced = frozenset()
        if pod_util.is_static(self.pod):
            # A static pod runs again if its manifest returns, or if the runtime has lost it in a reboot.
            terminal = terminal and not self.removed
            if not runtime.containers and services.status_manager.local_status(self.pod) is None:
                old_status = {**old_status, "containerStatuses": [], "initContainerStatuses": []}
        status = generate.pod_status(
            facts.StatusInputs(
                pod=self._effective_pod,
                runtime=runtime,
                old=old_status,
                probes=facts.Probes(
                    services.probe_manager.readiness_results, services.probe_manager.startup_results
                ),
                waiting=waiting_reasons,
                replaced=self._last_replaced,
                host_ips=services.host_ips,
                now=services.clock.now(),
                terminal=terminal,
                ending=self.state == PodWorkerState.TERMINATING_POD,
                failure=self.failure,
                may_succeed=self.may_succeed,
                disruption=self.disruption_message,
                actuated=self._allocation.actuated_resources,
                before_resize=self._allocation.pod_with_actuated_resources(self._effective_pod),
                recursive_read_only=services.has_recursive_read_only(self.pod),
                resize=() if terminal else self._allocation.resize_conditions(),
                devices=services.device_health(self.pod),
            )
        )
        self._last_status_inputs = runtime, status["phase"] in phase.TERMINAL
        services.status_manager.set_pod_status(
            self.pod, status if terminal else phase.without_terminal_phase(status, old_status)
        )
        if self._pending_since is not None and status["phase"] == "Running":
            metrics.POD_START.observe(services.clock.monotonic() - self._pending_since)
            self._pending_since = None
        return status

    # ---- termination
    async def _sync_terminating_pod(self) -> float | None:
        """Kills the pod. Returns None when done, or the seconds until a retry."""
        services = self._pod_services
        self._effective_pod = self.allocated_pod
        runtime = services.runtime_cache.get(self.uid)
        services.probe_manager.reconcile(self.pod, runtime, ending=True)
        if self.failure is not None:
            self._publish_status()
        try:
            with services.spans.pod_span("syncTerminatingPod", self.pod):
                await services.runtime_manager.kill_pod(self.pod, runtime, self._grace_seconds)
                runtime = await services.runtime_cache.refresh_pod_status(self.uid)
        except client.RuntimeCallError as error:
            services.record_event(self.pod, "Warning", "FailedKillPod", f"error killing pod: {error}", "")
            self._publish_status()
            return self._next_retry_delay()
        is_running = any(container.state is state.State.RUNNING for container in runtime.containers)
        if is_running or any(sandbox.ready for sandbox in runtime.sandboxes):
            self._publish_status()
            return self._next_retry_delay()
        services.probe_manager.forget(self.uid)
        try:
            # Once the phase is terminal, the pod's devices can be allocated to another pod.
            await services.claim_manager.release(self.uid)
        except ClaimError as error:
            log.warning("%s: cannot unprepare its ResourceClaims: %s", pod_util.format_pod(self.pod), error)
            return self._next_retry_delay()
        self._waiting_reasons = {}
        self._publish_status(terminal=True)
        return None

    async def _release_resources(self) -> None:
        """Releases the pod's node resources. Its dead containers and their termination messages are kept."""
        services = self._pod_services
        with services.spans.pod_span("syncTerminatedPod", self.pod):
            await services.volumes.stop_mounting(self.uid)
            services.references.forget(self.uid)
            if self.removed:
                await services.volumes.unmount_pod(self.uid)
            else:
                await services.volumes.unmount_pod(self.uid, keep="containers")
            if services.cgroup_manager is not None:
                await services.cgroup_manager.remove(cgroups.pod_cgroup_name(self.pod))

    async def free_disk_space(self) -> None:
        """Removes the containers and logs of a finished pod ahead of its deletion."""
        if self.resources_released:
            await self._remove_pod_from_node()

    async def _remove_pod_from_node(self) -> None:
        await self._pod_services.runtime_manager.remove_pod(self.uid)
        await self._pod_services.volumes.unmount_pod(self.uid)
        self._pod_services.runtime_manager.forget(self.uid)
        self._pod_services.remove_logs(self.pod)
