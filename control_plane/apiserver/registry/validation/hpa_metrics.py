"""Validation of HorizontalPodAutoscaler metrics.

Source: kubernetes/kubernetes pkg/apis/autoscaling/validation/validation.go (validateMetricSpec).
"""

from typing import Final

from control_plane.api import errors, quantity
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, resource_names
from control_plane.apiserver.registry.validation.common import FieldErrors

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


def validate_metric(entry: Object, path: str, field_errors: FieldErrors) -> None:
    """Validates a metric. If several sources are set, only the first is checked in detail."""
    metric_type = entry.get("type") or ""
    if not metric_type:
        field_errors.append(errors.field_required(f"{path}.type", "must specify a metric source type"))
    if metric_type not in _FIELDS:
        field_errors.append(errors.field_not_supported(f"{path}.type", metric_type, _TYPES))
    set_sources = [name for name in _FIELDS.values() if entry.get(name) is not None]
    if set_sources:
        _validate_metric_source(
            set_sources[0], entry[set_sources[0]], f"{path}.{set_sources[0]}", field_errors
        )
    expected_field = _FIELDS.get(metric_type)
    if expected_field is None:
        field_errors.append(errors.field_not_supported(f"{path}.type", metric_type, _TYPES))
    elif expected_field not in set_sources:
        text = "must populate information for the given metric source"
        field_errors.append(errors.field_required(f"{path}.{expected_field}", text))
    if len(set_sources) > 1:
        text = "must populate the given metric source only"
        field_errors += [
            errors.field_forbidden(f"{path}.{name}", text) for name in set_sources if name != expected_field
        ]


def validate_api_version(
    reference: Object, path: str, field_errors: FieldErrors, *, needs_group: bool
) -> None:
    version = reference.get("apiVersion") or ""
    if version.count("/") > 1:
        problem = f"unexpected GroupVersion string: {version}"
    elif needs_group and not version.rpartition("/")[0]:
        problem = "apiVersion must specify API group"
    else:
        return
    field_errors.append(errors.field_invalid(f"{path}.apiVersion", version, problem))


def _validate_metric_source(field: str, source: Object, path: str, field_errors: FieldErrors) -> None:
    if field == "object":
        described_object = source.get("describedObject") or {}
        common.validate_path_segments(
            described_object, ("kind", "name"), f"{path}.describedObject", field_errors
        )
        validate_api_version(described_object, f"{path}.describedObject", field_errors, needs_group=False)
    if field in ("resource", "containerResource"):
        _validate_resource_source(source, path, field_errors, of_container=field == "containerResource")
    else:
        _validate_metric_name(source.get("metric") or {}, f"{path}.metric", field_errors)
    target = source.get("target") or {}
    _validate_metric_target(target, f"{path}.target", field_errors)
    _validate_required_target_values(field, target, f"{path}.target", field_errors)


def _validate_metric_name(identifier: Object, path: str, field_errors: FieldErrors) -> None:
    if identifier.get("name"):
        common.validate_path_segments(identifier, ("name",), path, field_errors)
    else:
        field_errors.append(errors.field_required(f"{path}.name", "must specify a metric name"))


def _validate_resource_source(
    source: Object, path: str, field_errors: FieldErrors, *, of_container: bool
) -> None:
    name, container = source.get("name") or "", source.get("container") or ""
    if not name:
        field_errors.append(errors.field_required(f"{path}.name", "must specify a resource name"))
    if not of_container:
        return
    for message in resource_names.container_name_errors(name) if name else ():
        field_errors.append(errors.field_invalid(f"{path}.name", name, message))
    if container:
        common.validate_dns_label(container, f"{path}.container", field_errors)
    else:
        field_errors.append(errors.field_required(f"{path}.container", "must specify a container"))


def _validate_metric_target(target: Object, path: str, field_errors: FieldErrors) -> None:
    target_type = target.get("type") or ""
    if not target_type:
        field_errors.append(errors.field_required(f"{path}.type", "must specify a metric target type"))
    if target_type not in _TARGET_TYPES:
        text = "must be either Utilization, Value, or AverageValue"
        field_errors.append(errors.field_invalid(f"{path}.type", target_type, text))
    for field in ("value", "averageValue"):
        amount = target.get(field)
        if amount is not None and quantity.parse(amount) <= 0:
            field_errors.append(errors.field_invalid(f"{path}.{field}", str(amount), "must be positive"))
    utilization = target.get("averageUtilization")
    if utilization is not None and utilization < 1:
        text = "must be greater than 0"
        field_errors.append(errors.field_invalid(f"{path}.averageUtilization", utilization, text))


def _validate_required_target_values(
    field: str, target: Object, path: str, field_errors: FieldErrors
) -> None:
    """Requires the target values that the metric's source type needs."""
    utilization, has_average, value = (
        target.get(name) is not None for name in ("averageUtilization", "averageValue", "value")
    )
    if field in ("resource", "containerResource"):
        if not utilization and not has_average:
            text = "must set either a target raw value or a target utilization"
            field_errors.append(errors.field_required(f"{path}.averageUtilization", text))
        if utilization and has_average:
            text = "may not set both a target raw value and a target utilization"
            field_errors.append(errors.field_forbidden(f"{path}.averageValue", text))
    elif field == "pods":
        if not has_average:
            text = "must specify a positive target averageValue"
            field_errors.append(errors.field_required(f"{path}.averageValue", text))
    elif not value and not has_average:
        text = (
            "must set either a target value or averageValue"
            if field == "object"
            else "must set either a target value for metric or a per-pod target"
        )
        field_errors.append(errors.field_required(f"{path}.averageValue", text))
    elif value and has_average and field == "external":
        text = "may not set both a target value for metric and a per-pod target"
        field_errors.append(errors.field_forbidden(f"{path}.value", text))
