"""Which nodes match a pod's node affinity."""

from typing import Any

import pytest

from control_plane.api import node_affinity

NODE = {"metadata": {"name": "n", "labels": {"a": "10", "text": "x", "odd": "1_0"}}}


@pytest.mark.parametrize(
    ("key", "operator", "values", "expected"),
    [
        ("a", "In", ["1", "10"], True),
        ("a", "NotIn", ["10"], False),
        ("b", "NotIn", ["1"], True),
        ("a", "Exists", [], True),
        ("a", "DoesNotExist", [], False),
        ("a", "Gt", ["9"], True),
        ("a", "Lt", ["+011"], True),
        ("a", "Lt", ["x"], False),
        ("text", "Gt", ["0"], False),
        ("odd", "Gt", ["0"], False),
        ("b", "Lt", ["1"], False),
    ],
)
def test_node_selector_expression_matches_like_upstream(
    key: str, operator: str, values: list[str], expected: bool
) -> None:
    term = {"matchExpressions": [{"key": key, "operator": operator, "values": values}]}
    assert node_affinity.matches_term(term, NODE) is expected


@pytest.mark.parametrize(
    ("terms", "expected"),
    [
        (None, True),
        ([], False),
        ([{}], False),
        ([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n"]}]}], True),
        ([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["m"]}]}], False),
        ([{}, {"matchExpressions": [{"key": "a", "operator": "Exists"}]}], True),
    ],
)
def test_node_affinity_requires_one_matching_term(terms: list[Any] | None, expected: bool) -> None:
    affinity = {} if terms is None else {node_affinity.REQUIRED: {"nodeSelectorTerms": terms}}
    spec: dict[str, Any] = {"nodeSelector": {"a": "10"}, "affinity": {"nodeAffinity": affinity}}
    assert node_affinity.matches_required_affinity(spec, NODE) is expected
    assert not node_affinity.matches_required_affinity({**spec, "nodeSelector": {"a": "1"}}, NODE)
