"""Which tolerations tolerate which taints."""

from typing import Any

import pytest

from control_plane.api.tolerations import tolerates_taint

TAINT = {"key": "tier", "value": "5", "effect": "NoSchedule"}


@pytest.mark.parametrize(
    ("toleration", "expected"),
    [
        ({"operator": "Exists"}, True),
        ({"key": "tier", "operator": "Exists", "effect": "NoExecute"}, False),
        ({"key": "tier", "value": "5"}, True),
        ({"key": "tier", "value": "6"}, False),
        ({"key": "other", "value": "5"}, False),
        ({"key": "tier", "operator": "Gt", "value": "4"}, True),
        ({"key": "tier", "operator": "Gt", "value": "5"}, False),
        ({"key": "tier", "operator": "Lt", "value": "6"}, True),
        ({"key": "tier", "operator": "Lt", "value": "06"}, False),
        ({"key": "tier", "operator": "Lt", "value": "9223372036854775808"}, False),
    ],
)
def test_toleration_matches_taints_like_upstream(toleration: dict[str, Any], expected: bool) -> None:
    assert tolerates_taint(toleration, TAINT) is expected
