"""Finds the workloads whose pods crash, do not start, do not stop, or cannot be created. No I/O."""

import datetime
from collections.abc import Iterable, Iterator

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.effects import model
from kubeforge.status import cluster_objects, pending_pods, problems
from kubeforge.status.problems import Problem, Severity

CRASH_PERIOD = datetime.timedelta(minutes=10)
"""How long a crash counts. After as long, the kubelet resets a container's restart delay."""
GRACE_PERIOD = datetime.timedelta(seconds=60)
"""How long a pod may take to become ready, or to disappear after its own grace period."""
_REFUSAL_PERIOD = datetime.timedelta(minutes=20)
"""Controllers retry at least every 1,000 seconds."""
_STARTING_REASONS = (None, "ContainerCreating", "PodInitializing")


def find(objects: cluster_objects.Objects, now: datetime.datetime) -> Iterator[Problem]:
    """Pods on nodes that are not Ready are left to `node_problems`."""
    yield from _refusal_problems(objects.refusals, now)
    down = {meta.name_of(node) for node in objects.nodes if not meta.is_condition_true(node, "Ready")}
    placement = pending_pods.Placement(objects)
    groups: dict[tuple[str, str, str, Severity], list[tuple[Object, Problem]]] = {}
    for pod in objects.pods:
        node = pod["spec"].get("nodeName")
        if node in down or (pod.get("status") or {}).get("phase") in ("Succeeded", "Failed"):
            continue
        try:
            if meta.is_deleting(pod):
                problem = _stuck_deletion(pod, now)
            else:
                problem = _running_pod_problem(pod, now) if node else placement.explain(pod, now)
        except model.MALFORMED:
            problem = _problem("is malformed, and was skipped.", _describe(pod))
        if problem:
            subject = problems.owner_of(pod) or f"Pod {meta.name_of(pod)}"
            # Replicas differ in details, such as their names in a message.
            key = (meta.namespace_of(pod), subject, problem.cause.partition('"')[0], problem.severity)
            groups.setdefault(key, []).append((pod, problem))
    for (namespace, subject, _, _), group in sorted(
        groups.items(), key=lambda item: (-len(item[1]), item[0])
    ):
        problem = group[0][1]
        if not subject.startswith("Pod "):
            subject = f"{f'Each of {len(group)} pods' if group[1:] else 'A pod'} of {subject}"
        yield msgspec.structs.replace(
            problem,
            cause=f"{subject} in the namespace {namespace} {problem.cause}",
            affects=tuple(sorted(f"pod {meta.key_of(pod)}" for pod, _ in group)),
        )


def _problem(cause: str, remedy: str) -> Problem:
    """`cause` continues a sentence whose subject is the pod."""
    return Problem(severity=Severity.WORKLOAD, topic="pods", cause=cause, remedy=remedy)


def _describe(pod: Object) -> str:
    return f"See {problems.kubectl(pod, 'describe', 'pod', meta.name_of(pod))}."


def _stuck_deletion(pod: Object, now: datetime.datetime) -> Problem | None:
    """The deletion timestamp is the end of the grace period."""
    if now - meta.parse_time(pod["metadata"]["deletionTimestamp"]) < GRACE_PERIOD:
        return None
    if finalizers := pod["metadata"].get("finalizers"):
        cause = f"is stuck terminating, with the finalizers {problems.quote(', '.join(finalizers))}."
        return _problem(cause, f"Repair the controller that removes them. {_describe(pod)}")
    return _problem("is stuck terminating.", _describe(pod))


def _running_pod_problem(pod: Object, now: datetime.datetime) -> Problem | None:
    spec = pod["spec"]
    containers = {item["name"]: item for item in (*(spec.get("initContainers") or ()), *spec["containers"])}
    statuses = [item for item in cluster_objects.container_statuses(pod) if item.get("name") in containers]
    for status in statuses:
        if problem := _container_problem(pod, containers[status["name"]], status, now):
            return problem
    ready = meta.get_condition(pod, "Ready") or {}
    since = ready.get("lastTransitionTime") or pod["metadata"]["creationTimestamp"]
    if ready.get("status") == "True" or now - meta.parse_time(since) < GRACE_PERIOD:
        return None
    # In a Job's pod, a container that has finished keeps the pod from being ready.
    unready = [
        item for item in (pod.get("status") or {}).get("containerStatuses") or () if not item.get("ready")
    ]
    ends = {item["name"]: (item.get("state") or {}).get("terminated") for item in unready}
    for name, end in ends.items():
        if end and end.get("exitCode") and name in containers:
            logs = problems.kubectl(pod, "logs", meta.name_of(pod), "-c", name)
            cause = f"is not ready: its container {name} ended with exit code {int(end['exitCode'])}."
            return _problem(cause, f"See why with {logs}.")
    if ends and all(ends.values()) and spec.get("restartPolicy", "Always") != "Always":
        return None
    has_started = (pod.get("status") or {}).get("phase") == "Running"
    return _problem("runs, but is not ready." if has_started else "has not started.", _describe(pod))


def _container_problem(
    pod: Object, container: Object, status: Object, now: datetime.datetime
) -> Problem | None:
    name, state = container["name"], status.get("state") or {}
    waiting = state.get("waiting") or {}
    is_in_back_off = waiting.get("reason") == "CrashLoopBackOff"
    if waiting.get("reason") not in _STARTING_REASONS and not is_in_back_off:
        reason = ": ".join(filter(None, (waiting["reason"], waiting.get("message"))))
        return _problem(f"cannot start its container {name}: {problems.quote(reason)}.", _describe(pod))
    stopped = state.get("terminated") or (status.get("lastState") or {}).get("terminated")
    if not stopped or not status.get("restartCount"):
        return None
    if not is_in_back_off:
        # A reboot restarts every container once, and an init container that has succeeded is done.
        is_repeated = status["restartCount"] > 1 or stopped.get("reason") == "OOMKilled"
        is_lost = stopped.get("reason") in ("Unknown", "ContainerStatusUnknown")
        is_crash = not is_lost and (stopped.get("exitCode") or ("running" in state and _was_brief(stopped)))
        is_recent = stopped.get("finishedAt") and now - meta.parse_time(stopped["finishedAt"]) < CRASH_PERIOD
        if not (is_repeated and is_crash and is_recent):
            return None
    logs = problems.kubectl(pod, "logs", meta.name_of(pod), "-c", name, "--previous")
    code = f"exit code {int(stopped.get('exitCode') or 0)}"
    if stopped.get("reason") != "OOMKilled":
        return _problem(f"keeps crashing: its container {name} ended with {code}.", f"See why with {logs}.")
    limit = ((container.get("resources") or {}).get("limits") or {}).get("memory")
    return _problem(
        f"crashed: its container {name} ran out of memory (OOMKilled, {code}), "
        + (f"with a limit of {limit}." if limit else "and has no limit."),
        f"Raise its memory {'limit' if limit else 'request'}, or see what used the memory with {logs}.",
    )


def _was_brief(run: Object) -> bool:
    """Many programs exit with 0 when they are stopped, be it for a failed liveness probe or for a reboot."""
    if not (run.get("startedAt") and run.get("finishedAt")):
        return False
    return meta.parse_time(run["finishedAt"]) - meta.parse_time(run["startedAt"]) < CRASH_PERIOD


def _refusal_problems(
    refusals: Iterable[cluster_objects.Refusal], now: datetime.datetime
) -> Iterator[Problem]:
    """The Jobs of a CronJob are one problem, with the message of the last one."""
    groups: dict[tuple[str, str, bool], list[Problem]] = {}
    for refusal in refusals:
        workload = refusal.workload
        subject = problems.owner_of(workload) or f"{workload['kind']} {meta.name_of(workload)}"
        has_failed = workload["kind"] == "Job" and meta.is_condition_true(workload, "Failed")
        found = [_failed_job(workload, subject)] if has_failed else _refusal_problem(refusal, subject, now)
        for problem in found:
            groups.setdefault((meta.namespace_of(workload), subject, has_failed), []).append(problem)
    for _, group in sorted(groups.items()):
        yield msgspec.structs.replace(group[-1], affects=tuple(item.affects[0] for item in reversed(group)))


def _failed_job(job: Object, subject: str) -> Problem:
    name, message = meta.name_of(job), (meta.get_condition(job, "Failed") or {}).get("message", "")
    subject = f"A Job of {subject}" if problems.owner_of(job) else subject
    return Problem(
        severity=Severity.WORKLOAD,
        topic="pods",
        cause=f"{subject} in the namespace {meta.namespace_of(job)} has failed: {problems.quote(message)}.",
        affects=(f"Job {meta.key_of(job)}",),
        remedy=f"See {problems.kubectl(job, 'describe', 'job', name)}, and while its pods exist, "
        f"{problems.kubectl(job, 'logs', f'job/{name}')}.",
    )


def _refusal_problem(
    refusal: cluster_objects.Refusal, subject: str, now: datetime.datetime
) -> Iterable[Problem]:
    workload = refusal.workload
    kind, name, spec = workload["kind"], meta.name_of(workload), workload["spec"]
    status, message = workload.get("status") or {}, refusal.message
    existing, wanted = status.get("replicas", 0), spec.get("replicas", 1)
    is_current = now - refusal.time < _REFUSAL_PERIOD
    if kind in ("ReplicaSet", "ReplicationController"):
        failure = meta.get_condition(workload, "ReplicaFailure") or {}
        is_current, message = failure.get("status") == "True", failure.get("message") or message
    elif kind == "DaemonSet":
        existing, wanted = status.get("currentNumberScheduled", 0), status.get("desiredNumberScheduled", 0)
    elif kind == "Job":
        existing, wanted = status.get("active", 0), spec.get("parallelism", 1)
        if "completions" in spec:
            wanted = min(wanted, spec["completions"] - status.get("succeeded", 0))
        ends = ("Complete", "FailureTarget")
        is_finished = any(meta.is_condition_true(workload, end) for end in ends)
        is_current = is_current and not is_finished and not spec.get("suspend")
    effect = f"has {existing} of {wanted} pods, because the API server rejects them"
    if kind == "Deployment":
        progress = meta.get_condition(workload, "Progressing") or {}
        is_current = progress.get("reason") == "ReplicaSetCreateError"
        effect = "cannot create its ReplicaSet, because the API server rejects it"
    elif kind == "CronJob":
        later = filter(None, map(status.get, ("lastScheduleTime", "lastSuccessfulTime")))
        has_run = any(meta.parse_time(stamp) > refusal.time for stamp in later)
        is_current = is_current and not has_run and not spec.get("suspend")
        effect = "cannot create its Job, because the API server rejects it"
    else:
        is_current = is_current and existing < wanted
    if is_current and not meta.is_deleting(workload):
        yield Problem(
            severity=Severity.WORKLOAD,
            topic="pods",
            cause=f"{subject} in the namespace {meta.namespace_of(workload)} {effect}: "
            f"{problems.quote(message)}.",
            affects=(f"{kind} {meta.key_of(workload)}",),
            remedy="Change the pod template, or the policy or quota that the message names. "
            f"See {problems.kubectl(workload, 'describe', kind.lower(), name)}.",
        )
