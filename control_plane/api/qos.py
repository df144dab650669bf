"""Computes a pod's QoS class from its CPU and memory requests and limits.

Source: kubernetes/pkg/apis/core/v1/helper/qos.
"""

from collections.abc import Mapping
from typing import Any, Final

from control_plane.api import quantity
from control_plane.api.meta import Object

_EMPTY: Final[Object] = {}


def class_of_pod_spec(spec: Mapping[str, Any]) -> str:
    """Guaranteed, Burstable or BestEffort."""
    return class_of_resources(effective_resources(spec))


def effective_resources(spec: Mapping[str, Any]) -> list[Object]:
    """The ``resources`` that decide: the pod's own if it has some, else those of its containers."""
    level = spec.get("resources")
    if level and (level.get("requests") or level.get("limits")):
        return [level]
    containers = (*(spec.get("containers") or ()), *(spec.get("initContainers") or ()))
    return [container.get("resources") or _EMPTY for container in containers]


def class_of_resources(all_resources: list[Object]) -> str:
    """Returns the QoS class. Guaranteed needs all limits set and equal in sum to the requests.

    A quantity of zero counts as unset.
    """
    is_set = is_open = False
    for name in ("cpu", "memory"):
        limit_surplus = 0
        for resources in all_resources:
            request = (resources.get("requests") or _EMPTY).get(name)
            limit = (resources.get("limits") or _EMPTY).get(name)
            request_milli = max(quantity.milli_value(request), 0) if request else 0
            limit_milli = max(quantity.milli_value(limit), 0) if limit else 0
            is_set = is_set or request_milli > 0 or limit_milli > 0
            is_open = is_open or not limit_milli
            limit_surplus += limit_milli - request_milli
        if is_set and (is_open or limit_surplus):
            return "Burstable"
    return "Guaranteed" if is_set else "BestEffort"
