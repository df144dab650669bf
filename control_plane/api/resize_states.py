"""Describes what a pod holds while it is resized in place, for the scheduler and for quota.

The containers move from their actual resources to the allocated ones, and then to the desired ones. So the
pod holds the largest total of those states, which can be less than the sum of each container's largest value.

Source: k8s.io/component-helpers/resource/helpers.go (UseStatusResources).
"""

from collections.abc import Mapping
from typing import Any, Final, Literal

from control_plane.api.meta import Object, get_condition

type Field = Literal["requests", "limits"]
_CONTAINER_LISTS: Final = ("containers", "initContainers")


def resize_states(pod: Mapping[str, Any], field: Field) -> list[Object]:
    """Returns a partial pod spec for each state, or nothing if the status agrees with the spec.

    The desired state is left out if the resize is infeasible, because the kubelet will never apply it.
    """
    spec, status = pod.get("spec") or {}, pod.get("status") or {}
    reported = {
        item.get("name"): _reported_amounts(item, field)
        for key in ("containerStatuses", "initContainerStatuses")
        for item in status.get(key) or ()
    }
    pod_level = _desired_amounts(spec, field)
    # The status also has the totals of resources that only containers request.
    reported_pod_level = [
        {name: amounts.get(name, desired) for name, desired in pod_level.items()}
        for amounts in (_reported_amounts(status, field) if pod_level else ({}, {}))
    ]
    if all(amounts == pod_level for amounts in reported_pod_level) and not any(
        amounts and amounts != _desired_amounts(container, field)
        for key in (_CONTAINER_LISTS if reported else ())
        for container in spec.get(key) or ()
        for amounts in reported.get(container.get("name"), ())
    ):
        return []

    def container_in_state(container: Object, index: int) -> Object:
        amounts = reported.get(container.get("name"), ({}, {}))[index] or _desired_amounts(container, field)
        return {"restartPolicy": container.get("restartPolicy"), "resources": {field: amounts}}

    states: list[Object] = [
        {key: [container_in_state(item, index) for item in spec.get(key) or ()] for key in _CONTAINER_LISTS}
        | {"resources": {field: amounts}}
        for index, amounts in enumerate(reported_pod_level)
    ]
    if (get_condition(pod, "PodResizePending") or {}).get("reason") != "Infeasible":
        states.append({key: spec[key] for key in (*_CONTAINER_LISTS, "resources") if key in spec})
    return states


def _desired_amounts(spec: Mapping[str, Any], field: Field) -> Object:
    return (spec.get("resources") or {}).get(field) or {}


def _reported_amounts(status: Mapping[str, Any], field: Field) -> tuple[Object, Object]:
    """Returns the allocated and the actual amounts of a container or pod. Each stands in for the other."""
    actual = (status.get("resources") or {}).get(field) or {}
    allocated = (status.get("allocatedResources") or {}) if field == "requests" else {}
    return allocated or actual, actual or allocated
