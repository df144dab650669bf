"""The create and update strategy for one version of a custom resource.

Source: kubernetes/apiextensions-apiserver pkg/registry/customresource (strategy.go, validator.go).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from control_plane.api import errors, meta, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.api.structured.values import go_plain, go_type
from control_plane.apiserver.apiextensions.compiled import Compiled
from control_plane.apiserver.apiextensions.crd_info import CrdInfo, ScalePaths, Version
from control_plane.apiserver.apiextensions.value_validation import quoted
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Attributes

_STANDARD_FINALIZERS = ("orphan", "foregroundDeletion")
_MAX_REPLICAS = 2**31 - 1
_TOO_DEEP = "the object is nested too deeply to be validated"


def build(version: Version, compiled: Compiled) -> Strategy:
    scale = version.scale

    def validate(obj: Object) -> list[FieldError]:
        try:
            found = compiled.validate(obj)
            if scale is not None:
                found += check_scale(obj, scale)
            compiled.validate_rest(obj, None, found)
        except RecursionError as error:
            raise errors.bad_request(_TOO_DEEP) from error
        return found

    def validate_update(new: Object, old: Object) -> list[FieldError]:
        try:
            found = compiled.validate_update(new, old)
            if scale is not None:
                found += check_scale(new, scale)
            compiled.validate_rest(new, old, found)
        except RecursionError as error:
            raise errors.bad_request(_TOO_DEEP) from error
        return found

    return Strategy(
        default=compiled.default,
        prepare_create=(_drop_status,) if version.status else (),
        keeps_status_on_create=True,
        validate=validate,
        validate_update=validate_update,
        validate_status=validate_update,
        warnings=_warnings,
        generation=True,
        generation_of=_without_metadata,
        unconditional_update=False,
        field_names=frozenset(version.selectable),
        field_error="field label not supported: {}",
    )


def _drop_status(context: RequestContext, obj: Object) -> None:
    obj.pop("status", None)


def _warnings(new: Object, old: Object | None) -> list[str]:
    """Warns about new finalizer names that are invalid or could collide with others."""
    before = () if old is None else old["metadata"].get("finalizers") or ()
    found: list[str] = []
    for name in sorted(set(new["metadata"].get("finalizers") or ()) - set(before)):
        where = f"metadata.finalizers: {quoted(name)}"
        found += [f"{where}: {problem}" for problem in validation_names.is_qualified_name(name)]
        if "/" not in name and name not in _STANDARD_FINALIZERS:
            better = "finalizer name including a path (/)" if "." in name else "finalizer name"
            found.append(
                f"{where}: prefer a domain-qualified {better} to avoid accidental conflicts with other "
                "finalizer writers"
            )
    return found


def _without_metadata(obj: Object) -> Object:
    return {key: value for key, value in obj.items() if key != "metadata"}


def at_path(obj: Object, path: str) -> tuple[Any, str]:
    """Returns the value at a dotted path, or None, and an error message for a type mismatch."""
    value: Any = obj
    parts = path.split(".")
    for index, part in enumerate(parts):
        if not isinstance(value, dict):
            where = ".".join(["", *parts[:index]])
            return None, f"{where} {_of_type(value, 'map[string]interface{}')}"
        if part not in value:
            return None, ""
        value = value[part]
    return value, ""


def _of_type(value: Any, expected: str) -> str:
    return f"accessor error: {go_plain(value)} is of the type {go_type(value)}, expected {expected}"


def check_scale(obj: Object, paths: ScalePaths) -> list[FieldError]:
    found: list[FieldError] = []
    for path in (paths.replicas, paths.status_replicas):
        value, problem = at_path(obj, path)
        where = f".{path}"
        if problem:
            found.append(errors.field_invalid(where, 0, problem))
        elif value is None:
            continue
        elif not isinstance(value, int) or isinstance(value, bool):
            found.append(errors.field_invalid(where, 0, f"{where} {_of_type(value, 'int64')}"))
        elif value < 0:
            found.append(errors.field_invalid(where, value, "should be a non-negative integer"))
        elif value > _MAX_REPLICAS:
            text = f"should be less than or equal to {_MAX_REPLICAS}"
            found.append(errors.field_invalid(where, value, text))
    if paths.selector:
        value, problem = at_path(obj, paths.selector)
        if not problem and value is not None and not isinstance(value, str):
            problem = f".{paths.selector} {_of_type(value, 'string')}"
        if problem:
            found.append(errors.field_invalid(f".{paths.selector}", "", problem))
    return found


def attributes(definition: CrdInfo) -> Attributes:
    """Returns a function that extracts the labels and the selectable fields of all versions."""
    paths = tuple(dict.fromkeys(path for version in definition.versions for path in version.selectable))
    none: Mapping[str, str] = {}

    def found(obj: Object) -> tuple[Mapping[str, str], Mapping[str, str]]:
        labels = meta.labels_of(obj)
        if not isinstance(labels, dict) or not all(isinstance(value, str) for value in labels.values()):
            labels = {}
        return labels, {path: _selectable(obj, path) for path in paths} if paths else none

    return found


def _selectable(obj: Object, path: str) -> str:
    value, _ = at_path(obj, path)
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value) if isinstance(value, (str, int)) else ""
