"""Finds the workloads that have left many failed pods, for `status`.

Nothing deletes such pods until the cluster has 12,500 of them, and each one costs every controller memory.
"""

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge.health import verify
from kubeforge.status import problems
from kubeforge.status.problems import Problem, Severity

THRESHOLD = 100
_MAX_LISTED = 5000
_MAX_SHOWN = 5
_SELECTOR = "status.phase=Failed"


async def find(api: rest.Client) -> list[Problem]:
    """Raises: rest.Unavailable, api_errors.StatusError."""
    listed = await api.list(resources.PODS, field_selector=_SELECTOR, limit=_MAX_LISTED, metadata_only=True)
    groups: dict[tuple[str, str], list[Object]] = {}
    for pod in listed.items:
        workload = problems.owner_of(pod) or "Pods without an owner"
        groups.setdefault((meta.namespace_of(pod), workload), []).append(pod)
    found = []
    for (namespace, workload), pods in sorted(groups.items(), key=lambda item: -len(item[1]))[:_MAX_SHOWN]:
        if len(pods) >= THRESHOLD:
            newest = max(pods, key=lambda pod: pod["metadata"].get("creationTimestamp", ""))
            reason = await _failure_reason(api, newest)
            command = problems.kubectl(newest, "delete", "pods", f"--field-selector={_SELECTOR}")
            count = f"{'at least ' if listed.continue_token else ''}{len(pods)}"
            found.append(
                Problem(
                    severity=Severity.WORKLOAD,
                    topic="pods",
                    cause=f"{workload} in the namespace {namespace} left {count} failed pods."
                    + f" The newest one reports: {problems.quote(reason)}" * bool(reason),
                    affects=(f"namespace {namespace}",),
                    remedy=f"Fix the cause, and delete the namespace's failed pods with {command}.",
                )
            )
    return found


async def _failure_reason(api: rest.Client, pod: Object) -> str:
    try:
        pod = await api.get(resources.PODS, meta.name_of(pod), meta.namespace_of(pod))
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
    return verify.pod_failure_reason(pod)
