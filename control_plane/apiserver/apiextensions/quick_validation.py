"""Recognizes valid custom resources several times as fast as ``value_validation`` can.

Nearly every write is valid, so these predicates build no paths and no messages, and they skip the fields that
an update leaves unchanged, whose errors would be ratcheted. True means that ``value_validation`` would report
nothing. False only means that it has to look.
"""

import sys
from collections.abc import Callable
from typing import Any, Final

from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import listtypes, numbers, schemas, value_validation
lazy from control_plane.lib.cel import errors as cel_errors
lazy from control_plane.lib.cel import regex

#: Takes a value and its old value, or None.
type Predicate = Callable[[Any, Any], bool]

#: Keywords that are too rare to deserve a second implementation.
_RARE_KEYWORDS: Final = ("allOf", "oneOf", "not", "uniqueItems")
_SCALAR_TYPES: Final[dict[str, type]] = {"string": str, "integer": int, "boolean": bool}
#: The keywords that cannot make a value of the declared type invalid.
_HARMLESS_KEYWORDS: Final = frozenset(
    ("type", "description", "title", "example", "default", "nullable", schemas.VALIDATIONS)
)


def compile_root_predicate(schema: Object) -> Predicate:
    """Compiles the predicate for whole objects."""
    is_valid = _compile_predicate(schema)

    def is_valid_object(new: Object, old: Object | None) -> bool:
        # Errors in these two fields are never ratcheted.
        return is_valid(new, old and {**old, "apiVersion": None, "kind": None})

    return is_valid_object


def _compile_predicate(schema: Object) -> Predicate:
    if any(schema.get(keyword) not in (None, False, []) for keyword in _RARE_KEYWORDS):
        return _compile_full_check(schema)
    by_type = _compile_predicates_by_type(schema)
    alternatives = [_compile_predicate(alternative) for alternative in schema.get("anyOf") or ()]
    if len(by_type) == 1 and not alternatives and not schema.get("nullable"):
        return next(iter(by_type.values()))
    accepts_null = not schema.get("enum") and (
        bool(schema.get("nullable")) or not (schema.get("type") or schema.get(schemas.INT_OR_STRING))
    )

    def is_valid(value: Any, old: Any) -> bool:
        if value is None:
            return accepts_null
        predicate = by_type.get(type(value))
        if predicate is None or not predicate(value, old):
            return False
        for alternative in alternatives:
            if alternative(value, None):
                return True
        return not alternatives

    return is_valid


def _compile_full_check(schema: Object) -> Predicate:
    check = value_validation.compile_root_schema(schema)

    def is_valid(value: Any, old: Any) -> bool:
        field_errors: list[FieldError] = []
        check(value, "", field_errors, value_validation.MISSING)
        return not field_errors

    return is_valid


def _compile_predicates_by_type(schema: Object) -> dict[type, Predicate]:
    """One predicate for each Python type that the schema allows. Each rejects the other types."""
    declared_type = schema.get("type")
    if schema.get(schemas.INT_OR_STRING):
        python_types: tuple[type, ...] = (int, str)
    elif declared_type:
        python_types = _PYTHON_TYPES.get(declared_type, ())
    else:
        python_types = tuple(_COMPILERS)
    # Only strings are looked up in an enum here.
    return {
        python_type: _COMPILERS[python_type](schema)
        if python_type is str or not schema.get("enum")
        else _compile_full_check(schema)
        for python_type in python_types
    }


def _compile_string(schema: Object) -> Predicate:
    minimum, maximum = _length_range(schema, "Length")
    choices = frozenset(choice for choice in schema.get("enum") or () if isinstance(choice, str))
    has_choices = bool(schema.get("enum"))
    has_format = value_validation.format_checker(schema.get("format") or "")
    matches = _compile_pattern(schema["pattern"]) if schema.get("pattern") else None

    def is_valid(value: Any, old: Any) -> bool:
        return (
            type(value) is str
            and minimum <= len(value) <= maximum
            and (not has_choices or value in choices)
            and (matches is None or matches(value))
            and (has_format is None or has_format(value))
        )

    return is_valid


def _compile_pattern(pattern: str) -> Callable[[str], bool]:
    try:
        return regex.compile_matcher(pattern)
    except cel_errors.EvaluationError:
        return lambda value: False


def _compile_number(schema: Object, python_type: type) -> Predicate:
    check = numbers.compile_number_validator(schema, fractions=python_type is float)

    def is_valid(value: Any, old: Any) -> bool:
        if type(value) is not python_type:
            return False
        if check is None:
            return True
        field_errors: list[FieldError] = []
        check(value, "", field_errors, None)
        return not field_errors

    return is_valid


def _compile_list(schema: Object) -> Predicate:
    minimum, maximum = _length_range(schema, "Items")
    item_schema = schemas.items(schema)
    item_predicate: Predicate | None = None
    keys = tuple(schema.get(schemas.LIST_MAP_KEYS) or ()) if schema.get(schemas.LIST_TYPE) == "map" else ()

    def is_valid(value: Any, old: Any) -> bool:
        nonlocal item_predicate
        if type(value) is not list or not minimum <= len(value) <= maximum:
            return False
        if item_schema:
            if item_predicate is None:
                item_predicate = _compile_predicate(item_schema)
            # Only items of a map list are ratcheted, each against the first old item with its key.
            has_old = keys and type(old) is list and listtypes.are_plainly_unique(old, keys)
            for item in _changed_items(value, old) if has_old else value:
                if not item_predicate(item, None):
                    return False
        return True

    return is_valid


def _changed_items(new: list[Any], old: list[Any]) -> list[Any]:
    return [
        item
        for index, item in enumerate(new)
        if index >= len(old) or not schemas.is_unchanged(item, old[index])
    ]


def _compile_object(schema: Object) -> Predicate:
    minimum, maximum = _length_range(schema, "Properties")
    required_names = frozenset(schema.get("required") or ())
    properties = schemas.properties(schema)
    value_schema = schemas.additional_properties(schema)
    allows_others = schema.get("additionalProperties") is not False
    #: The fields for which having this type is enough.
    plain_types = {
        name: plain_type for name, field in properties.items() if (plain_type := _plain_type(field))
    }
    other_type = _plain_type(value_schema) if value_schema and not properties else None
    #: Compiled on first use, because most objects use few of their schema's fields. None is for other names.
    predicates: dict[str | None, Predicate] = {}

    def find_predicate(name: str) -> Predicate:
        if name in properties:
            predicates[name] = _compile_predicate(properties[name])
            return predicates[name]
        if None not in predicates:
            predicates[None] = (
                _compile_predicate(value_schema) if value_schema else lambda value, old: allows_others
            )
        return predicates[None]

    def is_valid(value: Any, old: Any) -> bool:
        if type(value) is not dict or not minimum <= len(value) <= maximum:
            return False
        if required_names and not value.keys() >= required_names:
            return False
        # A forbidden field is an error of this object, and is not ratcheted with the field.
        has_old = type(old) is dict and allows_others
        for name, child in value.items():
            if type(child) is plain_types.get(name, other_type):
                continue
            old_child = old.get(name) if has_old else None
            if old_child is not None and schemas.is_unchanged(child, old_child):
                continue
            if not (predicates.get(name) or find_predicate(name))(child, old_child):
                return False
        return True

    return is_valid


def _plain_type(schema: Object) -> type | None:
    """The Python type whose values are all valid, if there is one."""
    return _SCALAR_TYPES.get(schema.get("type") or "") if schema.keys() <= _HARMLESS_KEYWORDS else None


def _length_range(schema: Object, suffix: str) -> tuple[int, int]:
    maximum = schema.get(f"max{suffix}")
    return schema.get(f"min{suffix}") or 0, sys.maxsize if maximum is None else maximum


_COMPILERS: Final[dict[type, Callable[[Object], Predicate]]] = {
    str: _compile_string,
    int: lambda schema: _compile_number(schema, int),
    float: lambda schema: _compile_number(schema, float),
    bool: lambda schema: lambda value, old: type(value) is bool,
    list: _compile_list,
    dict: _compile_object,
}
_PYTHON_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "string": (str,),
    "integer": (int,),
    "number": (int, float),
    "boolean": (bool,),
    "array": (list,),
    "object": (dict,),
}
