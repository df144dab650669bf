"""Validation, the CronJob controller and backup schedules agree on what a cron schedule is."""

from datetime import UTC, datetime

import pytest

from control_plane.apiserver.registry.validation import cron as validation
from control_plane.lib import cron
from kubeforge.config import backups

NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("schedule", "due"),
    [
        ("@every .5h", "2027-01-01 12:30:00"),
        ("@every +1.5s", "2027-01-01 12:00:01"),
        ("@every 0", "2027-01-01 12:00:01"),
        ("+5,,7 * * * *", "2027-01-01 12:05:00"),
        ("*-5 * * * *", "2027-01-01 12:01:00"),
        ("CRON_TZ=Asia/Tokyo 0 22 * * *", "2027-01-01 13:00:00"),
    ],
)
def test_cron_schedules_accepted_by_upstream_are_valid_and_run(schedule: str, due: str) -> None:
    assert validation.schedule_error(schedule) == ""
    assert cron.parse(schedule).next_run_time(NOON) == datetime.fromisoformat(due).replace(tzinfo=UTC)


@pytest.mark.parametrize(
    ("schedule", "problem"),
    [
        ("@every 99999999999h", "invalid duration"),
        ("@every 1d", "failed to parse duration @every 1d"),
        ("*/-1 * * * *", "negative number (-1) not allowed: -1"),
        ("9" * 5000 + " * * * *", "value out of range"),
        ("0 0 * * 7", "end of range (7) above maximum (6): 7"),
        ("TZ=Nowhere * * * * *", "provided bad location Nowhere"),
    ],
    ids=lambda value: value[:20],
)
def test_cron_schedules_rejected_by_upstream_are_invalid(schedule: str, problem: str) -> None:
    assert problem in validation.schedule_error(schedule)


def test_backup_schedules_use_cron_syntax() -> None:
    assert backups.to_systemd_calendar("@daily") == ("*-*-* 0:0:00 UTC",)
    assert backups.to_systemd_calendar("0 3 ? jan mon-tue") == ("Mon,Tue *-1-* 3:0:00 UTC",)
    for unsupported in ("@every 1h", "TZ=UTC 0 0 * * *", ", * * * *"):
        with pytest.raises(ValueError, match="five fields"):
            backups.to_systemd_calendar(unsupported)
