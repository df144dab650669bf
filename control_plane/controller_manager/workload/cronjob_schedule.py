"""Decides when a CronJob is due: missed schedules, the starting deadline and the time zone.

Source: k8s.io/kubernetes/pkg/controller/cronjob (cronjob_controllerv2.go, utils.go).
"""

import itertools
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
lazy from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import msgspec

from control_plane.api import v1
from control_plane.api.meta import (
    metadata,
    parse_time,
)
from control_plane.lib import cron

#: Upstream's padding in seconds. Waking slightly too early would delay a Job until the next sync.
_NEXT_SCHEDULE_DELTA = 0.1
#: More missed times than this cause a warning, and need not be counted.
MANY_MISSED = 100
#: Limits how many times the search for the latest one can find at once.
_MAX_STEP = timedelta(days=1)


class DueSchedule(msgspec.Struct, frozen=True):
    """The latest scheduled time that has no Job, and their number, at least up to ``MANY_MISSED``."""

    at: datetime | None
    missed: int = 0


def _last_schedule_time(cron_job: v1.CronJob) -> datetime:
    last_time = (cron_job.get("status") or {}).get("lastScheduleTime")
    return parse_time(str(last_time or metadata(cron_job)["creationTimestamp"]))


def seconds_to_next_schedule(
    cron_job: v1.CronJob, schedule: cron.Schedule, zone: tzinfo, now: datetime
) -> float | None:
    """Returns the seconds until the next scheduled time, or None if there is none.

    Source: nextScheduleTimeDuration.
    """
    search_from = now
    if schedule.every:
        # An @every interval counts from the last scheduled time, not from now.
        elapsed = (now - _last_schedule_time(cron_job)).total_seconds()
        search_from -= timedelta(seconds=elapsed % schedule.every)
    next_run = schedule.next_run_time(search_from, zone)
    return None if next_run is None else (next_run - now).total_seconds() + _NEXT_SCHEDULE_DELTA


def most_recent_schedule(
    cron_job: v1.CronJob, schedule: cron.Schedule, zone: tzinfo, now: datetime
) -> DueSchedule:
    """Finds the most recent missed schedule time within the starting deadline.

    Source: mostRecentScheduleTime.
    """
    earliest_time = _last_schedule_time(cron_job)
    deadline = cron_job["spec"].get("startingDeadlineSeconds")
    if deadline is not None and deadline < (now - earliest_time).total_seconds():
        earliest_time = now - timedelta(seconds=deadline)
    if schedule.every:
        start = earliest_time.replace(microsecond=0)
        count = max(0, int((now - start).total_seconds() // schedule.every))
        return DueSchedule(start + timedelta(seconds=count * schedule.every) if count else None, count)
    missed_times = list(itertools.islice(_times_between(schedule, zone, earliest_time, now), MANY_MISSED + 1))
    if len(missed_times) <= MANY_MISSED:
        return DueSchedule(missed_times[-1] if missed_times else None, len(missed_times))
    # Only the latest time matters, so look back from now instead of iterating over years of them.
    period = timedelta(minutes=1)
    while (latest := max(_times_between(schedule, zone, now - period, now), default=None)) is None:
        period += min(period, _MAX_STEP)
    return DueSchedule(latest, len(missed_times))


def _times_between(
    schedule: cron.Schedule, zone: tzinfo, after: datetime, until: datetime
) -> Iterator[datetime]:
    while (candidate := schedule.next_run_time(after, zone)) is not None and candidate <= until:
        yield candidate
        after = candidate


def time_zone(cron_job: v1.CronJob) -> tzinfo:
    """Returns the CronJob's time zone, which defaults to UTC.

    Raises: ValueError for a zone that this machine does not know.
    """
    name = cron_job["spec"].get("timeZone")
    if not name:
        return UTC
    try:
        return ZoneInfo(str(name))
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise ValueError(f"unknown time zone {name}") from error
