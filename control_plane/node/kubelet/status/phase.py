"""Computes a pod's phase from the statuses of its containers.

Source: kubernetes pkg/kubelet/kubelet_pods.go (getPhase).
"""

from typing import Final

from control_plane.api import v1
from control_plane.node.kubelet import pod_util, restart_rules
from control_plane.node.kubelet.status.container_statuses import RESTARTING
from control_plane.node.kubelet.status.facts import StatusInputs

TERMINAL: Final = ("Succeeded", "Failed")


def pod_phase(
    given: StatusInputs, containers: list[v1.ContainerStatus], inits: list[v1.ContainerStatus]
) -> str:
    """Returns the phase. A pod that was terminated before all its containers had run has failed."""
    phase = observed_phase(given, containers, inits)
    return "Failed" if given.terminal and phase not in TERMINAL else phase


def observed_phase(
    inputs: StatusInputs, containers: list[v1.ContainerStatus], inits: list[v1.ContainerStatus]
) -> str:
    """Returns the phase that the containers show. The statuses are in the order of the spec."""
    if inputs.old.get("phase") in TERMINAL:
        return inputs.old["phase"]
    if inputs.failure is not None:
        return "Failed"
    pod = inputs.pod
    is_pending = is_running = False
    for container, status in zip(pod_util.init_containers(pod), inits, strict=True):
        terminated_state = _last_termination(status)
        if pod_util.is_sidecar(container):
            if "running" in status["state"]:
                is_running = True
                is_pending |= not status["started"] and not inputs.is_initialized
            else:
                is_pending |= terminated_state is None
        elif terminated_state is None:
            is_pending = True
        else:
            exit_code = restart_rules.init_exit_code(
                terminated_state["exitCode"], terminated_state.get("reason", "")
            )
            if exit_code and not _will_restart(pod, container, {**terminated_state, "exitCode": exit_code}):
                return "Failed"
    will_restart, all_succeeded = False, True
    for container, status in zip(pod_util.containers(pod), containers, strict=True):
        if "running" in status["state"]:
            is_running = True
        elif (terminated_state := _last_termination(status)) is None:
            is_pending = True
        else:
            is_replaced = terminated_state.get("containerID") in inputs.replaced
            will_restart |= is_replaced or _will_restart(pod, container, terminated_state)
            all_succeeded &= "terminated" in status["state"] and terminated_state["exitCode"] == 0
    if is_pending:
        return "Pending"
    if is_running or (will_restart and not inputs.terminal):
        return "Running"
    return "Succeeded" if all_succeeded else "Failed"


def without_terminal_phase(status: v1.PodStatus, old: v1.PodStatus) -> v1.PodStatus:
    """Replaces a terminal phase with the old one while containers may still run.

    Controllers replace a pod as soon as its phase is terminal.
    """
    return with_outcome_of(status, old) if status["phase"] in TERMINAL else status


def with_outcome_of(status: v1.PodStatus, other: v1.PodStatus) -> v1.PodStatus:
    """Returns ``status`` with the phase, reason and message of ``other``."""
    reported_status: v1.PodStatus = {**status, "phase": other.get("phase") or "Pending"}
    for key in ("reason", "message"):
        if other.get(key):
            reported_status[key] = other[key]
        elif key in reported_status:
            del reported_status[key]
    return reported_status


def _last_termination(status: v1.ContainerStatus) -> v1.ContainerStateTerminated | None:
    """Returns how a container that is not running last ended, or None if it runs or has never run."""
    if "running" in status["state"]:
        return None
    return status["state"].get("terminated") or (status.get("lastState") or {}).get("terminated")


def _will_restart(
    pod: v1.Pod, container: v1.Container, terminated_state: v1.ContainerStateTerminated
) -> bool:
    return terminated_state.get("reason") == RESTARTING or restart_rules.should_restart(
        pod, container, terminated_state["exitCode"]
    )
