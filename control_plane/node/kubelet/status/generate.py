"""Computes a pod's status from its spec and runtime state, without I/O.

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
from control_plane.node.kubelet.status import conditions, pod_resources
from control_plane.node.kubelet.status.facts import Input, restarting
from control_plane.node.kubelet.status.phase import pod_phase

RESTARTING = "RestartingAllContainers"
_REMOVED = "The container is removed because RestartAllContainers in place"
_LOST = "The container could not be located when the pod was deleted.  The container used to be Running"
_LOST_AT_END = "The container could not be located when the pod was terminated"
_NO_TIMES = cast("v1.ContainerStateTerminated", {"startedAt": None, "finishedAt": None})
_UNKNOWN_END: v1.ContainerStateTerminated = {"exitCode": 137, "reason": "ContainerStatusUnknown", **_NO_TIMES}


def rejected(pod: v1.Pod, reason: str, message: str, old: v1.PodStatus, now: datetime) -> v1.PodStatus:
    """Returns the status of a pod that failed admission, without the kubelet's conditions.

    Source: kubernetes pkg/kubelet/kubelet.go (rejectPod), status/status_manager.go (mergePodStatus).
    """
    status: v1.PodStatus = {
        "phase": "Failed",
        "reason": reason,
        "message": message,
        "qosClass": pod_util.qos_class(pod),
        "startTime": old.get("startTime") or meta.format_time(now),
    }
    generation = meta.metadata(pod).get("generation")
    if generation:
        status["observedGeneration"] = generation
    others = [one for one in old.get("conditions") or () if one["type"] not in conditions.OWNED]
    return {**status, "conditions": others} if others else status


def pod_status(given: Input) -> v1.PodStatus:
    """Computes the full pod status. ``given.old`` is the previous one."""
    pod, old = given.pod, given.old
    containers = [_container_status(given, one, main=True) for one in pod_util.containers(pod)]
    inits = [_container_status(given, one, main=False) for one in pod_util.init_containers(pod)]
    ephemeral = [_container_status(given, one, main=False) for one in pod_util.ephemeral_containers(pod)]
    if given.terminal:
        _settle(given, containers, inits)
    phase = pod_phase(given, containers, inits)
    status: v1.PodStatus = {"phase": phase}
    if given.failure is not None:
        status["phase"], (status["reason"], status["message"]) = "Failed", given.failure
    elif phase == old.get("phase") and old.get("reason"):
        for key in ("reason", "message"):
            if key in old:
                status[key] = old[key]
    status["startTime"] = old.get("startTime") or meta.format_time(given.now)
    status["qosClass"] = pod_util.qos_class(pod)
    if given.host_ips:
        status["hostIP"] = given.host_ips[0]
        status["hostIPs"] = [{"ip": address} for address in given.host_ips]
    ips = _pod_ips(given, over=status["phase"] in ("Succeeded", "Failed"))
    if ips:
        status["podIP"] = ips[0]
        status["podIPs"] = [{"ip": address} for address in ips]
    generation = meta.metadata(pod).get("generation")
    if generation:
        status["observedGeneration"] = generation
    status["conditions"] = conditions.make(given, status["phase"], containers, inits)
    status |= pod_resources.of(pod, given.before_resize, running=status["phase"] == "Running")
    if inits:
        status["initContainerStatuses"] = inits
    status["containerStatuses"] = containers
    if ephemeral:
        status["ephemeralContainerStatuses"] = ephemeral
    for kept in ("nominatedNodeName", "resourceClaimStatuses", "extendedResourceClaimStatus", "resize"):
        if kept in old:
            status[kept] = old[kept]
    return status


def _pod_ips(given: Input, *, over: bool) -> tuple[str, ...]:
    if pod_util.is_host_network(given.pod):
        return given.host_ips
    if given.runtime.ips:
        return given.runtime.ips
    known = tuple(entry["ip"] for entry in given.old.get("podIPs") or ())
    # A stopped sandbox has released its IP, but the pod's final status still shows it.
    return known if over or given.terminal or given.ending or not given.runtime.sandboxes else ()


def _settle(given: Input, containers: list[v1.ContainerStatus], inits: list[v1.ContainerStatus]) -> None:
    """Marks a terminated pod's containers without an exit status as failed, unless they could never start.

    Source: kubernetes pkg/kubelet/status/status_manager.go (TerminatePod).
    """
    begun = [index for index, one in enumerate(inits) if _has_begun(one)]
    lost = inits[: begun[-1] + 1 if begun else 1]
    if _was_initialized(given, containers, inits):
        lost += containers
    for status in lost:
        if "terminated" not in status["state"]:
            status["state"] = {"terminated": {**_UNKNOWN_END, "message": _LOST_AT_END}}


def _has_begun(status: v1.ContainerStatus) -> bool:
    return "waiting" not in status["state"] or "terminated" in (status.get("lastState") or {})


def _was_initialized(
    given: Input, containers: list[v1.ContainerStatus], inits: list[v1.ContainerStatus]
) -> bool:
    """Whether main containers could ever start."""
    if not inits or any(map(_has_begun, containers)):
        return True
    if pod_util.is_sidecar(pod_util.init_containers(given.pod)[-1]):
        told = _old_status(given, inits[-1]["name"]) or {}
        return bool(told.get("started"))
    ends = [inits[-1][field].get("terminated") for field in ("state", "lastState")]
    return any(end is not None and end["exitCode"] == 0 for end in ends)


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


def _container_status(given: Input, container: v1.Container, *, main: bool) -> v1.ContainerStatus:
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
    old = _old_status(given, name)
    if old is not None and "waiting" not in (old.get("state") or {}) and restarting(given):
        result["state"] = {"waiting": _waiting(RESTARTING, _REMOVED)}
        result["lastState"] = {"terminated": {**_UNKNOWN_END, "reason": RESTARTING, "message": _REMOVED}}
        result["restartCount"] = old.get("restartCount", 0) + 1
        return result
    if old is not None and "running" in (old.get("state") or {}):
        # The runtime no longer has this container, so its exit status is unknown.
        result |= {"restartCount": old.get("restartCount", 0), "imageID": old.get("imageID", "")}
        result["restartCount"] += not meta.is_deleting(given.pod)
        result["lastState"] = {"terminated": {**_UNKNOWN_END, "message": _LOST}}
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


def _old_status(given: Input, name: str) -> v1.ContainerStatus | None:
    return pod_util.find_container_status(given.old, name)


def _old_last_state(given: Input, name: str, current: ContainerStatus) -> v1.ContainerState:
    old = _old_status(given, name)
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
