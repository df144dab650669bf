"""Computes an object's readiness from its status. No I/O.

Source: sigs.k8s.io/cli-utils pkg/kstatus (the rules for workloads), which Flux and Helm 4 wait by.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from control_plane.api.meta import Object

_STARTING_REASONS = ("ContainerCreating", "PodInitializing")


class Health(msgspec.Struct, frozen=True):
    """An object's readiness. `reason` says what is missing, and `failed` that it will not recover."""

    ready: bool
    reason: str = ""
    failed: bool = False


READY = Health(True)


def object_health(obj: Object) -> Health:
    """Return an object's readiness. Kinds without a check are ready as soon as they exist."""
    check = _CHECKS.get((str(obj["apiVersion"]).partition("/")[0], obj["kind"]))
    if check is None:
        return READY
    status = obj.get("status") or {}
    if (
        status.get("observedGeneration", 0) < obj["metadata"].get("generation", 0)
        and check in _OBSERVED_GENERATION_CHECKS
    ):
        return Health(False, "its controller has not seen it yet")
    return check(obj.get("spec") or {}, status)


def has_readiness_check(obj: Object) -> bool:
    """Whether its kind has anything to wait for."""
    return (str(obj["apiVersion"]).partition("/")[0], obj["kind"]) in _CHECKS


def is_workload(obj: Object) -> bool:
    """Whether it runs pods."""
    return str(obj["apiVersion"]).partition("/")[0] in ("apps", "batch") or obj["kind"] == "Pod"


def _find_condition(status: Object, condition_type: str) -> Object:
    return next(
        (condition for condition in status.get("conditions") or () if condition["type"] == condition_type), {}
    )


def _condition_text(condition: Mapping[str, Any]) -> str:
    return " ".join(str(condition.get("message") or condition.get("reason") or "").split())


def _replica_count_health(
    ready_count: int, desired_count: int, description: str = "pods are ready"
) -> Health:
    return (
        READY
        if ready_count >= desired_count
        else Health(False, f"{ready_count} of {desired_count} {description}")
    )


def _deployment_health(spec: Object, status: Object) -> Health:
    desired_count = spec.get("replicas", 1)
    progressing_condition = _find_condition(status, "Progressing")
    if progressing_condition.get("reason") == "ProgressDeadlineExceeded":
        return Health(False, _condition_text(progressing_condition), failed=True)
    if (failure := _find_condition(status, "ReplicaFailure")).get("status") == "True":
        return Health(False, _condition_text(failure))
    if (
        update_health := _replica_count_health(
            status.get("updatedReplicas", 0), desired_count, "pods are up to date"
        )
    ) != READY:
        return update_health
    if (old_count := status.get("replicas", 0) - desired_count) > 0:
        return Health(False, f"{old_count} old pods are still running")
    return _replica_count_health(status.get("availableReplicas", 0), desired_count)


def _stateful_set_health(spec: Object, status: Object) -> Health:
    desired_count = spec.get("replicas", 1)
    strategy = spec.get("updateStrategy") or {}
    partition = (strategy.get("rollingUpdate") or {}).get("partition", 0)
    if strategy.get("type") != "OnDelete" and status.get("updateRevision") != status.get("currentRevision"):
        update_health = _replica_count_health(
            status.get("updatedReplicas", 0), desired_count - partition, "pods are up to date"
        )
        if update_health != READY:
            return update_health
    return _replica_count_health(status.get("readyReplicas", 0), desired_count)


def _daemon_set_health(spec: Object, status: Object) -> Health:
    desired_count = status.get("desiredNumberScheduled", 0)
    if (spec.get("updateStrategy") or {}).get("type") != "OnDelete":
        update_health = _replica_count_health(
            status.get("updatedNumberScheduled", 0), desired_count, "pods are up to date"
        )
        if update_health != READY:
            return update_health
    return _replica_count_health(status.get("numberAvailable", 0), desired_count)


def _job_health(spec: Object, status: Object) -> Health:
    if (failed_condition := _find_condition(status, "Failed")).get("status") == "True":
        return Health(False, _condition_text(failed_condition) or "it has failed", failed=True)
    if spec.get("suspend") or _find_condition(status, "Complete").get("status") == "True":
        return READY
    return Health(False, "it is still running" if status.get("active") else "it has not started")


def _pod_health(_: Object, status: Object) -> Health:
    if status.get("phase") == "Failed":
        return Health(False, str(status.get("message") or status.get("reason") or "it has failed"), True)
    if status.get("phase") == "Succeeded" or _find_condition(status, "Ready").get("status") == "True":
        return READY
    return Health(False, pod_not_ready_reason({"status": status}) or "it is not ready")


def _make_condition_health_check(
    condition_type: str, default_reason: str
) -> Callable[[Object, Object], Health]:
    def check(_: Object, status: Object) -> Health:
        condition = _find_condition(status, condition_type)
        return (
            READY
            if condition.get("status") == "True"
            else Health(False, _condition_text(condition) or default_reason)
        )

    return check


_CHECKS: Mapping[tuple[str, str], Callable[[Object, Object], Health]] = {
    ("apps", "Deployment"): _deployment_health,
    ("apps", "StatefulSet"): _stateful_set_health,
    ("apps", "DaemonSet"): _daemon_set_health,
    ("batch", "Job"): _job_health,
    ("v1", "Pod"): _pod_health,
    ("apiregistration.k8s.io", "APIService"): _make_condition_health_check(
        "Available", "its server has not been checked yet"
    ),
    ("apiextensions.k8s.io", "CustomResourceDefinition"): _make_condition_health_check(
        "Established", "it is not served yet"
    ),
}
_OBSERVED_GENERATION_CHECKS = (_deployment_health, _stateful_set_health, _daemon_set_health)


def pod_not_ready_reason(pod: Object) -> str:
    """Return why a pod is not ready, or an empty string if its status gives no reason."""
    status = pod.get("status") or {}
    scheduled_condition = _find_condition(status, "PodScheduled")
    if scheduled_condition.get("status") == "False":
        return _condition_text(scheduled_condition)
    for container in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        waiting_state = (container.get("state") or {}).get("waiting") or {}
        if waiting_state and waiting_state.get("reason") not in _STARTING_REASONS:
            last_termination = (container.get("lastState") or {}).get("terminated") or {}
            exit_text = f", it {_exit_text(last_termination)}" if "exitCode" in last_termination else ""
            message = (
                _condition_text(last_termination)
                if last_termination.get("message")
                else str(waiting_state.get("message") or "")
            )
            text = f"container {container['name']}: {waiting_state.get('reason')}{exit_text}"
            return f"{text}: {' '.join(message.split())}" if message else text
        terminated_state = (container.get("state") or {}).get("terminated") or {}
        if terminated_state.get("exitCode"):
            return f"container {container['name']} {_exit_text(terminated_state)}"
    return ""


def _exit_text(termination: Object) -> str:
    if termination.get("reason") == "OOMKilled":
        return "ran out of memory (OOMKilled)"
    return f"exited with code {termination['exitCode']}"


def pods_of_newest_template(pods: Iterable[Object]) -> list[Object]:
    """Return the pods with the template of the newest one, newest first. Terminating pods come last."""
    ordered_pods = sorted(
        pods,
        key=lambda pod: (
            "deletionTimestamp" not in pod["metadata"],
            pod["metadata"].get("creationTimestamp", ""),
        ),
        reverse=True,
    )
    return [pod for pod in ordered_pods if template_hash(pod) == template_hash(ordered_pods[0])]


def template_hash(obj: Object) -> str:
    """Return the label by which a controller tells the versions of its pod template apart."""
    labels = obj["metadata"].get("labels") or {}
    return str(labels.get("pod-template-hash") or labels.get("controller-revision-hash") or "")


def first_pod_problem(pods: Iterable[Object]) -> tuple[str, str]:
    """Return the name and reason of the newest pod whose status explains why it is not ready.

    Pods of an earlier template are left out, because their problem may be what has just been corrected.
    """
    reasons = [
        (str(pod["metadata"]["name"]), pod_not_ready_reason(pod)) for pod in pods_of_newest_template(pods)
    ]
    return next((pair for pair in reasons if pair[1]), ("", ""))
