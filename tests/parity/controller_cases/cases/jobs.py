"""Jobs, CronJobs and the deletion of finished Jobs."""

import re
from datetime import UTC, datetime

from control_plane.api.meta import annotations_of, is_deleting, name_of
from tests.parity.controller_cases.case import owner_reference
from tests.parity.controller_cases.cases import _workloads as workloads
from tests.parity.controller_cases.cases._workloads import (
    LABELS,
    LONG_AGO,
    ago,
    container_status,
    running,
    template,
)
from tests.parity.controller_cases.suite import Suite
from tests.parity.controllers.steps import SHARED_NODE

SUITE = Suite("job,cronjob,ttl-after-finished")
_PREFIX = "batch.kubernetes.io/"
_INDEX, _TRACKING = _PREFIX + "job-completion-index", _PREFIX + "job-tracking"
_INDEXED = {"completionMode": "Indexed", "completions": 2, "parallelism": 2}
_SIDECAR = {"initContainers": [{"name": "proxy", "image": "v1", "restartPolicy": "Always"}]}
_EXTERNAL = {"managedBy": "example.com/other"}


async def _create_job(case, pod: dict | None = None, name: str = "web", **spec) -> dict:
    pod_template = template(**{"restartPolicy": "Never", "nodeName": SHARED_NODE, **(pod or {})})
    selector = {"manualSelector": True, "selector": workloads.SELECTOR}
    return await case.create("Job", name, spec={"template": pod_template, **selector, **spec})


def _exited(code: int, name: str = "main", at: str = LONG_AGO) -> dict:
    return container_status(name, terminated={"exitCode": code, "finishedAt": at})


async def _finish(case, pod: dict, code: int, at: str = LONG_AGO, **status) -> None:
    status = {
        "phase": "Failed" if code else "Succeeded",
        "containerStatuses": [_exited(code, at=at)],
        **status,
    }
    await case.set_status("Pod", name_of(pod), **status)


async def _pods_by_index(case, count: int) -> list[dict]:
    return sorted(
        await workloads.wait_for_pods(case, count), key=lambda pod: annotations_of(pod).get(_INDEX, "")
    )


async def _note_job(case, name: str = "job") -> None:
    await case.settle()
    job = await case.get("Job", "web")
    case.note(name, {**job["status"], "conditions": workloads.conditions_of(job)})
    pods = [
        [
            pod["status"]["phase"],
            is_deleting(pod),
            pod["metadata"].get("finalizers", []),
            sorted(annotations_of(pod).items()),
        ]
        for pod in await case.list("Pod")
    ]
    case.note(f"pods of the {name}", sorted(pods))


_CODES = {"operator": "NotIn", "values": [1]}
_DISRUPTED = [{"type": "DisruptionTarget", "status": "True"}]


@SUITE.table(
    {
        **{
            f"{action}-on-code": {"action": action, "onExitCodes": _CODES}
            for action in ("Ignore", "FailIndex", "Count", "FailJob")
        },
        **{
            f"{action}-on-condition": {"action": action, "onPodConditions": _DISRUPTED}
            for action in ("Ignore", "FailIndex", "FailJob")
        },
        "sidecar": {
            "action": "FailJob",
            "onExitCodes": {"operator": "In", "values": [3], "containerName": "proxy"},
        },
        "other-container": {
            "action": "FailJob",
            "onExitCodes": {"operator": "In", "values": [2], "containerName": "proxy"},
        },
    }
)
async def pod_failure_policy(case, rule):
    spec = {**_INDEXED, "completions": 1, "backoffLimitPerIndex": 1, "podFailurePolicy": {"rules": [rule]}}
    await _create_job(case, _SIDECAR, **spec)
    [pod] = await workloads.wait_for_pods(case, 1)
    await _finish(case, pod, 2, initContainerStatuses=[_exited(3, "proxy")], conditions=_DISRUPTED)
    await _note_job(case)


@SUITE.table({"all-indexes": {}, "too-many": {"maxFailedIndexes": 0}})
async def index_fails_after_its_retries(case, spec):
    await _create_job(case, **_INDEXED, backoffLimitPerIndex=1, **spec)
    await _finish(case, (await _pods_by_index(case, 2))[0], 1)
    retried, other = await _pods_by_index(case, 2)
    await _finish(case, other, 0)
    await case.wait_for("Job", "web", "status.succeeded", 1)
    await _finish(case, retried, 1)
    await _note_job(case)


@SUITE.table({"whole-job": {}, "indexed": _INDEXED, "per-index": {**_INDEXED, "backoffLimitPerIndex": 3}})
async def recent_failure_delays_the_replacement(case, spec):
    """The failure is dated in the future, so that the backoff outlasts the case."""
    await _create_job(case, **{"parallelism": 2, **spec})
    await _finish(case, (await _pods_by_index(case, 2))[0], 1, ago(-3600))
    await case.settle()
    case.note("pods", len(await case.list("Pod")))
    case.note("active", await case.get("Job", "web", "status.active"))


@SUITE.table({"failure-first": (-60, -3600), "success-first": (-3600, -60)})
async def success_resets_the_backoff_of_earlier_failures(case, row):
    failed_at, succeeded_at = row
    await _create_job(case, completions=5, parallelism=2)
    failing, succeeding = await workloads.wait_for_pods(case, 2)
    await case.settle()
    await case.reject("UPDATE-jobs.status")  # One sync then sees both pods as new.
    await _finish(case, failing, 1, ago(failed_at))
    await _finish(case, succeeding, 0, ago(succeeded_at))
    await workloads.wait_for_pod_cache(case)
    await case.reject(None)
    await case.wait_for("Job", "web", "status.succeeded", 1)
    await case.settle()
    case.note("active", len(await workloads.active_pods(case)))


@SUITE.table({"at-the-limit": (3, 2, 1), "below": (4, 2, 1), "no-retries": (0, 0, 1)})
async def restarts_count_towards_the_backoff_limit(case, row):
    limit, restarts, sidecar_restarts = row
    await _create_job(case, {"restartPolicy": "OnFailure", **_SIDECAR}, backoffLimit=limit)
    [pod] = await workloads.wait_for_pods(case, 1)
    statuses = {"containerStatuses": [container_status(restarts=restarts)]}
    statuses["initContainerStatuses"] = [container_status("proxy", sidecar_restarts)]
    await case.set_status("Pod", name_of(pod), **running(**statuses))
    await _note_job(case)


@SUITE.table(
    {
        "count-among-indexes": [{"succeededIndexes": "0,2-3", "succeededCount": 2}],
        "second-rule": [{"succeededIndexes": "1"}, {"succeededCount": 2}],
        "unmet": [{"succeededIndexes": "1-2,4"}],
    }
)
async def success_policy(case, rules):
    await _create_job(
        case, completionMode="Indexed", completions=5, parallelism=5, successPolicy={"rules": rules}
    )
    pods = await _pods_by_index(case, 5)
    for index in (0, 3):
        await _finish(case, pods[index], 0)
    await _note_job(case)


@SUITE.table({"duplicate": "0", "beyond-completions": "7", "malformed": "first", "negative": "-1"})
async def adopted_pod_with_a_surplus_index_is_deleted(case, index):
    await _create_job(case, **_INDEXED)
    await workloads.start_pods(case, 2)
    await case.create_pod("extra", {"labels": LABELS, "annotations": {_INDEX: index}})
    await case.wait_for_deletion("Pod", "extra")
    await _note_job(case)


@SUITE.case
async def indexed_pod_keeps_its_own_variable_and_a_short_name(case):
    variable = {"name": "JOB_COMPLETION_INDEX", "value": "mine"}
    pod = {"containers": [{"name": "main", "image": "v1", "env": [variable]}], **_SIDECAR}
    await _create_job(case, pod, "j" * 60, **{**_INDEXED, "completions": 1})
    [pod] = await workloads.wait_for_pods(case, 1)
    environments = [pod["spec"][key][0]["env"] for key in ("containers", "initContainers")]
    case.note("pod", [pod["metadata"]["generateName"], pod["spec"]["hostname"], environments])


@SUITE.case
async def work_queue_job_starts_no_pod_after_a_success(case):
    await _create_job(case, parallelism=3)
    first, second, third = await workloads.wait_for_pods(case, 3)
    await _finish(case, first, 0)
    await case.wait_for("Job", "web", "status.succeeded", 1)
    await _finish(case, second, 1)
    await _note_job(case, "running job")
    await _finish(case, third, 0)
    await _note_job(case)


@SUITE.case
async def failed_pod_is_counted_while_the_others_cannot_be_deleted(case):
    await _create_job(case, parallelism=2, backoffLimit=0)
    pod, _ = await workloads.wait_for_pods(case, 2)
    await case.reject("DELETE-pods")
    await _finish(case, pod, 1)
    job = await case.wait_for("Job", "web", "status.failed", 1)
    case.note("status", [job["status"]["active"], workloads.conditions_of(job)])


@SUITE.case
async def deadline_expires_while_pods_are_rejected(case):
    await case.reject("CREATE-pods")
    await _create_job(case, activeDeadlineSeconds=2, parallelism=3)
    case.note("events", await workloads.events_with(case, "DeadlineExceeded"))


@SUITE.case
async def job_of_another_controller_is_left_alone(case):
    job = await _create_job(case, **_EXTERNAL)
    metadata = {"labels": LABELS, "finalizers": [_TRACKING], "ownerReferences": [owner_reference(job)]}
    await case.settle()
    await case.create_pod("theirs", metadata, {"phase": "Succeeded"})
    await _note_job(case)


@SUITE.table({"none": False, "other-kind": True})
async def tracking_finalizer_is_removed_if_the_owner_is(case, has_owner):
    owners = [owner_reference(await case.create("ConfigMap", "owner"))] * has_owner
    await case.create_pod("stray", {"finalizers": [_TRACKING], "ownerReferences": owners})
    await case.delete("Pod", "stray")
    await case.settle()
    case.note("pods", await case.names("Pod"))


def _complete(at: str) -> dict:
    conditions = [
        {"type": kind, "status": "True", "lastTransitionTime": at}
        for kind in ("SuccessCriteriaMet", "Complete")
    ]
    return {"startTime": at, "completionTime": at, "conditions": conditions}


@SUITE.case
async def finished_job_is_deleted_when_its_ttl_expires(case):
    for name, seconds in (("soon", 2), ("later", 3600)):
        await _create_job(case, name=name, ttlSecondsAfterFinished=seconds, **_EXTERNAL)
        await case.set_status("Job", name, **_complete(ago(0)))
    await case.wait_for_deletion("Job", "soon")
    case.note("jobs", await case.names("Job"))


# --- CronJobs

_YEARLY = "0 0 1 1 *"


async def _create_cron_job(case, schedule: str = _YEARLY, **spec) -> dict:
    """The CronJob is suspended, and nothing runs its Jobs."""
    job = {"spec": {"template": template(restartPolicy="Never"), **_EXTERNAL}}
    return await case.create(
        "CronJob", "web", spec={"schedule": schedule, "jobTemplate": job, "suspend": True, **spec}
    )


async def _resume(case, **status) -> None:
    await case.set_status("CronJob", "web", **{"lastScheduleTime": "2020-06-01T00:00:00Z", **status})
    await case.patch("CronJob", "web", spec={"suspend": False})
    await case.settle()


def _this_years_job() -> str:
    return f"web-{int(datetime(datetime.now(UTC).year, 1, 1, tzinfo=UTC).timestamp()) // 60}"


async def _note_cron_job(case) -> None:
    status = await case.get("CronJob", "web", "status")
    active = [re.sub(r"\d+", "N", item["name"]) for item in status.get("active", ())]
    case.note("state", [len(await case.list("Job")), active, sorted(status)])


@SUITE.table({"utc": None, "ahead": "Asia/Kolkata", "behind": "America/St_Johns"})
async def job_is_annotated_with_its_time_in_the_zone(case, zone):
    await _create_cron_job(case, timeZone=zone)
    await _resume(case)
    case.note(
        "times",
        [
            annotations_of(job)[_PREFIX + "cronjob-scheduled-timestamp"][4:].lower()
            for job in await case.list("Job")
        ],
    )


@SUITE.table({"many-missed": ("0 0 1 * *", "TooManyMissedTimes"), "never": ("0 0 30 2 *", "InvalidSchedule")})
async def schedule_is_reported(case, row):
    schedule, reason = row
    await _create_cron_job(case, schedule)
    await _resume(case, lastScheduleTime="2000-01-01T00:00:00Z")
    case.note("events", await workloads.events_with(case, reason))


@SUITE.case
async def run_past_its_starting_deadline_is_skipped(case):
    await _create_cron_job(case, startingDeadlineSeconds=1)
    await _resume(case)
    await _note_cron_job(case)


@SUITE.table({"own": True, "foreign": False})
async def job_with_the_runs_name_exists(case, is_owned):
    owners = [owner_reference(await _create_cron_job(case))][: int(is_owned)]
    spec = {"template": template(restartPolicy="Never"), **_EXTERNAL}
    await case.create("Job", _this_years_job(), {"ownerReferences": owners}, spec=spec)
    await _resume(case)
    active = len(await case.get("CronJob", "web", "status.active") or ())
    case.note("active", active)


@SUITE.table({policy: policy for policy in ("Forbid", "Replace")})
async def active_job_that_is_gone_blocks_no_run(case, policy):
    await _create_cron_job(case, concurrencyPolicy=policy)
    await _resume(case, active=[{"namespace": case.namespace, "name": "gone", "uid": "gone"}])
    await _note_cron_job(case)
    case.note("events", await workloads.events_with(case, "MissingJob"))


@SUITE.case
async def history_limit_keeps_the_jobs_that_started_last(case):
    owners = [owner_reference(await _create_cron_job(case, successfulJobsHistoryLimit=9))]
    for name, year in (("a", 2023), ("b", 2021), ("c", 2022), ("d", 2022)):
        spec = {"template": template(restartPolicy="Never"), **_EXTERNAL}
        await case.create(
            "Job", name, {"ownerReferences": owners}, spec=spec, status=_complete(f"{year}-01-01T00:00:00Z")
        )
    await case.settle()
    await case.patch("CronJob", "web", spec={"successfulJobsHistoryLimit": 2})
    await case.settle()
    case.note("jobs", await case.names("Job"))
    case.note("last success", (await case.get("CronJob", "web", "status.lastSuccessfulTime"))[:4])


@SUITE.case
async def jobs_of_an_earlier_cron_job_with_the_same_name_are_ignored(case):
    earlier = await _create_cron_job(case, successfulJobsHistoryLimit=9)
    held = {"ownerReferences": [owner_reference(earlier)]}
    spec = {"template": template(restartPolicy="Never"), **_EXTERNAL}
    await case.create("Job", "finished", held, spec=spec, status=_complete("2023-01-01T00:00:00Z"))
    await case.reject("DELETE-jobs")  # The garbage collector must not delete it.
    await case.delete("CronJob", "web", "Background")
    await _create_cron_job(case, successfulJobsHistoryLimit=0)
    await case.settle()
    case.note("status", await case.get("CronJob", "web", "status"))


@SUITE.case
async def run_within_its_starting_deadline_is_started(case):
    await _create_cron_job(case, startingDeadlineSeconds=400 * 86400)
    await _resume(case)
    await _note_cron_job(case)


@SUITE.case
async def run_that_is_still_active_is_not_repeated(case):
    await _create_cron_job(case, concurrencyPolicy="Replace")
    await _resume(case)
    first = await case.wait_for("Job", _this_years_job())
    await case.wait_for("CronJob", "web", "status.active")
    await _resume(case)
    await _note_cron_job(case)
    case.note(
        "same Job", await case.get("Job", _this_years_job(), "metadata.uid") == first["metadata"]["uid"]
    )


@SUITE.case
async def job_that_cannot_be_replaced_blocks_the_run(case):
    owners = [owner_reference(await _create_cron_job(case, concurrencyPolicy="Replace"))]
    spec = {"template": template(restartPolicy="Never"), **_EXTERNAL}
    job = await case.create("Job", "earlier", {"ownerReferences": owners}, spec=spec)
    await case.reject("DELETE-jobs")
    await case.settle()
    await _resume(case, active=[{key: job["metadata"][key] for key in ("namespace", "name", "uid")}])
    await _note_cron_job(case)


@SUITE.case
async def no_run_starts_in_a_terminating_namespace(case):
    await _create_cron_job(case)
    await case.delete("Namespace", case.namespace)
    await case.settle()
    await _resume(case)
    await _note_cron_job(case)
