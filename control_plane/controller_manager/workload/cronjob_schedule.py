"""Decides when a CronJob is due: missed schedules, the starting deadline and the time zone.

Source: k8s.io/kubernetes/pkg/controller/cronjob (cronjob_controllerv2.go, utils.go).
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, tzinfo

import msgspec

from control_plane.api import v1
from control_plane.api.meta import (
    metadata,
    parse_time,
)
from control_plane.lib import cron

#: Upstream's padding in seconds. Waking slightly too early would delay a Job until the next sync.
_NEXT_SCHEDULE_DELTA = 0.1


class DueSchedule(msgspec.Struct, frozen=True):
    """The most recent scheduled time that has no Job, and the number of such times."""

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
    most_recent, missed_count = None, 0
    candidate = schedule.next_run_time(earliest_time, zone)
    while candidate is not None and candidate <= now:
        most_recent, missed_count = candidate, missed_count + 1
        if missed_count > 10_000:
            # Only the latest time matters, so skip ahead instead of iterating over years of them.
            candidate = schedule.next_run_time(now - timedelta(days=8), zone)
            while candidate is not None and candidate <= now:
                most_recent, candidate = candidate, schedule.next_run_time(candidate, zone)
            break
        candidate = schedule.next_run_time(candidate, zone)
    return DueSchedule(most_recent, missed_count)


def time_zone(cron_job: v1.CronJob) -> tzinfo:
    """Returns the CronJob's time zone, which defaults to UTC.

    Raises: ValueError for a zone that this machine does not know.
    """
    name = cron_job["spec"].get("timeZone")
    if not name:
        return UTC
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # Imported late because it uses 0.8 MiB.

    try:
        return ZoneInfo(str(name))
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise ValueError(f"unknown time zone {name}") from error
