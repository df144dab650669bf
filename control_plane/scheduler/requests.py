"""Computes a pod's requests and limits, with CPU in millicores and the rest in whole units.

Source: k8s.io/component-helpers/resource (PodRequests, PodLimits), pkg/scheduler/util/pod_resources.go.
"""

from collections.abc import Callable, Mapping
from typing import Literal, cast

from control_plane.api import quantity, v1
from control_plane.api.meta import Object

#: Requests assumed for scoring when a container states none.
DEFAULT_MILLI_CPU = 100
DEFAULT_MEMORY = 200 * 1024 * 1024

#: Larger amounts count as this much, 4 PiB, so that the sums in the node table fit in 64 bits.
MAX_AMOUNT = 1 << 52
#: The key under which a cached pod's spec holds its ``resize_states``.
RESIZE_STATES = "resizeStates"

type Resources = dict[str, int]


def parse_amount(name: str, text: object) -> int:
    if name == "cpu":
        return quantity.milli_value(str(text))
    return quantity.value(str(text))


def _parse_amounts(texts: Mapping[str, object] | None) -> Resources:
    return {name: parse_amount(name, text) for name, text in (texts or {}).items()}


def _container_requests(container: v1.Container) -> Resources:
    return _parse_amounts((container.get("resources") or {}).get("requests"))


def _container_limits(container: v1.Container) -> Resources:
    return _parse_amounts((container.get("resources") or {}).get("limits"))


def _add_resources(total: Resources, amounts: Mapping[str, int]) -> None:
    for name, value in amounts.items():
        total[name] = total.get(name, 0) + value


def _max_resources(total: Resources, amounts: Mapping[str, int]) -> None:
    for name, value in amounts.items():
        if value > total.get(name, 0):
            total[name] = value


def pod_requests(
    spec: v1.PodSpec, container_requests: Callable[[v1.Container], Resources] = _container_requests
) -> Resources:
    """Returns the larger of the running containers' and the init phase's requests, plus overhead."""
    first_state, *other_states = cast(Object, spec).get(RESIZE_STATES) or (spec,)
    total = _aggregate_resources(first_state, container_requests, "requests")
    for state in other_states:
        _max_resources(total, _aggregate_resources(state, container_requests, "requests"))
    _add_resources(total, _parse_amounts(spec.get("overhead")))
    return _cap_amounts(total)


def pod_limits(spec: v1.PodSpec) -> Resources:
    """Returns the pod's limits. Overhead is added only to resources that have a limit."""
    total = _aggregate_resources(spec, _container_limits, "limits")
    overhead = _parse_amounts(spec.get("overhead"))
    _add_resources(total, {name: value for name, value in overhead.items() if total.get(name)})
    return _cap_amounts(total)


def _cap_amounts(total: Resources) -> Resources:
    """Replaces amounts above ``MAX_AMOUNT`` with one that fits on no node, and negative ones with 0.

    The API does not check the amounts that a kubelet reports in a pod's status.
    """
    for name, value in total.items():
        if value > MAX_AMOUNT:
            total[name] = MAX_AMOUNT + 1
        elif value < 0:
            total[name] = 0
    return total


def _aggregate_resources(
    spec: v1.PodSpec, get_amounts: Callable[[v1.Container], Resources], field: Literal["requests", "limits"]
) -> Resources:
    """Aggregates ``get_amounts`` over the containers. Pod-level resources take precedence."""
    total: Resources = {}
    for container in spec.get("containers") or ():
        _add_resources(total, get_amounts(container))
    sidecars: Resources = {}
    init_peak: Resources = {}
    for container in spec.get("initContainers") or ():
        init_total = {name: value + sidecars.get(name, 0) for name, value in get_amounts(container).items()}
        _max_resources(init_peak, init_total)
        if container.get("restartPolicy") == "Always":
            sidecars |= init_total
    _add_resources(total, sidecars)
    _max_resources(total, init_peak)
    return total | _parse_amounts((spec.get("resources") or {}).get(field))


def nonzero_requests(container: v1.Container) -> Resources:
    """Returns a container's CPU and memory requests for scoring, with defaults for missing ones."""
    requests = (container.get("resources") or {}).get("requests") or {}
    return {
        "cpu": quantity.milli_value(str(requests["cpu"])) if "cpu" in requests else DEFAULT_MILLI_CPU,
        "memory": quantity.value(str(requests["memory"])) if "memory" in requests else DEFAULT_MEMORY,
    }


def nonzero_pod_level_requests(spec: v1.PodSpec, requests: Resources) -> Resources:
    """Returns the CPU and memory that a pod with pod-level requests counts as when other pods are scored.

    Its containers share the pod's resources, so defaults apply only to what nothing in the pod requests.
    """
    return pod_requests(spec, nonzero_requests) | {
        name: requests[name] for name in ("cpu", "memory") if name in requests
    }
