"""Validation of limit ranges.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateLimitRange).
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, quantity, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import resource_names
from control_plane.apiserver.registry.validation.common import Found

_TYPES: Final = ("Container", "Pod", "PersistentVolumeClaim")
#: The lower and upper field, the field to blame, the value to show and the message.
_ORDER: Final = (
    ("min", "max", "min", "min", "min value {} is greater than max value {}"),
    (
        "min",
        "defaultRequest",
        "defaultRequest",
        "defaultRequest",
        "min value {} is greater than default request value {}",
    ),
    (
        "defaultRequest",
        "max",
        "defaultRequest",
        "defaultRequest",
        "default request value {} is greater than max value {}",
    ),
    (
        "defaultRequest",
        "default",
        "defaultRequest",
        "defaultRequest",
        "default request value {} is greater than default limit value {}",
    ),
    ("min", "default", "default", "min", "min value {} is greater than default value {}"),
    ("default", "max", "default", "max", "default value {} is greater than max value {}"),
)
#: Above this value, upstream compares whole units.
_MAX_MILLI: Final = (2**63 - 1) // 1000


def limit_range(obj: Object) -> list[FieldError]:
    found: Found = []
    seen: set[str] = set()
    for index, item in enumerate((obj.get("spec") or {}).get("limits") or ()):
        path, kind = f"spec.limits[{index}]", item.get("type") or ""
        _type(kind, f"{path}.type", found)
        if kind in seen:
            found.append(errors.field_duplicate(f"{path}.type", kind))
        seen.add(kind)
        _item(item, kind, path, found)
    return found


def _type(kind: str, path: str, found: Found) -> None:
    problems = validation_names.is_qualified_name(kind)
    if not problems and "/" not in kind and kind not in _TYPES:
        problems = ["must be a standard limit type or fully qualified"]
    for message in problems:
        found.append(errors.field_invalid(path, kind, message))


def _item(item: Object, kind: str, path: str, found: Found) -> None:
    problems = resource_names.container_problems if kind in ("Pod", "Container") else resource_names.problems
    amounts: dict[str, dict[str, str]] = {}
    for field in ("max", "min", "default", "defaultRequest", "maxLimitRequestRatio"):
        given = item.get(field) or {}
        if field == "maxLimitRequestRatio" and kind == "PersistentVolumeClaim":
            _some_storage(amounts, path, found)
        if given and kind == "Pod" and field in ("default", "defaultRequest"):
            text = "may not be specified when `type` is 'Pod'"
            found.append(errors.field_forbidden(f"{path}.{field}", text))
            continue
        for name in given:
            for message in problems(name):
                found.append(errors.field_invalid(f"{path}.{field}[{name}]", name, message))
        amounts[field] = given
    for name in dict.fromkeys(name for given in amounts.values() for name in given):
        _resource(
            name, {field: given[name] for field, given in amounts.items() if name in given}, path, found
        )


def _some_storage(amounts: dict[str, dict[str, str]], path: str, found: Found) -> None:
    if "storage" not in amounts["min"] and "storage" not in amounts["max"]:
        text = "either minimum or maximum storage value is required, but neither was provided"
        found.append(errors.field_required(f"{path}.limits", text))


def _resource(name: str, amounts: dict[str, str], path: str, found: Found) -> None:
    """Checks that one resource's minimum, maximum, defaults and ratio are consistent."""
    for low, high, field, shown, text in _ORDER:
        if low in amounts and high in amounts and quantity.compare(amounts[low], amounts[high]) > 0:
            detail = text.format(amounts[low], amounts[high])
            found.append(errors.field_invalid(f"{path}.{field}[{name}]", amounts[shown], detail))
    if "maxLimitRequestRatio" in amounts:
        _ratio(amounts, f"{path}.maxLimitRequestRatio[{name}]", found)
    default, request = amounts.get("default"), amounts.get("defaultRequest")
    if default is None or request is None or resource_names.may_be_overcommitted(name):
        return
    if quantity.compare(default, request):
        detail = f"default value {default} must equal to defaultRequest value {request} in {name}"
        found.append(errors.field_invalid(f"{path}.defaultRequest[{name}]", request, detail))


def _ratio(amounts: dict[str, str], path: str, found: Found) -> None:
    ratio = amounts["maxLimitRequestRatio"]
    if quantity.parse(ratio) < 1:
        found.append(errors.field_invalid(path, ratio, f"ratio {ratio} is less than 1"))
    if "min" not in amounts or "max" not in amounts:
        return
    texts = (ratio, amounts["min"], amounts["max"])
    value, least, most = map(quantity.value, texts)
    if max(value, least, most) < _MAX_MILLI:
        value, least, most = map(quantity.milli_value, texts)
        limit, shown = most / least if least else float("inf"), value / 1000
    else:
        limit, shown = most / least if least else float("inf"), float(value)
    if shown > limit:
        detail = f"ratio {ratio} is greater than max/min = {limit:f}"
        found.append(errors.field_invalid(path, ratio, detail))
