"""Validates the type and object metadata of ``x-kubernetes-embedded-resource`` fields.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/objectmeta (coerce.go, validation.go).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from control_plane.api import errors, schema, typecheck, validation_names
from control_plane.api.errors import FieldError, StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas
from control_plane.apiserver.registry.strategy import any_path_segment
from control_plane.apiserver.registry.validation import objectmeta

#: (value, path, errors)
Check = Callable[[Any, str, list[FieldError]], None]
#: (value, path, unknown fields). Changes the value in place. Raises StatusError.
Coerce = Callable[[Any, str, list[str]], None]


def _is_embedded(found: Object) -> bool:
    return bool(found.get(schemas.EMBEDDED))


def _for_each(found: Object, visit: Callable[[Object, str], None]) -> Callable[[Any, str], None] | None:
    """Calls ``visit`` for every embedded object in a value."""
    if not schemas.has_outside_junctors(found, _is_embedded):
        return None
    fields = {
        name: inner
        for name, field in schemas.properties(found).items()
        if (inner := _for_each(field, visit)) is not None
    }
    values, members = schemas.additional(found), schemas.items(found)
    of_value = _for_each(values, visit) if values else None
    of_item = _for_each(members, visit) if members else None
    here = _is_embedded(found)

    def walk(value: Any, path: str) -> None:
        if isinstance(value, dict):
            if here:
                visit(value, path)
            for name, inner in value.items():
                if name in fields:
                    fields[name](inner, f"{path}.{name}" if path else name)
                elif of_value is not None:
                    of_value(inner, f"{path}[{name}]")
        elif isinstance(value, list) and of_item is not None:
            for index, inner in enumerate(value):
                of_item(inner, f"{path}[{index}]")

    return walk


def compile_check(root: Object) -> Callable[[Any, list[FieldError]], None] | None:
    """Checks all embedded objects of an object; None where the schema has none."""
    if not schemas.has_outside_junctors(root, _is_embedded):
        return None

    def check(obj: Any, found: list[FieldError]) -> None:
        walk = _for_each(root, lambda value, path: _check(value, path, found))
        if walk is not None:
            walk(obj, "")

    return check


def _check(value: Object, path: str, found: list[FieldError]) -> None:
    for field in ("apiVersion", "kind"):
        if field not in value:
            found.append(errors.field_required(f"{path}.{field}"))
            continue
        text = value[field]
        where = f"{path}.{field}"
        if not isinstance(text, str):
            found.append(errors.field_invalid(where, text, "must be a string"))
        elif not text:
            found.append(errors.field_invalid(where, text, "must not be empty"))
        elif field == "apiVersion":
            if text.count("/") > 1:
                found.append(errors.field_invalid(where, text, f"unexpected GroupVersion string: {text}"))
        else:
            problems = validation_names.is_dns1035_label(text.lower())
            if problems:
                detail = "may have mixed case, but should otherwise match: " + ",".join(problems)
                found.append(errors.field_invalid(where, text, detail))
    metadata = value.get("metadata")
    if isinstance(metadata, dict):
        shown = {"name": "fakename", "namespace": "fakenamespace", **metadata}
        found += objectmeta.validate_object_meta(shown, True, any_path_segment, f"{path}.metadata")


def compile_coercion(root: Object, *, drop: bool = False) -> Callable[[Any, list[str]], None] | None:
    """Compiles a function that type-checks and prunes the metadata of embedded objects.

    With ``drop``, used for stored objects, malformed fields are removed instead of rejected.
    """
    if not schemas.has_outside_junctors(root, _is_embedded):
        return None

    def coerce(obj: Any, unknown: list[str]) -> None:
        walk = _for_each(root, lambda value, path: _coerce(value, path, unknown, drop))
        if walk is not None:
            walk(obj, "")

    return coerce


def _coerce(value: Object, path: str, unknown: list[str], drop: bool) -> None:
    if "metadata" not in value:
        return
    try:
        value["metadata"] = coerced_metadata(value["metadata"], f"{path}.metadata", unknown)
    except StatusError:
        if not drop:
            raise
        del value["metadata"]


def coerced_metadata(value: Any, path: str, unknown: list[str]) -> Object:
    """Returns the value as valid ObjectMeta and records its unknown fields.

    Raises: StatusError 400.
    """
    if value is None:
        return {}
    if isinstance(value, dict):
        try:
            typed = msgspec.convert(value, schema.struct(schema.OBJECT_META), dec_hook=typecheck.normalize)
        except msgspec.ValidationError:
            pass
        else:
            found: Object = msgspec.to_builtins(typed)
            return found
    walker = typecheck.Walker()
    try:
        result: Object = walker.object(value, schema.OBJECT_META, path, "")
    except typecheck.Mismatch as error:
        raise errors.bad_request(str(error)) from error
    unknown += walker.unknown
    return result
