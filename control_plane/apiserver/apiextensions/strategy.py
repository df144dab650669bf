"""The create and update strategy for one version of a custom resource.

Source: kubernetes/apiextensions-apiserver pkg/registry/customresource (strategy.go, validator.go).
"""

from collections.abc import Mapping
from functools import partial
from typing import Any

from control_plane.api import errors, meta, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.api.structured.values import format_go_value, go_type_name
from control_plane.apiserver.apiextensions.compiled import CompiledSchema
from control_plane.apiserver.apiextensions.crd_info import CrdInfo, ScalePaths, Version
from control_plane.apiserver.apiextensions.value_validation import json_quote
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Attributes

_STANDARD_FINALIZERS = ("orphan", "foregroundDeletion", "kubernetes")
_MAX_REPLICAS = 2**31 - 1
_TOO_DEEP_MESSAGE = "the object is nested too deeply to be validated"


def build_strategy(version: Version, compiled: CompiledSchema) -> Strategy:
    scale = version.scale

    def validate(obj: Object) -> list[FieldError]:
        try:
            field_errors = compiled.validate(obj)
            if scale is not None:
                field_errors += check_scale(obj, scale)
            compiled.validate_extensions(obj, None, field_errors)
        except RecursionError as error:
            raise errors.bad_request(_TOO_DEEP_MESSAGE) from error
        return field_errors

    def validate_update(new: Object, old: Object, *, is_status: bool = False) -> list[FieldError]:
        try:
            field_errors = (compiled.validate_status_update if is_status else compiled.validate_update)(
                new, old
            )
            if scale is not None:
                field_errors += check_scale({"status": new.get("status", {})} if is_status else new, scale)
            compiled.validate_extensions(new, old, field_errors, is_status=is_status)
        except RecursionError as error:
            raise errors.bad_request(_TOO_DEEP_MESSAGE) from error
        return field_errors

    return Strategy(
        default=compiled.apply_defaults,
        prepare_create=(_drop_status,) if version.status else (),
        keeps_status_on_create=True,
        validate=validate,
        validate_update=validate_update,
        validate_status=partial(validate_update, is_status=True),
        warnings=_finalizer_warnings,
        generation=True,
        generation_of=_without_metadata,
        has_untyped_fields=True,
        unconditional_update=False,
        field_names=frozenset(version.selectable),
        field_error="field label not supported: {}",
    )


def _drop_status(context: RequestContext, obj: Object) -> None:
    obj.pop("status", None)


def _finalizer_warnings(new: Object, old: Object | None) -> list[str]:
    """Warns about new finalizer names that are invalid or could collide with others."""
    old_finalizers = () if old is None else old["metadata"].get("finalizers") or ()
    warnings: list[str] = []
    for name in sorted(set(new["metadata"].get("finalizers") or ()) - set(old_finalizers)):
        prefix = f"metadata.finalizers: {json_quote(name)}"
        warnings += [f"{prefix}: {problem}" for problem in validation_names.is_qualified_name(name)]
        if "/" not in name and name not in _STANDARD_FINALIZERS:
            suggestion = "finalizer name including a path (/)" if "." in name else "finalizer name"
            warnings.append(
                f"{prefix}: prefer a domain-qualified {suggestion} to avoid accidental conflicts with other "
                "finalizer writers"
            )
    return warnings


def _without_metadata(obj: Object) -> Object:
    return {key: value for key, value in obj.items() if key != "metadata"}


def value_at_path(obj: Object, path: str) -> tuple[Any, str]:
    """Returns the value at a dotted path, or None, and an error message for a type mismatch."""
    value: Any = obj
    parts = path.split(".")
    for index, part in enumerate(parts):
        if not isinstance(value, dict):
            field_path = ".".join(["", *parts[:index]])
            return None, f"{field_path} {_accessor_error_message(value, 'map[string]interface{}')}"
        if part not in value:
            return None, ""
        value = value[part]
    return value, ""


def _accessor_error_message(value: Any, expected_type: str) -> str:
    return (
        f"accessor error: {format_go_value(value)} is of the "
        f"type {go_type_name(value)}, expected {expected_type}"
    )


def check_scale(obj: Object, paths: ScalePaths) -> list[FieldError]:
    field_errors: list[FieldError] = []
    for path in (paths.replicas, paths.status_replicas):
        value, problem = value_at_path(obj, path)
        field_path = f".{path}"
        if problem:
            field_errors.append(errors.field_invalid(field_path, 0, problem))
        elif value is None:
            continue
        elif not isinstance(value, int) or isinstance(value, bool):
            field_errors.append(
                errors.field_invalid(field_path, 0, f"{field_path} {_accessor_error_message(value, 'int64')}")
            )
        elif value < 0:
            field_errors.append(errors.field_invalid(field_path, value, "should be a non-negative integer"))
        elif value > _MAX_REPLICAS:
            text = f"should be less than or equal to {_MAX_REPLICAS}"
            field_errors.append(errors.field_invalid(field_path, value, text))
    if paths.selector:
        value, problem = value_at_path(obj, paths.selector)
        if not problem and value is not None and not isinstance(value, str):
            problem = f".{paths.selector} {_accessor_error_message(value, 'string')}"
        if problem:
            field_errors.append(errors.field_invalid(f".{paths.selector}", "", problem))
    return field_errors


def build_attributes_getter(crd: CrdInfo) -> Attributes:
    """Returns a function that extracts the labels and the selectable fields of all versions."""
    paths = tuple(dict.fromkeys(path for version in crd.versions for path in version.selectable))
    no_fields: Mapping[str, str] = {}

    def get_attributes(obj: Object) -> tuple[Mapping[str, str], Mapping[str, str]]:
        labels = meta.labels_of(obj)
        if not isinstance(labels, dict) or not all(isinstance(value, str) for value in labels.values()):
            labels = {}
        return labels, {path: _selectable_field_value(obj, path) for path in paths} if paths else no_fields

    return get_attributes


def _selectable_field_value(obj: Object, path: str) -> str:
    value, _ = value_at_path(obj, path)
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value) if isinstance(value, (str, int)) else ""
