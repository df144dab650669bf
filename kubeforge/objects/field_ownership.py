"""Reads and rewrites `metadata.managedFields`. No I/O.

Source: kubernetes.io/docs/reference/using-api/server-side-apply, and client-go's util/csaupgrade.
"""

import json
from collections.abc import Iterable
from typing import Any

from control_plane.api.meta import Object
from kubeforge.api_session import FIELD_MANAGER

type Fields = dict[str, Any]
"""A FieldsV1 tree. `f:` names a field, `k:` and `v:` name a list item, and `.` is the parent itself."""


def applied_fields(obj: Object, manager: str) -> Fields:
    """Return the fields that `manager` set with server-side apply."""
    return _union(entry for entry in _entries(obj) if _is_entry(entry, manager, "Apply"))


def patched_fields(obj: Object) -> Fields:
    """Return the fields that KubeForge set with create or a patch, as releases up to 0.4 always did."""
    return _union(entry for entry in _entries(obj) if _is_entry(entry, FIELD_MANAGER, "Update"))


def entries_after_takeover(obj: Object, manager: str) -> list[Object]:
    """Return managedFields in which `manager` has applied the patched fields, so that it can remove them."""
    ours = [
        entry
        for entry in _entries(obj)
        if _is_entry(entry, manager, "Apply") or _is_entry(entry, FIELD_MANAGER, "Update")
    ]
    merged_entry = {**ours[0], "manager": manager, "operation": "Apply", "fieldsV1": _union(ours)}
    return [merged_entry, *(entry for entry in _entries(obj) if entry not in ours)]


def without_patched_fields(obj: Object) -> Object:
    """Return a copy without the patched fields that no other manager owns."""
    others = _union(entry for entry in _entries(obj) if not _is_entry(entry, FIELD_MANAGER, "Update"))
    obj_copy: Object = json.loads(json.dumps(obj))
    _remove(obj_copy, patched_fields(obj), others)
    return obj_copy


def are_all_desired(fields: Fields, desired: Any, actual: Any) -> bool:
    """Return whether every one of `fields` is still desired, with the value that it has."""
    steps = fields.keys() - {"."}
    if not steps:
        return bool(desired == actual)
    for step in steps:
        desired_key, actual_key = _find(desired, step), _find(actual, step)
        if desired_key is None or actual_key is None:
            return False
        if not are_all_desired(fields[step], desired[desired_key], actual[actual_key]):
            return False
    return True


def _entries(obj: Object) -> list[Object]:
    return obj["metadata"].get("managedFields") or []


def _is_entry(entry: Object, manager: str, operation: str) -> bool:
    return (entry.get("manager"), entry.get("operation")) == (manager, operation) and not entry.get(
        "subresource"
    )


def _union(entries: Iterable[Object]) -> Fields:
    fields: Fields = {}
    for entry in entries:
        _merge(fields, entry.get("fieldsV1") or {})
    return fields


def _merge(target: Fields, source: Fields) -> None:
    for step, children in source.items():
        _merge(target.setdefault(step, {}), children)


def _remove(value: Any, fields: Fields, kept_fields: Fields) -> None:
    for step, children in fields.items():
        key = _find(value, step)
        if key is None:
            continue
        _remove(value[key], children, kept_fields.get(step, {}))
        if step not in kept_fields and (not children or "." in children or not value[key]):
            del value[key]


def _find(value: Any, step: str) -> Any:
    """Return the key or index that a step names in `value`, or None."""
    prefix, _, text = step.partition(":")
    if prefix == "f":
        return text if isinstance(value, dict) and text in value else None
    if prefix not in ("k", "v") or not isinstance(value, list):
        return None
    wanted = json.loads(text)
    for index, item in enumerate(value):
        if item == wanted or (prefix == "k" and isinstance(item, dict) and wanted.items() <= item.items()):
            return index
    return None
