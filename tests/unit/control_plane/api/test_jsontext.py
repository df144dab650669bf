"""JSON syntax errors have the same messages as in Go's decoder."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.api import jsontext


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("", "unexpected end of JSON input"),
        ('{"a":"b', "unexpected end of JSON input"),
        ('{"a":1,}', "invalid character '}' looking for beginning of object key string"),
        ("{'a':1}", "invalid character '\\'' looking for beginning of object key string"),
        ('{"a" 1}', "invalid character '1' after object key"),
        ('{"a":1 "b":2}', "invalid character '\"' after object key:value pair"),
        ("[1 2]", "invalid character '2' after array element"),
        ("[1,]", "invalid character ']' looking for beginning of value"),
        ('{"a":1}}', "invalid character '}' after top-level value"),
        ('{"a":t}', "invalid character '}' in literal true (expecting 'r')"),
        ("t", "invalid character ' ' in literal true (expecting 'r')"),
        ('{"a":"\x01"}', "invalid character '\\x01' in string literal"),
        ('{"a":"\\x"}', "invalid character 'x' in string escape code"),
        ('{"a":"\\u12"}', "invalid character '\"' in \\u hexadecimal character escape"),
        ("-x", "invalid character 'x' in numeric literal"),
        ("1.x", "invalid character 'x' after decimal point in numeric literal"),
        ("1ex", "invalid character 'x' in exponent of numeric literal"),
        ("\ufeff{}", "invalid character 'ï' looking for beginning of value"),
    ],
)
def test_json_syntax_error_matches_go_message(text: str, fault: str) -> None:
    assert jsontext.syntax_error(text.encode()) == fault


@given(
    st.recursive(
        st.none()
        | st.booleans()
        | st.integers()
        | st.floats(allow_nan=False, allow_infinity=False)
        | st.text(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    )
)
def test_valid_json_has_no_syntax_error(value: object) -> None:
    assert jsontext.syntax_error(json.dumps(value, indent=1).encode()) == ""
