"""Validates the type and object metadata of ``x-kubernetes-embedded-resource`` fields.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/objectmeta (coerce.go, validation.go).
"""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from control_plane.api import errors, schema, typecheck, validation_names
from control_plane.api.errors import FieldError, StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas
from control_plane.apiserver.registry.strategy import validate_path_segment_name
from control_plane.apiserver.registry.validation import objectmeta

#: (value, path, errors)
type Check = Callable[[Any, str, list[FieldError]], None]
#: (value, path, unknown fields). Changes the value in place. Raises StatusError.
type Coerce = Callable[[Any, str, list[str]], None]


def _is_embedded(node: Object) -> bool:
    return bool(node.get(schemas.EMBEDDED))


def _compile_embedded_walker[T](
    node: Object, visit: Callable[[Object, str, list[T]], None]
) -> Callable[[Any, str, list[T]], None] | None:
    """Calls ``visit`` for every embedded object in a value, with its path and a list for its findings."""
    if not schemas.has_match_outside_junctors(node, _is_embedded):
        return None
    fields = {
        name: walker
        for name, field in schemas.properties(node).items()
        if (walker := _compile_embedded_walker(field, visit)) is not None
    }
    values, members = schemas.additional_properties(node), schemas.items(node)
    value_walker = _compile_embedded_walker(values, visit) if values else None
    item_walker = _compile_embedded_walker(members, visit) if members else None
    is_embedded = _is_embedded(node)

    def walk(value: Any, path: str, findings: list[T]) -> None:
        if isinstance(value, dict):
            if is_embedded:
                visit(value, path, findings)
            for name, child in value.items():
                if name in fields:
                    fields[name](child, f"{path}.{name}" if path else name, findings)
                elif value_walker is not None:
                    value_walker(child, f"{path}[{name}]", findings)
        elif isinstance(value, list) and item_walker is not None:
            for index, child in enumerate(value):
                item_walker(child, f"{path}[{index}]", findings)

    return walk


def compile_embedded_validator(root: Object) -> Callable[[Any, list[FieldError]], None] | None:
    """Checks all embedded objects of an object; None where the schema has none."""
    walk = _compile_embedded_walker(root, _validate_embedded_resource)
    return None if walk is None else lambda obj, field_errors: walk(obj, "", field_errors)


def _validate_embedded_resource(value: Object, path: str, field_errors: list[FieldError]) -> None:
    for field in ("apiVersion", "kind"):
        if field not in value:
            field_errors.append(errors.field_required(f"{path}.{field}"))
            continue
        text = value[field]
        field_path = f"{path}.{field}"
        if not isinstance(text, str):
            field_errors.append(errors.field_invalid(field_path, text, "must be a string"))
        elif not text:
            field_errors.append(errors.field_invalid(field_path, text, "must not be empty"))
        elif field == "apiVersion":
            if text.count("/") > 1:
                field_errors.append(
                    errors.field_invalid(field_path, text, f"unexpected GroupVersion string: {text}")
                )
        else:
            problems = validation_names.is_dns1035_label(text.lower())
            if problems:
                detail = "may have mixed case, but should otherwise match: " + ",".join(problems)
                field_errors.append(errors.field_invalid(field_path, text, detail))
    metadata = value.get("metadata")
    if isinstance(metadata, dict):
        named_metadata = {"name": "fakename", "namespace": "fakenamespace", **metadata}
        field_errors += objectmeta.validate_object_meta(
            named_metadata, True, validate_path_segment_name, f"{path}.metadata"
        )


def compile_metadata_coercer(root: Object, *, drop: bool = False) -> Callable[[Any, list[str]], None] | None:
    """Compiles a function that type-checks and prunes the metadata of embedded objects.

    With ``drop``, used for stored objects, malformed fields are removed instead of rejected.
    """
    walk = _compile_embedded_walker(root, partial(_coerce_embedded_metadata, drop_invalid=drop))
    return None if walk is None else lambda obj, unknown_paths: walk(obj, "", unknown_paths)


def _coerce_embedded_metadata(value: Object, path: str, unknown_paths: list[str], drop_invalid: bool) -> None:
    for field in ("apiVersion", "kind"):
        if not isinstance(value.get(field, ""), str):
            if not drop_invalid:
                field_error = errors.field_invalid(f"{path}.{field}", value[field], "must be a string")
                raise errors.bad_request(str(field_error))
            del value[field]
    if "metadata" not in value:
        return
    try:
        value["metadata"] = coerce_object_meta(value["metadata"], f"{path}.metadata", unknown_paths)
    except StatusError as error:
        if not drop_invalid:
            field_error = errors.field_invalid(f"{path}.metadata", value["metadata"], error.message)
            raise errors.bad_request(str(field_error)) from error
        del value["metadata"]


def coerce_object_meta(value: Any, path: str, unknown: list[str]) -> Object:
    """Returns the value as valid ObjectMeta and records its unknown fields.

    Raises: StatusError 400.
    """
    if value is None:
        return {}
    if isinstance(value, dict):
        with contextlib.suppress(msgspec.ValidationError):
            return _convert_object_meta(value)
    walker = typecheck.Walker()
    try:
        result: Object = walker.check_object(value, schema.OBJECT_META, path, "")
    except typecheck.TypeMismatchError as error:
        raise errors.bad_request(str(error)) from error
    unknown += walker.unknown_paths
    return result


def _convert_object_meta(value: Object) -> Object:
    """Raises: msgspec.ValidationError, also for unknown fields."""
    entries = value.get("managedFields")
    # The field sets are half of a large object. They have no schema and nothing changes them in place.
    has_field_sets = type(entries) is list and all(
        type(entry) is dict and type(entry.get("fieldsV1")) is dict for entry in entries
    )
    field_sets = [entry["fieldsV1"] for entry in value["managedFields"]] if has_field_sets else []
    if field_sets:
        value = {**value, "managedFields": [{**entry, "fieldsV1": {}} for entry in value["managedFields"]]}
    metadata: Object = msgspec.to_builtins(
        msgspec.convert(
            value, schema.struct_type(schema.OBJECT_META), dec_hook=typecheck.normalize_marker_value
        )
    )
    for index, field_set in enumerate(field_sets):
        metadata["managedFields"][index]["fieldsV1"] = field_set
    return metadata
