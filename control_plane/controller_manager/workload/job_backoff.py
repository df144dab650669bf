"""Decides how long a Job waits before it replaces a failed pod.

Source: kubernetes pkg/controller/job/backoff_utils.go.
"""

from collections.abc import Iterable
from datetime import datetime

import msgspec

from control_plane.api import v1
from control_plane.api.meta import (
    is_deleting,
    uid_of,
)
from control_plane.controller_manager.pods import phase_of
from control_plane.controller_manager.workload.job_pods import (
    counts_as_failed,
    finish_time,
    has_tracking_finalizer,
    index_failure_counts,
)
from control_plane.lib.backoff import exponential_delay

INITIAL_BACKOFF = 10.0
MAX_BACKOFF = 600.0


def _backoff_delay(failures: int) -> float:
    return 0.0 if failures == 0 else exponential_delay(INITIAL_BACKOFF, MAX_BACKOFF, failures - 1)


class Failures(msgspec.Struct):
    """A Job's failures since its last success, kept because pods can be deleted during the backoff.

    Source: backoffStore.
    """

    ended: dict[str, datetime] = {}
    success: datetime | None = None

    def record_finished_pods(self, job: v1.Job, pods: Iterable[v1.Pod]) -> None:
        for pod in pods:
            finished_at = finish_time(pod)
            if finished_at is None or (is_deleting(pod) and not has_tracking_finalizer(pod)):
                # The pod has no finish time, or is being deleted and is no longer tracked.
                continue
            if phase_of(pod) == "Succeeded":
                self.success = max(finished_at, self.success or finished_at)
            elif counts_as_failed(job, pod):
                self.ended[uid_of(pod)] = finished_at
        if self.success is not None:
            self.ended = {
                uid: finished_at for uid, finished_at in self.ended.items() if finished_at > self.success
            }

    def remaining_backoff(self, now: datetime) -> float:
        """Returns the remaining backoff in seconds. The delay doubles with each failure."""
        if not self.ended:
            return 0.0
        return _backoff_delay(len(self.ended)) - (now - max(self.ended.values())).total_seconds()


def remaining_index_backoff(last: v1.Pod, now: datetime) -> float:
    """Returns the seconds until a failed pod's index may be retried."""
    finished_at = finish_time(last)
    return (
        0.0
        if finished_at is None
        else _backoff_delay(sum(index_failure_counts(last)) + 1) - (now - finished_at).total_seconds()
    )
