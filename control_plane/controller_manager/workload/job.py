"""The Job controller, which runs pods until enough have succeeded and counts each exactly once.

A finished pod is first listed in ``uncountedTerminatedPods``, then loses its finalizer, and is then added to
a counter. An interruption at any step neither loses nor repeats a count.

Source: k8s.io/kubernetes/pkg/controller/job, KEP-2307 (tracking), KEP-3329 (failure policy).
"""

import asyncio
import logging

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    GroupVersionKind,
    ObjectKey,
    controller_of,
    format_time,
    get_condition,
    is_condition_true,
    is_deleting,
    is_equivalent,
    key_of,
    name_of,
    namespace_of,
    resource_version_of,
    uid_of,
)
from control_plane.api.resources import JOBS, NAMESPACES, PODS
from control_plane.client import identity, own_writes
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import STRATEGIC
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.empty_fields import omit_empty
from control_plane.controller_manager.expectations import Expectations
from control_plane.controller_manager.ownership import Ownership
from control_plane.controller_manager.pod_events import PodEvents
from control_plane.controller_manager.pods import OWNER_INDEX, PodControl, owner_index_key, pod_from_template
from control_plane.controller_manager.workload import (
    job_backoff,
    job_completion,
    job_indexes,
    job_metrics,
    job_pods,
    job_progress,
)
from control_plane.controller_manager.workload.pod_batches import PodBatches
from control_plane.controller_manager.workload.scale_down_order import job_deletion_rank

log = logging.getLogger(__name__)

KIND = GroupVersionKind("batch", "v1", "Job")
MAX_PODS_PER_SYNC = 500
#: Caps the backoff of a failed sync. Jobs often wait for a quota, whose release causes no event here.
_MAX_RETRY_SECONDS = 60.0
_STALE_SKIPS = own_writes.skip_counter("job_controller", "Job")


class JobController:
    """Reconciles each Job's pods, tracking finalizers and status."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._recorder = context.recorder("job-controller")
        self._expectations: Expectations[ObjectKey] = Expectations(context.clock)
        self._failures_by_job: identity.Records[job_backoff.Failures] = identity.Records()
        self._controller: Controller[ObjectKey] = Controller(
            "job-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-job-syncs"),
            clock=context.clock,
        )
        self._job_informer: Informer[v1.Job] = context.informers.informer(JOBS)
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._controller.own_writes.track(self._job_informer, self._pod_informer, skips=_STALE_SKIPS)
        self._pod_batches = PodBatches(
            PodControl(context.client, self._recorder), self._expectations, self._pod_informer, context.clock
        )
        self._ref_manager = Ownership(
            context.client, KIND, self._job_informer, self._pod_informer, finalizer=job_pods.FINALIZER
        )
        self._namespace_informer: Informer[v1.Namespace] = context.informers.informer(NAMESPACES)
        self._namespace_informer.on_change(self._on_namespace)
        self._job_informer.add_handler(
            on_add=self._enqueue, on_update=lambda _, new: self._enqueue(new), on_delete=self._on_job_deleted
        )
        PodEvents(
            self._ref_manager, self._controller.enqueue, self._expectations, self._enqueue_orphan_pod
        ).register_handlers(self._pod_informer)

    async def run(self) -> None:
        await self._job_informer.wait_for_sync()
        await self._pod_informer.wait_for_sync()
        for pod in self._pod_informer.lister.list():
            self._enqueue_orphan_pod(pod)
        await self._controller.run()

    # --- triggers

    def _enqueue(self, obj: v1.Job) -> None:
        self._controller.enqueue(key_of(obj))

    def _on_namespace(self, namespace: v1.Namespace) -> None:
        if is_deleting(namespace):
            for job in self._job_informer.lister.list(name_of(namespace)):
                self._enqueue(job)

    def _on_job_deleted(self, job: v1.Job) -> None:
        self._expectations.forget(key_of(job))
        self._failures_by_job.forget(key_of(job))
        self._enqueue(job)  # A sync that is under way may record more.
        for pod in self._pod_informer.lister.by_index(OWNER_INDEX, owner_index_key(job, KIND.kind)):
            self._enqueue_orphan_pod(pod)

    def _enqueue_orphan_pod(self, pod: v1.Pod) -> None:
        """Enqueues an orphaned pod for finalizer removal. A leading slash marks the key as a pod's."""
        is_cached = self._pod_informer.lister.get_by_key(key_of(pod)) is not None
        if is_cached and job_pods.has_tracking_finalizer(pod) and self._ref_manager.owner_key(pod) is None:
            self._controller.enqueue(ObjectKey(namespace_of(pod), f"/{name_of(pod)}"))

    # --- one job

    async def reconcile(self, key: ObjectKey) -> float | None:
        if key.name.startswith("/"):
            await self._remove_orphan_finalizer(ObjectKey(key.namespace, key.name[1:]))
            return None
        job = self._job_informer.lister.get_by_key(key)
        if job is None:
            self._expectations.forget(key)
            self._failures_by_job.forget(key)
            return None
        if (job["spec"].get("managedBy") or job_pods.CONTROLLER) != job_pods.CONTROLLER:
            return None
        if job_pods.is_job_finished(job):
            self._failures_by_job.forget(key)
            pods = self._pod_informer.lister.by_index(OWNER_INDEX, owner_index_key(job, KIND.kind))
            await self._remove_finalizers([pod for pod in pods if job_pods.has_tracking_finalizer(pod)])
            return None
        try:
            with job_metrics.measure_sync(job) as sync:
                return await self._sync_job(key, job, await self._ref_manager.claim_objects(job), sync)
        except Exception:
            self._controller.queue.add_after(key, _MAX_RETRY_SECONDS)
            raise

    async def _sync_job(
        self, key: ObjectKey, job: v1.Job, pods: list[v1.Pod], sync: job_metrics.Sync
    ) -> float | None:
        now = self._clock.now()
        self._failures_of(job).record_finished_pods(job, pods)
        is_suspended = bool(job["spec"].get("suspend"))
        status = job_progress.flush_uncounted_pods(job, pods)
        if not is_suspended and (not status.get("startTime") or is_condition_true(job, "Suspended")):
            status["startTime"] = format_time(now)
        original_job, job = job, {**job, "status": status}
        # A terminating namespace rejects new pods, and deletes the Job only once the old ones are gone.
        can_create_pods = not is_deleting(self._namespace_informer.lister.get(key.namespace) or {})
        counts = job_progress.count_terminated_pods(
            job, status, pods, ended="", can_create_pods=can_create_pods
        )
        end = job_completion.terminal_condition(job, counts, pods, now)
        overdue_seconds = job_completion.seconds_past_deadline(job, now)
        if overdue_seconds is not None and overdue_seconds < 0:
            self._controller.queue.add_after(key, -overdue_seconds)  # This also holds if the sync fails.
        wait_seconds: float | None = None
        failure: BaseException | None = None
        if end is not None:
            try:
                await self._pod_batches.apply(job, delete=list(filter(job_pods.is_pod_active, pods)))
            except Exception as error:
                end, failure = None, error  # The Job goes on counting until its pods can be stopped.
            else:
                counts = job_progress.count_terminated_pods(job, status, pods, ended=end.kind)
        elif self._expectations.is_satisfied(key, uid_of(job)) and not is_deleting(job):
            try:
                wait_seconds = await self._manage_pods(job, counts, pods, sync)
            except Exception as error:
                failure = error
            if is_suspended and failure is None:
                # No pod is active any more, so a work queue Job that had a success is complete.
                end = job_completion.complete_condition_if_reached(job, counts, active=0)
        pods = [self._pod_informer.lister.latest(pod) for pod in pods]
        await self._write_status_and_remove_finalizers(original_job, job, counts, pods, end)
        if failure is not None:
            try:
                raise failure
            finally:
                del failure  # Its traceback refers to this frame.
        return wait_seconds

    def _failures_of(self, job: v1.Job) -> job_backoff.Failures:
        return self._failures_by_job.setdefault(job, job_backoff.Failures())

    async def _manage_pods(
        self,
        job: v1.Job,
        counts: job_progress.JobCounts,
        pods: list[v1.Pod],
        sync: job_metrics.Sync,
    ) -> float | None:
        """Creates and deletes pods. Returns the remaining backoff in seconds, if any."""
        active_pods = [pod for pod in pods if job_pods.is_pod_active(pod)]
        sync.action = "tracking"
        if job["spec"].get("suspend"):
            if active_pods:
                sync.action = "pods_deleted"
            await self._delete_excess_pods(job, active_pods)
            return None
        is_indexed = job_pods.is_indexed(job)
        victims = job_indexes.pods_with_duplicate_or_invalid_index(job, active_pods) if is_indexed else []
        active_pods = [pod for pod in active_pods if not any(pod is item for item in victims)]
        desired_count = job_progress.desired_active_pods(job, counts, len(active_pods))
        if len(active_pods) > desired_count:
            active_pods.sort(key=job_deletion_rank)
            victims.extend(active_pods[: len(active_pods) - desired_count])
        if victims:
            sync.action = "pods_deleted"
            await self._delete_excess_pods(job, victims[:MAX_PODS_PER_SYNC])
            return None
        missing_count = desired_count - len(active_pods)
        only_failed = job_pods.only_replaces_failed_pods(job)
        if only_failed:
            missing_count -= job_pods.count_pods(pods)[2]
        if missing_count <= 0:
            return None
        sync.action = "pods_created"
        if is_indexed:
            return await self._create_indexed_pods(
                job, counts, pods, min(missing_count, MAX_PODS_PER_SYNC), only_failed
            )
        backoff = self._failures_of(job).remaining_backoff(self._clock.now())
        if backoff > 0:
            return backoff
        template = job_pods.pod_template(job)
        await self._pod_batches.apply(
            job,
            create=[
                pod_from_template(template, job, KIND) for _ in range(min(missing_count, MAX_PODS_PER_SYNC))
            ],
        )
        return None

    async def _create_indexed_pods(
        self,
        job: v1.Job,
        counts: job_progress.JobCounts,
        pods: list[v1.Pod],
        missing_count: int,
        only_failed: bool,
    ) -> float | None:
        now = self._clock.now()
        has_index_limit = job["spec"].get("backoffLimitPerIndex") is not None
        if not has_index_limit:
            backoff = self._failures_of(job).remaining_backoff(now)
            if backoff > 0:
                return backoff
        wait_seconds: float | None = None
        template = job_pods.pod_template(job)
        failed_count = counts.failed + len(counts.uncounted_failed)
        new_pods: list[v1.Pod] = []
        for index in job_indexes.first_pending_indexes(
            job, counts, pods, missing_count, terminating=only_failed
        ):
            last_failed_pod = counts.waiting.get(index)
            backoff = (
                job_backoff.remaining_index_backoff(last_failed_pod, now)
                if last_failed_pod is not None
                else 0.0
            )
            if backoff > 0:
                wait_seconds = backoff if wait_seconds is None else min(wait_seconds, backoff)
                continue
            failures = (
                job_progress.inherited_failure_counts(job, last_failed_pod) if has_index_limit else None
            )
            indexed_template = job_pods.with_completion_index(template, name_of(job), index, failures)
            new_pods.append(self._build_indexed_pod(job, indexed_template, index, failed_count))
        await self._pod_batches.apply(job, create=new_pods)
        return wait_seconds

    def _build_indexed_pod(
        self, job: v1.Job, template: v1.PodTemplateSpec, index: int, failed_count: int
    ) -> v1.Pod:
        def pod_exists(name: str) -> bool:
            return self._pod_informer.lister.get_by_key(ObjectKey(namespace_of(job), name)) is not None

        pod = pod_from_template(
            template, job, KIND, generate_name=job_pods.indexed_name_prefix(name_of(job), index)
        )
        pod["metadata"]["name"] = job_pods.indexed_pod_name(job, index, failed_count, pod_exists)
        return pod

    async def _delete_excess_pods(self, job: v1.Job, pods: list[v1.Pod]) -> None:
        """Deletes excess pods, removing their finalizers first so that they do not count as failed.

        Source: deleteJobPods.
        """
        tracked_pods = list(filter(job_pods.has_tracking_finalizer, pods))
        results = await asyncio.gather(*map(self._remove_finalizer, tracked_pods), return_exceptions=True)
        errors = {uid_of(pod): error for pod, error in zip(tracked_pods, results, strict=True) if error}
        # A pod that ran on without its finalizer would not be counted.
        await self._pod_batches.apply(job, delete=[pod for pod in pods if uid_of(pod) not in errors])
        if errors:
            raise errors.popitem()[1]

    # --- status

    async def _write_status_and_remove_finalizers(
        self,
        original_job: v1.Job,
        job: v1.Job,
        counts: job_progress.JobCounts,
        pods: list[v1.Pod],
        end: job_completion.TerminalCondition | None,
    ) -> None:
        """Writes the status and then removes finalizers. This order keeps the counts exact.

        ``original_job`` is what the sync began with, so the write fails if the Job has changed since.
        """
        status = self._compute_status(job, counts, pods, end)
        if not is_equivalent(status, original_job.get("status") or {}):
            old_status = original_job.get("status") or {}
            try:
                updated_job: v1.Job = await self._client.update_status(
                    JOBS, {**original_job, "status": status}
                )
            except StatusError as error:
                if is_not_found(error):
                    return
                raise
            self._job_informer.cache_own_write(updated_job)
            self._record_events(original_job, old_status, status)
            job_metrics.record_status_change(original_job, old_status, status)
        await self._remove_finalizers(counts.release)

    def _compute_status(
        self,
        job: v1.Job,
        counts: job_progress.JobCounts,
        pods: list[v1.Pod],
        end: job_completion.TerminalCondition | None,
    ) -> v1.JobStatus:
        now = self._clock.now()
        active_count, ready_count, terminating_count = job_pods.count_pods(pods)
        status = (job.get("status") or {}).copy()
        uncounted_pods: v1.UncountedTerminatedPods = {}
        if counts.uncounted_succeeded:
            uncounted_pods["succeeded"] = counts.uncounted_succeeded
        if counts.uncounted_failed:
            uncounted_pods["failed"] = counts.uncounted_failed
        conditions = list(status.get("conditions") or ())
        is_managed = end is None and not is_deleting(job)
        if is_managed and job["spec"].get("suspend"):
            new_condition = job_pods.new_condition("Suspended", "True", "JobSuspended", "Job suspended", now)
            conditions = job_pods.with_condition(conditions, new_condition)
            if not active_count:
                status.pop("startTime", None)
        elif not job["spec"].get("suspend") and get_condition(job, "Suspended") is not None:
            new_condition = job_pods.new_condition("Suspended", "False", "JobResumed", "Job resumed", now)
            conditions = job_pods.with_condition(conditions, new_condition)
        if end is not None:
            if job_pods.completions_of(job) != 0:
                # A Job can finish while it is suspended, and the API server then requires a start time.
                status.setdefault("startTime", format_time(now))
            kind = "FailureTarget" if end.kind == "Failed" else "SuccessCriteriaMet"
            conditions = job_pods.with_condition(
                conditions, job_pods.new_condition(kind, "True", end.reason, end.message, now)
            )
            is_fully_counted = (
                not uncounted_pods and not counts.release and not active_count and not terminating_count
            )
            if is_fully_counted:
                final_condition = job_pods.new_condition(end.kind, "True", end.reason, end.message, now)
                conditions = job_pods.with_condition(conditions, final_condition)
                if end.kind == "Complete":
                    status["completionTime"] = format_time(now)
        status.update(
            {
                "conditions": conditions,
                "active": active_count,
                "ready": ready_count,
                "terminating": terminating_count,
                "succeeded": counts.succeeded,
                "failed": counts.failed,
                "uncountedTerminatedPods": uncounted_pods,
            }
        )
        if job_pods.is_indexed(job):
            status["completedIndexes"] = job_pods.format_indexes(counts.completed)
            if job["spec"].get("backoffLimitPerIndex") is not None:
                status["failedIndexes"] = job_pods.format_indexes(counts.failed_indexes)
        status.setdefault("completedIndexes", "")
        omit_empty(status, "conditions", "active", "succeeded", "failed", "completedIndexes")
        return status

    def _record_events(self, job: v1.Job, old_status: v1.JobStatus, new_status: v1.JobStatus) -> None:
        """Records Events for the conditions that have changed."""
        old_conditions = {(item["type"], item.get("status")) for item in old_status.get("conditions") or ()}
        for item in new_status.get("conditions") or ():
            if (item["type"], item.get("status")) in old_conditions:
                continue
            match item["type"], item.get("status"):
                case "Complete", "True":
                    completions = job_pods.completions_of(job)
                    if completions is not None and new_status.get("succeeded", 0) > completions:
                        message = "Too many succeeded pods running after completion count reached"
                        self._recorder.event(job, "Warning", "TooManySucceededPods", message)
                    self._recorder.event(job, "Normal", "Completed", "Job completed")
                case "Failed", "True":
                    self._recorder.event(job, "Warning", item["reason"], item["message"])
                case "Suspended", "True":
                    self._recorder.event(job, "Normal", "Suspended", "Job suspended")
                case "Suspended", "False":
                    self._recorder.event(job, "Normal", "Resumed", "Job resumed")

    async def _remove_finalizers(self, pods: list[v1.Pod]) -> None:
        """The pods' events cause the next sync. An earlier one would only repeat the patches."""
        for result in await asyncio.gather(
            *(self._remove_finalizer(pod) for pod in pods), return_exceptions=True
        ):
            if isinstance(result, BaseException):
                raise result

    async def _remove_finalizer(self, pod: v1.Pod, *, if_unchanged: bool = False) -> None:
        # A strategic merge patch preserves finalizers that others have added since.
        meta = {"uid": uid_of(pod), "$deleteFromPrimitiveList/finalizers": [job_pods.FINALIZER]}
        if if_unchanged:
            meta["resourceVersion"] = resource_version_of(pod)
        try:
            updated_pod: v1.Pod = await self._client.patch(
                PODS, name_of(pod), {"metadata": meta}, namespace_of(pod), patch_type=STRATEGIC
            )
        except StatusError as error:
            if not is_not_found(error) and (if_unchanged or error.code != 409):
                raise
            return
        if not is_deleting(updated_pod):
            self._pod_informer.cache_own_write(updated_pod)

    async def _remove_orphan_finalizer(self, key: ObjectKey) -> None:
        pod = self._pod_informer.lister.get_by_key(key)
        if (
            pod is None
            or not job_pods.has_tracking_finalizer(pod)
            or self._ref_manager.owner_key(pod) is not None
        ):
            return
        reference = controller_of(pod)
        if reference is not None and reference.get("kind") != "Job":
            return
        if reference is not None:
            # The cache of jobs may lag behind that of pods.
            try:
                live_job: v1.Job = await self._client.get(JOBS, str(reference["name"]), key.namespace)
            except StatusError as error:
                if not is_not_found(error):
                    raise
            else:
                if uid_of(live_job) == reference.get("uid"):
                    return
        # A Job may be adopting the pod, and would never count it without the finalizer.
        await self._remove_finalizer(pod, if_unchanged=True)
