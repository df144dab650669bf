"""Validation of ResourceSlices and DeviceTaintRules.

Source: kubernetes/kubernetes pkg/apis/resource/validation/validation.go.
"""

from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, request_policies, scheduling
from control_plane.apiserver.registry.validation.common import FieldErrors
from control_plane.apiserver.registry.validation.conditions import validate_conditions
from control_plane.apiserver.registry.validation.devices import (
    EFFECTS,
    MAX_TAINTS,
    Check,
    validate_attribute_name,
    validate_list_items,
    validate_pool_name,
    validate_unique_items,
)

_MAX_DEVICES: Final = 128
_MAX_ATTRIBUTES: Final = 32
_MAX_STRING: Final = 64
_MAX_COUNTER_SETS: Final = 8
_MAX_COUNTERS: Final = 32
_MAX_CONSUMED: Final = 2
_MAX_CONDITIONS: Final = 4
_MAX_RULE_CONDITIONS: Final = 8
_NODE_SELECTION_FIELDS: Final = ("nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection")
_ONE_OF_NODES: Final = (
    "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required"
)
_ONE_OF_DEVICE: Final = (
    "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when `perDeviceNodeSelection` is "
    "set to true in the ResourceSlice spec"
)


def validate_resource_slice(obj: Object) -> list[FieldError]:
    return _validate_slice(obj, None)


def _validate_slice(obj: Object, old: Object | None) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    common.validate_driver_name(spec.get("driver") or "", "spec.driver", field_errors)
    pool = spec.get("pool") or {}
    validate_pool_name(pool.get("name") or "", "spec.pool.name", field_errors)
    count, generation = pool.get("resourceSliceCount") or 0, pool.get("generation") or 0
    if count <= 0:
        path = "spec.pool.resourceSliceCount"
        field_errors.append(errors.field_invalid(path, count, "must be greater than zero"))
    if generation < 0:
        path = "spec.pool.generation"
        field_errors.append(errors.field_invalid(path, generation, "must be greater than or equal to zero"))
    if old is not None:
        _validate_immutable_fields(spec, old.get("spec") or {}, field_errors)
    _check_node_selection(spec, _NODE_SELECTION_FIELDS, _ONE_OF_NODES, "spec", field_errors)
    devices, counters = spec.get("devices"), spec.get("sharedCounters")
    if devices is not None and counters is not None:
        text = "only one of `sharedCounters` or `devices` is allowed"
        field_errors.append(errors.field_invalid("spec", "", text))
    per_device_selection = bool(spec.get("perDeviceNodeSelection"))

    def validate_slice_device(item: Object, path: str, field_errors: FieldErrors) -> None:
        _validate_device(item, per_device_selection, path, field_errors)

    validate_list_items(devices, _MAX_DEVICES, validate_slice_device, "spec.devices", field_errors)
    validate_unique_items((item.get("name") or "" for item in devices or ()), "spec.devices", field_errors)
    validate_list_items(
        counters, _MAX_COUNTER_SETS, _counter_set_validator("name"), "spec.sharedCounters", field_errors
    )
    validate_unique_items(
        (item.get("name") or "" for item in counters or ()), "spec.sharedCounters", field_errors
    )
    return field_errors


def _validate_immutable_fields(spec: Object, old: Object, field_errors: FieldErrors) -> None:
    names = [(item.get("pool") or {}).get("name") for item in (spec, old)]
    common.validate_immutable(names[0], names[1], "spec.pool.name", field_errors)
    for field in ("driver", "nodeName"):
        common.validate_immutable(spec.get(field), old.get(field), f"spec.{field}", field_errors)


def _check_node_selection(
    parent: Object, fields: tuple[str, ...], text: str, path: str, field_errors: FieldErrors
) -> None:
    """Requires exactly one of the node selection fields."""
    is_slice_level = "perDeviceNodeSelection" in fields
    name, selector = parent.get("nodeName"), parent.get("nodeSelector")
    if name:
        common.validate_dns_subdomain(name, f"{path}.nodeName", field_errors)
    elif name is not None:
        empty_message = (
            "must be either unset or set to a non-empty string" if is_slice_level else "must not be empty"
        )
        field_errors.append(errors.field_invalid(f"{path}.nodeName", name, empty_message))
    if selector is not None:
        scheduling.validate_node_selector(selector, f"{path}.nodeSelector", field_errors)
        terms = selector.get("nodeSelectorTerms")
        if is_slice_level and len(terms or ()) != 1:
            field_path = f"{path}.nodeSelector.nodeSelectorTerms"
            field_errors.append(
                errors.field_invalid(field_path, terms, "must have exactly one node selector term")
            )
    for field in fields[2:]:
        if parent.get(field) is False:
            message = "must be either unset or set to true"
            field_errors.append(errors.field_invalid(f"{path}.{field}", False, message))
    set_fields = [f"`{field}`" for field in fields if parent.get(field) not in (None, "", False)]
    if not set_fields:
        field_errors.append(errors.field_required(path, text))
    elif len(set_fields) > 1:
        multiple_text = f"{text}, but multiple fields are set" if is_slice_level else text
        field_errors.append(errors.field_invalid(path, "{" + ", ".join(set_fields) + "}", multiple_text))


def _counter_set_validator(name_field: str) -> Check:
    """Returns a check for a slice's shared counters or a device's consumption of them."""

    def validate_counter_set(item: Object, path: str, field_errors: FieldErrors) -> None:
        name, counters = item.get(name_field) or "", item.get("counters") or {}
        if name:
            common.validate_dns_label(name, f"{path}.{name_field}", field_errors)
        else:
            field_errors.append(errors.field_required(f"{path}.{name_field}"))
        if not counters:
            field_errors.append(errors.field_required(f"{path}.counters"))
        elif len(counters) > _MAX_COUNTERS:
            field_errors.append(errors.field_too_many(f"{path}.counters", len(counters), _MAX_COUNTERS))
        else:
            for key in counters:
                common.validate_dns_label(key, f"{path}.counters", field_errors)

    return validate_counter_set


def _validate_binding_conditions(device: Object, path: str, field_errors: FieldErrors) -> None:
    """Validates ``bindingConditions`` and ``bindingFailureConditions``."""
    names = ("bindingConditions", "bindingFailureConditions")
    binding, failure_conditions = (device.get(name) or [] for name in names)
    for name, conditions in zip(names, (binding, failure_conditions), strict=True):
        validate_list_items(
            conditions, _MAX_CONDITIONS, common.validate_qualified_name, f"{path}.{name}", field_errors
        )
    validate_unique_items(binding, f"{path}.{names[0]}", field_errors)
    validate_unique_items(failure_conditions, f"{path}.{names[1]}", field_errors)
    for index, condition in enumerate(failure_conditions):
        if condition in binding:
            text = "bindingFailureConditions must not overlap with bindingConditions"
            field_errors.append(errors.field_invalid(f"{path}.{names[1]}[{index}]", condition, text))
    if bool(binding) != bool(failure_conditions):
        missing_field, specified_field = names if failure_conditions else names[::-1]
        text = f"{missing_field} are required to use {specified_field}"
        field_errors.append(errors.field_invalid(f"{path}.{missing_field}", device.get(missing_field), text))


_VALUES: Final = ("int", "bool", "string", "version")
_CHOICES: Final = ", ".join(f"`{name}`" for name in (*_VALUES, "ints", "bools", "strings", "versions"))


def _validate_device(
    device: Object, per_device_selection: bool, path: str, field_errors: FieldErrors
) -> None:
    common.validate_dns_label(device.get("name") or "", f"{path}.name", field_errors)
    attributes, capacities = device.get("attributes") or {}, device.get("capacity") or {}
    if len(attributes) + len(capacities) > _MAX_ATTRIBUTES:
        text = f"the total number of attributes and capacities must not exceed {_MAX_ATTRIBUTES}"
        field_errors.append(errors.field_invalid(path, len(attributes) + len(capacities), text))
    for name, attribute in attributes.items():
        item_path = f"{path}.attributes[{name}]"
        validate_attribute_name(name, f"{path}.attributes", field_errors)
        _validate_attribute(attribute, item_path, field_errors)
    for name, capacity in capacities.items():
        item_path = f"{path}.capacity[{name}]"
        validate_attribute_name(name, f"{path}.capacity", field_errors)
        if capacity.get("value") is None:
            field_errors.append(errors.field_required(f"{item_path}.value"))
        else:
            common.validate_non_negative_quantity(capacity["value"], f"{item_path}.value", field_errors)
        is_shareable = device.get("allowMultipleAllocations") is True
        request_policies.validate(capacity, is_shareable, f"{item_path}.requestPolicy", field_errors)
    consumed_counters, field_path = device.get("consumesCounters"), f"{path}.consumesCounters"
    validate_list_items(
        consumed_counters, _MAX_CONSUMED, _counter_set_validator("counterSet"), field_path, field_errors
    )
    validate_unique_items(
        (item.get("counterSet") or "" for item in consumed_counters or ()), field_path, field_errors
    )
    validate_list_items(device.get("taints"), MAX_TAINTS, _validate_taint, f"{path}.taints", field_errors)
    if per_device_selection:
        _check_node_selection(device, _NODE_SELECTION_FIELDS[:3], _ONE_OF_DEVICE, path, field_errors)
    elif any(device.get(field) is not None for field in _NODE_SELECTION_FIELDS[:3]):
        text = (
            "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to "
            "true in the ResourceSlice spec"
        )
        field_errors.append(errors.field_invalid(path, None, text))
    _validate_binding_conditions(device, path, field_errors)


def _validate_attribute(attribute: Object, path: str, field_errors: FieldErrors) -> None:
    set_fields = [field for field in _VALUES if attribute.get(field) is not None]
    if not set_fields:
        field_errors.append(errors.field_invalid(path, "", f"must specify one of: {_CHOICES}"))
    elif len(set_fields) > 1:
        bad_value = "{" + ", ".join(set_fields) + "}"
        field_errors.append(errors.field_invalid(path, bad_value, f"must specify exactly one of: {_CHOICES}"))
    for field in ("string", "version"):
        text = attribute.get(field)
        if text is None:
            continue
        if len(text) > _MAX_STRING:
            field_errors.append(errors.field_too_long(f"{path}.{field}", _MAX_STRING))
        if field == "version" and not _is_semver(text):
            message = "must be a string compatible with semver.org spec 2.0.0"
            field_errors.append(errors.field_invalid(f"{path}.version", text, message))


def _is_semver(text: str) -> bool:
    core = text.partition("+")[0].partition("-")[0].split(".")
    return len(core) == 3 and all(
        segment.isascii() and segment.isdigit() and (segment == "0" or segment[0] != "0") for segment in core
    )


def _validate_taint(taint: Object, path: str, field_errors: FieldErrors) -> None:
    key, value, effect = taint.get("key") or "", taint.get("value") or "", taint.get("effect") or ""
    common.validate_qualified_name(key, f"{path}.key", field_errors)
    for message in validation_names.is_label_value(value) if value else ():
        field_errors.append(errors.field_invalid(f"{path}.value", value, message))
    if not effect:
        field_errors.append(errors.field_required(f"{path}.effect"))
    elif effect not in EFFECTS:
        field_errors.append(errors.field_not_supported(f"{path}.effect", effect, EFFECTS))


validate_resource_slice_update = _validate_slice


def validate_taint_rule(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    selector = spec.get("deviceSelector")
    if selector is not None:
        if selector.get("driver") is not None:
            common.validate_driver_name(selector["driver"], "spec.deviceSelector.driver", field_errors)
        if selector.get("pool") is not None:
            validate_pool_name(selector["pool"], "spec.deviceSelector.pool", field_errors)
        if selector.get("device") is not None:
            common.validate_dns_label(selector["device"], "spec.deviceSelector.device", field_errors)
    _validate_taint(spec.get("taint") or {}, "spec.taint", field_errors)
    return field_errors


def validate_taint_rule_status_update(new: Object, old: Object) -> FieldErrors:
    field_errors: FieldErrors = []
    items = (new.get("status") or {}).get("conditions") or ()
    validate_conditions(items, "status.conditions", field_errors)
    if len(items) > _MAX_RULE_CONDITIONS:
        field_errors.append(errors.field_too_many("status.conditions", len(items), _MAX_RULE_CONDITIONS))
    return field_errors
