"""Sets of field paths obey set algebra."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.api.structured import fieldset
from control_plane.api.structured.fieldset import LEAF, FieldSet, Path

ELEMENTS = st.sampled_from(("f:a", "f:b", 'k:{"name":"x"}', "v:1"))
PATHS = st.lists(ELEMENTS, min_size=1, max_size=4).map(tuple)
SETS = st.lists(PATHS, max_size=8).map(lambda path_list: fieldset.from_paths(*path_list))


def path_set(fields: FieldSet) -> set[Path]:
    return set(fieldset.iter_member_paths(fields))


@given(SETS, SETS)
def test_field_set_operations_match_set_algebra(one: FieldSet, other: FieldSet) -> None:
    assert path_set(fieldset.union(one, other)) == path_set(one) | path_set(other)
    assert path_set(fieldset.intersection(one, other)) == path_set(one) & path_set(other)
    assert path_set(fieldset.difference(one, other)) == path_set(one) - path_set(other)
    not_under_other = {
        path for path in path_set(one) if not any(path[: len(prefix)] == prefix for prefix in path_set(other))
    }
    assert path_set(fieldset.recursive_difference(one, other)) == not_under_other
    assert all(fieldset.has_path(one, path) for path in path_set(one))
    assert all(not fieldset.has_path(one, path) for path in path_set(other) - path_set(one))


@given(SETS, SETS)
def test_field_set_operations_return_canonical_form_without_mutating(one: FieldSet, other: FieldSet) -> None:
    before = (repr(one), repr(other))
    for operation in (fieldset.union, fieldset.intersection, fieldset.difference):
        result = operation(one, other)
        assert fieldset.parse(result) == result
        assert result == fieldset.from_paths(*fieldset.iter_member_paths(result))
    assert (repr(one), repr(other)) == before
    assert LEAF == {}


@given(SETS, SETS)
def test_noop_field_set_operation_returns_same_object(one: FieldSet, other: FieldSet) -> None:
    remaining = fieldset.difference(one, other)
    assert (remaining is one) == (remaining == one)
    if one:
        assert fieldset.union(one, fieldset.intersection(one, other)) is one


@pytest.mark.parametrize(
    ("sent", "read"),
    [
        pytest.param(None, {}, id="nothing"),
        pytest.param({"f:a": {".": {}}}, {"f:a": {}}, id="only-itself"),
        pytest.param({"f:a": {"f:b": {}, ".": {}}}, {"f:a": {".": {}, "f:b": {}}}, id="order"),
        pytest.param({'k:{"b":1, "a":"x"}': {}}, {'k:{"a":"x","b":1}': {}}, id="keys-are-sorted"),
        pytest.param({'v: "a"': {}}, {'v:"a"': {}}, id="spaces"),
        pytest.param({'v:"<"': {}}, {'v:"\\u003c"': {}}, id="escapes"),
        pytest.param({"i:03": {}}, {"i:3": {}}, id="index"),
        pytest.param({"z:later": {"f:a": {}}, "f:b": {}}, {"f:b": {}}, id="unknown-kind"),
    ],
)
def test_fields_v1_is_parsed_into_canonical_form(sent: Any, read: Any) -> None:
    assert fieldset.parse(sent) == read


@pytest.mark.parametrize(
    "sent", [[], "x", {"f": {}}, {"fa": {}}, {"v:{": {}}, {"k:[]": {}}, {"i:x": {}}, {"f:a": 1}]
)
def test_invalid_fields_v1_is_rejected(sent: Any) -> None:
    with pytest.raises(fieldset.InvalidFields):
        fieldset.parse(sent)


def test_field_paths_are_formatted_like_upstream() -> None:
    path = ("f:spec", 'k:{"containerPort":80,"protocol":"TCP"}', 'v:"x"', "i:3", "f:name")
    assert fieldset.format_path(path) == '.spec[containerPort=80,protocol="TCP"][="x"][3].name'
