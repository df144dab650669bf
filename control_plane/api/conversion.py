"""Turns an object from one served version into the version that etcd holds, and back.

Only a handful of resources are served in a version other than their stored one (`scheme.Resource.converted`).
Most of those differ in nothing but the apiVersion; events and autoscalers have a converter in `_CONVERTERS`.
Inputs are never changed. Conversion to the stored version and back gives the same object.

Source: kubernetes/kubernetes pkg/apis/events/v1/conversion.go, pkg/apis/autoscaling/v1/conversion.go.
"""

import json
from collections.abc import Callable, Mapping
from typing import Any, Final

from control_plane.api import codec, errors, internal_types, jsontext, meta, quantity, scheme

_ANNOTATION: Final = "autoscaling.alpha.kubernetes.io/"
AUTOSCALER_METRICS: Final = _ANNOTATION + "metrics"
_CURRENT_METRICS: Final = _ANNOTATION + "current-metrics"
_CONDITIONS: Final = _ANNOTATION + "conditions"
_BEHAVIOR: Final = _ANNOTATION + "behavior"
_HPA_KIND: Final = meta.GroupVersionKind("autoscaling", "v2", "HorizontalPodAutoscaler")

#: The annotations in which autoscaling/v1 stores v2 fields. Other versions do not show them.
AUTOSCALER_ANNOTATIONS: Final = frozenset((AUTOSCALER_METRICS, _CURRENT_METRICS, _CONDITIONS, _BEHAVIOR))

_EVENT_TO_CORE: Final = {
    "reportingController": "reportingComponent",
    "regarding": "involvedObject",
    "note": "message",
    "deprecatedSource": "source",
    "deprecatedFirstTimestamp": "firstTimestamp",
    "deprecatedLastTimestamp": "lastTimestamp",
    "deprecatedCount": "count",
}
_EVENT_FROM_CORE: Final = {core: name for name, core in _EVENT_TO_CORE.items()}


def to_storage_version(obj: meta.Object, resource: scheme.Resource) -> meta.Object:
    """An object of the resource's own version in the version that is stored, with that version's defaults."""
    if not resource.needs_conversion:
        return obj
    converted_obj = _convert(obj, resource.api_version, resource.storage_version, resource.kind)
    default = _STORED_DEFAULTS.get((resource.storage_version, resource.kind))
    return converted_obj if default is None else default(converted_obj)


def convert_version(obj: meta.Object, source: scheme.Resource, target: scheme.Resource) -> meta.Object:
    """An object of one version in another version of the same storage, with nothing added by defaults."""
    stored_obj = obj
    if source.needs_conversion:
        stored_obj = _convert(obj, source.api_version, source.storage_version, source.kind)
    return from_storage_version(stored_obj, target)


def from_storage_version(obj: meta.Object, resource: scheme.Resource) -> meta.Object:
    """A stored object in the version that the resource serves."""
    if not resource.needs_conversion:
        return obj
    return _convert(obj, resource.storage_version, resource.api_version, resource.kind)


def storage_normalizer(resource: scheme.Resource) -> Callable[[meta.Object], meta.Object | None]:
    """Returns a function that converts objects stored by another server to our storage version.

    That function returns None if no conversion is needed.
    """
    target, kind = resource.storage_version, resource.kind

    def normalize(obj: meta.Object) -> meta.Object | None:
        if obj["apiVersion"] == target or obj["kind"] != kind:
            return None
        return _convert(obj, obj["apiVersion"], target, kind)

    return normalize


def _convert(obj: meta.Object, source: str, target: str, kind: str) -> meta.Object:
    converter = _CONVERTERS.get((source, target, kind))
    converted_obj = converter(obj) if converter else obj
    return {**converted_obj, "apiVersion": target}


def _apply_hpa_defaults(scaler: meta.Object) -> meta.Object:
    """Applies the default CPU metric of autoscaling/v2, the storage version."""
    spec = scaler.get("spec") or {}
    if spec.get("metrics"):
        return scaler
    cpu = {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}}
    return {**scaler, "spec": {**spec, "metrics": [{"type": "Resource", "resource": cpu}]}}


def _event_to_core(event: meta.Object) -> meta.Object:
    # Core events must name an involved object, even an empty one.
    return {"involvedObject": {}, **_rename_keys(event, _EVENT_TO_CORE)}


def _event_from_core(event: meta.Object) -> meta.Object:
    # Core Events always have a controller field, even if it is empty.
    return _rename_keys({name: value for name, value in event.items() if value != ""}, _EVENT_FROM_CORE)


def _rename_keys(obj: Mapping[str, Any], names: Mapping[str, str]) -> meta.Object:
    return {names.get(key, key): value for key, value in obj.items()}


def _autoscaler_to_v2(scaler: meta.Object) -> meta.Object:
    annotations = dict(meta.annotations_of(scaler))
    spec = dict(scaler.get("spec") or {})
    status = dict(scaler.get("status") or {})

    metrics = (
        _typecheck_v2_field(
            "spec", "metrics", _convert_items(_metric_to_v2, _pop_json(annotations, AUTOSCALER_METRICS))
        )
        or []
    )
    utilization = spec.pop("targetCPUUtilizationPercentage", None)
    if utilization is not None:
        target = {"type": "Utilization", "averageUtilization": utilization}
        metrics.append({"type": "Resource", "resource": {"name": "cpu", "target": target}})
    if metrics:
        spec["metrics"] = metrics
    behavior = _typecheck_v2_field("spec", "behavior", _pop_json(annotations, _BEHAVIOR))
    if behavior:
        spec["behavior"] = behavior

    current_metrics = _convert_items(_current_metric_to_v2, _pop_json(annotations, _CURRENT_METRICS))
    current_metrics = _typecheck_v2_field("status", "currentMetrics", current_metrics) or []
    utilization = status.pop("currentCPUUtilizationPercentage", None)
    if utilization is not None and not current_metrics:  # The annotation is more complete.
        resource = {"name": "cpu", "current": {"averageUtilization": utilization}}
        current_metrics = [{"type": "Resource", "resource": resource}]
    if current_metrics:
        status["currentMetrics"] = current_metrics
    conditions = _typecheck_v2_field("status", "conditions", _pop_json(annotations, _CONDITIONS))
    if conditions:
        status["conditions"] = conditions
    if status.get("currentReplicas") == 0:
        del status["currentReplicas"]
    return _with_annotations_spec_status(scaler, annotations, spec, status)


def _autoscaler_to_v1(scaler: meta.Object) -> meta.Object:
    annotations = dict(meta.annotations_of(scaler))
    spec = dict(scaler.get("spec") or {})
    status = dict(scaler.get("status") or {})

    metrics = list(spec.pop("metrics", None) or ())
    other_metrics: list[meta.Object] = []
    for metric in metrics:
        utilization = _cpu_utilization(metric, "target")
        if utilization is None:
            other_metrics.append(_metric_to_v1(metric))
        else:
            spec.setdefault("targetCPUUtilizationPercentage", utilization)
    _set_json_annotation(annotations, AUTOSCALER_METRICS, other_metrics)
    behavior = spec.pop("behavior", None)
    if behavior:
        _set_json_annotation(
            annotations,
            _BEHAVIOR,
            internal_types.to_internal_type("autoscaling.HorizontalPodAutoscalerBehavior", behavior),
        )

    current_metrics = list(status.pop("currentMetrics", None) or ())
    for metric in current_metrics:
        utilization = _cpu_utilization(metric, "current")
        if utilization is not None:
            status["currentCPUUtilizationPercentage"] = utilization
    _set_json_annotation(
        annotations, _CURRENT_METRICS, [_current_metric_to_v1(metric) for metric in current_metrics]
    )
    if "desiredReplicas" in status:
        # The older version always shows both counts.
        status.setdefault("currentReplicas", 0)
    _set_json_annotation(annotations, _CONDITIONS, status.pop("conditions", None))
    return _with_annotations_spec_status(scaler, annotations, spec, status)


def _with_annotations_spec_status(
    scaler: meta.Object, annotations: dict[str, str], spec: meta.Object, status: meta.Object
) -> meta.Object:
    result = meta.with_metadata(scaler, annotations=annotations or None)
    if "spec" in scaler or spec:
        result["spec"] = spec
    if "status" in scaler or status:
        result["status"] = status
    return result


def _cpu_utilization(metric: meta.Object, part: str) -> int | None:
    """Returns a metric's CPU utilization, the only metric with a field in v1."""
    resource = metric.get("resource") or {}
    if metric.get("type") != "Resource" or resource.get("name") != "cpu":
        return None
    utilization: int | None = (resource.get(part) or {}).get("averageUtilization")
    return utilization


def _pop_json(annotations: dict[str, str], key: str) -> Any:
    """The JSON value of an annotation, which is removed; None for an unreadable one."""
    text = annotations.pop(key, "")
    try:
        return _with_json_names(jsontext.decode_leniently(text.encode(errors="replace"))) if text else None
    except ValueError, RecursionError:
        return None


def _with_json_names(value: Any) -> Any:
    """Corrects the case of field names, which upstream ignores here. It writes some with Go's names."""
    if isinstance(value, dict):
        fields = {
            _JSON_NAMES.get(key.casefold(), key): item for key, item in value.items() if item is not None
        }
        return {
            name: item if name == "matchLabels" else _with_json_names(item) for name, item in fields.items()
        }
    return [_with_json_names(item) for item in value] if isinstance(value, list) else value


def _convert_items(convert: Callable[[Any], Any], items: Any) -> list[Any]:
    return [convert(item) for item in items] if isinstance(items, list) else []


def _typecheck_v2_field(part: str, field: str, value: Any) -> Any:
    """Type-checks an untrusted annotation value as a v2 field. Returns None if it is invalid."""
    if not value:
        return None
    try:
        return codec.check({part: {field: value}}, _HPA_KIND).obj[part].get(field)
    except errors.StatusError:
        return None


def _set_json_annotation(annotations: dict[str, str], key: str, value: Any) -> None:
    if value:
        annotations[key] = json.dumps(value, separators=(",", ":"))


# For each kind of metric: version 1's name for the field, and where version 2 keeps it.
_TARGET_FIELD_PATHS: Final[dict[str, dict[str, tuple[str, ...]]]] = {
    "object": {
        "target": ("describedObject",),
        "metricName": ("metric", "name"),
        "selector": ("metric", "selector"),
        "targetValue": ("target", "value"),
        "averageValue": ("target", "averageValue"),
    },
    "pods": {
        "metricName": ("metric", "name"),
        "selector": ("metric", "selector"),
        "targetAverageValue": ("target", "averageValue"),
    },
    "resource": {
        "name": ("name",),
        "targetAverageUtilization": ("target", "averageUtilization"),
        "targetAverageValue": ("target", "averageValue"),
    },
    "containerResource": {
        "name": ("name",),
        "container": ("container",),
        "targetAverageUtilization": ("target", "averageUtilization"),
        "targetAverageValue": ("target", "averageValue"),
    },
    "external": {
        "metricName": ("metric", "name"),
        "metricSelector": ("metric", "selector"),
        "targetValue": ("target", "value"),
        "targetAverageValue": ("target", "averageValue"),
    },
}
_CURRENT_FIELD_PATHS: Final[dict[str, dict[str, tuple[str, ...]]]] = {
    source: {
        (name.replace("target", "current") if len(path) > 1 else name): tuple(
            "current" if step == "target" else step for step in path
        )
        for name, path in names.items()
    }
    for source, names in _TARGET_FIELD_PATHS.items()
}


#: The names of all fields inside the annotations.
_ANNOTATION_FIELDS: Final = (
    *_TARGET_FIELD_PATHS,
    *(
        name
        for table in (_TARGET_FIELD_PATHS, _CURRENT_FIELD_PATHS)
        for names in table.values()
        for name in names
    ),
    *("type", "kind", "apiVersion", "matchLabels", "matchExpressions", "key", "operator", "values"),
    *("status", "reason", "message", "lastTransitionTime", "observedGeneration"),
    *("scaleUp", "scaleDown", "stabilizationWindowSeconds", "selectPolicy", "tolerance"),
    *("policies", "value", "periodSeconds"),
)
_JSON_NAMES: Final = {name.casefold(): name for name in _ANNOTATION_FIELDS}


def _metric_to_v2(metric: Any) -> Any:
    result = _nest_metric(metric, _TARGET_FIELD_PATHS)
    if not isinstance(result, dict):
        return result
    for source in _TARGET_FIELD_PATHS:
        target = result[source].get("target") if isinstance(result.get(source), dict) else None
        if target is not None:
            # Go's version 1 type always has an object metric's targetValue, so zero stands for none.
            if source == "object" and "averageValue" in target and _is_zero(target.get("value")):
                del target["value"]
            target["type"] = next(
                name
                for field, name in (
                    ("averageUtilization", "Utilization"),
                    ("averageValue", "AverageValue"),
                    ("value", "Value"),
                    ("", ""),
                )
                if field in target or not field
            )
    return result


def _is_zero(amount: object) -> bool:
    try:
        return isinstance(amount, str | int | float) and not quantity.parse(amount)
    except ValueError:
        return False


def _current_metric_to_v2(metric: Any) -> Any:
    return _nest_metric(metric, _CURRENT_FIELD_PATHS)


def _metric_to_v1(metric: meta.Object) -> meta.Object:
    return _flatten_metric(metric, _TARGET_FIELD_PATHS)


def _current_metric_to_v1(metric: meta.Object) -> meta.Object:
    result = _flatten_metric(metric, _CURRENT_FIELD_PATHS)
    for source in ("resource", "containerResource"):
        if source in result:  # version 1 always has an amount
            result[source].setdefault("currentAverageValue", "0")
    return result


def _nest_metric(metric: Any, table: Mapping[str, Mapping[str, tuple[str, ...]]]) -> Any:
    """Converts a v1 metric to v2, leaving an invalid one unchanged."""
    if not isinstance(metric, dict):
        return metric
    result = {key: value for key, value in metric.items() if key not in table}
    for source, names in table.items():
        flat_metric = metric.get(source)
        if flat_metric is None:
            continue
        if not isinstance(flat_metric, dict):
            result[source] = flat_metric
            continue
        nested_metric: meta.Object = {}
        for name, path in names.items():
            if flat_metric.get(name) is not None:
                parent = nested_metric
                for step in path[:-1]:
                    parent = parent.setdefault(step, {})
                parent[path[-1]] = flat_metric[name]
        result[source] = nested_metric
    return result


def _flatten_metric(metric: meta.Object, table: Mapping[str, Mapping[str, tuple[str, ...]]]) -> meta.Object:
    result = {key: value for key, value in metric.items() if key not in table}
    for source, names in table.items():
        nested_metric = metric.get(source)
        if nested_metric is None:
            continue
        flat_metric: meta.Object = {}
        for name, path in names.items():
            value: Any = nested_metric
            for step in path:
                value = (value or {}).get(step)
            if value is not None:
                flat_metric[name] = value
        result[source] = flat_metric
    return result


_CONVERTERS: Final[Mapping[tuple[str, str, str], Callable[[meta.Object], meta.Object]]] = {
    ("events.k8s.io/v1", "v1", "Event"): _event_to_core,
    ("v1", "events.k8s.io/v1", "Event"): _event_from_core,
    ("autoscaling/v1", "autoscaling/v2", "HorizontalPodAutoscaler"): _autoscaler_to_v2,
    ("autoscaling/v2", "autoscaling/v1", "HorizontalPodAutoscaler"): _autoscaler_to_v1,
}
_STORED_DEFAULTS: Final[Mapping[tuple[str, str], Callable[[meta.Object], meta.Object]]] = {
    ("autoscaling/v2", "HorizontalPodAutoscaler"): _apply_hpa_defaults,
}
