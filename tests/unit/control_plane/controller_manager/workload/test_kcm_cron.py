"""Cron schedules: which are accepted and when they are due, including across clock changes."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.api.resources import CRON_JOBS, JOBS
from control_plane.controller_manager.workload import cronjob, cronjob_schedule
from control_plane.lib import cron
from tests.unit.control_plane.controller_manager.job_objects import NOON, cron_job
from tests.unit.control_plane.controller_manager.world import World

BERLIN = ZoneInfo("Europe/Berlin")


def next_run_times(text: str, after: datetime, count: int, zone: ZoneInfo | None = None) -> list[str]:
    schedule, run_times = cron.parse(text), []
    current: datetime | None = after
    for _ in range(count):
        assert current is not None
        current = schedule.next_run_time(current, zone or UTC)
        run_times.append("never" if current is None else current.astimezone(zone or UTC).isoformat()[:22])
        if current is None:
            break
    return run_times


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        pytest.param("*/15 * * * *", ["2026-01-01T00:15", "2026-01-01T00:30"], id="steps"),
        pytest.param("0 9-17/4 * * *", ["2026-01-01T09:00", "2026-01-01T13:00"], id="range-with-step"),
        pytest.param("0 0 1 * MON", ["2026-01-05T00:00", "2026-01-12T00:00"], id="either-day-field"),
        pytest.param("0 0 ? FEB *", ["2026-02-01T00:00", "2026-02-02T00:00"], id="names-and-question-mark"),
        pytest.param("0 0 29 2 *", ["2028-02-29T00:00"], id="leap-day"),
        pytest.param("0 0 30 2 *", ["never"], id="never"),
        pytest.param("5/20 * * * *", ["2026-01-01T00:05", "2026-01-01T00:25"], id="open-range"),
        pytest.param("@weekly", ["2026-01-04T00:00"], id="macro"),
        pytest.param("@every 90m", ["2026-01-01T01:30", "2026-01-01T03:00"], id="every"),
    ],
)
def test_cron_schedule_yields_expected_next_times(text: str, expected: list[str]) -> None:
    run_times = next_run_times(text, datetime(2026, 1, 1, tzinfo=UTC), len(expected))
    assert [item[:16] for item in run_times] == expected


def test_cron_skips_times_in_dst_gap_and_repeats_them_in_dst_overlap() -> None:
    spring = next_run_times("30 2 * * *", datetime(2026, 3, 28, tzinfo=UTC), 2, BERLIN)
    assert [item[:10] for item in spring] == ["2026-03-28", "2026-03-30"]
    autumn = next_run_times("30 2 * * *", datetime(2026, 10, 24, 12, tzinfo=UTC), 3, BERLIN)
    assert [item[:10] for item in autumn] == ["2026-10-25", "2026-10-25", "2026-10-26"]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "* * * *",
        "60 * * * *",
        "* * 0 * *",
        "5-1 * * * *",
        "*/0 * * * *",
        "@fortnightly",
        "a * * * *",
        "-1 * * * *",
    ],
)
def test_invalid_cron_schedule_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        cron.parse(text)


@given(st.integers(0, 59), st.integers(0, 23), st.datetimes(datetime(2020, 1, 1), datetime(2035, 1, 1)))
def test_cron_next_returns_earliest_later_matching_time(minute: int, hour: int, start: datetime) -> None:
    after = start.replace(tzinfo=UTC)
    next_time = cron.parse(f"{minute} {hour} * * *").next_run_time(after)
    assert next_time is not None
    assert 0 < (next_time - after).total_seconds() <= 24 * 3600
    assert (next_time.minute, next_time.hour, next_time.second) == (minute, hour, 0)


def test_only_latest_missed_cron_job_run_is_due() -> None:
    result = cronjob_schedule.most_recent_schedule(cron_job(), cron.parse("* * * * *"), UTC, NOON)
    assert result.at == datetime(2026, 1, 1, 12, tzinfo=UTC)
    assert result.missed > cronjob_schedule.MANY_MISSED


def test_cron_job_run_is_not_due_twice_or_before_creation() -> None:
    already_run = {**cron_job(), "status": {"lastScheduleTime": "2026-01-01T12:00:00Z"}}
    assert cronjob_schedule.most_recent_schedule(already_run, cron.parse("* * * * *"), UTC, NOON).at is None
    assert cronjob_schedule.most_recent_schedule(cron_job(), cron.parse("0 0 * * *"), UTC, NOON).at is None


def test_starting_deadline_limits_missed_cron_job_runs() -> None:
    with_deadline = cron_job(startingDeadlineSeconds=60)
    assert (
        cronjob_schedule.most_recent_schedule(with_deadline, cron.parse("* * * * *"), UTC, NOON).missed == 1
    )
    assert (
        cronjob_schedule.most_recent_schedule(with_deadline, cron.parse("0 11 * * *"), UTC, NOON).at is None
    )


def test_cron_job_run_has_time_based_name_and_zoned_timestamp_annotation() -> None:
    new_job = cronjob.job_from_template(cron_job(), datetime(2026, 7, 1, 12, tzinfo=UTC), BERLIN)
    assert new_job["metadata"]["name"] == "c-29715120"
    assert new_job["metadata"]["annotations"][cronjob.SCHEDULED_ANNOTATION] == "2026-07-01T14:00:00+02:00"


def test_oldest_finished_jobs_beyond_history_limit_are_surplus() -> None:
    jobs: list[Object] = [
        {
            "metadata": {"name": f"j{number}"},
            "status": {
                "startTime": f"2026-01-0{number}T00:00:00Z",
                "conditions": [{"type": kind, "status": "True"}],
            },
        }
        for number, kind in enumerate(("Complete", "Failed", "Complete", "Complete"), start=1)
    ]
    assert [job["metadata"]["name"] for job in cronjob.jobs_beyond_history_limit(jobs, 1, "Complete")] == [
        "j1",
        "j3",
    ]
    assert cronjob.jobs_beyond_history_limit(jobs, None, "Complete") == []


async def test_cron_schedule_change_does_not_backfill_earlier_runs() -> None:
    world = World()
    world.store(CRON_JOBS, cron_job(schedule="0 0 1 1 *"))
    async with world.running(cronjob.CronJobController):
        await world.clock.advance(3600)
        await world.change(CRON_JOBS, "c", {"spec": {"schedule": "*/10 * * * *"}})
        assert world.names(JOBS) == []
        await world.clock.advance(601)
        assert len(world.names(JOBS)) == 1


async def test_cron_job_detects_active_job_missing_from_cache() -> None:
    world = World()
    running = {"name": "c-1", "namespace": "ns", "uid": "j"}
    world.objects["jobs", "ns", "c-1"] = {"metadata": running}
    body = cron_job(concurrencyPolicy="Forbid")
    async with world.running(cronjob.CronJobController):
        # Not listed, and no event tells of it.
        world.store(CRON_JOBS, {**body, "status": {"active": [running]}}, "ADDED")
        await world.clock.advance(61)
        assert (world.names(JOBS), "JobAlreadyActive" in world.events()) == (["c-1"], True)


async def test_failed_cleanup_of_old_job_does_not_block_next_cron_job_run() -> None:
    def refuse(verb: str) -> None:
        if verb == "delete jobs":
            raise StatusError(403, "Forbidden", "not now")

    world = World()
    world.fail = refuse
    owner_reference = {
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "name": "c",
        "uid": "u",
        "controller": True,
    }
    complete_status = {"conditions": [{"type": "Complete", "status": "True"}]}
    meta = {"name": "c-1", "namespace": "ns", "ownerReferences": [owner_reference]}
    world.store(JOBS, {"metadata": meta, "status": complete_status})
    world.store(CRON_JOBS, cron_job(successfulJobsHistoryLimit=0))
    async with world.running(cronjob.CronJobController):
        await world.clock.advance(61)
        assert len(world.names(JOBS)) == 2
