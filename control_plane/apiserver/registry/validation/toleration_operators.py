"""Rejects the toleration operators Gt and Lt, whose feature gate is off.

Earlier releases accepted them. An object that has them keeps them, and its pods can still be created. The
same holds for a malformed tolerations annotation, which has no effect.

Source: kubernetes/pkg/api/pod/util.go (TaintTolerationComparisonOperators).
"""

import msgspec

from control_plane.api import errors, meta, toleration_annotations
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.strategy import Strategy

_TEMPLATE = ("spec", "template", "spec")
#: The path to the tolerations' parent, by group and resource.
_TOLERATION_PARENT_PATHS = {
    ("", "pods"): ("spec",),
    ("", "podtemplates"): ("template", "spec"),
    ("", "replicationcontrollers"): _TEMPLATE,
    ("apps", "daemonsets"): _TEMPLATE,
    ("apps", "deployments"): _TEMPLATE,
    ("apps", "replicasets"): _TEMPLATE,
    ("apps", "statefulsets"): _TEMPLATE,
    ("batch", "jobs"): _TEMPLATE,
    ("batch", "cronjobs"): ("spec", "jobTemplate", *_TEMPLATE),
    ("node.k8s.io", "runtimeclasses"): ("scheduling",),
}
_WORKLOAD_APIS = ("v1", "apps/v1", "batch/v1")
#: Upstream's error lists the disabled operators too.
_LISTED_OPERATORS = ("Equal", "Exists", "Lt", "Gt")


def with_operator_validation(key: tuple[str, str], strategy: Strategy) -> Strategy:
    """Returns the strategy with the check added, if its kind has tolerations."""
    parent = _TOLERATION_PARENT_PATHS.get(key)
    if parent is None:
        return strategy

    def validate(obj: Object) -> list[FieldError]:
        field_errors = strategy.validate(obj)
        operator_errors = _validate_toleration_operators(obj, parent)
        if field_errors and _has_builtin_controller(obj):
            field_errors = [error for error in field_errors if not _is_about_annotation(error)]
        return field_errors + ([] if operator_errors and _can_inherit_tolerations(obj) else operator_errors)

    def validate_update(new: Object, old: Object) -> list[FieldError]:
        field_errors = _validate_toleration_operators(new, parent)
        return strategy.validate_update(new, old) + (
            [] if field_errors and _validate_toleration_operators(old, parent) else field_errors
        )

    return msgspec.structs.replace(strategy, validate=validate, validate_update=validate_update)


def _validate_toleration_operators(obj: Object, parent: tuple[str, ...]) -> list[FieldError]:
    for field in parent:
        obj = obj.get(field) or {}
    return [
        errors.field_not_supported(
            f"{'.'.join(parent)}.tolerations[{index}].operator", item["operator"], _LISTED_OPERATORS
        )
        for index, item in enumerate(obj.get("tolerations") or ())
        if item.get("operator") in ("Gt", "Lt")
    ]


def _can_inherit_tolerations(obj: Object) -> bool:
    """Whether a new object's tolerations may come from a stored workload or RuntimeClass."""
    return bool((obj.get("spec") or {}).get("runtimeClassName")) or _has_builtin_controller(obj)


def _is_about_annotation(error: FieldError) -> bool:
    return toleration_annotations.POD_ANNOTATION in f"{error.field} {error.message}"


def _has_builtin_controller(obj: Object) -> bool:
    return any(
        owner.get("controller") and owner.get("apiVersion") in _WORKLOAD_APIS
        for owner in meta.owner_references(obj)
    )
