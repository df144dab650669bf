"""Validation of Nodes and their status.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go.
"""

import json
import re
from collections.abc import Sequence

from control_plane.api import errors, internal_types
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
    resource_names,
    scheduling,
)
from control_plane.apiserver.registry.validation.common import FieldErrors


def validate_node(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    _validate_taints_and_resources(obj, field_errors)
    cidrs = spec.get("podCIDRs") or ([spec["podCIDR"]] if spec.get("podCIDR") else [])
    for index, text in enumerate(cidrs):
        common.validate_cidr(text, f"spec.podCIDRs[{index}]", field_errors)
    if len(cidrs) > 2 or (len(cidrs) == 2 and len({":" in text for text in cidrs}) < 2):
        text = "may specify no more than one CIDR for each IP family"
        field_errors.append(errors.field_invalid("spec.podCIDRs", cidrs, text))
    return field_errors


def _validate_taints_and_resources(obj: Object, field_errors: FieldErrors) -> None:
    taints = (obj.get("spec") or {}).get("taints")
    if taints:
        # Upstream gives this path, below metadata.
        scheduling.validate_taints(taints, "metadata.taints", field_errors)
    for field in ("capacity", "allocatable"):
        for name, text in ((obj.get("status") or {}).get(field) or {}).items():
            resource_names.validate_resource_quantity(name, text, f"status.{field}.{name}", field_errors)
    _validate_declared_features((obj.get("status") or {}).get("declaredFeatures") or (), field_errors)


_FEATURE = re.compile(r"[A-Z][A-Za-z0-9]*(/[A-Za-z][A-Za-z0-9]*)*")
_FEATURE_FORM = (
    "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., MyFeature "
    "or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes"
)


def _validate_declared_features(names: Sequence[str], field_errors: FieldErrors) -> None:
    """Requires the feature names to be valid, sorted and unique."""
    for index, name in enumerate(names):
        path, previous_name = f"status.declaredFeatures[{index}]", names[index - 1] if index else ""
        if index and name == previous_name:
            field_errors.append(errors.field_duplicate(path, name))
        elif name < previous_name:
            field_errors.append(errors.field_invalid(path, name, "list must be sorted alphabetically"))
        quoted_name = json.dumps(name, ensure_ascii=False)
        if len(name) > 253:
            text = f"invalid feature name {quoted_name}: must be no more than 253 characters"
            field_errors.append(errors.field_invalid(path, name, text))
        elif not _FEATURE.fullmatch(name):
            text = f"invalid feature name {quoted_name}: {_FEATURE_FORM}"
            field_errors.append(errors.field_invalid(path, name, text))


def _validate_node_status(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    _validate_taints_and_resources(obj, field_errors)
    return field_errors


def with_reassigned_addresses(new: Object, old: Object) -> Object:
    """Returns the old Node without podCIDRs, so that it can get any valid ones. They cannot be removed."""
    if not (new.get("spec") or {}).get("podCIDRs"):
        return old
    spec = {key: value for key, value in (old.get("spec") or {}).items() if not key.startswith("podCIDR")}
    return {**old, "spec": spec}


def validate_node_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = common.newly_introduced_errors(validate_node, new, old)
    _validate_node_addresses(new, field_errors)
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    cidrs, old_cidrs = spec.get("podCIDRs") or [], old_spec.get("podCIDRs") or []
    # Upstream requires recreating a Node to make it dual-stack. Here a second CIDR can be appended.
    adds_family = len(cidrs) == 2 and cidrs[:1] == old_cidrs and (":" in cidrs[0]) != (":" in cidrs[1])
    if old_cidrs and cidrs != old_cidrs and not adds_family:
        text = 'node updates may not change podCIDR except from "" to valid'
        field_errors.append(errors.field_forbidden("spec.podCIDRs", text))
    if old_spec.get("providerID") and spec.get("providerID") != old_spec["providerID"]:
        text = f"field cannot be {'modified' if spec.get('providerID') else 'cleared'} once set"
        field_errors.append(errors.field_invalid("spec.providerID", None, text))
    if (spec.get("externalID") or "") != (old_spec.get("externalID") or ""):
        field_errors.append(errors.field_forbidden("spec.externalID", "may not be updated"))
    return field_errors


def _validate_node_addresses(obj: Object, field_errors: FieldErrors) -> None:
    seen: set[tuple[object, object]] = set()
    for index, address in enumerate((obj.get("status") or {}).get("addresses") or ()):
        key = (address.get("type"), address.get("address"))
        if key in seen:
            bad_value = internal_types.to_internal_type("core.NodeAddress", address)
            field_errors.append(errors.field_duplicate(f"status.addresses[{index}]", bad_value))
        seen.add(key)


def validate_node_status_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = common.newly_introduced_errors(_validate_node_status, new, old)
    _validate_node_addresses(new, field_errors)
    return field_errors
