"""Table printers for Pods and PodTemplates.

Source: kubernetes/kubernetes pkg/printers/internalversion/printers.go (printPod).
"""

from datetime import datetime
from typing import Final

from control_plane.api import meta, pod_summary
from control_plane.apiserver.endpoints.printers import common
from control_plane.apiserver.endpoints.printers.common import (
    Cells,
    Column,
    Printer,
    nested_string,
    nested_value,
)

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


def _pod_cells(pod: meta.Object, now: datetime) -> Cells:
    spec, status = pod.get("spec") or {}, pod.get("status") or {}
    summary = pod_summary.summarize(pod)
    restarts = str(summary.restarts)
    if summary.restarts and summary.last_restart:
        restarts += f" ({common.time_since(summary.last_restart, now)} ago)"
    return [
        meta.name_of(pod), f"{summary.ready}/{summary.total}", summary.status, restarts, common.age(pod, now),
        nested_string((status.get("podIPs") or [{}])[0], "ip",
                      default=nested_string(status, "podIP", default=common.NONE)),
        nested_string(spec, "nodeName", default=common.NONE),
        nested_string(status, "nominatedNodeName", default=common.NONE), _readiness_gates_cell(pod),
    ]  # fmt: skip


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
