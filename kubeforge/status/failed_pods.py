"""Finds the workloads that have left many failed pods, for `status`.

Nothing deletes such pods until the cluster has 12,500 of them, and each one costs every controller memory.
"""

import json
import re
import shlex

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import terminal, vault_values
from kubeforge.health import verify

THRESHOLD = 100
_MAX_LISTED = 5000
_MAX_SHOWN = 5
_MAX_REASON_LENGTH = 300
_SELECTOR = "status.phase=Failed"
_OWNER = re.compile(r"[A-Za-z0-9-]{1,63} [a-z0-9.-]{1,253}")
"""The API server accepts any text as an owner's kind and name."""


def _workload_of(pod: Object) -> str:
    """The names of ReplicaSets and of scheduled Jobs show their owners, which saves reading them."""
    if not (owner := meta.controller_of(pod)):
        return "Pods without an owner"
    kind, name = owner["kind"], owner["name"]
    if not _OWNER.fullmatch(f"{kind} {name}"):
        return "An owner with an invalid name"
    if kind == "ReplicaSet" and (suffix := meta.labels_of(pod).get("pod-template-hash")):
        return f"Deployment {name.removesuffix(f'-{suffix}')}"
    if kind == "Job" and (match := re.fullmatch(r"(.+)-[0-9]{8}", name)):
        return f"CronJob {match[1]}"
    return f"{kind} {name}"


async def find_warnings(api: rest.Client) -> list[str]:
    """Raises: rest.Unavailable, api_errors.StatusError."""
    listed = await api.list(resources.PODS, field_selector=_SELECTOR, limit=_MAX_LISTED, metadata_only=True)
    groups: dict[tuple[str, str], list[Object]] = {}
    for pod in listed.items:
        groups.setdefault((meta.namespace_of(pod), _workload_of(pod)), []).append(pod)
    warnings = []
    for (namespace, workload), pods in sorted(groups.items(), key=lambda item: -len(item[1]))[:_MAX_SHOWN]:
        if len(pods) >= THRESHOLD:
            newest = max(pods, key=lambda pod: pod["metadata"].get("creationTimestamp", ""))
            reason = await _failure_reason(api, newest)
            command = shlex.join(
                ["kubectl", "-n", namespace, "delete", "pods", f"--field-selector={_SELECTOR}"]
            )
            warnings.append(
                f"{workload} in the namespace {namespace} left {'at least ' if listed.continue_token else ''}"
                f"{len(pods)} failed pods. Fix the cause, and delete the namespace's failed pods with "
                f"`{command}`." + (f" The newest one reports: {json.dumps(reason)}" if reason else "")
                # A tenant writes the reason, which must not look like our advice.
            )
    return list(map(terminal.escape_line, warnings))


async def _failure_reason(api: rest.Client, pod: Object) -> str:
    try:
        pod = await api.get(resources.PODS, meta.name_of(pod), meta.namespace_of(pod))
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
    return vault_values.hide(verify.pod_failure_reason(pod))[:_MAX_REASON_LENGTH]
