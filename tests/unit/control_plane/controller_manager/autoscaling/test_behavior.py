from typing import Any

import pytest

from control_plane.controller_manager.autoscaling import behavior
from control_plane.controller_manager.autoscaling.behavior import Bounds, Change, History

_BOUNDS = Bounds(2, 100)
_HUNDRED_PERCENT = {"type": "Percent", "value": 100, "periodSeconds": 15}


def _rules(**changed: Any) -> dict[str, Any]:
    up = {"stabilizationWindowSeconds": 0, "selectPolicy": "Max", "policies": [_HUNDRED_PERCENT]}
    down = {"stabilizationWindowSeconds": 0, "selectPolicy": "Max", "policies": [_HUNDRED_PERCENT]}
    return {"scaleUp": {**up, **changed.get("up", {})}, "scaleDown": {**down, **changed.get("down", {})}}


@pytest.mark.parametrize(
    ("current", "proposed", "rules", "expected", "reason"),
    [
        pytest.param(3, 5, None, 5, "DesiredWithinRange", id="as-proposed"),
        pytest.param(3, 50, None, 6, "ScaleUpLimit", id="twice-at-most"),
        pytest.param(1, 50, None, 4, "ScaleUpLimit", id="four-at-once-from-one"),
        pytest.param(60, 110, None, 100, "TooManyReplicas", id="the-maximum"),
        pytest.param(3, 1, None, 2, "TooFewReplicas", id="the-minimum"),
        pytest.param(
            10,
            30,
            _rules(up={"policies": [{"type": "Pods", "value": 4, "periodSeconds": 60}]}),
            14,
            "ScaleUpLimit",
            id="four-a-minute",
        ),
        pytest.param(
            10,
            3,
            _rules(down={"policies": [{"type": "Percent", "value": 10, "periodSeconds": 60}]}),
            9,
            "ScaleDownLimit",
            id="a-tenth-a-minute",
        ),
        pytest.param(10, 3, _rules(down={"selectPolicy": "Disabled"}), 10, "ScaleDownLimit", id="never-down"),
    ],
)
def test_scaling_policies_limit_replica_change(
    current: int, proposed: int, rules: dict[str, Any] | None, expected: int, reason: str
) -> None:
    decision = behavior.normalize_desired_replicas(
        current, proposed, _BOUNDS, rules, History(), 1000.0, 300.0
    )
    assert decision.replicas == expected
    assert decision.limited[0] == reason
    assert decision.is_limited == (reason != "DesiredWithinRange")


@pytest.mark.parametrize(
    "rules",
    [
        pytest.param(None, id="by-default"),
        pytest.param(_rules(down={"stabilizationWindowSeconds": None}), id="by-a-behavior"),
    ],
)
def test_scale_down_waits_for_five_minute_stabilization_window(rules: dict[str, Any] | None) -> None:
    history = History(recommendations=[Change(1000.0, 8)])
    within_window = behavior.normalize_desired_replicas(8, 4, _BOUNDS, rules, history, 1200.0, 300.0)
    assert (within_window.replicas, within_window.able[0]) == (8, "ScaleDownStabilized")
    after_window = behavior.normalize_desired_replicas(8, 4, _BOUNDS, rules, history, 1301.0, 300.0)
    assert (after_window.replicas, after_window.able[0]) == (4, "ReadyForNewScale")


def test_scale_up_within_period_counts_against_policy() -> None:
    rules = _rules(up={"policies": [{"type": "Pods", "value": 4, "periodSeconds": 60}]})
    history = History()
    behavior.record_scale_event(history, rules, 10, 13, 1000.0)
    assert behavior.normalize_desired_replicas(13, 30, _BOUNDS, rules, history, 1030.0, 300.0).replicas == 14
    assert behavior.normalize_desired_replicas(13, 30, _BOUNDS, rules, history, 1061.0, 300.0).replicas == 17
