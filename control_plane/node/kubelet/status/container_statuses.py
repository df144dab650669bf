"""Computes a container's status: its state, its last state, and whether it is started and ready.

Source: kubernetes pkg/kubelet/kubelet_pods.go (generateAPIPodStatus,
convertToAPIContainerStatuses), pkg/kubelet/status/status_manager.go.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import cast

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_actions, pod_util, restart_rules
from control_plane.node.kubelet.cri.state import ContainerStatus, State
from control_plane.node.kubelet.status.facts import StatusInputs, is_restarting_all_containers

RESTARTING = "RestartingAllContainers"
_REMOVED = "The container is removed because RestartAllContainers in place"
_LOST_ON_DELETE_MESSAGE = (
    "The container could not be located when the pod was deleted.  The container used to be Running"
)
LOST_ON_TERMINATION_MESSAGE = "The container could not be located when the pod was terminated"
_ASSUMED_COMPLETE = (
    "Unable to get init container status from container runtime and pod has been initialized, "
    "treat it as exited normally"
)
_NO_TIMES = cast("v1.ContainerStateTerminated", {"startedAt": None, "finishedAt": None})
UNKNOWN_TERMINATION: v1.ContainerStateTerminated = {
    "exitCode": 137,
    "reason": "ContainerStatusUnknown",
    **_NO_TIMES,
}


def _is_started(inputs: StatusInputs, container: v1.Container, status: ContainerStatus) -> bool:
    if status.state is not State.RUNNING:
        return False
    return not container.get("startupProbe") or inputs.probes.startup.get(status.id) is True


def _is_ready(inputs: StatusInputs, container: v1.Container, status: ContainerStatus) -> bool:
    if not _is_started(inputs, container, status):
        return False
    return not container.get("readinessProbe") or inputs.probes.readiness.get(status.id) is True


def container_status(inputs: StatusInputs, container: v1.Container, *, main: bool) -> v1.ContainerStatus:
    name = container["name"]
    old_status = previous_status(inputs, name) or {}
    instances = inputs.runtime.all_of(name)
    result: v1.ContainerStatus = {
        "name": name,
        "state": {},
        "lastState": old_status.get("lastState") or {},
        "ready": False,
        "restartCount": old_status.get("restartCount", 0),
        "image": container.get("image", ""),
        "imageID": "",
        "started": False,
    }
    if mounts := [_mount_status(inputs, mount) for mount in container.get("volumeMounts") or ()]:
        result["volumeMounts"] = mounts
    is_init = not main and name in inputs.init_container_names
    runs_once = is_init and not pod_util.is_sidecar(container)
    if instances:
        _fill_from_runtime_containers(inputs, container, instances, old_status, result)
    else:
        _fill_for_missing_container(inputs, old_status, result, runs_once=runs_once)
    if name in inputs.waiting and _will_be_started(inputs, container, is_init=is_init):
        if "terminated" in result["state"]:
            result["lastState"] = result["state"]
        result["state"] = {"waiting": _waiting_state(*inputs.waiting[name])}
    elif "terminated" in result["state"] and result.get("containerID") in inputs.replaced:
        result["lastState"], result["state"] = result["state"], {"waiting": {"reason": "ContainerCreating"}}
    if runs_once:
        terminated_state = result["state"].get("terminated")
        result["ready"] = terminated_state is not None and not restart_rules.init_exit_code(
            terminated_state["exitCode"], terminated_state.get("reason", "")
        )
    elif main or is_init:
        result["ready"] = bool(instances) and _is_ready(inputs, container, instances[0])
    else:
        result.pop("started", None)  # Ephemeral containers have no probes.
    return result


def _fill_from_runtime_containers(
    inputs: StatusInputs,
    container: v1.Container,
    instances: Sequence[ContainerStatus],
    old: v1.ContainerStatus,
    result: v1.ContainerStatus,
) -> None:
    """Fills in the status from the runtime's containers of this name, which are ordered newest first."""
    current_status, old_state = instances[0], old.get("state") or {}
    is_same = old.get("containerID") == current_status.container_id
    result |= {
        "containerID": current_status.container_id,
        "image": current_status.image or container.get("image", ""),
        "imageID": current_status.image_ref,
        "restartCount": max(current_status.restart_count, result["restartCount"]),
        "state": _to_api_container_state(current_status, old),
        "started": _is_started(inputs, container, current_status),
    }
    if current_status.state is State.UNKNOWN and "running" in old_state:
        reason = RESTARTING if is_restarting_all_containers(inputs) else UNKNOWN_TERMINATION["reason"]
        result["state"] = {
            "terminated": {**UNKNOWN_TERMINATION, "reason": reason, "message": LOST_ON_TERMINATION_MESSAGE}
        }
        result["restartCount"] = old.get("restartCount", 0) + 1
    elif current_status.state is State.UNKNOWN and is_same and "terminated" in old_state:
        result["state"] = old_state
    elif not is_same and "terminated" in old_state:
        result["lastState"] = old_state
        if "containerID" in old_state["terminated"]:
            # The runtime's count starts again if the old container and its log are both gone.
            result["restartCount"] = max(current_status.restart_count, old.get("restartCount", 0) + 1)
    if len(instances) > 1 and instances[1].state is State.EXITED:
        result["lastState"] = _to_api_container_state(instances[1], old)
    _add_resource_status(container, current_status, inputs.actuated, result)
    if current_status.name in inputs.devices:
        result["allocatedResourcesStatus"] = inputs.devices[current_status.name]
    if current_status.user is not None:
        uid, gid, groups = current_status.user
        result["user"] = {"linux": {"uid": uid, "gid": gid, "supplementalGroups": list(groups)}}


def _fill_for_missing_container(
    inputs: StatusInputs, old: v1.ContainerStatus, result: v1.ContainerStatus, *, runs_once: bool
) -> None:
    """Fills in the status of a container that has not been created yet, or that the runtime no longer has."""
    old_state = old.get("state") or {}
    if old and "waiting" not in old_state and is_restarting_all_containers(inputs):
        result["state"] = {"waiting": _waiting_state(RESTARTING, _REMOVED)}
        result["lastState"] = {
            "terminated": {**UNKNOWN_TERMINATION, "reason": RESTARTING, "message": _REMOVED}
        }
        result["restartCount"] += 1
        return
    if "terminated" in old_state:
        result |= {**old, "started": False, "ready": False}
        return
    if "running" in old_state and "terminated" not in result["lastState"]:
        result["lastState"] = {"terminated": {**UNKNOWN_TERMINATION, "message": _LOST_ON_DELETE_MESSAGE}}
        result["restartCount"] += not meta.is_deleting(inputs.pod)
    if runs_once and inputs.is_initialized:
        completed_state = {**_NO_TIMES, "exitCode": 0, "reason": "Completed", "message": _ASSUMED_COMPLETE}
        result["state"] = {"terminated": cast("v1.ContainerStateTerminated", completed_state)}
    else:
        has_init = bool(pod_util.init_containers(inputs.pod))
        result["state"] = {"waiting": {"reason": "PodInitializing" if has_init else "ContainerCreating"}}


def _will_be_started(inputs: StatusInputs, container: v1.Container, *, is_init: bool) -> bool:
    """Whether the kubelet will try to start the container. Only then does a failed start show as waiting."""
    if inputs.terminal:
        return False
    current_status = inputs.runtime.find(container["name"])
    if is_init and current_status is not None and current_status.state is State.EXITED:
        if inputs.runtime.sandboxes and current_status.sandbox_id != inputs.runtime.sandboxes[0].id:
            current_status = None  # A new sandbox runs all init containers again.
        elif current_status.exit_code == 0 and current_status.reason != "OOMKilled":
            return False
    return pod_actions.should_restart(inputs.pod, container, current_status)


def _waiting_state(reason: str, message: str) -> v1.ContainerStateWaiting:
    return {"reason": reason, "message": message} if message else {"reason": reason}


def previous_status(given: StatusInputs, name: str) -> v1.ContainerStatus | None:
    return given.old_container_statuses.get(name)


def _to_api_container_state(status: ContainerStatus, old: v1.ContainerStatus) -> v1.ContainerState:
    if status.state is State.RUNNING:
        return {"running": {"startedAt": format_nano_timestamp(status.started_at)}}
    if status.state is State.EXITED:
        terminated_state: v1.ContainerStateTerminated = {
            "exitCode": status.exit_code,
            "reason": status.reason or ("Completed" if status.exit_code == 0 else "Error"),
            "startedAt": format_nano_timestamp(status.started_at),
            "finishedAt": format_nano_timestamp(status.finished_at),
            "containerID": status.container_id,
        }
        if message := _reported_termination_message(old, status.container_id) or status.message:
            terminated_state["message"] = message
        return {"terminated": terminated_state}
    return {"waiting": {}}


def _reported_termination_message(old: v1.ContainerStatus, container_id: str) -> str:
    """Returns the termination message that was already reported, because its file may be gone by now."""
    for state in (old.get("state"), old.get("lastState")):
        terminated_state = (state or {}).get("terminated") or {}
        if terminated_state.get("containerID") == container_id:
            return terminated_state.get("message", "")
    return ""


def format_nano_timestamp(nanoseconds: int) -> str:
    """Formats a runtime timestamp. 0, for a container that never started, becomes 1970."""
    return meta.format_time(datetime.fromtimestamp(nanoseconds // 1_000_000_000, UTC))


def _add_resource_status(
    container: v1.Container,
    current_status: ContainerStatus,
    actuated_resources: Mapping[str, v1.ResourceRequirements],
    result: v1.ContainerStatus,
) -> None:
    allocated_resources = container.get("resources") or {}
    if allocated_resources.get("requests"):
        result["allocatedResources"] = allocated_resources["requests"]
    effective_resources = (
        actuated_resources.get(container["name"], allocated_resources)
        if current_status.state is State.RUNNING
        else allocated_resources
    )
    result["resources"] = {}
    for section in ("limits", "requests"):
        if effective_resources.get(section):
            result["resources"][section] = effective_resources[section]


def _mount_status(inputs: StatusInputs, mount: v1.VolumeMount) -> v1.VolumeMountStatus:
    status: v1.VolumeMountStatus = {"name": mount["name"], "mountPath": mount["mountPath"]}
    if mount.get("readOnly"):
        status["readOnly"] = True
        # The status resolves IfPossible to Enabled or Disabled.
        is_recursive = mount.get("recursiveReadOnly") in ("Enabled", "IfPossible")
        status["recursiveReadOnly"] = "Enabled" if is_recursive and inputs.recursive_read_only else "Disabled"
    return status
