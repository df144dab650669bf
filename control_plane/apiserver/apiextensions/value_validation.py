"""Compiles OpenAPI v3 schemas into validation functions that report upstream's field errors.

A check takes a value, its path, the error list and the old value, or ``MISSING``. Errors in unchanged values
are dropped, so objects stay updatable under a stricter schema (ratcheting). A check returns the number of
constraints that passed, which selects the anyOf or oneOf branch whose errors are reported.

Source: k8s.io/kube-openapi pkg/validation (validate, errors), kubernetes/apiextensions-apiserver
pkg/apiserver/validation (validation.go, ratcheting.go); KEP-4008.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import numbers, schemas


class Missing:
    """Marks a value that has no corresponding old value."""


MISSING: Final = Missing()
#: (value, path, errors, old value) → passed checks.
Check = Callable[[Any, str, list[FieldError], Any], int]
_NUMERIC = frozenset(("integer", "number"))


def type_name(value: Any) -> str:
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


def quoted(text: str) -> str:
    return msgspec.json.encode(text).decode()


def field_path(path: str) -> str:
    return path.removeprefix(".") or "<nil>"


def compile_root(schema: Object) -> Check:
    """Compiles the check for a whole value, whose path is the empty string."""
    return _Compiler().compile(schema)


def mismatch(path: str, wanted: str, actual: str) -> FieldError:
    detail = f"{path} in body must be of type {wanted}: {quoted(actual)}"
    return errors.field_type_invalid(field_path(path), actual, detail)


def invalid(path: str, value: Any, detail: str) -> FieldError:
    return errors.field_invalid(field_path(path), value, f"{path} in body {detail}")


def _composite(detail: str) -> FieldError:
    return errors.field_invalid("<nil>", "", detail)


class _Lazy:
    """A check that is compiled when it is first needed: most objects use few of their schema's fields."""

    __slots__ = ("check", "schema")

    def __init__(self, schema: Object) -> None:
        self.schema = schema
        self.check: Check | None = None

    def __call__(self, value: Any, path: str, found: list[FieldError], old: Any) -> int:
        if self.check is None:
            self.check = _Compiler().compile(self.schema)
        return self.check(value, path, found, old)


class _Compiler:
    def compile(self, schema: Object) -> Check:
        wanted, nullable = _types(schema), bool(schema.get("nullable"))
        format_check = _format(schema.get("format") or "")
        # A known format makes upstream skip the type check of strings and lists, unless the type is numeric.
        lenient = format_check is not None and not _NUMERIC.intersection(wanted)
        label = ",".join(wanted)
        accepted = frozenset(wanted)
        typed = bool(wanted) or format_check is not None
        base = (2 if typed else 0) + 4  # Upstream counts these checks as passed.
        enum = _enum(schema)
        composite = _composites(schema)
        by_kind: dict[str, Check | None] = {
            "string": _text(schema, format_check),
            "array": _list(schema),
            "object": _object(schema),
        }
        by_kind["integer"] = numbers.compile_number(schema, fractions=False)
        by_kind["number"] = numbers.compile_number(schema, fractions=True)
        bonus = {"string": 1 + (format_check is not None), "integer": 2, "number": 2, "array": 2, "object": 1}
        # An unknown type is reported by schema validation.
        only = next(iter(wanted)) if len(wanted) == 1 and _PYTHON.keys() >= set(wanted) else ""
        plain = type_name if not only else partial(_known_type, _PYTHON[only], only)

        def check(value: Any, path: str, found: list[FieldError], old: Any) -> int:
            if value is None:
                if wanted and not nullable:
                    found.append(mismatch(path, label, "null"))
                if enum is not None:
                    enum(value, path, found)
                return 1
            kind = plain(value)
            passed = base + bonus.get(kind, 0)
            if accepted and kind not in accepted:
                whole = kind == "number" and "integer" in accepted and value.is_integer()
                if not (
                    whole
                    or (kind == "integer" and "number" in accepted)
                    or (lenient and kind in ("string", "array"))
                ):
                    found.append(mismatch(path, label, kind))
                    passed -= 1
            if composite is not None:
                passed += composite(value, path, found, old)
            inner = by_kind.get(kind)
            if inner is not None:
                passed += inner(value, path, found, old)
            if enum is not None:
                enum(value, path, found)
            return passed

        return check


_PYTHON: dict[str, type] = {
    "string": str,
    "integer": int,
    "number": float,
    "boolean": bool,
    "array": list,
    "object": dict,
}


def _known_type(python: type, name: str, value: Any) -> str:
    """Returns the JSON type name, with a fast path for the expected type."""
    return name if type(value) is python else type_name(value)


def _format(name: str) -> Callable[[str], bool] | None:
    if not name:
        return None
    from control_plane.apiserver.apiextensions import formats

    return formats.check_of(name)


def _types(schema: Object) -> tuple[str, ...]:
    if schema.get(schemas.INT_OR_STRING):
        return ("integer", "string")
    found = schema.get("type")
    return (found,) if found else ()


def _enum(schema: Object) -> Callable[[Any, str, list[FieldError]], None] | None:
    allowed: list[Any] | None = schema.get("enum")
    if not allowed:
        return None
    texts = frozenset(value for value in allowed if isinstance(value, str))
    shown = [value if isinstance(value, str) else msgspec.json.encode(value).decode() for value in allowed]

    def check(value: Any, path: str, found: list[FieldError]) -> None:
        if isinstance(value, str):
            if value in texts:
                return
        elif value is not None and any(schemas.same(value, choice) for choice in allowed):
            return
        told = "null" if value is None else value
        found.append(errors.field_not_supported(field_path(path), told, shown))

    return check


def _text(schema: Object, format_check: Callable[[str], bool] | None) -> Check | None:
    longest, shortest = schema.get("maxLength"), schema.get("minLength")
    pattern, name = schema.get("pattern") or "", schema.get("format") or ""
    if longest is None and shortest is None and not pattern and format_check is None:
        return None
    matcher: list[Any] = []
    shown = pattern

    def matches(value: str) -> bool:
        nonlocal shown
        if not matcher:
            from control_plane.lib.cel import errors as cel_errors
            from control_plane.lib.cel import regex

            try:
                matcher.append(regex.compiled(pattern))
            except cel_errors.EvaluationError as error:
                # An invalid stored pattern matches nothing.
                shown = f"{pattern}, but pattern is invalid: {error}"
                return False
        return matcher[0].search(value) is not None

    def check(value: str, path: str, found: list[FieldError], old: Any) -> int:
        if longest is not None and len(value) > longest:
            found.append(errors.field_too_long(field_path(path), longest))
        elif shortest is not None and len(value) < shortest:
            found.append(invalid(path, value, f"should be at least {shortest} chars long"))
        elif pattern and not matches(value):
            found.append(invalid(path, value, f"should match '{shown}'"))
        if format_check is not None and not format_check(value):
            detail = f"{path} in body must be of type {name}: {quoted(value)}"
            found.append(errors.field_type_invalid(field_path(path), value, detail))
        return 0

    return check


def _list(schema: Object) -> Check | None:
    most, fewest = schema.get("maxItems"), schema.get("minItems")
    unique = bool(schema.get("uniqueItems"))
    item = schemas.items(schema)
    of_item = _Lazy(item) if item else None
    keys: tuple[str, ...] = ()
    if schema.get(schemas.LIST_TYPE) == "map":
        keys = tuple(schema.get(schemas.LIST_MAP_KEYS) or ())
    if of_item is None and most is None and fewest is None and not unique:
        return None

    def check(value: list[Any], path: str, found: list[FieldError], old: Any) -> int:
        passed = 0
        if of_item is not None:
            before = correlated(value, old, keys)
            for index, inner in enumerate(value):
                was = MISSING if before is None else before[index]
                passed += _ratcheted(of_item, inner, f"{path}[{index}]", found, was)
        if fewest is not None and len(value) < fewest:
            found.append(invalid(path, len(value), f"should have at least {fewest} items"))
        if most is not None and len(value) > most:
            found.append(errors.field_too_many(field_path(path), len(value), most))
        if unique and _has_duplicates(value):
            found.append(invalid(path, "", "shouldn't contain duplicates"))
        return passed

    return check


def _has_duplicates(value: list[Any]) -> bool:
    return any(schemas.same(one, other) for index, one in enumerate(value) for other in value[:index])


def correlated(value: list[Any], old: Any, keys: tuple[str, ...]) -> list[Any] | None:
    """The old items of a map list, in the order of the new ones; None where items have no identity."""
    if not keys or not isinstance(old, list):
        return None
    known: dict[tuple[str, ...], Any] = {}
    for item in old:
        if isinstance(item, dict):
            known.setdefault(identity(item, keys), item)
    return [known.get(identity(item, keys), MISSING) if isinstance(item, dict) else MISSING for item in value]


def identity(item: Object, keys: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(msgspec.json.encode(item.get(key)).decode() for key in keys)


def _ratcheted(check: Check, value: Any, path: str, found: list[FieldError], old: Any) -> int:
    before = len(found)
    passed = check(value, path, found, old)
    if len(found) > before and old is not MISSING and schemas.same(value, old):
        del found[before:]
    return passed


def _object(schema: Object) -> Check | None:
    most, fewest = schema.get("maxProperties"), schema.get("minProperties")
    required: list[str] = schema.get("required") or []
    fields = {name: _Lazy(field) for name, field in schemas.properties(schema).items()}
    value_schema = schemas.additional(schema)
    of_value = _Lazy(value_schema) if value_schema else None
    closed = schema.get("additionalProperties") is False
    if not (fields or required or of_value or closed) and most is None and fewest is None:
        return None

    def check(value: Object, path: str, found: list[FieldError], old: Any) -> int:
        count = len(value)
        if fewest is not None and count < fewest:
            found.append(invalid(path, count, f"should have at least {fewest} properties"))
        if most is not None and count > most:
            found.append(errors.field_too_many(field_path(path), count, most))
        before = old if isinstance(old, dict) else {}
        passed = 0
        lead = f"{path}." if path else ""
        for name, inner in value.items():
            field = fields.get(name) or of_value
            if field is not None:
                was = before.get(name, MISSING)
                if not path and name in ("apiVersion", "kind"):
                    was = MISSING  # Conversion hides changes to these fields.
                start = len(found)
                passed += field(inner, lead + name, found, was)
                if len(found) > start and was is not MISSING and schemas.same(inner, was):
                    del found[start:]
            elif closed:
                found.append(errors.field_invalid(
                    field_path(path), "", f"{path}.{name} in body is a forbidden property"
                ))  # fmt: skip
        for name in required:
            if name not in value:
                found.append(errors.field_required(field_path(lead + name)))
        return passed

    return check


def _composites(schema: Object) -> Check | None:
    every = [_Lazy(inner) for inner in schema.get("allOf") or ()]
    some = [_Lazy(inner) for inner in schema.get("anyOf") or ()]
    one = [_Lazy(inner) for inner in schema.get("oneOf") or ()]
    none = _Lazy(schema["not"]) if isinstance(schema.get("not"), dict) else None
    if not (every or some or one or none):
        return None

    def check(value: Any, path: str, found: list[FieldError], old: Any) -> int:
        passed = _any_of(some, value, path, found) if some else 0
        if one:
            passed += _one_of(one, value, path, found)
        if every:
            passed += _all_of(every, value, path, found)
        if none is not None:
            refused: list[FieldError] = []
            none(value, path, refused, MISSING)
            if not refused:
                found.append(_composite(f"{quoted(path)} must not validate the schema (not)"))
        return passed

    return check


def _any_of(checks: list[_Lazy], value: Any, path: str, found: list[FieldError]) -> int:
    best: list[FieldError] = []
    furthest = -1
    for check in checks:
        problems: list[FieldError] = []
        passed = check(value, path, problems, MISSING)
        if not problems:
            return passed
        if passed > furthest:
            furthest, best = passed, problems
    found.append(_composite(f"{quoted(path)} must validate at least one schema (anyOf)"))
    found += best
    return furthest


def _one_of(checks: list[_Lazy], value: Any, path: str, found: list[FieldError]) -> int:
    best: list[FieldError] = []
    furthest = -1
    valid = passed_first = 0
    for check in checks:
        problems: list[FieldError] = []
        passed = check(value, path, problems, MISSING)
        if not problems:
            valid += 1
            best = []
            passed_first = passed_first or passed
        elif not valid and passed > furthest:
            furthest, best = passed, problems
    if valid == 1:
        return passed_first
    detail = f"Found {valid} valid alternatives" if valid else "Found none valid"
    found.append(_composite(f"{quoted(path)} must validate one and only one schema (oneOf). {detail}"))
    found += best
    return max(furthest, 0)


def _all_of(checks: list[_Lazy], value: Any, path: str, found: list[FieldError]) -> int:
    valid = passed = 0
    for check in checks:
        problems: list[FieldError] = []
        passed += check(value, path, problems, MISSING)
        valid += not problems
        found += problems
    if valid != len(checks):
        tail = "" if valid else ". None validated"
        found.append(_composite(f"{quoted(path)} must validate all the schemas (allOf){tail}"))
    return passed
