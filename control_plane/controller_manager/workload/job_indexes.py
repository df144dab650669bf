"""Decides which indexes of an Indexed Job get a pod next, and which pods are surplus.

Source: k8s.io/kubernetes/pkg/controller/job (job_controller.go, indexed_job_utils.go).
"""

from collections.abc import Iterable

from control_plane.api import v1
from control_plane.api.meta import is_deleting
from control_plane.controller_manager.pods import is_pod_terminated
from control_plane.controller_manager.workload import job_pods
from control_plane.controller_manager.workload.job_progress import JobCounts
from control_plane.controller_manager.workload.scale_down_order import job_deletion_rank


def first_pending_indexes(
    job: v1.Job, counts: JobCounts, pods: Iterable[v1.Pod], count: int, *, terminating: bool
) -> list[int]:
    """Returns the lowest indexes that have no pod and have neither completed nor failed."""
    busy_indexes = {
        job_pods.completion_index(pod)
        for pod in pods
        if job_pods.is_pod_active(pod) or (terminating and is_deleting(pod) and not is_pod_terminated(pod))
    }
    indexes: list[int] = []
    for index in range(job_pods.completions_of(job) or 0):
        if len(indexes) >= count:
            break
        if index not in busy_indexes and index not in counts.completed and index not in counts.failed_indexes:
            indexes.append(index)
    return indexes


def pods_with_duplicate_or_invalid_index(job: v1.Job, active: Iterable[v1.Pod]) -> list[v1.Pod]:
    """Returns the active pods whose index is out of range or has another pod that is further along."""
    seen: set[int] = set()
    extra_pods: list[v1.Pod] = []
    for pod in sorted(active, key=job_deletion_rank, reverse=True):
        index = job_pods.completion_index(pod)
        if index in seen or not 0 <= index < (job_pods.completions_of(job) or 0):
            extra_pods.append(pod)
        seen.add(index)
    return extra_pods
