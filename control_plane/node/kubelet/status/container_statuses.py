"""Computes a container's status: its state, its last state, and whether it is started and ready.

Source: kubernetes pkg/kubelet/kubelet_pods.go (generateAPIPodStatus,
convertToAPIContainerStatuses), pkg/kubelet/status/status_manager.go.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import cast

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.cri.state import ContainerStatus, State
from control_plane.node.kubelet.status.facts import Input, restarting

RESTARTING = "RestartingAllContainers"
_REMOVED = "The container is removed because RestartAllContainers in place"
_LOST = "The container could not be located when the pod was deleted.  The container used to be Running"
_NO_TIMES = cast("v1.ContainerStateTerminated", {"startedAt": None, "finishedAt": None})
UNKNOWN_END: v1.ContainerStateTerminated = {"exitCode": 137, "reason": "ContainerStatusUnknown", **_NO_TIMES}


def _started(given: Input, container: v1.Container, status: ContainerStatus) -> bool:
    if status.state is not State.RUNNING:
        return False
    return not container.get("startupProbe") or given.probes.startup.get(status.id) is True


def _ready(given: Input, container: v1.Container, status: ContainerStatus, main: bool) -> bool:
    if not main and not pod_util.is_sidecar(container):
        return status.state is State.EXITED and status.exit_code == 0
    if not _started(given, container, status):
        return False
    return not container.get("readinessProbe") or given.probes.readiness.get(status.id) is True


def container_status(given: Input, container: v1.Container, *, main: bool) -> v1.ContainerStatus:
    name = container["name"]
    found = given.runtime.all_of(name)
    current = found[0] if found else None
    result: v1.ContainerStatus = {
        "name": name,
        "state": {},
        "lastState": {},
        "ready": False,
        "restartCount": 0,
        "image": container.get("image", ""),
        "imageID": "",
        "started": False,
    }
    mounts = [_mount_status(given, mount) for mount in container.get("volumeMounts") or ()]
    if mounts:
        result["volumeMounts"] = mounts
    if current is None:
        return _without_container(given, container, main, result)
    result |= {
        "containerID": current.container_id,
        "image": current.image or container.get("image", ""),
        "imageID": current.image_ref,
        "restartCount": current.restart_count,
        "state": _state(current),
        "started": _started(given, container, current),
        "ready": _ready(given, container, current, main),
    }
    if len(found) > 1 and found[1].state is State.EXITED:
        result["lastState"] = _state(found[1])
    elif current.restart_count > 0:
        # The previous container may have been garbage collected, so keep its reported state.
        result["lastState"] = _old_last_state(given, name, current)
    reason = given.waiting.get(name)
    may_run = not given.terminal and (current.state is not State.RUNNING)
    if reason is not None and may_run:
        result["lastState"] = result["state"] if current.state is State.EXITED else result["lastState"]
        result["state"] = {"waiting": _waiting(*reason)}
    elif current.state is State.CREATED:
        result["state"] = {"waiting": {"reason": "ContainerCreating"}}
    _resources(container, current, given.actuated, result)
    if name in given.devices:
        result["allocatedResourcesStatus"] = given.devices[name]
    if current.user is not None:
        uid, gid, groups = current.user
        result["user"] = {"linux": {"uid": uid, "gid": gid, "supplementalGroups": list(groups)}}
    return result


def _without_container(
    given: Input, container: v1.Container, main: bool, result: v1.ContainerStatus
) -> v1.ContainerStatus:
    name = container["name"]
    old = previous_status(given, name)
    if old is not None and "waiting" not in (old.get("state") or {}) and restarting(given):
        result["state"] = {"waiting": _waiting(RESTARTING, _REMOVED)}
        result["lastState"] = {"terminated": {**UNKNOWN_END, "reason": RESTARTING, "message": _REMOVED}}
        result["restartCount"] = old.get("restartCount", 0) + 1
        return result
    if old is not None and "running" in (old.get("state") or {}):
        # The runtime no longer has this container, so its exit status is unknown.
        result |= {"restartCount": old.get("restartCount", 0), "imageID": old.get("imageID", "")}
        result["restartCount"] += not meta.is_deleting(given.pod)
        result["lastState"] = {"terminated": {**UNKNOWN_END, "message": _LOST}}
    elif old is not None and "terminated" in (old.get("state") or {}):
        result |= {**old, "ready": result["ready"]}
        if main or not pod_util.is_sidecar(container):
            result["ready"] = bool(old.get("ready"))
        return result
    elif old is not None:
        result |= {"restartCount": old.get("restartCount", 0), "lastState": old.get("lastState") or {}}
    reason = given.waiting.get(name)
    if reason is not None:
        result["state"] = {"waiting": _waiting(*reason)}
    else:
        has_init = bool(pod_util.init_containers(given.pod))
        result["state"] = {"waiting": {"reason": "PodInitializing" if has_init else "ContainerCreating"}}
    return result


def _waiting(reason: str, message: str) -> v1.ContainerStateWaiting:
    return {"reason": reason, "message": message} if message else {"reason": reason}


def previous_status(given: Input, name: str) -> v1.ContainerStatus | None:
    return pod_util.find_container_status(given.old, name)


def _old_last_state(given: Input, name: str, current: ContainerStatus) -> v1.ContainerState:
    old = previous_status(given, name)
    if old is None:
        return {}
    if old.get("containerID") != current.container_id and "terminated" in (old.get("state") or {}):
        return {"terminated": old["state"]["terminated"]}
    return old.get("lastState") or {}


def _state(status: ContainerStatus) -> v1.ContainerState:
    if status.state is State.RUNNING:
        return {"running": {"startedAt": nano_time(status.started_at)}}
    if status.state is State.EXITED:
        ended: v1.ContainerStateTerminated = {
            "exitCode": status.exit_code,
            "reason": status.reason or ("Completed" if status.exit_code == 0 else "Error"),
            "startedAt": nano_time(status.started_at),
            "finishedAt": nano_time(status.finished_at),
            "containerID": status.container_id,
        }
        if status.message:
            ended["message"] = status.message
        return {"terminated": ended}
    return {"waiting": {}}


def nano_time(nanoseconds: int) -> str:
    """Formats a runtime timestamp. 0, for a container that never started, becomes 1970."""
    return meta.format_time(datetime.fromtimestamp(nanoseconds // 1_000_000_000, UTC))


def _resources(
    container: v1.Container,
    current: ContainerStatus,
    actuated: Mapping[str, v1.ResourceRequirements],
    result: v1.ContainerStatus,
) -> None:
    allocated = container.get("resources") or {}
    if allocated.get("requests"):
        result["allocatedResources"] = allocated["requests"]
    present = actuated.get(container["name"], allocated) if current.state is State.RUNNING else allocated
    result["resources"] = {}
    for side in ("limits", "requests"):
        if present.get(side):
            result["resources"][side] = present[side]


def _mount_status(given: Input, mount: v1.VolumeMount) -> v1.VolumeMountStatus:
    status: v1.VolumeMountStatus = {"name": mount["name"], "mountPath": mount["mountPath"]}
    if mount.get("readOnly"):
        status["readOnly"] = True
        # The status resolves IfPossible to Enabled or Disabled.
        wanted = mount.get("recursiveReadOnly") in ("Enabled", "IfPossible")
        status["recursiveReadOnly"] = "Enabled" if wanted and given.recursive_read_only else "Disabled"
    return status
