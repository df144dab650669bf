"""Converts API objects to dashboard rows. No I/O.

A row's `tone` is its health: ok, busy, warn, bad or done.

Source: kubernetes pkg/printers/internalversion (a pod's status in one word).
"""

import datetime
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from control_plane.api import quantity
from control_plane.api.meta import Object, labels_of, name_of
from kubeforge.status.problems import Problem, Severity

type Row = dict[str, Any]
_TRANSITIONAL_STATES = ("ContainerCreating", "PodInitializing", "Pending", "Terminating")
_ROLE = "node-role.kubernetes.io/"
_STARTUP_GRACE_SECONDS = 30.0
"""Seconds that a pod may wait before it is flagged."""
MAX_EVENTS = 500
_MAX_AMOUNT = 2**63 - 1
"""The API accepts quantities that no float can hold."""


def to_unix_time(stamp: object) -> float:
    """Convert an API timestamp to Unix time, or to 0 if it is missing or invalid."""
    try:
        return datetime.datetime.fromisoformat(str(stamp)).timestamp() if stamp else 0.0
    except ValueError:
        return 0.0


def natural_sort_key(name: str) -> list[tuple[int, str]]:
    """A key by which `w2` comes before `w10`."""
    return [
        (int(segment), "") if segment.isdigit() else (-1, segment) for segment in re.split(r"([0-9]+)", name)
    ]


def parse_cores(text: Any) -> float:
    return min(quantity.milli_value(text or 0), _MAX_AMOUNT) / 1000


def _parse_bytes(text: Any) -> float:
    return float(min(quantity.value(text or 0), _MAX_AMOUNT))


def pod_requests(pod: Object) -> tuple[float, float]:
    """Return a pod's effective CPU (cores) and memory (bytes) requests.

    Init containers run before the others, except sidecars, which keep running.

    Source: kubernetes pkg/api/v1/resource (PodRequests).
    """

    def container_requests(container: Object) -> tuple[float, float]:
        requests = (container.get("resources") or {}).get("requests") or {}
        return parse_cores(requests.get("cpu")), _parse_bytes(requests.get("memory"))

    spec = pod["spec"]
    total = [
        sum(parts)
        for parts in zip((0.0, 0.0), *map(container_requests, spec.get("containers") or ()), strict=True)
    ]
    sidecars = [0.0, 0.0]
    init_peak = [0.0, 0.0]
    for container in spec.get("initContainers") or ():
        init_request = container_requests(container)
        if container.get("restartPolicy") == "Always":
            sidecars = [total + right for total, right in zip(sidecars, init_request, strict=True)]
            init_peak = [
                max(peak_amount, right) for peak_amount, right in zip(init_peak, sidecars, strict=True)
            ]
        else:
            init_peak = [
                max(peak_amount, sidecar + right)
                for peak_amount, sidecar, right in zip(init_peak, sidecars, init_request, strict=True)
            ]
    overhead = spec.get("overhead") or {}
    pod_overhead = (parse_cores(overhead.get("cpu")), _parse_bytes(overhead.get("memory")))
    cpu, memory = (
        max(init_amount, sidecar + main_amount) + overhead_amount
        for init_amount, sidecar, main_amount, overhead_amount in zip(
            init_peak, sidecars, total, pod_overhead, strict=True
        )
    )
    return cpu, memory


def _pod_status(pod: Object) -> tuple[str, str]:
    """Return a pod's one-word status and the runtime's message."""
    status = pod.get("status") or {}
    if "deletionTimestamp" in pod["metadata"]:
        return "Terminating", ""
    statuses = [*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())]
    for container_status in statuses:
        state = container_status.get("state") or {}
        waiting_state, terminated_state = state.get("waiting") or {}, state.get("terminated") or {}
        if waiting_state.get("reason") not in (None, "ContainerCreating", "PodInitializing"):
            return waiting_state["reason"], waiting_state.get("message", "")
        if terminated_state and terminated_state.get("exitCode") and status.get("phase") != "Succeeded":
            return terminated_state.get("reason") or "Error", terminated_state.get(
                "message"
            ) or f"exit code {terminated_state['exitCode']}"
    if status.get("reason"):
        return status["reason"], status.get("message", "")
    phase = status.get("phase", "Pending")
    if phase == "Pending" and pod["spec"].get("nodeName"):
        return next(
            (
                reason
                for status in statuses
                if (reason := ((status.get("state") or {}).get("waiting") or {}).get("reason"))
            ),
            "ContainerCreating",
        ), ""
    return ("Completed" if phase == "Succeeded" else phase), ""


def _last_exit(pod: Object) -> tuple[str, str]:
    """Return why a container last failed, in one word and in a sentence. An OOM kill takes precedence."""
    status, spec = pod.get("status") or {}, pod["spec"]
    containers = (*(spec.get("initContainers") or ()), *(spec.get("containers") or ()))
    limits = {item.get("name"): ((item.get("resources") or {}).get("limits") or {}) for item in containers}
    last_exit = "", ""
    for container in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        states = (container.get(key) or {} for key in ("state", "lastState"))
        termination: Object = next((state["terminated"] for state in states if state.get("terminated")), {})
        name, reason = container.get("name"), termination.get("reason") or "Error"
        if reason == "OOMKilled":
            limit = limits.get(name, {}).get("memory")
            detail = f"its limit is {limit}" if limit else "it has no limit of its own"
            return reason, f"container {name} ran out of memory (OOMKilled); {detail}"
        if termination.get("exitCode"):
            last_exit = reason, f"container {name} exited with code {termination['exitCode']}"
    return last_exit


def pod_row(obj: Object, usage: tuple[float, float] | None, now: float) -> Row:
    metadata, status = obj["metadata"], obj.get("status") or {}
    status_text, reason = _pod_status(obj)
    statuses = status.get("containerStatuses") or ()
    ready_count = sum(bool(status.get("ready")) for status in statuses)
    count = len(obj["spec"].get("containers") or ())
    created_at = to_unix_time(metadata.get("creationTimestamp"))
    if status_text == "Completed":
        severity = "done"
    elif status_text == "Running":
        severity = "ok" if ready_count == count else "warn"
    else:
        severity = (
            "busy"
            if status_text in _TRANSITIONAL_STATES and now - created_at < _STARTUP_GRACE_SECONDS
            else "warn"
        )
        severity = severity if status_text in _TRANSITIONAL_STATES else "bad"
    condition = _find_condition(obj, "PodScheduled")
    if condition.get("status") == "False":
        reason = condition.get("message", "")
    exit_reason, exit_text = _last_exit(obj)
    if exit_text and (exit_reason == "OOMKilled" or status_text != exit_reason):
        reason = "; ".join(filter(None, (exit_text, reason)))
    cpu, memory = pod_requests(obj)
    return {
        "uid": metadata["uid"],
        "namespace": metadata["namespace"],
        "name": metadata["name"],
        "node": obj["spec"].get("nodeName", ""),
        "state": status_text,
        "tone": severity,
        "why": reason,
        "cause": exit_reason if exit_reason not in ("Error", status_text) else "",
        "ready": f"{ready_count}/{count}",
        "restarts": sum(int(status.get("restartCount") or 0) for status in statuses),
        "created": created_at,
        "finished": (obj.get("status") or {}).get("phase") in ("Succeeded", "Failed"),
        "asks": [cpu, memory],
        "uses": list(usage) if usage else None,
        "images": [str(container.get("image")) for container in obj["spec"].get("containers") or ()],
    }


def _find_condition(obj: Object, condition_type: str) -> Mapping[str, str]:
    conditions = (obj.get("status") or {}).get("conditions") or ()
    return next((condition for condition in conditions if condition.get("type") == condition_type), {})


def node_row(obj: Object, pods: Sequence[Row], usage: tuple[float, float] | None) -> Row:
    """Return a node's row. `pods` are the rows of its pods."""
    status = obj.get("status") or {}
    ready_condition = _find_condition(obj, "Ready")
    allocatable = status.get("allocatable") or {}
    running_pods = [row for row in pods if not row["finished"]]
    pressures = [
        condition["type"]
        for condition in status.get("conditions") or ()
        if condition.get("type") != "Ready" and condition.get("status") == "True"
    ]
    roles = sorted(name.removeprefix(_ROLE) for name in labels_of(obj) if name.startswith(_ROLE))
    taints = obj["spec"].get("taints") or ()
    is_ready = ready_condition.get("status") == "True"
    return {
        "name": name_of(obj),
        "roles": roles or ["worker"],
        "ready": is_ready,
        "tone": "bad" if not is_ready else "warn" if pressures else "ok",
        "why": ", ".join(pressures)
        if is_ready
        else ready_condition.get("message") or "it has not reported its status yet",
        "cordoned": bool(obj["spec"].get("unschedulable")),
        "taints": [
            f"{taint['key']}{'=' + taint['value'] if taint.get('value') else ''}:{taint['effect']}"
            for taint in taints
        ],
        "version": (status.get("nodeInfo") or {}).get("kubeletVersion", ""),
        "system": (status.get("nodeInfo") or {}).get("osImage", ""),
        "address": next(
            (entry["address"] for entry in status.get("addresses") or () if entry["type"] == "InternalIP"), ""
        ),
        "created": to_unix_time(obj["metadata"].get("creationTimestamp")),
        "has": [parse_cores(allocatable.get("cpu")), _parse_bytes(allocatable.get("memory"))],
        "asked": [sum(row["asks"][index] for row in running_pods) for index in (0, 1)],
        "uses": list(usage) if usage else None,
        "pods": len(running_pods),
        "room": quantity.value(allocatable.get("pods") or 0),
    }


def problem_row(problem: Problem) -> Row:
    return {
        "tone": "bad" if problem.severity is Severity.ERROR else "warn",
        "text": problem.cause,
        "affects": problem.shown_affects,
        "remedy": problem.remedy,
        "page": problem.topic,
    }


def event_row(obj: Object) -> Row:
    involved_object = obj.get("regarding") or obj.get("involvedObject") or {}
    series = obj.get("series") or {}
    last_seen = (
        series.get("lastObservedTime")
        or obj.get("deprecatedLastTimestamp")
        or obj.get("lastTimestamp")
        or obj.get("eventTime")
        or obj["metadata"].get("creationTimestamp")
    )
    return {
        "time": to_unix_time(last_seen),
        "type": obj.get("type", "Normal"),
        "reason": obj.get("reason", ""),
        "kind": involved_object.get("kind", ""),
        "namespace": involved_object.get("namespace", ""),
        "name": involved_object.get("name", ""),
        "text": obj.get("note") or obj.get("message") or "",
        "count": series.get("count") or obj.get("deprecatedCount") or obj.get("count") or 1,
    }


def recent_event_rows(objects: Iterable[Object]) -> list[Row]:
    """Return the rows of the most recent events, newest first."""
    return sorted(map(event_row, objects), key=lambda row: float(row["time"]), reverse=True)[:MAX_EVENTS]


def parse_usage(response: Mapping[str, Any]) -> dict[str, tuple[float, float]]:
    """Return CPU and memory from a metrics API response, by node or by `namespace/pod`."""
    by_name = {}
    for item in response.get("items") or ():
        metadata = item["metadata"]
        parts = item.get("containers") or [item]
        key = f"{metadata['namespace']}/{metadata['name']}" if metadata.get("namespace") else metadata["name"]
        by_name[key] = (
            sum(parse_cores(usage_entry["usage"].get("cpu")) for usage_entry in parts),
            sum(_parse_bytes(usage_entry["usage"].get("memory")) for usage_entry in parts),
        )
    return by_name


def to_datetime(now: float) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(now, datetime.UTC)
