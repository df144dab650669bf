"""Converts API objects to dashboard rows. No I/O.

A row's `tone` is its health: ok, busy, warn, bad or done.

Source: kubernetes pkg/printers/internalversion (a pod's status in one word).
"""

from __future__ import annotations

import datetime
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from control_plane.api import quantity
from control_plane.api.meta import Object, labels_of, name_of

Row = dict[str, Any]
_STARTING = ("ContainerCreating", "PodInitializing", "Pending", "Terminating")
_ROLE = "node-role.kubernetes.io/"
_UNTOLD = 30.0
"""Seconds that a pod may wait before it is flagged."""
MOST_EVENTS = 500


def seconds(stamp: object) -> float:
    """Convert an API timestamp to Unix time, or to 0 if it is missing or invalid."""
    try:
        return datetime.datetime.fromisoformat(str(stamp)).timestamp() if stamp else 0.0
    except ValueError:
        return 0.0


def natural(name: str) -> list[tuple[int, str]]:
    """A key by which `w2` comes before `w10`."""
    return [(int(part), "") if part.isdigit() else (-1, part) for part in re.split(r"([0-9]+)", name)]


def cores(text: Any) -> float:
    return quantity.milli_value(text or 0) / 1000


def requests(pod: Object) -> tuple[float, float]:
    """Return a pod's effective CPU (cores) and memory (bytes) requests.

    Init containers run before the others, except sidecars, which keep running.

    Source: kubernetes pkg/api/v1/resource (PodRequests).
    """

    def of(container: Object) -> tuple[float, float]:
        asked = (container.get("resources") or {}).get("requests") or {}
        return cores(asked.get("cpu")), float(quantity.value(asked.get("memory") or 0))

    spec = pod["spec"]
    total = [sum(parts) for parts in zip((0.0, 0.0), *map(of, spec.get("containers") or ()), strict=True)]
    stay = [0.0, 0.0]
    most = [0.0, 0.0]
    for container in spec.get("initContainers") or ():
        own = of(container)
        if container.get("restartPolicy") == "Always":
            stay = [one + other for one, other in zip(stay, own, strict=True)]
            most = [max(one, other) for one, other in zip(most, stay, strict=True)]
        else:
            most = [max(one, kept + other) for one, kept, other in zip(most, stay, own, strict=True)]
    over = spec.get("overhead") or {}
    extra = (cores(over.get("cpu")), float(quantity.value(over.get("memory") or 0)))
    cpu, memory = (
        max(top, kept + all_) + more for top, kept, all_, more in zip(most, stay, total, extra, strict=True)
    )
    return cpu, memory


def _pod_status(pod: Object) -> tuple[str, str]:
    """Return a pod's one-word status and the runtime's message."""
    status = pod.get("status") or {}
    if "deletionTimestamp" in pod["metadata"]:
        return "Terminating", ""
    statuses = [*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())]
    for one in statuses:
        state = one.get("state") or {}
        waiting, ended = state.get("waiting") or {}, state.get("terminated") or {}
        if waiting.get("reason") not in (None, "ContainerCreating", "PodInitializing"):
            return waiting["reason"], waiting.get("message", "")
        if ended and ended.get("exitCode") and status.get("phase") != "Succeeded":
            return ended.get("reason") or "Error", ended.get("message") or f"exit code {ended['exitCode']}"
    if status.get("reason"):
        return status["reason"], status.get("message", "")
    phase = status.get("phase", "Pending")
    if phase == "Pending" and pod["spec"].get("nodeName"):
        return next(
            (r for one in statuses if (r := ((one.get("state") or {}).get("waiting") or {}).get("reason"))),
            "ContainerCreating",
        ), ""
    return ("Completed" if phase == "Succeeded" else phase), ""


def pod(found: Object, usage: tuple[float, float] | None, now: float) -> Row:
    metadata, status = found["metadata"], found.get("status") or {}
    word, why = _pod_status(found)
    statuses = status.get("containerStatuses") or ()
    ready = sum(bool(one.get("ready")) for one in statuses)
    count = len(found["spec"].get("containers") or ())
    created = seconds(metadata.get("creationTimestamp"))
    if word == "Completed":
        tone = "done"
    elif word == "Running":
        tone = "ok" if ready == count else "warn"
    else:
        tone = "busy" if word in _STARTING and now - created < _UNTOLD else "warn"
        tone = tone if word in _STARTING else "bad"
    condition = _condition(found, "PodScheduled")
    if condition.get("status") == "False":
        why = condition.get("message", "")
    cpu, memory = requests(found)
    return {
        "uid": metadata["uid"],
        "namespace": metadata["namespace"],
        "name": metadata["name"],
        "node": found["spec"].get("nodeName", ""),
        "state": word,
        "tone": tone,
        "why": why,
        "ready": f"{ready}/{count}",
        "restarts": sum(int(one.get("restartCount") or 0) for one in statuses),
        "created": created,
        "finished": (found.get("status") or {}).get("phase") in ("Succeeded", "Failed"),
        "asks": [cpu, memory],
        "uses": list(usage) if usage else None,
        "images": [str(one.get("image")) for one in found["spec"].get("containers") or ()],
    }


def _condition(found: Object, kind: str) -> Mapping[str, str]:
    conditions = (found.get("status") or {}).get("conditions") or ()
    return next((one for one in conditions if one.get("type") == kind), {})


def node(found: Object, pods: Sequence[Row], usage: tuple[float, float] | None) -> Row:
    """Return a node's row. `pods` are the rows of its pods."""
    status = found.get("status") or {}
    ready = _condition(found, "Ready")
    has = status.get("allocatable") or {}
    running = [one for one in pods if not one["finished"]]
    pressures = [
        one["type"]
        for one in status.get("conditions") or ()
        if one.get("type") != "Ready" and one.get("status") == "True"
    ]
    roles = sorted(name.removeprefix(_ROLE) for name in labels_of(found) if name.startswith(_ROLE))
    taints = found["spec"].get("taints") or ()
    is_ready = ready.get("status") == "True"
    return {
        "name": name_of(found),
        "roles": roles or ["worker"],
        "ready": is_ready,
        "tone": "bad" if not is_ready else "warn" if pressures else "ok",
        "why": ", ".join(pressures)
        if is_ready
        else ready.get("message") or "it has not reported its status yet",
        "cordoned": bool(found["spec"].get("unschedulable")),
        "taints": [
            f"{one['key']}{'=' + one['value'] if one.get('value') else ''}:{one['effect']}" for one in taints
        ],
        "version": (status.get("nodeInfo") or {}).get("kubeletVersion", ""),
        "system": (status.get("nodeInfo") or {}).get("osImage", ""),
        "address": next(
            (one["address"] for one in status.get("addresses") or () if one["type"] == "InternalIP"), ""
        ),
        "created": seconds(found["metadata"].get("creationTimestamp")),
        "has": [cores(has.get("cpu")), float(quantity.value(has.get("memory") or 0))],
        "asked": [sum(one["asks"][index] for one in running) for index in (0, 1)],
        "uses": list(usage) if usage else None,
        "pods": len(running),
        "room": quantity.value(has.get("pods") or 0),
    }


def event(found: Object) -> Row:
    about = found.get("regarding") or found.get("involvedObject") or {}
    series = found.get("series") or {}
    last = (
        series.get("lastObservedTime")
        or found.get("deprecatedLastTimestamp")
        or found.get("lastTimestamp")
        or found.get("eventTime")
        or found["metadata"].get("creationTimestamp")
    )
    return {
        "time": seconds(last),
        "type": found.get("type", "Normal"),
        "reason": found.get("reason", ""),
        "kind": about.get("kind", ""),
        "namespace": about.get("namespace", ""),
        "name": about.get("name", ""),
        "text": found.get("note") or found.get("message") or "",
        "count": series.get("count") or found.get("deprecatedCount") or found.get("count") or 1,
    }


def events(found: Iterable[Object]) -> list[Row]:
    """Return the rows of the most recent events, newest first."""
    return sorted(map(event, found), key=lambda one: float(one["time"]), reverse=True)[:MOST_EVENTS]


def usage(answer: Mapping[str, Any]) -> dict[str, tuple[float, float]]:
    """Return CPU and memory from a metrics API response, by node or by `namespace/pod`."""
    found = {}
    for item in answer.get("items") or ():
        metadata = item["metadata"]
        parts = item.get("containers") or [item]
        key = f"{metadata['namespace']}/{metadata['name']}" if metadata.get("namespace") else metadata["name"]
        found[key] = (
            sum(cores(one["usage"].get("cpu")) for one in parts),
            float(sum(quantity.value(one["usage"].get("memory") or 0) for one in parts)),
        )
    return found


def moment(now: float) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(now, datetime.UTC)
