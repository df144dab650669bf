"""Validation of resource quotas.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateResourceQuota).
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, internal_types
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, limit_ranges, resource_names
from control_plane.apiserver.registry.validation.common import Found

_COMPUTE: Final = frozenset(
    f"{prefix}{name}" for prefix in ("", "requests.", "limits.") for name in ("cpu", "memory")
)
_SCOPES: Final = (
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
)
_EXCLUSIVE: Final = (("BestEffort", "NotBestEffort"), ("Terminating", "NotTerminating"))
_EXISTS_ONLY: Final = (
    "BestEffort",
    "NotBestEffort",
    "Terminating",
    "NotTerminating",
    "CrossNamespacePodAffinity",
)
_EXISTS_TEXT: Final = (
    "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, "
    "ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or "
    "ResourceQuotaScopeCrossNamespacePodAffinity"
)
_UNSUPPORTED_SCOPE: Final = "unsupported scope applied to resource"


def _fits_scope(scope: str, name: str) -> bool:
    """Whether a scope supports the resource. Non-standard resources are allowed in any scope."""
    if not resource_names.is_standard_for_quota(name) or scope not in _SCOPES:
        return True
    if scope == "BestEffort":
        return name == "pods"
    if scope == "VolumeAttributesClass":
        return name in ("persistentvolumeclaims", "requests.storage")
    return name == "pods" or name in _COMPUTE


def _amounts(amounts: dict[str, str], path: str, found: Found) -> None:
    for name, text in amounts.items():
        where = f"{path}[{name}]"
        for message in resource_names.quota_problems(name):
            found.append(errors.field_invalid(where, name, message))
        resource_names.amount(name, text, where, found)


def _scopes(spec: Object, found: Found) -> None:
    scopes, path = spec.get("scopes") or [], "spec.scopes"
    for scope in scopes:
        if scope not in _SCOPES:
            found.append(errors.field_invalid(path, scopes, "unsupported scope"))
        for name in sorted(spec.get("hard") or ()):
            if not _fits_scope(scope, name):
                found.append(errors.field_invalid(path, scopes, _UNSUPPORTED_SCOPE))
    _conflicts(set(scopes), scopes, found)


def _conflicts(scopes: set[str], shown: list[str] | None, found: Found) -> None:
    for pair in _EXCLUSIVE:
        if scopes.issuperset(pair):
            found.append(errors.field_invalid("spec.scopes", shown, "conflicting scopes"))


def _selector(spec: Object, found: Found) -> None:
    selector = spec.get("scopeSelector")
    if selector is None:
        return
    base = "spec.scopeSelector.matchExpressions"
    requirements = selector.get("matchExpressions") or []
    for item in requirements:
        scope, operator, values = (item.get(name) or "" for name in ("scopeName", "operator", "values"))
        if scope not in _SCOPES:
            found.append(errors.field_invalid(f"{base}.scopeName", scope, "unsupported scope"))
        for name in sorted(spec.get("hard") or ()):
            if not _fits_scope(scope, name):
                found.append(internal_types.invalid(base, "core.ScopeSelector", selector, _UNSUPPORTED_SCOPE))
        if scope in _EXISTS_ONLY and operator != "Exists":
            found.append(errors.field_invalid(f"{base}.operator", operator, _EXISTS_TEXT))
        _operator(operator, list(values), base, found)
    _conflicts({item.get("scopeName") or "" for item in requirements}, spec.get("scopes"), found)


def _operator(operator: str, values: list[str], path: str, found: Found) -> None:
    if operator in ("In", "NotIn"):
        if not values:
            text = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector"
            found.append(errors.field_required(f"{path}.values", text))
    elif operator not in ("Exists", "DoesNotExist"):
        found.append(errors.field_invalid(f"{path}.operator", operator, "not a valid selector operator"))
    elif values:
        text = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector"
        found.append(errors.field_invalid(f"{path}.values", values, text))


def resource_quota(obj: Object) -> list[FieldError]:
    found: Found = []
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    _amounts(spec.get("hard") or {}, "spec.hard", found)
    _scopes(spec, found)
    _selector(spec, found)
    for field in ("hard", "used"):
        _amounts(status.get(field) or {}, f"status.{field}", found)
    return found


def resource_quota_update(new: Object, old: Object) -> list[FieldError]:
    found = common.only_new(resource_quota, new, old)
    scopes = (new.get("spec") or {}).get("scopes") or []
    if set(scopes) != set((old.get("spec") or {}).get("scopes") or ()):
        found.append(errors.field_invalid("spec.scopes", scopes or None, common.IMMUTABLE))
    return found


def resource_quota_status_update(new: Object, old: Object) -> list[FieldError]:
    def amounts(obj: Object) -> list[FieldError]:
        found: Found = []
        for field in ("hard", "used"):
            _amounts((obj.get("status") or {}).get(field) or {}, f"status.{field}", found)
        return found

    return common.only_new(amounts, new, old)


limit_range = limit_ranges.limit_range
