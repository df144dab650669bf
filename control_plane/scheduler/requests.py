"""Computes a pod's requests and limits, with CPU in millicores and the rest in whole units.

Source: k8s.io/component-helpers/resource (PodRequests, PodLimits), pkg/scheduler/util/pod_resources.go.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Literal

from control_plane.api import quantity, v1

#: Requests assumed for scoring when a container states none.
DEFAULT_MILLI_CPU = 100
DEFAULT_MEMORY = 200 * 1024 * 1024

Resources = dict[str, int]


def amount(name: str, text: object) -> int:
    if name == "cpu":
        return quantity.milli_value(str(text))
    return quantity.value(str(text))


def _amounts(texts: Mapping[str, object] | None) -> Resources:
    return {name: amount(name, text) for name, text in (texts or {}).items()}


def _container(container: v1.Container) -> Resources:
    return _amounts((container.get("resources") or {}).get("requests"))


def _limits(container: v1.Container) -> Resources:
    return _amounts((container.get("resources") or {}).get("limits"))


def _add(total: Resources, more: Mapping[str, int]) -> None:
    for name, value in more.items():
        total[name] = total.get(name, 0) + value


def _max(total: Resources, other: Mapping[str, int]) -> None:
    for name, value in other.items():
        if value > total.get(name, 0):
            total[name] = value


def pod_requests(
    spec: v1.PodSpec, container_requests: Callable[[v1.Container], Resources] = _container
) -> Resources:
    """Returns the larger of the running containers' and the init phase's requests, plus overhead."""
    total = _aggregate(spec, container_requests, "requests")
    _add(total, _amounts(spec.get("overhead")))
    return total


def pod_limits(spec: v1.PodSpec) -> Resources:
    """Returns the pod's limits. Overhead is added only to resources that have a limit."""
    total = _aggregate(spec, _limits, "limits")
    overhead = _amounts(spec.get("overhead"))
    _add(total, {name: value for name, value in overhead.items() if total.get(name)})
    return total


def _aggregate(
    spec: v1.PodSpec, read: Callable[[v1.Container], Resources], of: Literal["requests", "limits"]
) -> Resources:
    """Aggregates ``read`` over the containers. Pod-level resources take precedence."""
    total: Resources = {}
    for container in spec.get("containers") or ():
        _add(total, read(container))
    sidecars: Resources = {}
    largest: Resources = {}
    for container in spec.get("initContainers") or ():
        needed = dict(read(container))
        if container.get("restartPolicy") == "Always":
            _add(sidecars, needed)
            _max(largest, sidecars)
        else:
            _add(needed, sidecars)
            _max(largest, needed)
    _add(total, sidecars)
    _max(total, largest)
    return total | _amounts((spec.get("resources") or {}).get(of))


def nonzero(container: v1.Container) -> Resources:
    """Returns a container's CPU and memory requests for scoring, with defaults for missing ones."""
    requests = (container.get("resources") or {}).get("requests") or {}
    return {
        "cpu": quantity.milli_value(str(requests["cpu"])) if "cpu" in requests else DEFAULT_MILLI_CPU,
        "memory": quantity.value(str(requests["memory"])) if "memory" in requests else DEFAULT_MEMORY,
    }


def nonzero_on_node(spec: v1.PodSpec, requests: Resources) -> Resources:
    """Returns the CPU and memory that a pod with pod-level requests counts as when other pods are scored.

    Its containers share the pod's resources, so defaults apply only to what nothing in the pod requests.
    """
    return pod_requests(spec, nonzero) | {
        name: requests[name] for name in ("cpu", "memory") if name in requests
    }
