"""Builds Jobs, CronJobs and their pods."""

from datetime import UTC, datetime
from typing import Any

from control_plane.api.meta import Object, format_time
from control_plane.api.resources import JOBS
from control_plane.controller_manager.workload import job_pods, job_progress
from tests.unit.control_plane.controller_manager.world import World


def cron_job(**spec: object) -> Object:
    return {
        "metadata": {"name": "c", "namespace": "ns", "uid": "u", "creationTimestamp": "2026-01-01T00:00:30Z"},
        "spec": {"schedule": "* * * * *", **spec},
    }


NOON = datetime(2026, 1, 1, 12, 0, 5, tzinfo=UTC)
NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)


def job(status: Object | None = None, **spec: Any) -> Object:
    template = {"spec": {"restartPolicy": spec.pop("restartPolicy", "Never"), "containers": [{"name": "c"}]}}
    return {
        "metadata": {"name": "j", "namespace": "ns", "uid": "job"},
        "spec": {"completions": 3, "parallelism": 2, "backoffLimit": 6, "template": template, **spec},
        "status": status or {},
    }


def pod(
    uid: str,
    phase: str = "Running",
    *,
    held: bool = True,
    deleting: bool = False,
    index: int | None = None,
    code: int = 1,
    ended: datetime = NOW,
) -> Object:
    meta: Object = {"name": uid, "namespace": "ns", "uid": uid, "creationTimestamp": format_time(NOW)}
    if held:
        meta["finalizers"] = [job_pods.FINALIZER]
    if deleting:
        meta["deletionTimestamp"] = format_time(NOW)
    if index is not None:
        meta["annotations"] = {job_pods.INDEX_ANNOTATION: str(index)}
    status: Object = {"phase": phase}
    if phase in ("Succeeded", "Failed"):
        stopped = {"exitCode": 0 if phase == "Succeeded" else code, "finishedAt": format_time(ended)}
        status["containerStatuses"] = [{"name": "c", "state": {"terminated": stopped}}]
    return {"metadata": meta, "spec": {}, "status": status}


def count_pods(owner: Object, pods: list[Object], *, ended: str = "") -> job_progress.JobCounts:
    return job_progress.count_terminated_pods(
        owner, job_progress.flush_uncounted_pods(owner, pods), pods, ended=ended
    )


def world_with_job(owner: Object) -> World:
    world = World()
    owner["spec"]["selector"] = {"matchLabels": {"job": "j"}}
    owner["spec"]["template"]["metadata"] = {"labels": {"job": "j"}}
    world.store(JOBS, owner)
    return world
