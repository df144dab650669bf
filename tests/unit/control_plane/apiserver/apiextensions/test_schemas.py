"""Compiled schemas: pruning, defaulting, validation, unique lists."""

import copy
from typing import Any

import pytest

from control_plane.api.errors import FieldError
from control_plane.apiserver.apiextensions import (
    defaulting,
    fieldpaths,
    formats,
    jsonpath,
    listtypes,
    pruning,
    value_validation,
)

STRING = {"type": "string"}
INTEGER = {"type": "integer"}
PRESERVE = {"x-kubernetes-preserve-unknown-fields": True}
FREE = {"type": "object", **PRESERVE}


def object_schema(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties}


@pytest.mark.parametrize(
    ("schema", "value", "pruned", "unknown"),
    [
        pytest.param(object_schema(a=STRING), {"a": "x", "b": 1}, {"a": "x"}, ["b"], id="unknown-field"),
        pytest.param(
            object_schema(a=object_schema(b=STRING)), {"a": {"c": 1}}, {"a": {}}, ["a.c"], id="nested"
        ),
        pytest.param(
            object_schema(l={"type": "array", "items": object_schema(a=STRING)}),
            {"l": [{"b": 1}, {"a": "x"}]},
            {"l": [{}, {"a": "x"}]},
            ["l[0].b"],
            id="in-a-list",
        ),
        pytest.param(
            {"type": "object", "additionalProperties": object_schema(a=STRING)},
            {"k": {"a": "x", "b": 1}},
            {"k": {"a": "x"}},
            ["k.b"],
            id="in-a-map",
        ),
        pytest.param(
            object_schema(a=FREE), {"a": {"b": {"c": 1}}}, {"a": {"b": {"c": 1}}}, [], id="preserved"
        ),
        pytest.param(
            object_schema(a={**object_schema(b=object_schema(c=STRING)), **PRESERVE}),
            {"a": {"b": {"c": "x", "d": 1}, "e": 1}},
            {"a": {"b": {"c": "x"}, "e": 1}},
            ["a.b.d"],
            id="named-fields-of-what-is-preserved-are-pruned-inside",
        ),
        pytest.param(
            object_schema(a={"type": "array", "items": object_schema(b=STRING), **PRESERVE}),
            {"a": [{"c": 1}]},
            {"a": [{"c": 1}]},
            [],
            id="items-of-a-preserved-list",
        ),
        pytest.param(object_schema(a=STRING), {"a": None}, {}, [], id="null-that-may-not-be"),
        pytest.param(
            object_schema(a={**STRING, "nullable": True}), {"a": None}, {"a": None}, [], id="nullable"
        ),
        pytest.param(
            object_schema(a={**STRING, "default": "x"}), {"a": None}, {"a": None}, [], id="null-with-default"
        ),
        pytest.param(
            {"type": "object", "additionalProperties": True},
            {"k": {"a": 1}, "l": 2},
            {"k": {}, "l": 2},
            ["k.a"],
            id="open-map",
        ),
    ],
)  # fmt: skip
def test_unknown_fields_are_pruned(
    schema: dict[str, Any], value: dict[str, Any], pruned: dict[str, Any], unknown: list[str]
) -> None:
    pruned_paths: list[str] = []
    document = copy.deepcopy(value)
    pruning.compile_nested_pruner(schema)(document, "", pruned_paths)
    assert (document, pruned_paths) == (pruned, unknown)


def test_kind_and_metadata_are_not_pruned_from_root_objects() -> None:
    document = {"apiVersion": "v1", "kind": "A", "metadata": {"name": "x"}, "extra": 1}
    pruning.compile_root_pruner(object_schema())(document, "", [])
    assert document == {"apiVersion": "v1", "kind": "A", "metadata": {"name": "x"}}


@pytest.mark.parametrize(
    ("schema", "value", "filled"),
    [
        (object_schema(a={**STRING, "default": "x"}), {}, {"a": "x"}),
        (object_schema(a={**STRING, "default": "x"}), {"a": "y"}, {"a": "y"}),
        (object_schema(a={**STRING, "default": "x"}), {"a": None}, {"a": "x"}),
        (object_schema(a={**STRING, "default": "x", "nullable": True}), {"a": None}, {"a": None}),
        (object_schema(a=object_schema(b={**STRING, "default": "x"})), {}, {}),
        (
            object_schema(a={**object_schema(b={**STRING, "default": "x"}), "default": {}}),
            {},
            {"a": {"b": "x"}},
        ),
        (
            object_schema(l={"type": "array", "items": object_schema(a={**INTEGER, "default": 1})}),
            {"l": [{}, {"a": 2}]},
            {"l": [{"a": 1}, {"a": 2}]},
        ),
        ({"type": "object", "additionalProperties": {**STRING, "default": "x"}}, {"k": None}, {"k": "x"}),
    ],
)
def test_schema_defaults_are_applied(
    schema: dict[str, Any], value: dict[str, Any], filled: dict[str, Any]
) -> None:
    fill = defaulting.compile_root_defaulter(schema)
    assert fill is not None
    fill(value)
    assert value == filled


def test_default_values_are_copied_per_object() -> None:
    fill = defaulting.compile_root_defaulter(
        object_schema(a={"type": "object", "default": {"b": []}, **PRESERVE})
    )
    assert fill is not None
    first: dict[str, Any] = {}
    second: dict[str, Any] = {}
    fill(first)
    first["a"]["b"].append(1)
    fill(second)
    assert second == {"a": {"b": []}}


def check(schema: dict[str, Any], value: Any, old: Any = value_validation.MISSING) -> list[str]:
    field_errors: list[FieldError] = []
    value_validation.compile_root_schema(schema)(value, "", field_errors, old)
    return [str(error) for error in field_errors]


A = "a in body"


@pytest.mark.parametrize(
    ("field", "value", "problems"),
    [
        (STRING, "x", []),
        (STRING, 1, [f'a: Invalid value: "integer": {A} must be of type string: "integer"']),
        (INTEGER, True, [f'a: Invalid value: "boolean": {A} must be of type integer: "boolean"']),
        (INTEGER, 1.0, []),
        (
            INTEGER,
            1.5,
            [
                f'a: Invalid value: "number": {A} must be of type integer: "number"',
                '<nil>: Invalid value: "": Checked value must be of type integer (default format) in a',
            ],
        ),
        ({"type": "number"}, 1, []),
        (STRING, None, [f'a: Invalid value: "null": {A} must be of type string: "null"']),
        ({**STRING, "nullable": True}, None, []),
        ({**STRING, "enum": ["x", "y"]}, "z", ['a: Unsupported value: "z": supported values: "x", "y"']),
        ({**INTEGER, "enum": [1]}, 1, []),
        ({**INTEGER, "minimum": 2}, 1, [f"a: Invalid value: 1: {A} should be greater than or equal to 2"]),
        (
            {**INTEGER, "maximum": 2, "exclusiveMaximum": True},
            2,
            [f"a: Invalid value: 2: {A} should be less than 2"],
        ),
        ({**INTEGER, "multipleOf": 3}, 7, [f"a: Invalid value: 7: {A} should be a multiple of 3"]),
        ({"type": "number", "multipleOf": 0.1}, 0.3, []),
        ({**STRING, "maxLength": 1}, "xy", ["a: Too long: may not be more than 1 byte"]),
        (
            {**STRING, "minLength": 2},
            "é",
            [f'a: Invalid value: "é": {A} should be at least 2 chars long'],
        ),
        ({**STRING, "pattern": "^b+$"}, "abc", [f"a: Invalid value: \"abc\": {A} should match '^b+$'"]),
        (
            {**STRING, "format": "ipv4"},
            "x",
            [f'a: Invalid value: "x": {A} must be of type ipv4: "x"'],
        ),
        ({**STRING, "format": "int32"}, "x", []),
        (
            {"type": "array", "items": STRING, "maxItems": 1},
            ["x", 1],
            [
                'a[1]: Invalid value: "integer": a[1] in body must be of type string: "integer"',
                "a: Too many: 2: must have at most 1 item",
            ],
        ),
        ({"type": "array", "minItems": 1}, [], [f"a: Invalid value: 0: {A} should have at least 1 items"]),
        ({**object_schema(b=STRING), "required": ["b"]}, {}, ["a.b: Required value"]),
        (
            {"type": "object", "additionalProperties": INTEGER, "maxProperties": 1},
            {"x": "y", "z": 1},
            [
                "a: Too many: 2: must have at most 1 item",
                'a.x: Invalid value: "string": a.x in body must be of type integer: "string"',
            ],
        ),
        ({"x-kubernetes-int-or-string": True}, "80", []),
        (
            {"x-kubernetes-int-or-string": True},
            [],
            [f'a: Invalid value: "array": {A} must be of type integer,string: "array"'],
        ),
        (
            {**STRING, "not": {"enum": ["x"]}},
            "x",
            ['<nil>: Invalid value: "": "a" must not validate the schema (not)'],
        ),
        (
            {**STRING, "anyOf": [{"minLength": 3}, {"pattern": "^z"}]},
            "x",
            [
                '<nil>: Invalid value: "": "a" must validate at least one schema (anyOf)',
                f'a: Invalid value: "x": {A} should be at least 3 chars long',
            ],
        ),
        ({**STRING, "anyOf": [{"minLength": 3}, {"pattern": "^z"}]}, "z", []),
        (
            {**STRING, "oneOf": [{"minLength": 1}, {"pattern": "^z"}]},
            "z",
            [
                '<nil>: Invalid value: "": "a" must validate one and only one schema (oneOf). '
                "Found 2 valid alternatives"
            ],
        ),
        (
            {**STRING, "allOf": [{"minLength": 3}]},
            "x",
            [
                f'a: Invalid value: "x": {A} should be at least 3 chars long',
                '<nil>: Invalid value: "": "a" must validate all the schemas (allOf). None validated',
            ],
        ),
    ],
)
def test_schema_validation_gives_upstream_messages(
    field: dict[str, Any], value: Any, problems: list[str]
) -> None:
    assert check(object_schema(a=field), {"a": value}) == problems


def test_ratcheting_drops_errors_for_unchanged_values() -> None:
    item = object_schema(name=STRING, value={**INTEGER, "maximum": 5})
    keyed = {
        "type": "array",
        "items": item,
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["name"],
    }
    schema = object_schema(keyed=keyed, plain={"type": "array", "items": item}, a={**INTEGER, "maximum": 5})
    invalid = {"name": "x", "value": 9}
    old = {"keyed": [invalid], "plain": [invalid], "a": 9}
    assert check(schema, old, old) == []
    moved = {"keyed": [{"name": "new", "value": 1}, invalid], "plain": [invalid], "a": 9}
    assert check(schema, moved, old) == []
    # Items of a plain list have no identity: when the list changes, all of them count.
    assert len(check(schema, {**old, "plain": [invalid, {"name": "y", "value": 1}]}, old)) == 1
    assert len(check(schema, {**old, "a": 8}, old)) == 1
    assert len(check(schema, {**old, "keyed": [{**invalid, "value": 10}]}, old)) == 1


@pytest.mark.parametrize(
    ("schema", "value", "problems"),
    [
        ({"x-kubernetes-list-type": "set"}, [1, 2, 1.0], ["a[2]: Duplicate value: 1"]),
        ({"x-kubernetes-list-type": "set"}, [1, True, "1"], []),
        ({"x-kubernetes-list-type": "atomic"}, [1, 1], []),
        (
            {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]},
            [{"k": 1, "v": 1}, {"k": 1, "v": 2}],
            ['a[1]: Duplicate value: {"k":1}'],
        ),
    ],
)
def test_set_and_map_lists_reject_duplicates(schema: dict[str, Any], value: Any, problems: list[str]) -> None:
    field_errors: list[FieldError] = []
    compiled = listtypes.compile_list_type_validator(object_schema(a={"type": "array", **schema}))
    if compiled is not None:
        compiled({"a": value}, "", field_errors)
    assert [str(error).replace("1.0", "1") for error in field_errors] == problems


@pytest.mark.parametrize(
    ("name", "good", "bad"),
    [
        ("date-time", ("2020-02-29T23:59:59Z", "2020-01-01T00:00:00.5+01:00"), ("2021-02-29T00:00:00Z", "x")),
        ("date", ("2020-02-29",), ("2021-02-29", "20200101")),
        ("duration", ("1h5m", "10s", "3 days"), ("x", "5")),
        ("ipv4", ("1.2.3.4",), ("1.2.3", "::1")),
        ("ipv6", ("::1",), ("1.2.3.4", "g::")),
        ("cidr", ("10.0.0.0/8", "fd00::/64"), ("10.0.0.0", "10.0.0.0/33")),
        ("mac", ("aa:bb:cc:dd:ee:ff", "0000.5e00.5301"), ("aa:bb", "zz:bb:cc:dd:ee:ff")),
        ("uuid", ("00000000-0000-4000-8000-000000000000",), ("x",)),
        ("uuid4", ("00000000-0000-4000-8000-000000000000",), ("00000000-0000-3000-8000-000000000000",)),
        ("byte", ("aGk=",), ("a", "")),
        ("email", ("a@example.com",), ("a", "@b", "a." * 40_000 + "a@example.com")),
        ("uri", ("https://example.com/x?y", "/path"), ("x y", "")),
        ("hostname", ("example.com", "a"), ("-a", "")),
        ("isbn", ("978-3-16-148410-0", "0-306-40615-2"), ("978-3-16-148410-1",)),
        ("creditcard", ("4111 1111 1111 1111",), ("4111 1111 1111 1112",)),
        ("hexcolor", ("#fff", "aabbcc"), ("#ff",)),
        ("rgbcolor", ("rgb(1,2,3)",), ("rgb(256,0,0)",)),
        ("ssn", ("111-22-3333",), ("11-22-3333",)),
        ("k8s-short-name", ("a-b",), ("a.b",)),
    ],
)
def test_string_formats_accept_valid_and_reject_invalid_values(
    name: str, good: tuple[str, ...], bad: tuple[str, ...]
) -> None:
    matches = formats.checker_for_format(name)
    assert matches is not None
    assert [text for text in good if not matches(text)] == []
    assert [text for text in bad if matches(text)] == []


def test_unknown_formats_are_not_validated() -> None:
    assert formats.checker_for_format("int64") is None
    assert formats.checker_for_format("my-own") is None


DOCUMENT = {"a": {"b": [{"n": "x", "v": 3}, {"n": "y", "v": 4}], "c.d": 1}, "e": {"v": 5}}


@pytest.mark.parametrize(
    ("path", "found"),
    [
        (".a.b[0].v", [3]),
        (".a.b[-1].v", [4]),
        (".a.b[*].v", [3, 4]),
        (".a.b[0:1].n", ["x"]),
        ('.a.b[?(@.n=="y")].v', [4]),
        (".a.b[?(@.v>3)].n", ["y"]),
        ("..v", [5, 3, 4]),
        (".a['c.d']", [1]),
        (r".a.c\.d", [1]),
        (".nothing.here", []),
        ("$.e.v", [5]),
    ],
)
def test_json_path_finds_expected_values(path: str, found: list[Any]) -> None:
    assert sorted(map(str, jsonpath.Path(path).find(DOCUMENT))) == sorted(map(str, found))


@pytest.mark.parametrize("path", [".a[", ".a[x]", ".a[?(@.b]", "a b", "." * 200])
def test_invalid_json_path_is_rejected(path: str) -> None:
    with pytest.raises(jsonpath.BadPath):
        jsonpath.Path(path)


@pytest.mark.parametrize(
    ("path", "shown"),
    [(".a.b", ".a.b"), (".a['b']", ".a.b"), (".m['k.l']", ".m[k.l]"), (".m.k", ".m[k]")],
)
def test_field_path_resolves_through_schema(path: str, shown: str) -> None:
    schema = object_schema(a=object_schema(b=STRING), m={"type": "object", "additionalProperties": STRING})
    assert fieldpaths.resolve_field_path(path, schema) == (shown, STRING)


@pytest.mark.parametrize(
    ("path", "problem"),
    [
        ("a", "expected [ or . but got: a"),
        (".x", "does not refer to a valid field"),
        (".a[0]", "expected single quoted string but got 0"),
        (".a.", "unexpected end of JSON path"),
        (r".a['\x']", r"invalid string literal: invalid escape char \x"),
    ],
)
def test_unresolvable_field_path_gives_descriptive_error(path: str, problem: str) -> None:
    with pytest.raises(fieldpaths.BadFieldPath) as caught:
        fieldpaths.resolve_field_path(path, object_schema(a=object_schema(b=STRING)))
    assert str(caught.value) == problem
