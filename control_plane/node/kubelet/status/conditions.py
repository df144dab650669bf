"""Computes the pod conditions that the kubelet owns.

Source: kubernetes pkg/kubelet/status/generate.go, pkg/kubelet/types/pod_status.go.
"""

from datetime import datetime
from typing import cast

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_actions, pod_util, restart_rules
from control_plane.node.kubelet.status.facts import StatusInputs, is_restarting_all_containers

TERMINATION_BY_KUBELET = "TerminationByKubelet"
KUBELET_CONDITIONS = (
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
    "PodResizePending",
    "PodResizeInProgress",
    "AllContainersRestarting",
)


def pod_conditions(
    inputs: StatusInputs, phase: str, containers: list[v1.ContainerStatus], inits: list[v1.ContainerStatus]
) -> list[v1.PodCondition]:
    """Returns all of the pod's conditions, including those set by other components."""
    pod = inputs.pod
    unready_names = [
        status["name"]
        for container, status in zip(pod_util.init_containers(pod), inits, strict=True)
        if pod_util.is_sidecar(container) and not status["ready"]
    ]
    unready_names += [status["name"] for status in containers if not status["ready"]]
    sandbox_problem, _, _ = pod_actions.pod_sandbox_changed(pod, inputs.runtime)
    sandbox_condition: v1.PodCondition = (
        {"status": "False", "reason": "PodSandboxNotReady", "message": sandbox_problem}
        if sandbox_problem
        else {"status": "True"}
    )
    if phase == "Succeeded":
        completed_condition: v1.PodCondition = {"status": "False", "reason": "PodCompleted"}
        ready_condition = containers_ready = completed_condition
        initialized_condition: v1.PodCondition = {"status": "True", "reason": "PodCompleted"}
    elif phase == "Failed":
        ready_condition = containers_ready = {"status": "False", "reason": "PodFailed"}
        initialized_condition = _initialized_condition(inputs, containers, inits)
    else:
        message = f"containers with unready status: [{' '.join(unready_names)}]"
        containers_ready = (
            {"status": "False", "reason": "ContainersNotReady", "message": message}
            if unready_names
            else {"status": "True"}
        )
        ready_condition = containers_ready if unready_names else _readiness_gates_condition(pod)
        initialized_condition = _initialized_condition(inputs, containers, inits)
    desired_conditions: list[v1.PodCondition] = [
        {"type": "PodReadyToStartContainers", **sandbox_condition},
        {"type": "Initialized", **initialized_condition},
        {"type": "Ready", **ready_condition},
        {"type": "ContainersReady", **containers_ready},
        {"type": "PodScheduled", "status": "True"},
    ]
    if restart_rules.can_restart_all_containers(pod):
        desired_conditions.append(
            {"type": "AllContainersRestarting", **_all_containers_restarting_condition(inputs, phase)}
        )
    desired_conditions += inputs.resize
    if inputs.disruption:
        details: v1.PodCondition = {"reason": TERMINATION_BY_KUBELET, "message": inputs.disruption}
        desired_conditions.append({"type": "DisruptionTarget", "status": "True", **details})
    return merge_conditions(
        inputs.old.get("conditions") or [],
        desired_conditions,
        inputs.now,
        meta.metadata(pod).get("generation"),
    )


def _all_containers_restarting_condition(inputs: StatusInputs, phase: str) -> v1.PodCondition:
    final_reason = {"Succeeded": "PodCompleted", "Failed": "PodFailed"}.get(phase)
    if final_reason is not None:
        return {"status": "False", "reason": final_reason}
    names = {container["name"] for container in pod_util.all_containers(inputs.pod)}
    if not is_restarting_all_containers(inputs) or not any(
        status.name in names for status in inputs.runtime.containers
    ):
        return {"status": "False"}
    details: v1.PodCondition = {
        "reason": "RestartAllContainersStarted",
        "message": "container exited with restart policy rule",
    }
    return {"status": "True", **details}


def _initialized_condition(
    inputs: StatusInputs, containers: list[v1.ContainerStatus], inits: list[v1.ContainerStatus]
) -> v1.PodCondition:
    """Returns the Initialized condition. It stays true even if the init containers run again."""
    incomplete_names = [
        status["name"]
        for container, status in zip(pod_util.init_containers(inputs.pod), inits, strict=True)
        if not status["started" if pod_util.is_sidecar(container) else "ready"]
    ]
    if (
        not incomplete_names
        or any("waiting" not in status["state"] for status in containers)
        or is_condition_true(inputs.old, "Initialized")
    ):
        return {"status": "True"}
    message = f"containers with incomplete status: [{' '.join(incomplete_names)}]"
    return {"status": "False", "reason": "ContainersNotInitialized", "message": message}


def is_condition_true(status: v1.PodStatus, kind: str) -> bool:
    return any(item["type"] == kind and item["status"] == "True" for item in status.get("conditions") or ())


def _readiness_gates_condition(pod: v1.Pod) -> v1.PodCondition:
    conditions = {entry["type"]: entry for entry in (pod.get("status") or {}).get("conditions") or ()}
    messages = []
    for gate in pod_util.spec_of(pod).get("readinessGates") or ():
        condition_type = gate["conditionType"]
        if condition_type not in conditions:
            messages.append(
                f'corresponding condition of pod readiness gate "{condition_type}" does not exist.'
            )
        elif (value := conditions[condition_type].get("status")) != "True":
            messages.append(f'the status of pod readiness gate "{condition_type}" is not "True", but {value}')
    if messages:
        return {"status": "False", "reason": "ReadinessGatesNotReady", "message": ", ".join(messages)}
    return {"status": "True"}


def merge_conditions(
    old: list[v1.PodCondition], wanted: list[v1.PodCondition], now: datetime, generation: int | None = None
) -> list[v1.PodCondition]:
    """Merges ``wanted`` into ``old``.

    Unchanged transition times and other components' conditions are kept.
    """
    by_type = {condition["type"]: condition for condition in old}
    result = []
    for condition in wanted:
        old_condition = by_type.pop(condition["type"], None)
        is_unchanged = old_condition is not None and old_condition.get("status") == condition["status"]
        transition_time = (
            old_condition.get("lastTransitionTime") if is_unchanged and old_condition is not None else None
        )
        updated_condition = cast(
            "v1.PodCondition",
            {"type": condition["type"], "status": condition["status"], "lastProbeTime": None},
        )
        updated_condition["lastTransitionTime"] = transition_time or meta.format_time(now)
        for key in ("reason", "message"):
            if condition.get(key):
                updated_condition[key] = condition[key]
        if generation:
            updated_condition["observedGeneration"] = condition.get("observedGeneration") or generation
        result.append(updated_condition)
    result += [
        condition for condition_type, condition in by_type.items() if condition_type not in KUBELET_CONDITIONS
    ]
    return result
