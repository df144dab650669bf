"""Compares a sequence's states, and sets aside what ``accepted_differences.yaml`` explains."""

import re
from dataclasses import dataclass, field

from tests.parity.controllers.states import State
from tests.parity.controllers.steps import FAILING_STEP, RESTART_STEP, Sequence

#: Either side records these when it acts on a stale cache, or when objects arrive in an unlucky order.
_TRANSIENT = re.compile(
    r"event\.\w+\.(CIDRAssignmentFailed|NoPods|MissingJob|TaintManagerEviction\.Cancelling)"
)
#: Upstream records these after a conflict, or for a second deletion.
_TRANSIENT_UPSTREAM = (
    ("StatefulSet", "event.Warning.FailedUpdate"),
    ("CronJob", "event.Warning.FailedDelete"),
    ("Endpoints", "event.Warning.FailedToUpdateEndpoint"),
)
#: Which of two Events a PVC gets depends on when the binder resyncs. Upstream's does so every second here.
_PVC_EVENT_ALTERNATIVES = {
    "event.Normal.WaitForFirstConsumer": "event.Normal.WaitForPodScheduled",
    "event.Normal.WaitForPodScheduled": "event.Normal.WaitForFirstConsumer",
    "event.Warning.ClaimLost": "event.Warning.ClaimMisbound",
}
_STATEFUL_SET = "StatefulSet/web"
_PDB_SCALE = "PodDisruptionBudget/web status.expectedPods"


@dataclass
class Comparison:
    """The result for one sequence. ``steps`` is the number of steps that were the same."""

    steps: int = 0
    accepted: set[str] = field(default_factory=set)
    #: Upstream's value and ours for each field that differs without an explanation, in the step that follows.
    unexplained: dict[str, tuple[object, object]] = field(default_factory=dict)


@dataclass(frozen=True)
class _Step:
    """Both states after a step, upstream's before it, and the steps so far."""

    upstream: State
    ours: State
    before: State
    steps: Sequence

    @property
    def has_edited_a_node(self) -> bool:
        return any(action.kind == "Node" and action.verb == "patch" for step in self.steps for action in step)

    def upstream_left_unchanged(self, prefix: str) -> bool:
        """Returns whether upstream changed none of the fields that begin with ``prefix``."""
        keys = [key for key in self.before.keys() | self.upstream.keys() if key.startswith(prefix)]
        return all(self.before.get(key) == self.upstream.get(key) for key in keys)


def compare(sequence: Sequence, upstream: list[State], ours: list[State]) -> Comparison:
    """Compares up to the first step that differs, because later steps act on different objects."""
    result = Comparison()
    for number, (expected, actual) in enumerate(zip(upstream, ours, strict=False)):
        step = _Step(expected, actual, upstream[number - 1] if number else {}, sequence[: number + 1])
        differing = {}
        for key in sorted(expected.keys() | actual.keys()):
            if expected.get(key) == actual.get(key):
                continue
            if name := _explain_field(key, step):
                result.accepted.add(name)
            else:
                differing[key] = expected.get(key), actual.get(key)
        if differing:
            if name := _explain_divergence(set(differing), step):
                result.accepted.add(name)
            else:
                result.unexplained = differing
            break
        result.steps += 1
    return result


def _explain_field(key: str, step: _Step) -> str | None:
    """Names a difference that does not affect what happens next."""
    subject, path = key.split(" ", 1)
    kind, upstream = subject.partition("/")[0], step.upstream
    if _TRANSIENT.fullmatch(path) or ((kind, path) in _TRANSIENT_UPSTREAM and key in upstream):
        return "transient-events"
    if kind == "PersistentVolumeClaim" and path.startswith("event.") and key in step.ours:
        return "transient-events"  # Upstream's resync every second floods its queue and its rate limit.
    if kind == "PersistentVolumeClaim" and f"{subject} {_PVC_EVENT_ALTERNATIVES.get(path)}" in step.ours:
        return "transient-events"
    if kind in ("Job", "CronJob") and path.startswith("event.") and f"{subject} exists" not in upstream:
        # Its pods and finalizers disappear while a Job is deleted. Upstream waits a second before it looks.
        is_deleted = any(
            action.verb == "delete" and "Job" in action.kind for actions in step.steps for action in actions
        )
        if is_deleted and key in step.ours:
            return "transient-events"
    if path == "event.Warning.FailedAttachVolume" and key in step.ours:
        return "multi-attach-events" if any(name.endswith(path) for name in upstream) else None
    if kind == "Job" and (path == "event.Normal.Resumed" or path.startswith("status.conditions.Suspended.")):
        return (
            "resumed-job-past-deadline" if f"{subject} event.Warning.DeadlineExceeded" in upstream else None
        )
    if kind == "Namespace" and path.startswith("status.conditions."):
        has_pods = any(name.startswith("Pod/") and name.endswith(" exists") for name in upstream)
        return "namespace-remaining-pods" if has_pods else None
    if (
        kind == "DaemonSet"
        and path.startswith("status.")
        and step.upstream_left_unchanged(f"{subject} status.")
    ):
        return "daemon-set-node-changes" if step.has_edited_a_node else None
    if kind == "EndpointSlice" and len(step.steps) == FAILING_STEP + 1:
        return "order-of-slice-writes" if step.steps[-1] and step.steps[-1][0].verb == "reject" else None
    return None


def _explain_divergence(keys: set[str], step: _Step) -> str | None:
    """Names a difference after which the two clusters take different paths."""
    upstream = step.upstream
    if "DaemonSet/web exists" in upstream and step.has_edited_a_node and step.upstream_left_unchanged("Pod/"):
        return "daemon-set-node-changes" if any(action.kind == "Node" for action in step.steps[-1]) else None
    last = step.steps[-1]
    deletes_slice = any((action.verb, action.kind) == ("delete", "EndpointSlice") for action in last)
    if deletes_slice and all(key.startswith("EndpointSlice/") for key in keys):
        return "slice-deleted-after-restart" if len(step.steps) > RESTART_STEP else None
    if _PDB_SCALE in keys and all(key.startswith("PodDisruptionBudget/web status.") for key in keys):
        scales = {key: value for key, value in upstream.items() if key.endswith("/web spec.replicas")}
        was_scaled = any(
            step.before.get(key) != value == step.ours.get(_PDB_SCALE) for key, value in scales.items()
        )
        return "pdb-follows-scale" if was_scaled and step.upstream_left_unchanged(_PDB_SCALE) else None
    if keys <= {"Job/web status.failed", "Job/web status.uncountedTerminatedPods.failed"}:
        has_succeeded = "Job/web status.conditions.SuccessCriteriaMet.status" in upstream
        return "stopped-pods-of-successful-job" if has_succeeded else None
    is_stuck = "Job/web status.conditions.FailureTarget.status" in upstream and not any(
        key in upstream for key in ("Job/web status.startTime", "Job/web status.conditions.Failed.status")
    )
    has_failed = "Job/web status.conditions.Failed.status" in keys or "Job/web exists" in keys
    if is_stuck and has_failed and upstream.get("Job/web spec.suspend"):
        return "suspended-job-fails"
    evicted = {
        key.split()[0] for key in keys if key.endswith("TaintManagerEviction.Marking") and key in step.ours
    }
    if evicted and all(key.split()[0] in evicted for key in keys):
        was_tainted = any(
            "NoExecute" in str(value) for key, value in step.before.items() if key.endswith(" spec.taints")
        )
        return "shorter-toleration" if was_tainted else None
    edits_owner = any(action.kind == "Pod" and "ownerReferences" in str(action.body) for action in last)
    has_terminating_pod = any(
        key.startswith("Pod/") and key.endswith("deletionTimestamp") for key in upstream
    )
    if (
        edits_owner
        and has_terminating_pod
        and all(map(step.upstream_left_unchanged, ("DaemonSet/", "ReplicaSet/", "Job/", "StatefulSet/")))
    ):
        return "orphaned-terminating-pod"
    if f"{_STATEFUL_SET} exists" not in upstream:
        return None
    deleted = tuple(f"{action.kind}/" for action in last if action.verb == "delete")
    if set(deleted) <= {"ControllerRevision/", "PersistentVolumeClaim/"} and all(
        key.startswith(deleted) for key in keys
    ):
        return "recreation-at-next-sync"
    about_revisions = (
        "ControllerRevision/",
        f"{_STATEFUL_SET} status.current",
        f"{_STATEFUL_SET} status.update",
    )
    is_terminating = f"{_STATEFUL_SET} metadata.deletionTimestamp" in upstream
    if is_terminating and all(key.startswith(about_revisions) for key in keys):
        return "terminating-stateful-set"
    for pod in {key.split()[0] for key in keys if key.startswith("Pod/")}:
        was_foreign = f"{pod} exists" in step.before and f"{pod} metadata.ownerReferences" not in step.before
        if was_foreign and f"{pod} exists" not in upstream:
            return "stateful-set-name-conflict"
    return None
