"""Table printers for Pods and PodTemplates, including the STATUS column of ``kubectl get pods``.

Source: kubernetes/kubernetes pkg/printers/internalversion/printers.go (printPod).
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

import msgspec

from control_plane.api import meta
from control_plane.apiserver.endpoints.printers import common
from control_plane.apiserver.endpoints.printers.common import (
    Cells,
    Column,
    Printer,
    nested_string,
    nested_value,
)

_NODE_LOST: Final = "NodeLost"
_COMPLETION_MESSAGES: Final = {
    "Succeeded": "The pod has completed successfully.",
    "Failed": "The pod failed.",
}
_POD_FIELDS: Final = (
    *("spec.containers[].name", "spec.initContainers[].name", "spec.initContainers[].restartPolicy"),
    *("spec.nodeName", "spec.readinessGates"),
    *(f"status.{name}" for name in ("phase", "reason", "podIP", "podIPs", "nominatedNodeName")),
    *(f"status.conditions[].{name}" for name in ("type", "status", "reason")),
    *(
        f"status.{statuses}[].{name}"
        for statuses in ("containerStatuses", "initContainerStatuses")
        for name in ("name", "ready", "started", "restartCount", "state", "lastState")
    ),
)


class _Restarts(msgspec.Struct):
    """How often containers were restarted, and when the last of them ended."""

    count: int = 0
    last: str = ""

    def add(self, status: Mapping[str, Any]) -> None:
        self.count += status.get("restartCount") or 0
        finished_at = nested_string(status, "lastState", "terminated", "finishedAt")
        # Times are RFC 3339 in UTC with whole seconds, which sort as text.
        self.last = max(self.last, finished_at)

    def format_cell(self, now: datetime) -> str:
        if self.count and self.last:
            return f"{self.count} ({common.time_since(self.last, now)} ago)"
        return str(self.count)


def _pod_cells(pod: meta.Object, now: datetime) -> Cells:
    spec, status = pod.get("spec") or {}, pod.get("status") or {}
    init = {container.get("name"): container for container in spec.get("initContainers") or ()}
    sidecars = {name for name, container in init.items() if container.get("restartPolicy") == "Always"}
    total = len(spec.get("containers") or ()) + len(sidecars)

    reason = _phase_reason(status)
    is_initializing, init_reason, ready_count, restarts, sidecar_restarts = _init_container_state(
        status, init, sidecars
    )
    if init_reason:
        reason = init_reason
    if not is_initializing or meta.is_condition_true(pod, "Initialized"):
        restarts = sidecar_restarts
        reason, running_count = _container_reason(status, reason, restarts)
        ready_count += running_count
        if reason == "Completed" and running_count:
            # A pod is not Completed while other containers still run.
            reason = "Running" if meta.is_condition_true(pod, "Ready") else "NotReady"
    if meta.is_deleting(pod):
        if status.get("reason") == _NODE_LOST:
            reason = "Unknown"
        elif status.get("phase") not in _COMPLETION_MESSAGES:
            reason = "Terminating"
    return [
        meta.name_of(pod), f"{ready_count}/{total}", reason, restarts.format_cell(now), common.age(pod, now),
        nested_string((status.get("podIPs") or [{}])[0], "ip",
                      default=nested_string(status, "podIP", default=common.NONE)),
        nested_string(spec, "nodeName", default=common.NONE),
        nested_string(status, "nominatedNodeName", default=common.NONE), _readiness_gates_cell(pod),
    ]  # fmt: skip


def _phase_reason(status: Mapping[str, Any]) -> str:
    for condition in status.get("conditions") or ():
        if condition.get("type") == "PodScheduled" and condition.get("reason") == "SchedulingGated":
            return "SchedulingGated"
    return nested_string(status, "reason", default=nested_string(status, "phase"))


def _init_container_state(
    status: Mapping[str, Any], init: Mapping[str, Any], sidecars: set[str]
) -> tuple[bool, str, int, _Restarts, _Restarts]:
    """Returns (initializing, reason, ready sidecars, all init restarts, sidecar restarts)."""
    ready_count, restarts, sidecar_restarts = 0, _Restarts(), _Restarts()
    for index, container in enumerate(status.get("initContainerStatuses") or ()):
        restarts.add(container)
        state = container.get("state") or {}
        terminated_state, waiting_state = state.get("terminated"), state.get("waiting") or {}
        is_sidecar = container.get("name") in sidecars
        if is_sidecar:
            sidecar_restarts.add(container)
        if terminated_state is not None and not terminated_state.get("exitCode"):
            continue
        if is_sidecar and container.get("started"):
            ready_count += bool(container.get("ready"))
            continue
        if terminated_state is not None:
            reason = f"Init:{_terminated_reason(terminated_state)}"
        elif waiting_state.get("reason") and waiting_state["reason"] != "PodInitializing":
            reason = f"Init:{waiting_state['reason']}"
        else:
            reason = f"Init:{index}/{len(init)}"
        return True, reason, ready_count, restarts, sidecar_restarts
    return False, "", ready_count, restarts, sidecar_restarts


def _container_reason(status: Mapping[str, Any], reason: str, restarts: _Restarts) -> tuple[str, int]:
    """Returns the reason of the first waiting or terminated container, and the ready count."""
    running_count = 0
    for container in reversed(status.get("containerStatuses") or ()):
        restarts.add(container)
        state = container.get("state") or {}
        terminated_state, waiting_state = state.get("terminated"), state.get("waiting") or {}
        if waiting_state.get("reason"):
            reason = waiting_state["reason"]
        elif terminated_state is not None:
            reason = _terminated_reason(terminated_state)
        elif container.get("ready") and state.get("running") is not None:
            running_count += 1
    return reason, running_count


def _terminated_reason(terminated_state: Mapping[str, Any]) -> str:
    if terminated_state.get("reason"):
        return str(terminated_state["reason"])
    if terminated_state.get("signal"):
        return f"Signal:{terminated_state['signal']}"
    return f"ExitCode:{terminated_state.get('exitCode') or 0}"


def _readiness_gates_cell(pod: meta.Object) -> str:
    gates = nested_value(pod, "spec", "readinessGates") or ()
    if not gates:
        return common.NONE
    ready_count = sum(meta.is_condition_true(pod, gate.get("conditionType", "")) for gate in gates)
    return f"{ready_count}/{len(gates)}"


def _pod_row_conditions(pod: meta.Object) -> list[meta.Object]:
    """Returns the row condition that marks a completed pod."""
    phase = nested_string(pod, "status", "phase")
    if phase not in _COMPLETION_MESSAGES:
        return []
    return [{"type": "Completed", "status": "True", "reason": phase, "message": _COMPLETION_MESSAGES[phase]}]


def _pod_template_cells(obj: meta.Object, now: datetime) -> Cells:
    template = obj.get("template") or {}
    return [
        meta.name_of(obj),
        *common.container_names_and_images(template),
        common.format_labels(meta.labels_of(template)),
    ]


PRINTERS: Final[dict[tuple[str, str], Printer]] = {
    ("", "Pod"): Printer(
        (
            common.NAME,
            Column("Ready", description="The aggregate readiness state of this pod for accepting traffic."),
            Column("Status", description="The aggregate status of the containers in this pod."),
            Column(
                "Restarts", description="How often containers were restarted, and when the last time was."
            ),
            common.AGE,
            common.wide_column("IP", "Address of the pod."),
            common.wide_column("Node", "The node on which the pod is to run."),
            common.wide_column("Nominated Node", "The node on which pods are being preempted for this pod."),
            common.wide_column(
                "Readiness Gates", "How many of the conditions that the pod's readiness needs are met."
            ),
        ),
        _pod_cells,
        _pod_row_conditions,
        reads=_POD_FIELDS,
    ),
    ("", "PodTemplate"): Printer(
        (
            common.NAME,
            Column("Containers", description="Names of each container in the template."),
            Column("Images", description="Images referenced by each container in the template."),
            Column("Pod Labels", description="The labels for the pod template."),
        ),
        _pod_template_cells,
    ),
}
