"""Validation of resource quotas.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateResourceQuota).
"""

from typing import Final

from control_plane.api import errors, internal_types
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, limit_ranges, resource_names
from control_plane.apiserver.registry.validation.common import FieldErrors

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
_CONFLICTING_SCOPES: Final = (("BestEffort", "NotBestEffort"), ("Terminating", "NotTerminating"))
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


def _is_resource_valid_for_scope(scope: str, name: str) -> bool:
    """Whether a scope supports the resource. Non-standard resources are allowed in any scope."""
    if not resource_names.is_standard_quota_resource(name) or scope not in _SCOPES:
        return True
    if scope == "BestEffort":
        return name == "pods"
    if scope == "VolumeAttributesClass":
        return name in ("persistentvolumeclaims", "requests.storage")
    return name == "pods" or name in _COMPUTE


def _validate_quantities(amounts: dict[str, str], path: str, field_errors: FieldErrors) -> None:
    for name, text in amounts.items():
        field_path = f"{path}[{name}]"
        for message in resource_names.quota_name_errors(name):
            field_errors.append(errors.field_invalid(field_path, name, message))
        resource_names.validate_resource_quantity(name, text, field_path, field_errors)


def _validate_scopes(spec: Object, field_errors: FieldErrors) -> None:
    scopes, path = spec.get("scopes") or [], "spec.scopes"
    for scope in scopes:
        if scope not in _SCOPES:
            field_errors.append(errors.field_invalid(path, scopes, "unsupported scope"))
        for name in sorted(spec.get("hard") or ()):
            if not _is_resource_valid_for_scope(scope, name):
                field_errors.append(errors.field_invalid(path, scopes, _UNSUPPORTED_SCOPE))
    _validate_no_conflicting_scopes(set(scopes), scopes, field_errors)


def _validate_no_conflicting_scopes(
    scopes: set[str], bad_value: list[str] | None, field_errors: FieldErrors
) -> None:
    for pair in _CONFLICTING_SCOPES:
        if scopes.issuperset(pair):
            field_errors.append(errors.field_invalid("spec.scopes", bad_value, "conflicting scopes"))


def _validate_scope_selector(spec: Object, field_errors: FieldErrors) -> None:
    selector = spec.get("scopeSelector")
    if selector is None:
        return
    expressions_path = "spec.scopeSelector.matchExpressions"
    requirements = selector.get("matchExpressions") or []
    for item in requirements:
        scope, operator, values = (item.get(name) or "" for name in ("scopeName", "operator", "values"))
        if scope not in _SCOPES:
            field_errors.append(
                errors.field_invalid(f"{expressions_path}.scopeName", scope, "unsupported scope")
            )
        for name in sorted(spec.get("hard") or ()):
            if not _is_resource_valid_for_scope(scope, name):
                field_errors.append(
                    internal_types.field_invalid(
                        expressions_path, "core.ScopeSelector", selector, _UNSUPPORTED_SCOPE
                    )
                )
        if scope in _EXISTS_ONLY and operator != "Exists":
            field_errors.append(errors.field_invalid(f"{expressions_path}.operator", operator, _EXISTS_TEXT))
        _validate_scope_operator(operator, list(values), expressions_path, field_errors)
    _validate_no_conflicting_scopes(
        {item.get("scopeName") or "" for item in requirements}, spec.get("scopes"), field_errors
    )


def _validate_scope_operator(operator: str, values: list[str], path: str, field_errors: FieldErrors) -> None:
    if operator in ("In", "NotIn"):
        if not values:
            text = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector"
            field_errors.append(errors.field_required(f"{path}.values", text))
    elif operator not in ("Exists", "DoesNotExist"):
        field_errors.append(
            errors.field_invalid(f"{path}.operator", operator, "not a valid selector operator")
        )
    elif values:
        text = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector"
        field_errors.append(errors.field_invalid(f"{path}.values", values, text))


def validate_resource_quota(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    _validate_quantities(spec.get("hard") or {}, "spec.hard", field_errors)
    _validate_scopes(spec, field_errors)
    _validate_scope_selector(spec, field_errors)
    for field in ("hard", "used"):
        _validate_quantities(status.get(field) or {}, f"status.{field}", field_errors)
    return field_errors


def validate_resource_quota_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = common.newly_introduced_errors(validate_resource_quota, new, old)
    scopes = (new.get("spec") or {}).get("scopes") or []
    if set(scopes) != set((old.get("spec") or {}).get("scopes") or ()):
        field_errors.append(errors.field_invalid("spec.scopes", scopes or None, common.IMMUTABLE))
    return field_errors


def validate_resource_quota_status_update(new: Object, old: Object) -> list[FieldError]:
    def validate_status_quantities(obj: Object) -> list[FieldError]:
        field_errors: FieldErrors = []
        for field in ("hard", "used"):
            _validate_quantities((obj.get("status") or {}).get(field) or {}, f"status.{field}", field_errors)
        return field_errors

    return common.newly_introduced_errors(validate_status_quantities, new, old)


validate_limit_range = limit_ranges.validate_limit_range
