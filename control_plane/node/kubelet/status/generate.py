"""Computes a pod's status from its spec and runtime state, without I/O.

Source: kubernetes pkg/kubelet/kubelet_pods.go (generateAPIPodStatus,
convertToAPIContainerStatuses), pkg/kubelet/status/status_manager.go.
"""

from datetime import datetime
from operator import itemgetter
from typing import Literal

import msgspec

from control_plane.api import meta, v1
from control_plane.node.kubelet import limits, pod_util, restart_rules
from control_plane.node.kubelet.status import conditions, pod_resources
from control_plane.node.kubelet.status.container_statuses import (
    LOST_ON_TERMINATION_MESSAGE,
    UNKNOWN_TERMINATION,
    container_status,
    previous_status,
)
from control_plane.node.kubelet.status.facts import StatusInputs
from control_plane.node.kubelet.status.phase import TERMINAL, observed_phase, pod_phase

_STATES: tuple[Literal["state", "lastState"], ...] = ("state", "lastState")


def rejected_status(pod: v1.Pod, reason: str, message: str, old: v1.PodStatus, now: datetime) -> v1.PodStatus:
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
    other_conditions = [
        condition
        for condition in old.get("conditions") or ()
        if condition["type"] not in conditions.KUBELET_CONDITIONS
    ]
    return {**status, "conditions": other_conditions} if other_conditions else status


def pod_status(inputs: StatusInputs) -> v1.PodStatus:
    """Computes the full pod status. ``given.old`` is the previous one."""
    if inputs.terminal and inputs.may_succeed:
        own_outcome = pod_status(msgspec.structs.replace(inputs, failure=None, may_succeed=False))
        if own_outcome["phase"] == "Succeeded":
            return own_outcome
    pod, old_status = inputs.pod, inputs.old
    containers = [container_status(inputs, container, main=True) for container in pod_util.containers(pod)]
    inits = [container_status(inputs, container, main=False) for container in pod_util.init_containers(pod)]
    ephemeral_statuses = [
        container_status(inputs, container, main=False) for container in pod_util.ephemeral_containers(pod)
    ]
    phase = observed_phase(inputs, containers, inits)
    pod_conditions = conditions.pod_conditions(inputs, phase, containers, inits)
    if inputs.terminal:
        phase = pod_phase(inputs, containers, inits)
        _mark_unfinished_containers_failed(inputs, containers, inits)
    _truncate_termination_messages([*containers, *inits, *ephemeral_statuses])
    status: v1.PodStatus = {"phase": phase}
    if inputs.failure is not None:
        status["phase"], (status["reason"], status["message"]) = "Failed", inputs.failure
    elif phase == old_status.get("phase") and (old_status.get("reason") or phase in TERMINAL):
        for key in ("reason", "message"):
            if key in old_status:
                status[key] = old_status[key]
    status["startTime"] = old_status.get("startTime") or meta.format_time(inputs.now)
    status["qosClass"] = pod_util.qos_class(pod)
    if inputs.host_ips:
        status["hostIP"] = inputs.host_ips[0]
        status["hostIPs"] = [{"ip": address} for address in inputs.host_ips]
    ips = _pod_ips(inputs, is_finished=status["phase"] in ("Succeeded", "Failed"))
    if ips:
        status["podIP"] = ips[0]
        status["podIPs"] = [{"ip": address} for address in ips]
    generation = meta.metadata(pod).get("generation")
    if generation:
        status["observedGeneration"] = generation
    status["conditions"] = pod_conditions
    status |= pod_resources.pod_resource_status(
        pod, inputs.before_resize, running=status["phase"] == "Running"
    )
    if inits:
        status["initContainerStatuses"] = inits
    status["containerStatuses"] = sorted(containers, key=itemgetter("name"))
    if ephemeral_statuses:
        status["ephemeralContainerStatuses"] = sorted(ephemeral_statuses, key=itemgetter("name"))
    for field_name in ("nominatedNodeName", "resourceClaimStatuses", "extendedResourceClaimStatus", "resize"):
        if field_name in old_status:
            status[field_name] = old_status[field_name]
    return status


def _truncate_termination_messages(statuses: list[v1.ContainerStatus]) -> None:
    """Cuts each termination message to an equal share of the pod's limit, so that the status can be stored.

    Source: kubernetes pkg/kubelet/status/status_manager.go (normalizeStatus).
    """
    for status in statuses:
        for field in _STATES:
            terminated_state = (status.get(field) or {}).get("terminated")
            if terminated_state and "message" in terminated_state:
                truncated_message = terminated_state["message"].encode()[
                    : limits.POD_TERMINATION_MESSAGE_BYTES // len(statuses)
                ]
                status[field] = {
                    "terminated": terminated_state | {"message": truncated_message.decode(errors="ignore")}
                }


def _pod_ips(inputs: StatusInputs, *, is_finished: bool) -> tuple[str, ...]:
    if pod_util.is_host_network(inputs.pod):
        return inputs.host_ips
    if inputs.runtime.ips:
        return inputs.runtime.ips
    previous_ips = tuple(entry["ip"] for entry in inputs.old.get("podIPs") or ())
    # A stopped sandbox has released its IP, but the pod's final status still shows it.
    is_final = is_finished or restart_rules.restart_policy(inputs.pod) == "Never"
    return (
        previous_ips if is_final or inputs.terminal or inputs.ending or not inputs.runtime.sandboxes else ()
    )


def _mark_unfinished_containers_failed(
    inputs: StatusInputs, containers: list[v1.ContainerStatus], inits: list[v1.ContainerStatus]
) -> None:
    """Marks a terminated pod's containers without an exit status as failed, unless they could never start.

    Source: kubernetes pkg/kubelet/status/status_manager.go (TerminatePod).
    """
    started_indexes = [index for index, item in enumerate(inits) if _has_ever_started(item)]
    affected_statuses = inits[: started_indexes[-1] + 1 if started_indexes else 1]
    if _was_initialized(inputs, containers, inits):
        affected_statuses += containers
    for status in affected_statuses:
        if "terminated" not in status["state"]:
            status["state"] = {"terminated": {**UNKNOWN_TERMINATION, "message": LOST_ON_TERMINATION_MESSAGE}}


def _has_ever_started(status: v1.ContainerStatus) -> bool:
    return "waiting" not in status["state"] or "terminated" in (status.get("lastState") or {})


def _was_initialized(
    inputs: StatusInputs, containers: list[v1.ContainerStatus], inits: list[v1.ContainerStatus]
) -> bool:
    """Whether main containers could ever start."""
    if not inits or any(map(_has_ever_started, containers)):
        return True
    if pod_util.is_sidecar(pod_util.init_containers(inputs.pod)[-1]):
        last_status = previous_status(inputs, inits[-1]["name"]) or {}
        return bool(last_status.get("started"))
    terminations = [inits[-1][field].get("terminated") for field in ("state", "lastState")]
    return any(end is not None and end["exitCode"] == 0 for end in terminations)
