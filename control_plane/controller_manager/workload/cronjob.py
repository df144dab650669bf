"""The CronJob controller, which creates Jobs on a schedule and prunes finished ones.

Source: k8s.io/kubernetes/pkg/controller/cronjob (cronjob_controllerv2.go, utils.go).
"""

import contextlib
from datetime import datetime, tzinfo

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_already_exists, is_not_found
from control_plane.api.meta import (
    GroupVersionKind,
    ObjectKey,
    annotations_of,
    controller_of,
    format_time,
    is_deleting,
    is_equivalent,
    key_of,
    metadata,
    name_of,
    namespace_of,
    new_controller_reference,
    parse_time,
    resource_version_of,
    uid_of,
)
from control_plane.api.resources import CRON_JOBS, JOBS
from control_plane.client import identity
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import (
    OWNER_INDEX,
    index_by_controller,
    is_namespace_terminating,
    owner_index_key,
)
from control_plane.controller_manager.workload import job_metrics
from control_plane.controller_manager.workload.cronjob_schedule import (
    MANY_MISSED,
    most_recent_schedule,
    seconds_to_next_schedule,
    time_zone,
)
from control_plane.lib import cron

KIND = GroupVersionKind("batch", "v1", "CronJob")
SCHEDULED_ANNOTATION = "batch.kubernetes.io/cronjob-scheduled-timestamp"


def job_from_template(cron_job: v1.CronJob, scheduled_time: datetime, zone: tzinfo) -> v1.Job:
    """Builds the Job for a scheduled time. Its name is deterministic, which prevents duplicates."""
    template = cron_job["spec"].get("jobTemplate") or {}
    meta = metadata(template)
    job_metadata: v1.ObjectMeta = {
        "name": job_name(cron_job, scheduled_time),
        "namespace": namespace_of(cron_job),
        "annotations": {
            **(meta.get("annotations") or {}),
            SCHEDULED_ANNOTATION: _format_rfc3339(scheduled_time.astimezone(zone)),
        },
        "ownerReferences": [new_controller_reference(cron_job, KIND)],
    }
    if meta.get("labels"):
        job_metadata["labels"] = dict(meta["labels"])
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": job_metadata,
        "spec": template.get("spec") or {},
    }


def job_name(cron_job: v1.CronJob, at: datetime) -> str:
    return f"{name_of(cron_job)}-{int(at.timestamp()) // 60}"


def _format_rfc3339(timestamp: datetime) -> str:
    text = timestamp.isoformat(timespec="seconds")
    return text.replace("+00:00", "Z")


def finished_condition_type(job: v1.Job) -> str:
    """Complete, Failed, or empty for a job that still runs."""
    for item in (job.get("status") or {}).get("conditions") or ():
        if item.get("type") in ("Complete", "Failed") and item.get("status") == "True":
            return str(item["type"])
    return ""


def jobs_beyond_history_limit(jobs: list[v1.Job], limit: int | None, end: str) -> list[v1.Job]:
    """The oldest finished jobs beyond the history limit; None keeps all."""
    if limit is None:
        return []
    finished_jobs = [job for job in jobs if finished_condition_type(job) == end]
    finished_jobs.sort(key=_start_time_sort_key)
    return finished_jobs[: max(0, len(finished_jobs) - limit)]


def _start_time_sort_key(job: v1.Job) -> tuple[bool, str, str]:
    start_time = str((job.get("status") or {}).get("startTime") or "")
    return not start_time, start_time, name_of(job)


class CronJobController:
    """Starts each CronJob's Jobs according to its schedule and concurrency policy."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._recorder = context.recorder("cronjob-controller")
        self._controller: Controller[ObjectKey] = Controller(
            "cronjob-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-cron-job-syncs"),
            clock=context.clock,
        )
        self._cron_job_informer: Informer[v1.CronJob] = context.informers.informer(CRON_JOBS)
        self._job_informer: Informer[v1.Job] = context.informers.informer(JOBS)
        self._job_informer.add_index(OWNER_INDEX, index_by_controller)
        self._cron_job_informer.add_handler(
            on_add=self._on_cron_job_event,
            on_update=self._on_cron_job_updated,
            on_delete=self._on_cron_job_event,
        )
        self._job_informer.add_handler(
            on_add=self._on_job_event, on_update=self._on_job_updated, on_delete=self._on_job_event
        )

    async def run(self) -> None:
        await self._cron_job_informer.wait_for_sync()
        await self._job_informer.wait_for_sync()
        await self._controller.run()

    def _on_job_event(self, job: v1.Job) -> None:
        reference = controller_of(job)
        if reference is not None and reference.get("kind") == "CronJob":
            self._controller.enqueue(ObjectKey(namespace_of(job), str(reference["name"])))

    def _on_job_updated(self, old: v1.Job, new: v1.Job) -> None:
        self._on_job_event(old)
        self._on_job_event(new)

    def _on_cron_job_event(self, cron_job: v1.CronJob) -> None:
        self._controller.enqueue(key_of(cron_job))

    def _on_cron_job_updated(self, old: v1.CronJob, new: v1.CronJob) -> None:
        """Requeues a CronJob. A changed schedule waits for its next time instead of catching up."""
        old_spec, new_spec = old["spec"], new["spec"]
        if (old_spec.get("schedule"), old_spec.get("timeZone")) == (
            new_spec.get("schedule"),
            new_spec.get("timeZone"),
        ):
            self._on_cron_job_event(new)
            return
        try:
            schedule, zone = cron.parse(str(new_spec["schedule"])), time_zone(new)
        except ValueError:
            self._on_cron_job_event(new)  # The sync reports the error.
            return
        wait_seconds = seconds_to_next_schedule(new, schedule, zone, self._clock.now())
        if wait_seconds is not None:
            self._controller.queue.add_after(key_of(new), wait_seconds)

    async def reconcile(self, key: ObjectKey) -> float | None:
        cached_cron_job = self._cron_job_informer.lister.get_by_key(key)
        if cached_cron_job is None:
            return None
        jobs = self._job_informer.lister.by_index(OWNER_INDEX, owner_index_key(cached_cron_job, KIND.kind))
        cron_job = await self._refresh_if_stale(cached_cron_job, jobs)
        status = (cron_job.get("status") or {}).copy()
        wait_seconds, failure = None, None
        try:
            await self._prune_history(cron_job, jobs, status)
            await self._prune_active_list(cron_job, jobs, status)
            if not is_deleting(cron_job):
                wait_seconds = await self._start_job_if_due(cron_job, status)
        except StatusError as error:
            failure = error
        if not is_equivalent(status, cron_job.get("status") or {}):
            # Record partial progress even if a step has failed.
            updated_cron_job: v1.CronJob = await self._client.update_status(
                CRON_JOBS, {**cron_job, "status": status}
            )
            self._cron_job_informer.cache_own_write(updated_cron_job)
        if failure is not None:
            try:
                raise failure
            finally:
                del failure  # Its traceback refers to this frame.
        return wait_seconds

    async def _refresh_if_stale(self, cron_job: v1.CronJob, jobs: list[v1.Job]) -> v1.CronJob:
        """Rereads the CronJob from the API server if the cached one does not list a running Job."""
        active_uids = {item.get("uid") for item in (cron_job.get("status") or {}).get("active") or ()}
        if all(uid_of(job) in active_uids or finished_condition_type(job) for job in jobs):
            return cron_job
        return await identity.reread(self._client, CRON_JOBS, cron_job)

    async def _prune_active_list(
        self, cron_job: v1.CronJob, jobs: list[v1.Job], status: v1.CronJobStatus
    ) -> None:
        """Removes finished and deleted Jobs from the active list."""
        active_uids = {item.get("uid") for item in status.get("active") or ()}
        job_uids = {uid_of(job) for job in jobs}
        for job in jobs:
            end = finished_condition_type(job)
            if uid_of(job) not in active_uids:
                if not end:
                    self._recorder.event(
                        cron_job,
                        "Warning",
                        "UnexpectedJob",
                        f"Saw a job that the controller did not create or forgot: {name_of(job)}",
                    )
            elif end:
                _remove_from_active_list(status, uid_of(job))
                self._recorder.event(
                    cron_job,
                    "Normal",
                    "SawCompletedJob",
                    f"Saw completed job: {name_of(job)}, condition: {end}",
                )
            completion_time = (job.get("status") or {}).get("completionTime")
            if (
                end == "Complete"
                and completion_time
                and str(completion_time) > str(status.get("lastSuccessfulTime") or "")
            ):
                status["lastSuccessfulTime"] = completion_time
        for item in list(status.get("active") or ()):
            if item.get("uid") not in job_uids and not await self._job_exists(item):
                self._recorder.event(
                    cron_job, "Normal", "MissingJob", f"Active job went missing: {item.get('name')}"
                )
                _remove_from_active_list(status, str(item.get("uid")))

    async def _job_exists(self, reference: v1.ObjectReference) -> bool:
        """Checks the API server for a Job, so that a stale cache cannot cause concurrent runs."""
        try:
            job: v1.Job = await self._client.get(JOBS, str(reference["name"]), str(reference["namespace"]))
        except StatusError as error:
            if is_not_found(error):
                return False
            raise
        return uid_of(job) == reference.get("uid")

    async def _prune_history(
        self, cron_job: v1.CronJob, jobs: list[v1.Job], status: v1.CronJobStatus
    ) -> None:
        """Deletes Jobs beyond the history limits. A failed deletion does not delay the next Job."""
        spec = cron_job["spec"]
        for limit, end in (
            (spec.get("failedJobsHistoryLimit"), "Failed"),
            (spec.get("successfulJobsHistoryLimit"), "Complete"),
        ):
            for job in jobs_beyond_history_limit(jobs, limit, end):
                if not _is_run_recorded(cron_job, job):
                    continue  # Until the status has this run, only the Job's name prevents a second one.
                with contextlib.suppress(StatusError):
                    await self._delete_job(cron_job, _job_reference(job), status)

    async def _delete_job(
        self, cron_job: v1.CronJob, job: v1.ObjectReference, status: v1.CronJobStatus
    ) -> None:
        """Deletes the referenced Job and removes it from the active list."""
        name = str(job["name"])
        try:
            await self._client.delete(
                JOBS, name, str(job["namespace"]), propagation_policy="Background", uid=str(job["uid"])
            )
        except StatusError as error:
            if not is_not_found(error):
                self._recorder.event(cron_job, "Warning", "FailedDelete", f"Deleted job: {error.message}")
                raise
        else:
            self._recorder.event(cron_job, "Normal", "SuccessfulDelete", f"Deleted job {name}")
        _remove_from_active_list(status, str(job["uid"]))

    async def _start_job_if_due(self, cron_job: v1.CronJob, status: v1.CronJobStatus) -> float | None:
        """Starts a Job if one is due, and returns the seconds until the next scheduled time."""
        spec = cron_job["spec"]
        try:
            zone = time_zone(cron_job)
        except ValueError as error:
            self._recorder.event(
                cron_job, "Warning", "UnknownTimeZone", f'invalid timeZone: "{spec["timeZone"]}": {error}'
            )
            return None
        if spec.get("suspend"):
            return None
        if "TZ" in spec["schedule"]:
            self._recorder.event(
                cron_job,
                "Warning",
                "UnsupportedSchedule",
                f'CRON_TZ or TZ used in schedule "{spec["schedule"]}" is not officially supported, see '
                "https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
            )
        try:
            schedule = cron.parse(str(spec["schedule"]))
        except ValueError as error:
            self._recorder.event(
                cron_job,
                "Warning",
                "UnparseableSchedule",
                f'unparseable schedule: "{spec["schedule"]}" : {error}',
            )
            return None
        now = self._clock.now()
        due_run = most_recent_schedule({**cron_job, "status": status}, schedule, zone, now)
        wait_seconds = seconds_to_next_schedule(cron_job, schedule, zone, now)
        if due_run.missed > MANY_MISSED:
            self._recorder.event(
                cron_job,
                "Warning",
                "TooManyMissedTimes",
                "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock "
                "skew",
            )
        if due_run.at is None:
            if wait_seconds is None:  # The date does not exist, such as February 30.
                problem = "time difference between two schedules is less than 1 second"
                message = f"invalid schedule: {spec['schedule']} : {problem}"
                self._recorder.event(cron_job, "Warning", "InvalidSchedule", message)
            return wait_seconds
        deadline = spec.get("startingDeadlineSeconds")
        if deadline is not None and (now - due_run.at).total_seconds() > deadline:
            self._recorder.event(
                cron_job,
                "Warning",
                "MissSchedule",
                f"Missed scheduled time to start a job: {due_run.at:%a, %d %b %Y %H:%M:%S +0000}",
            )
            return wait_seconds
        active_jobs = list(status.get("active") or ())
        name = job_name(cron_job, due_run.at)
        if any(item.get("name") == name for item in active_jobs):
            return wait_seconds
        policy = spec.get("concurrencyPolicy", "Allow")
        if policy == "Forbid" and active_jobs:
            self._recorder.event(
                cron_job,
                "Normal",
                "JobAlreadyActive",
                "Not starting job because prior execution is running and concurrency policy is Forbid",
            )
            return wait_seconds
        if policy == "Replace":
            for item in active_jobs:
                await self._delete_job(cron_job, item, status)
        created_job = await self._create_job(
            cron_job, job_from_template(cron_job, due_run.at, zone), due_run.at
        )
        if created_job is None:
            return wait_seconds
        status["active"] = [*(status.get("active") or ()), _job_reference(created_job)]
        status["lastScheduleTime"] = format_time(due_run.at)
        return wait_seconds

    async def _create_job(self, cron_job: v1.CronJob, body: v1.Job, due_at: datetime) -> v1.Job | None:
        """Creates the Job, or returns the one from an earlier sync whose status update failed."""
        try:
            created_job: v1.Job = await self._client.create(JOBS, body)
        except StatusError as error:
            if is_namespace_terminating(error):
                return None
            if is_already_exists(error):
                existing_job: v1.Job = await self._client.get(JOBS, name_of(body), namespace_of(body))
                return (
                    existing_job
                    if (controller_of(existing_job) or {}).get("uid") == uid_of(cron_job)
                    else None
                )
            self._recorder.event(cron_job, "Warning", "FailedCreate", f"Error creating job: {error.message}")
            raise
        self._job_informer.cache_own_write(created_job)
        created_at = parse_time(metadata(created_job)["creationTimestamp"])
        job_metrics.CREATION_SKEW.observe((created_at - due_at).total_seconds())
        self._recorder.event(cron_job, "Normal", "SuccessfulCreate", f"Created job {name_of(created_job)}")
        return created_job


def _is_run_recorded(cron_job: v1.CronJob, job: v1.Job) -> bool:
    """Whether the stored ``lastScheduleTime`` covers the Job. One that a user created has no schedule."""
    try:
        scheduled_at = parse_time(annotations_of(job).get(SCHEDULED_ANNOTATION, ""))
    except ValueError:
        return True
    last_schedule_time = (cron_job.get("status") or {}).get("lastScheduleTime")
    return last_schedule_time is not None and scheduled_at <= parse_time(last_schedule_time)


def _remove_from_active_list(status: v1.CronJobStatus, uid: str) -> None:
    """Takes a job off the active list."""
    active_jobs = [item for item in status.get("active") or () if item.get("uid") != uid]
    if active_jobs:
        status["active"] = active_jobs
    else:
        status.pop("active", None)


def _job_reference(job: v1.Job) -> v1.ObjectReference:
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "name": name_of(job),
        "namespace": namespace_of(job),
        "uid": uid_of(job),
        "resourceVersion": resource_version_of(job),
    }
