"""The metrics of the Job and CronJob controllers.

Source: k8s.io/kubernetes/pkg/controller/{job,cronjob}/metrics.
"""

import contextlib
import time
from collections.abc import Iterator
from typing import Final

import msgspec
from prometheus_client import REGISTRY, Counter

from control_plane.api import v1
from control_plane.controller_manager.workload import job_pods
from control_plane.lib.metrics.histogram import LabeledHistograms, exponential_buckets

_SYNC_LABELS: Final = ("completion_mode", "result", "action")
_SYNCS: Final = Counter("job_controller_job_syncs", "Syncs of Jobs.", _SYNC_LABELS)
_SYNC_SECONDS: Final = LabeledHistograms(
    "job_controller_job_sync_duration_seconds",
    "Duration of the syncs of Jobs.",
    _SYNC_LABELS,
    exponential_buckets(0.004, 2, 15),
)
_JOBS_FINISHED: Final = Counter(
    "job_controller_jobs_finished", "Jobs that have finished.", ("completion_mode", "result", "reason")
)
_PODS_FINISHED: Final = Counter(
    "job_controller_job_pods_finished",
    "Finished pods that have been counted in their Job's status.",
    ("completion_mode", "result"),
)
_CREATION_SKEW: Final = LabeledHistograms(
    "cronjob_controller_job_creation_skew_duration_seconds",
    "Time from when a CronJob was due until its Job was created.",
    (),
    exponential_buckets(1.0, 2, 10),
)
CREATION_SKEW: Final = _CREATION_SKEW[()]
REGISTRY.register(_SYNC_SECONDS)
REGISTRY.register(_CREATION_SKEW)


class Sync(msgspec.Struct):
    """What a sync of a Job did.

    ``action`` is ``reconciling`` if it did not get to manage pods, ``tracking`` if they needed no change, and
    otherwise ``pods_created`` or ``pods_deleted``.
    """

    action: str = "reconciling"


@contextlib.contextmanager
def measure_sync(job: v1.Job) -> Iterator[Sync]:
    sync, started_at, result = Sync(), time.perf_counter(), "error"
    try:
        yield sync
        result = "success"
    finally:
        labels = _completion_mode(job), result, sync.action
        _SYNCS.labels(*labels).inc()
        _SYNC_SECONDS[labels].observe(time.perf_counter() - started_at)


def record_status_change(job: v1.Job, old_status: v1.JobStatus, new_status: v1.JobStatus) -> None:
    """Counts the pods, and the Job itself, that a stored status reports as finished for the first time."""
    mode = _completion_mode(job)
    _PODS_FINISHED.labels(mode, "succeeded").inc(
        max(0, _succeeded_count(job, new_status) - _succeeded_count(job, old_status))
    )
    _PODS_FINISHED.labels(mode, "failed").inc(
        max(0, (new_status.get("failed") or 0) - (old_status.get("failed") or 0))
    )
    if job_pods.is_job_finished({"status": old_status}):
        return
    for condition in new_status.get("conditions") or ():
        if condition["type"] in ("Complete", "Failed") and condition["status"] == "True":
            result = "succeeded" if condition["type"] == "Complete" else "failed"
            _JOBS_FINISHED.labels(mode, result, condition.get("reason", "")).inc()


def _succeeded_count(job: v1.Job, status: v1.JobStatus) -> int:
    """Leaves out the indexes that an elastic Job has dropped, which would hide new successes."""
    if not job_pods.is_indexed(job):
        return status.get("succeeded") or 0
    completions = job_pods.completions_of(job) or 0
    return sum(index < completions for index in job_pods.parse_indexes(status.get("completedIndexes") or ""))


def _completion_mode(job: v1.Job) -> str:
    return "Indexed" if job_pods.is_indexed(job) else "NonIndexed"
