"""A pod's READY, STATUS and RESTARTS, as ``kubectl get pods`` and the dashboard show them.

Source: kubernetes/kubernetes pkg/printers/internalversion/printers.go (printPod).
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from control_plane.api import meta

type _Status = Mapping[str, Any]


class PodSummary(msgspec.Struct, frozen=True, kw_only=True):
    """``ready`` and ``total`` count sidecars too. ``last_restart`` is a timestamp, or empty."""

    status: str
    ready: int
    total: int
    restarts: int
    last_restart: str


def summarize(pod: meta.Object) -> PodSummary:
    """The restarts of an init container count only until the pod is initialized, unless it is a sidecar."""
    spec, status = pod.get("spec") or {}, pod.get("status") or {}
    init_containers = spec.get("initContainers") or ()
    sidecars = {item.get("name") for item in init_containers if item.get("restartPolicy") == "Always"}

    counted: list[_Status] = []
    init_reason, ready = "", 0
    for index, container in enumerate(status.get("initContainerStatuses") or ()):
        counted.append(container)
        terminated = _state(container, "terminated")
        if terminated is not None and not terminated.get("exitCode"):
            continue
        if container.get("name") in sidecars and container.get("started"):
            ready += bool(container.get("ready"))
            continue
        if terminated is not None:
            init_reason = f"Init:{_terminated_reason(terminated)}"
        elif _waiting_reason(container) not in ("", "PodInitializing"):
            init_reason = f"Init:{_waiting_reason(container)}"
        else:
            init_reason = f"Init:{index}/{len(init_containers)}"
        break

    reason = init_reason or _phase_reason(status)
    if not init_reason or meta.is_condition_true(pod, "Initialized"):
        containers = status.get("containerStatuses") or ()
        counted = [*(item for item in counted if item.get("name") in sidecars), *containers]
        reason, running = _container_reason(pod, containers, reason)
        ready += running
    if meta.is_deleting(pod):
        if status.get("reason") == "NodeLost":
            reason = "Unknown"
        elif status.get("phase") not in ("Succeeded", "Failed"):
            reason = "Terminating"
    return PodSummary(
        status=reason,
        ready=ready,
        total=len(spec.get("containers") or ()) + len(sidecars),
        restarts=sum(item.get("restartCount") or 0 for item in counted),
        # Times are RFC 3339 in UTC with whole seconds, which sort as text.
        last_restart=max(map(_last_finished_at, counted), default=""),
    )


def _phase_reason(status: _Status) -> str:
    for condition in status.get("conditions") or ():
        if condition.get("type") == "PodScheduled" and condition.get("reason") == "SchedulingGated":
            return "SchedulingGated"
    return str(status.get("reason") or status.get("phase") or "")


def _container_reason(pod: meta.Object, containers: Sequence[_Status], reason: str) -> tuple[str, int]:
    """Returns the reason of the first waiting or terminated container, and the number of ready ones."""
    running, failure = 0, ""
    for container in reversed(containers):
        if waiting_reason := _waiting_reason(container):
            reason = waiting_reason
        elif (terminated := _state(container, "terminated")) is not None:
            reason = _terminated_reason(terminated)
            failure = reason if terminated.get("exitCode") else failure
        elif container.get("ready") and _state(container, "running") is not None:
            running += 1
    if reason == "Completed":
        # One container's success does not hide another one that still runs or has failed.
        if running and meta.is_condition_true(pod, "Ready"):
            reason = "Running"
        elif failure or running:
            reason = failure or "NotReady"
    return reason, running


def _state(container: _Status, name: str) -> _Status | None:
    state: _Status | None = (container.get("state") or {}).get(name)
    return state


def _waiting_reason(container: _Status) -> str:
    return str((_state(container, "waiting") or {}).get("reason") or "")


def _terminated_reason(terminated: _Status) -> str:
    if terminated.get("reason"):
        return str(terminated["reason"])
    if terminated.get("signal"):
        return f"Signal:{terminated['signal']}"
    return f"ExitCode:{terminated.get('exitCode') or 0}"


def _last_finished_at(container: _Status) -> str:
    return str(((container.get("lastState") or {}).get("terminated") or {}).get("finishedAt") or "")
