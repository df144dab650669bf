"""The time that a pod has left of its activeDeadlineSeconds."""

from datetime import UTC, datetime

import pytest

from control_plane.node.kubelet.pods import active_deadline

STARTED = {"startTime": "2026-01-01T00:00:00Z"}


@pytest.mark.parametrize(
    ("spec", "status", "expected"),
    [
        pytest.param({"activeDeadlineSeconds": 90}, STARTED, 30, id="running"),
        pytest.param({"activeDeadlineSeconds": 50}, STARTED, -10, id="exceeded"),
        pytest.param({"activeDeadlineSeconds": 50}, {}, None, id="not-started"),
        pytest.param({}, STARTED, None, id="no-deadline"),
    ],
)
def test_active_deadline_counts_from_the_start_time(spec, status, expected):
    now = datetime(2026, 1, 1, 0, 1, tzinfo=UTC)
    assert active_deadline.remaining_seconds({"spec": spec}, status, now) == expected
