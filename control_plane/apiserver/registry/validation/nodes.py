"""Validation of Nodes and their status.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go.
"""

from __future__ import annotations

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
from control_plane.apiserver.registry.validation.common import Found


def node(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    _taints_and_amounts(obj, found)
    cidrs = spec.get("podCIDRs") or ([spec["podCIDR"]] if spec.get("podCIDR") else [])
    for index, text in enumerate(cidrs):
        common.cidr(text, f"spec.podCIDRs[{index}]", found)
    if len(cidrs) > 2 or (len(cidrs) == 2 and len({":" in text for text in cidrs}) < 2):
        text = "may specify no more than one CIDR for each IP family"
        found.append(errors.field_invalid("spec.podCIDRs", cidrs, text))
    return found


def _taints_and_amounts(obj: Object, found: Found) -> None:
    taints = (obj.get("spec") or {}).get("taints")
    if taints:
        # Upstream gives this path, below metadata.
        scheduling.validate_taints(taints, "metadata.taints", found)
    for field in ("capacity", "allocatable"):
        for name, text in ((obj.get("status") or {}).get(field) or {}).items():
            resource_names.amount(name, text, f"status.{field}.{name}", found)
    _declared_features((obj.get("status") or {}).get("declaredFeatures") or (), found)


_FEATURE = re.compile(r"[A-Z][A-Za-z0-9]*(/[A-Za-z][A-Za-z0-9]*)*")
_FEATURE_FORM = (
    "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., MyFeature "
    "or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes"
)


def _declared_features(names: Sequence[str], found: Found) -> None:
    """Requires the feature names to be valid, sorted and unique."""
    for index, name in enumerate(names):
        path, before = f"status.declaredFeatures[{index}]", names[index - 1] if index else ""
        if index and name == before:
            found.append(errors.field_duplicate(path, name))
        elif name < before:
            found.append(errors.field_invalid(path, name, "list must be sorted alphabetically"))
        shown = json.dumps(name, ensure_ascii=False)
        if len(name) > 253:
            text = f"invalid feature name {shown}: must be no more than 253 characters"
            found.append(errors.field_invalid(path, name, text))
        elif not _FEATURE.fullmatch(name):
            text = f"invalid feature name {shown}: {_FEATURE_FORM}"
            found.append(errors.field_invalid(path, name, text))


def _node_status_errors(obj: Object) -> list[FieldError]:
    found: Found = []
    _taints_and_amounts(obj, found)
    return found


def node_update(new: Object, old: Object) -> list[FieldError]:
    found = common.only_new(node, new, old)
    _node_addresses(new, found)
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    cidrs, old_cidrs = spec.get("podCIDRs") or [], old_spec.get("podCIDRs") or []
    # Upstream requires recreating a Node to make it dual-stack. Here a second CIDR can be appended.
    joined = len(cidrs) == 2 and cidrs[:1] == old_cidrs and (":" in cidrs[0]) != (":" in cidrs[1])
    if old_cidrs and cidrs != old_cidrs and not joined:
        text = 'node updates may not change podCIDR except from "" to valid'
        found.append(errors.field_forbidden("spec.podCIDRs", text))
    if old_spec.get("providerID") and spec.get("providerID") != old_spec["providerID"]:
        text = f"field cannot be {'modified' if spec.get('providerID') else 'cleared'} once set"
        found.append(errors.field_invalid("spec.providerID", None, text))
    if (spec.get("externalID") or "") != (old_spec.get("externalID") or ""):
        found.append(errors.field_forbidden("spec.externalID", "may not be updated"))
    return found


def _node_addresses(obj: Object, found: Found) -> None:
    seen: set[tuple[object, object]] = set()
    for index, address in enumerate((obj.get("status") or {}).get("addresses") or ()):
        key = (address.get("type"), address.get("address"))
        if key in seen:
            shown = internal_types.to_internal("core.NodeAddress", address)
            found.append(errors.field_duplicate(f"status.addresses[{index}]", shown))
        seen.add(key)


def node_status_update(new: Object, old: Object) -> list[FieldError]:
    found = common.only_new(_node_status_errors, new, old)
    _node_addresses(new, found)
    return found
