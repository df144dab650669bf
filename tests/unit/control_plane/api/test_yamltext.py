"""YAML as upstream's library reads it; the expected values are that library's."""

from typing import Any

import pytest

from control_plane.api import yamltext


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("12:30:00", "12:30:00"),
        ("2001-12-14t21:59:43.10-05:00", "2001-12-14t21:59:43.10-05:00"),
        ("yes", True),
        ("Off", False),
        ("~", None),
        ("'yes'", "yes"),
        ("! yes", "yes"),
        ("!!str yes", "yes"),
        ("!!int '5'", 5),
        ("!!binary aGk=", "hi"),
        ("!other 5", "5"),
        ("017", 15),
        ("0o17", 15),
        ("08", 8),
        ("0b101", 5),
        ("-0x1F", -31),
        ("1_000", 1000),
        ("1e3", 1000),
        ("1.50", 1.5),
        ("1e400", "1e400"),
        ("18446744073709551615", 18446744073709551615),
        ("=", "="),
        ("._5", "._5"),
    ],
)
def test_yaml_scalars_parse_like_upstream(text: str, value: Any) -> None:
    parsed = yamltext.load(f"a: {text}\n".encode())
    assert parsed == {"a": value} and type(parsed["a"]) is type(value)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("yes: 1\n5: 2\n1.5: 3\n", {"true": 1, "5": 2, "1.5": 3}),
        ("x: &x {a: 1, b: 2}\nz: {<<: *x, b: 3}\n", {"x": {"a": 1, "b": 2}, "z": {"a": 1, "b": 3}}),
        ("x: {<<: [{a: 1}, {a: 2, b: 3}]}\n", {"x": {"a": 1, "b": 3}}),
        ("a: 1\n---\nb: [\n", {"a": 1}),
        ("# nothing\n", None),
        ("a: !!set {x, z}\n", {"a": {"x": None, "z": None}}),
    ],
)
def test_yaml_document_converts_to_json_value(text: str, value: Any) -> None:
    assert yamltext.load(text.encode()) == value


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a: [", "yaml: line 1: did not find expected node content"),
        ("a: b: c", "yaml: mapping values are not allowed in this context"),
        ("\na: b\n c: d", "yaml: line 3: mapping values are not allowed in this context"),
        ("a: &a [*a]", "yaml: anchor 'a' value contains itself"),
        ("a: *b", "yaml: unknown anchor 'b' referenced"),
        ("a: .inf", "json: unsupported value: +Inf"),
        ("a: !!int x", "yaml: cannot decode !!str `x` as a !!int"),
        ("a: {<<: 5}", "yaml: map merge requires map or sequence of maps as the value"),
    ],
)
def test_invalid_yaml_gives_upstream_error_message(text: str, message: str) -> None:
    with pytest.raises(ValueError) as caught:
        yamltext.load(text.encode())
    assert str(caught.value) == message


def test_duplicate_yaml_key_is_reported_with_line_number() -> None:
    text = b"a:\n  b: 1\na:\n  c: 1\n  c: 2\n"
    value, repeated = yamltext.parse(text)
    assert value == {"a": {"c": 2}}
    assert repeated == ['line 5: key "c" already set in map', 'line 4: key "a" already set in map']
    assert yamltext.duplicate_key_messages(b"yes: 1\ntrue: 2\n") == ["line 2: key true already set in map"]


def test_excessive_yaml_aliasing_is_rejected() -> None:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 9)]
    with pytest.raises(ValueError, match="document contains excessive aliasing"):
        yamltext.load("\n".join(lines).encode())


def test_duplicate_yaml_keys_are_reported_with_redefined_anchor_and_merge_tag() -> None:
    value, repeated = yamltext.parse(b"a: &x 1\n!!str <<: ab\nb: &x 2\nb: *x")
    assert value == {"a": 1, "<<": "ab", "b": 2}
    assert repeated == ['line 3: key "b" already set in map']
