"""Validation of HorizontalPodAutoscaler metrics.

Source: kubernetes/kubernetes pkg/apis/autoscaling/validation/validation.go (validateMetricSpec).
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, quantity
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, resource_names
from control_plane.apiserver.registry.validation.common import Found

#: The field of each type of metric, in the order in which they are looked at.
_FIELDS: Final = {
    "Object": "object",
    "External": "external",
    "Pods": "pods",
    "Resource": "resource",
    "ContainerResource": "containerResource",
}
_TYPES: Final = tuple(sorted(_FIELDS))
_TARGET_TYPES: Final = ("Utilization", "Value", "AverageValue")


def metric(entry: Object, path: str, found: Found) -> None:
    """Validates a metric. If several sources are set, only the first is checked in detail."""
    kind = entry.get("type") or ""
    if not kind:
        found.append(errors.field_required(f"{path}.type", "must specify a metric source type"))
    if kind not in _FIELDS:
        found.append(errors.field_not_supported(f"{path}.type", kind, _TYPES))
    present = [name for name in _FIELDS.values() if entry.get(name) is not None]
    if present:
        _source(present[0], entry[present[0]], f"{path}.{present[0]}", found)
    expected = _FIELDS.get(kind)
    if expected is None:
        found.append(errors.field_not_supported(f"{path}.type", kind, _TYPES))
    elif expected not in present:
        text = "must populate information for the given metric source"
        found.append(errors.field_required(f"{path}.{expected}", text))
    if len(present) > 1:
        text = "must populate the given metric source only"
        found += [errors.field_forbidden(f"{path}.{name}", text) for name in present if name != expected]


def api_version(reference: Object, path: str, found: Found, *, needs_group: bool) -> None:
    version = reference.get("apiVersion") or ""
    if version.count("/") > 1:
        problem = f"unexpected GroupVersion string: {version}"
    elif needs_group and not version.rpartition("/")[0]:
        problem = "apiVersion must specify API group"
    else:
        return
    found.append(errors.field_invalid(f"{path}.apiVersion", version, problem))


def _source(field: str, source: Object, path: str, found: Found) -> None:
    if field == "object":
        described = source.get("describedObject") or {}
        common.path_segments(described, ("kind", "name"), f"{path}.describedObject", found)
        api_version(described, f"{path}.describedObject", found, needs_group=False)
    if field in ("resource", "containerResource"):
        _resource(source, path, found, of_container=field == "containerResource")
    else:
        _name(source.get("metric") or {}, f"{path}.metric", found)
    target = source.get("target") or {}
    _target(target, f"{path}.target", found)
    _needed_values(field, target, f"{path}.target", found)


def _name(identifier: Object, path: str, found: Found) -> None:
    if identifier.get("name"):
        common.path_segments(identifier, ("name",), path, found)
    else:
        found.append(errors.field_required(f"{path}.name", "must specify a metric name"))


def _resource(source: Object, path: str, found: Found, *, of_container: bool) -> None:
    name, container = source.get("name") or "", source.get("container") or ""
    if not name:
        found.append(errors.field_required(f"{path}.name", "must specify a resource name"))
    if not of_container:
        return
    for message in resource_names.container_problems(name) if name else ():
        found.append(errors.field_invalid(f"{path}.name", name, message))
    if container:
        common.label(container, f"{path}.container", found)
    else:
        found.append(errors.field_required(f"{path}.container", "must specify a container"))


def _target(target: Object, path: str, found: Found) -> None:
    kind = target.get("type") or ""
    if not kind:
        found.append(errors.field_required(f"{path}.type", "must specify a metric target type"))
    if kind not in _TARGET_TYPES:
        text = "must be either Utilization, Value, or AverageValue"
        found.append(errors.field_invalid(f"{path}.type", kind, text))
    for field in ("value", "averageValue"):
        amount = target.get(field)
        if amount is not None and quantity.parse(amount) <= 0:
            found.append(errors.field_invalid(f"{path}.{field}", str(amount), "must be positive"))
    utilization = target.get("averageUtilization")
    if utilization is not None and utilization < 1:
        text = "must be greater than 0"
        found.append(errors.field_invalid(f"{path}.averageUtilization", utilization, text))


def _needed_values(field: str, target: Object, path: str, found: Found) -> None:
    """Requires the target values that the metric's source type needs."""
    utilization, average, value = (
        target.get(name) is not None for name in ("averageUtilization", "averageValue", "value")
    )
    if field in ("resource", "containerResource"):
        if not utilization and not average:
            text = "must set either a target raw value or a target utilization"
            found.append(errors.field_required(f"{path}.averageUtilization", text))
        if utilization and average:
            text = "may not set both a target raw value and a target utilization"
            found.append(errors.field_forbidden(f"{path}.averageValue", text))
    elif field == "pods":
        if not average:
            text = "must specify a positive target averageValue"
            found.append(errors.field_required(f"{path}.averageValue", text))
    elif not value and not average:
        text = (
            "must set either a target value or averageValue"
            if field == "object"
            else "must set either a target value for metric or a per-pod target"
        )
        found.append(errors.field_required(f"{path}.averageValue", text))
    elif value and average and field == "external":
        text = "may not set both a target value for metric and a per-pod target"
        found.append(errors.field_forbidden(f"{path}.value", text))
