"""Converts API objects to dashboard rows. No I/O.

A row's `tone` is its health: ok, busy, warn, bad or done.
"""

import datetime
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from control_plane.api import pod_summary, quantity
from control_plane.api.meta import Object, is_condition_true, key_of, labels_of, name_of
from control_plane.lib.datastore_files import record
from kubeforge.inventory import model
from kubeforge.status import machine_status, observation
from kubeforge.status.problems import Problem, Severity

type Row = dict[str, Any]
_TRANSITIONAL_STATE = re.compile(
    r"Pending|SchedulingGated|(Init:)?ContainerCreating|Init:[0-9]+/[0-9]+|PodInitializing|Terminating"
)
_ROLE = "node-role.kubernetes.io/"
_GRACE_SECONDS = 30.0
"""Seconds that a pod may take to start, or to stop after its grace period, before it is flagged."""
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


def _status_message(pod: Object) -> str:
    """Return what the scheduler, the runtime or the kubelet says about a pod's status."""
    status, scheduled = pod.get("status") or {}, _find_condition(pod, "PodScheduled")
    if scheduled.get("status") == "False":
        return scheduled.get("message", "")
    for container in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        state = container.get("state") or {}
        terminated = state.get("terminated") or {}
        failure = terminated if terminated.get("exitCode") else {}
        if message := (state.get("waiting") or failure).get("message"):
            return str(message)
    return str(status.get("message", ""))


def _pod_tone(pod: Object, summary: pod_summary.PodSummary, now: float) -> str:
    metadata, phase = pod["metadata"], (pod.get("status") or {}).get("phase")
    if phase in ("Succeeded", "Failed"):
        return "done" if phase == "Succeeded" else "bad"
    if summary.status in ("Running", "NotReady", "Completed"):
        # A readiness gate or a lost node makes a pod unready while its containers are ready.
        is_ready = summary.ready == summary.total and _find_condition(pod, "Ready").get("status") != "False"
        return "ok" if is_ready else "warn"
    if not _TRANSITIONAL_STATE.fullmatch(summary.status or "Pending"):
        return "bad"
    since = to_unix_time(metadata.get("deletionTimestamp") or metadata.get("creationTimestamp"))
    return "busy" if now - since < _GRACE_SECONDS else "warn"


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
    metadata, summary = obj["metadata"], pod_summary.summarize(obj)
    exit_reason, exit_text = _last_exit(obj)
    cpu, memory = pod_requests(obj)
    return {
        "uid": metadata["uid"],
        "namespace": metadata["namespace"],
        "name": metadata["name"],
        "node": obj["spec"].get("nodeName", ""),
        "state": summary.status,
        "tone": _pod_tone(obj, summary, now),
        "why": "; ".join(filter(None, (exit_text, _status_message(obj)))),
        "cause": exit_reason if exit_reason not in ("Error", summary.status.removeprefix("Init:")) else "",
        "ready": f"{summary.ready}/{summary.total}",
        "restarts": summary.restarts,
        "restarted": to_unix_time(summary.last_restart),
        "created": to_unix_time(metadata.get("creationTimestamp")),
        "finished": (obj.get("status") or {}).get("phase") in ("Succeeded", "Failed"),
        "asks": [cpu, memory],
        "uses": list(usage) if usage else None,
        "images": [
            str(container.get("image"))
            for field in ("containers", "initContainers")
            for container in obj["spec"].get(field) or ()
        ],
    }


class PodRowCache:
    """Keeps the rows of the pods that are running well or have finished, which do not depend on the time."""

    def __init__(self) -> None:
        self._rows: dict[str, tuple[Object, Row]] = {}

    def pod_row(self, obj: Object, usage: tuple[float, float] | None, now: float) -> Row:
        known, row = self._rows.get(obj["metadata"]["uid"], (None, {}))
        if known is not obj:  # An informer replaces an object that changes.
            row = pod_row(obj, None, now)
            if row["tone"] in ("ok", "done"):
                self._rows[row["uid"]] = obj, row
        return row | {"uses": list(usage) if usage else None}

    def forget(self, obj: Object) -> None:
        self._rows.pop(obj["metadata"]["uid"], None)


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


def node_and_pod_rows(
    nodes: Sequence[Object],
    pods: Sequence[Object],
    usage: Mapping[str, tuple[float, float]],
    problems: Iterable[Problem],
    now: float,
    make_row: Callable[[Object, tuple[float, float] | None, float], Row] = pod_row,
) -> tuple[list[Row], list[Row]]:
    """A pod that one of the `problems` affects never looks healthy, not even between two crashes."""
    affected = {label for item in problems if item.severity is not Severity.NOTICE for label in item.affects}
    lost_nodes = {name_of(node) for node in nodes if not is_condition_true(node, "Ready")}
    pod_rows = []
    pods_by_node: dict[str, list[Row]] = {}
    for pod in pods:
        row = make_row(pod, usage.get(str(key_of(pod))), now)
        row["node_lost"] = row["node"] in lost_nodes and not row["finished"]
        if row["tone"] != "bad" and (row["node_lost"] or f"pod {key_of(pod)}" in affected):
            row["tone"] = "warn"
        pod_rows.append(row)
        pods_by_node.setdefault(row["node"], []).append(row)
    node_rows = [
        node_row(node, pods_by_node.get(name_of(node), ()), usage.get(name_of(node))) for node in nodes
    ]
    return node_rows, pod_rows


def machine_row(machine: machine_status.MachineStatus) -> Row:
    return {field: getattr(machine, field) for field in ("problem", "down", "count", "release")}


def certificate_rows(machines: Iterable[machine_status.MachineStatus]) -> Iterator[Row]:
    for machine in machines:
        for expiry in machine.endings:
            yield {
                "what": expiry.what,
                "ends": expiry.when.timestamp(),
                "renewed": expiry.renewed,
                "authority": expiry.authority,
            }


def backup_row(
    inventory: model.Inventory, status: observation.Status | None, manual: record.Record | None
) -> Row:
    """`manual` is the last manual backup, which is shown if there is no scheduled one."""
    row: Row = {"schedule": inventory.settings.backup.schedule} | msgspec.to_builtins(manual or {})
    if status:
        report = status.backups
        row |= msgspec.to_builtins(report.last or {})
        row |= {"problems": report.problems, "warnings": report.warnings, "proofs": report.proofs}
        if inventory.settings.backup.volumes:
            row["volumes"] = status.volumes
    return row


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
