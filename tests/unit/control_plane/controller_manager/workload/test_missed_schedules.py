"""A CronJob that has missed very many runs starts only the most recent one."""

from datetime import UTC

import pytest

from control_plane.api.meta import format_time, parse_time
from control_plane.controller_manager.workload.cronjob_schedule import most_recent_schedule
from control_plane.lib import cron
from tests.unit.control_plane.controller_manager.job_objects import cron_job


@pytest.mark.parametrize(
    ("schedule", "expected"),
    [
        pytest.param("* * * 1 *", "2026-01-31T23:59:00Z", id="none-for-months"),
        pytest.param("* * * * *", "2026-06-01T00:00:00Z", id="every-minute"),
        pytest.param("@every 7s", "2026-06-01T00:00:06Z", id="interval-keeps-its-phase"),
        pytest.param("0 9 * * 1-5", "2026-05-29T09:00:00Z", id="weekdays"),
    ],
)
def test_the_most_recent_of_many_missed_runs_is_due(schedule: str, expected: str) -> None:
    due = most_recent_schedule(cron_job(), cron.parse(schedule), UTC, parse_time("2026-06-01T00:00:10Z"))
    assert format_time(due.at) == expected
    assert due.missed > 100
