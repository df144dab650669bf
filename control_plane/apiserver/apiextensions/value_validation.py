"""Compiles OpenAPI v3 schemas into validation functions that report upstream's field errors.

A check takes a value, its path, the error list and the old value, or ``MISSING``. Errors in unchanged values
are dropped, so objects stay updatable under a stricter schema (ratcheting). A check returns the number of
constraints that passed, which selects the anyOf or oneOf branch whose errors are reported.

Source: k8s.io/kube-openapi pkg/validation (validate, errors), kubernetes/apiextensions-apiserver
pkg/apiserver/validation (validation.go, ratcheting.go); KEP-4008.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import numbers, schemas
lazy from control_plane.apiserver.apiextensions import formats
lazy from control_plane.lib.cel import errors as cel_errors
lazy from control_plane.lib.cel import regex


class Missing:
    """Marks a value that has no corresponding old value."""


MISSING: Final = Missing()
#: (value, path, errors, old value) → passed checks.
type Check = Callable[[Any, str, list[FieldError], Any], int]
_NUMERIC = frozenset(("integer", "number"))
#: With a format, a type error names the formats of the schema and of the value instead of their types.
_GO_FORMATS: Final = {"integer": "int64", "number": "float64"}


def json_type_name(value: Any) -> str:
    """The JSON type as upstream's decoder sees it: a number without a fraction part is an integer."""
    if isinstance(value, bool):
        return "boolean"
    if isinstance(value, str):
        return "string"
    if isinstance(value, int):
        return "integer"
    if isinstance(value, float):
        return "number"
    if isinstance(value, list):
        return "array"
    return "null" if value is None else "object"


def json_quote(text: str) -> str:
    return msgspec.json.encode(text).decode()


def error_field_path(path: str) -> str:
    return path.removeprefix(".") or "<nil>"


def compile_root_schema(schema: Object) -> Check:
    """Compiles the check for a whole value, whose path is the empty string."""
    return _Compiler().compile(schema)


def type_mismatch_error(path: str, expected: str, actual: str) -> FieldError:
    detail = f"{path} in body must be of type {expected}: {json_quote(actual)}"
    return errors.field_type_invalid(error_field_path(path), actual, detail)


def invalid_value_error(path: str, value: Any, detail: str) -> FieldError:
    return errors.field_invalid(error_field_path(path), value, f"{path} in body {detail}")


def _composite_error(detail: str) -> FieldError:
    return errors.field_invalid("<nil>", "", detail)


class _LazyCheck:
    """A check that is compiled when it is first needed: most objects use few of their schema's fields."""

    __slots__ = ("compiled_check", "schema")

    def __init__(self, schema: Object) -> None:
        self.schema = schema
        self.compiled_check: Check | None = None

    def __call__(self, value: Any, path: str, found: list[FieldError], old: Any) -> int:
        if self.compiled_check is None:
            self.compiled_check = _Compiler().compile(self.schema)
        return self.compiled_check(value, path, found, old)


class _Compiler:
    def compile(self, schema: Object) -> Check:
        allowed_types, nullable = _declared_types(schema), bool(schema.get("nullable"))
        format_name = schemas.effective_format(schema)
        format_check = format_checker(format_name)
        # A known format makes upstream skip the type check of strings and lists, unless the type is numeric.
        is_lenient = format_check is not None and not _NUMERIC.intersection(allowed_types)
        if format_check is None and schema.get("type") not in _NUMERIC:
            format_name = ""
        type_names = ",".join(allowed_types)
        accepted_types = frozenset(allowed_types)
        has_type = bool(allowed_types) or format_check is not None
        base_match_count = (2 if has_type else 0) + 4  # Upstream counts these checks as passed.
        enum_check = _compile_enum_check(schema)
        composite_check = _compile_composite_check(schema)
        by_kind: dict[str, Check | None] = {
            "string": _compile_string_check(schema, format_check),
            "array": _compile_list_check(schema),
            "object": _compile_object_check(schema),
        }
        by_kind["integer"] = numbers.compile_number_validator(schema, fractions=False)
        by_kind["number"] = numbers.compile_number_validator(schema, fractions=True)
        extra_matches = {
            "string": 1 + (format_check is not None),
            "integer": 2,
            "number": 2,
            "array": 2,
            "object": 1,
        }
        # An unknown type is reported by schema validation.
        single_type = (
            next(iter(allowed_types))
            if len(allowed_types) == 1 and _PYTHON_TYPES.keys() >= set(allowed_types)
            else ""
        )
        get_type_name = (
            json_type_name
            if not single_type
            else partial(_type_name_with_fast_path, _PYTHON_TYPES[single_type], single_type)
        )

        def check(value: Any, path: str, field_errors: list[FieldError], old: Any) -> int:
            if value is None:
                if allowed_types and not nullable:
                    field_errors.append(type_mismatch_error(path, type_names, "null"))
                if enum_check is not None:
                    enum_check(value, path, field_errors)
                return 1
            type_name = get_type_name(value)
            match_count = base_match_count + extra_matches.get(type_name, 0)
            if accepted_types and type_name not in accepted_types:
                is_integral = type_name == "number" and "integer" in accepted_types and value.is_integer()
                if not (
                    is_integral
                    or (type_name == "integer" and "number" in accepted_types)
                    or (is_lenient and type_name in ("string", "array"))
                ):
                    if format_name and type_name not in ("string", "array"):
                        actual_format = _GO_FORMATS.get(type_name, "")
                        field_errors.append(type_mismatch_error(path, format_name, actual_format))
                    else:
                        field_errors.append(type_mismatch_error(path, type_names, type_name))
                    match_count -= 1
            if composite_check is not None:
                match_count += composite_check(value, path, field_errors, old)
            kind_check = by_kind.get(type_name)
            if kind_check is not None:
                match_count += kind_check(value, path, field_errors, old)
            if enum_check is not None:
                enum_check(value, path, field_errors)
            return match_count

        return check


_PYTHON_TYPES: dict[str, type] = {
    "string": str,
    "integer": int,
    "number": float,
    "boolean": bool,
    "array": list,
    "object": dict,
}


def _type_name_with_fast_path(python: type, name: str, value: Any) -> str:
    """Returns the JSON type name, with a fast path for the expected type."""
    return name if type(value) is python else json_type_name(value)


def format_checker(name: str) -> Callable[[str], bool] | None:
    if not name:
        return None
    return formats.checker_for_format(name)


def _declared_types(schema: Object) -> tuple[str, ...]:
    if schema.get(schemas.INT_OR_STRING):
        return ("integer", "string")
    declared_type = schema.get("type")
    return (declared_type,) if declared_type else ()


def _compile_enum_check(schema: Object) -> Callable[[Any, str, list[FieldError]], None] | None:
    allowed_values: list[Any] | None = schema.get("enum")
    if not allowed_values:
        return None
    allowed_strings = frozenset(value for value in allowed_values if isinstance(value, str))
    supported_values = [
        value if isinstance(value, str) else msgspec.json.encode(value).decode().removesuffix(".0")
        for value in allowed_values
    ]

    def check(value: Any, path: str, field_errors: list[FieldError]) -> None:
        if isinstance(value, str):
            if value in allowed_strings:
                return
        elif value is not None and any(schemas.is_json_equal(value, choice) for choice in allowed_values):
            return
        field_errors.append(errors.field_not_supported(error_field_path(path), value, supported_values))

    return check


def _compile_string_check(schema: Object, format_check: Callable[[str], bool] | None) -> Check | None:
    max_length, min_length = schema.get("maxLength"), schema.get("minLength")
    pattern, name = schema.get("pattern") or "", schema.get("format") or ""
    if max_length is None and min_length is None and not pattern and format_check is None:
        return None
    matcher: list[Callable[[str], bool]] = []
    pattern_text = pattern

    def matches_pattern(value: str) -> bool:
        nonlocal pattern_text
        if not matcher:
            try:
                matcher.append(regex.compile_matcher(pattern))
            except cel_errors.EvaluationError as error:
                # An invalid stored pattern matches nothing.
                pattern_text = f"{pattern}, but pattern is invalid: {error}"
                return False
        return matcher[0](value)

    def check(value: str, path: str, field_errors: list[FieldError], old: Any) -> int:
        if max_length is not None and len(value) > max_length:
            field_errors.append(errors.field_too_long(error_field_path(path), max_length))
        elif min_length is not None and len(value) < min_length:
            field_errors.append(
                invalid_value_error(path, value, f"should be at least {min_length} chars long")
            )
        elif pattern and not matches_pattern(value):
            field_errors.append(invalid_value_error(path, value, f"should match '{pattern_text}'"))
        if format_check is not None and not format_check(value):
            detail = f"{path} in body must be of type {name}: {json_quote(value)}"
            field_errors.append(errors.field_type_invalid(error_field_path(path), value, detail))
        return 0

    return check


def _compile_list_check(schema: Object) -> Check | None:
    maximum, minimum = schema.get("maxItems"), schema.get("minItems")
    unique_items = bool(schema.get("uniqueItems"))
    item = schemas.items(schema)
    item_check = _LazyCheck(item) if item else None
    keys: tuple[str, ...] = ()
    if schema.get(schemas.LIST_TYPE) == "map":
        keys = tuple(schema.get(schemas.LIST_MAP_KEYS) or ())
    if item_check is None and maximum is None and minimum is None and not unique_items:
        return None

    def check(value: list[Any], path: str, field_errors: list[FieldError], old: Any) -> int:
        match_count = 0
        if item_check is not None:
            old_items = correlate_old_items(value, old, keys)
            for index, child in enumerate(value):
                old_value = MISSING if old_items is None else old_items[index]
                match_count += _validate_with_ratcheting(
                    item_check, child, f"{path}[{index}]", field_errors, old_value
                )
        if minimum is not None and len(value) < minimum:
            field_errors.append(
                invalid_value_error(path, len(value), f"should have at least {minimum} items")
            )
        if maximum is not None and len(value) > maximum:
            field_errors.append(errors.field_too_many(error_field_path(path), len(value), maximum))
        if unique_items and _has_duplicates(value):
            field_errors.append(invalid_value_error(path, "", "shouldn't contain duplicates"))
        return match_count

    return check


def _has_duplicates(value: list[Any]) -> bool:
    return any(
        schemas.is_json_equal(left, right) for index, left in enumerate(value) for right in value[:index]
    )


def correlate_old_items(value: list[Any], old: Any, keys: tuple[str, ...]) -> list[Any] | None:
    """The old items of a map list, in the order of the new ones; None where items have no identity."""
    if not keys or not isinstance(old, list):
        return None
    old_by_key: dict[tuple[str, ...], Any] = {}
    for item in old:
        if isinstance(item, dict):
            old_by_key.setdefault(list_map_key(item, keys), item)
    return [
        old_by_key.get(list_map_key(item, keys), MISSING) if isinstance(item, dict) else MISSING
        for item in value
    ]


def list_map_key(item: Object, keys: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(msgspec.json.encode(item.get(key)).decode() for key in keys)


def _validate_with_ratcheting(
    check: _LazyCheck, value: Any, path: str, field_errors: list[FieldError], old: Any
) -> int:
    old_error_count = len(field_errors)
    match_count = check(value, path, field_errors, old)
    if (
        len(field_errors) > old_error_count
        and old is not MISSING
        and schemas.is_same_value(check.schema, value, old)
    ):
        del field_errors[old_error_count:]
    return match_count


def _compile_object_check(schema: Object) -> Check | None:
    maximum, minimum = schema.get("maxProperties"), schema.get("minProperties")
    required_fields: list[str] = schema.get("required") or []
    fields = {name: _LazyCheck(field) for name, field in schemas.properties(schema).items()}
    value_schema = schemas.additional_properties(schema)
    value_check = _LazyCheck(value_schema) if value_schema else None
    forbids_additional = schema.get("additionalProperties") is False
    if (
        not (fields or required_fields or value_check or forbids_additional)
        and maximum is None
        and minimum is None
    ):
        return None

    def check(value: Object, path: str, field_errors: list[FieldError], old: Any) -> int:
        count = len(value)
        if minimum is not None and count < minimum:
            field_errors.append(
                invalid_value_error(path, count, f"should have at least {minimum} properties")
            )
        if maximum is not None and count > maximum:
            field_errors.append(errors.field_too_many(error_field_path(path), count, maximum))
        old_map = old if isinstance(old, dict) else {}
        match_count = 0
        prefix = f"{path}." if path else ""
        for name, child in value.items():
            field = fields.get(name) or value_check
            if field is not None:
                old_value = old_map.get(name, MISSING)
                if not path and name in ("apiVersion", "kind"):
                    old_value = MISSING  # Conversion hides changes to these fields.
                start = len(field_errors)
                match_count += field(child, prefix + name, field_errors, old_value)
                if (
                    len(field_errors) > start
                    and old_value is not MISSING
                    and schemas.is_same_value(field.schema, child, old_value)
                ):
                    del field_errors[start:]
            elif forbids_additional:
                field_errors.append(errors.field_invalid(
                    error_field_path(path), "", f"{path}.{name} in body is a forbidden property"
                ))  # fmt: skip
        for name in required_fields:
            if name not in value:
                field_errors.append(errors.field_required(error_field_path(prefix + name)))
        return match_count

    return check


def _compile_composite_check(schema: Object) -> Check | None:
    all_of = [_LazyCheck(subschema) for subschema in schema.get("allOf") or ()]
    any_of = [_LazyCheck(subschema) for subschema in schema.get("anyOf") or ()]
    one_of = [_LazyCheck(subschema) for subschema in schema.get("oneOf") or ()]
    not_check = _LazyCheck(schema["not"]) if isinstance(schema.get("not"), dict) else None
    if not (all_of or any_of or one_of or not_check):
        return None

    def check(value: Any, path: str, field_errors: list[FieldError], old: Any) -> int:
        match_count = _validate_any_of(any_of, value, path, field_errors) if any_of else 0
        if one_of:
            match_count += _validate_one_of(one_of, value, path, field_errors)
        if all_of:
            match_count += _validate_all_of(all_of, value, path, field_errors)
        if not_check is not None:
            not_schema_errors: list[FieldError] = []
            not_check(value, path, not_schema_errors, MISSING)
            if not not_schema_errors:
                field_errors.append(
                    _composite_error(f"{json_quote(path)} must not validate the schema (not)")
                )
        return match_count

    return check


def _validate_any_of(checks: list[_LazyCheck], value: Any, path: str, field_errors: list[FieldError]) -> int:
    best_errors: list[FieldError] = []
    best_match_count = -1
    for check in checks:
        problems: list[FieldError] = []
        match_count = check(value, path, problems, MISSING)
        if not problems:
            return match_count
        if match_count > best_match_count:
            best_match_count, best_errors = match_count, problems
    field_errors.append(_composite_error(f"{json_quote(path)} must validate at least one schema (anyOf)"))
    field_errors += best_errors
    return best_match_count


def _validate_one_of(checks: list[_LazyCheck], value: Any, path: str, field_errors: list[FieldError]) -> int:
    best_errors: list[FieldError] = []
    best_match_count = -1
    valid_count = first_match_count = 0
    for check in checks:
        problems: list[FieldError] = []
        match_count = check(value, path, problems, MISSING)
        if not problems:
            valid_count += 1
            best_errors = []
            first_match_count = first_match_count or match_count
        elif not valid_count and match_count > best_match_count:
            best_match_count, best_errors = match_count, problems
    if valid_count == 1:
        return first_match_count
    detail = f"Found {valid_count} valid alternatives" if valid_count else "Found none valid"
    field_errors.append(
        _composite_error(f"{json_quote(path)} must validate one and only one schema (oneOf). {detail}")
    )
    field_errors += best_errors
    return max(best_match_count, 0)


def _validate_all_of(checks: list[_LazyCheck], value: Any, path: str, field_errors: list[FieldError]) -> int:
    valid_count = match_count = 0
    for check in checks:
        problems: list[FieldError] = []
        match_count += check(value, path, problems, MISSING)
        valid_count += not problems
        field_errors += problems
    if valid_count != len(checks):
        suffix = "" if valid_count else ". None validated"
        field_errors.append(
            _composite_error(f"{json_quote(path)} must validate all the schemas (allOf){suffix}")
        )
    return match_count


def below(path: str, field_errors: list[FieldError]) -> list[FieldError]:
    """Moves the errors of a value that was checked on its own to its path. The messages stay relative."""
    return [
        msgspec.structs.replace(error, field=f"{path}.{error.field.removeprefix('.')}".removesuffix(".<nil>"))
        for error in field_errors
    ]
