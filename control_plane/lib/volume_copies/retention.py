"""Decides which copies of a volume have expired, and when the next one is overdue; pure."""

import datetime
from collections.abc import Sequence
from typing import Final

from control_plane.lib import cron
from control_plane.lib.volume_copies import records

_LONGEST_SEARCH: Final = datetime.timedelta(days=366 * 100)


def past_run_time(schedule: str, count: int, now: datetime.datetime) -> datetime.datetime:
    """Returns when a cron schedule was due for the ``count``-th last time.

    Raises: ValueError if the schedule is invalid.
    """
    parsed, window = cron.parse(schedule, last_weekday=7), datetime.timedelta(minutes=count)
    while window < _LONGEST_SEARCH:
        times, time = [], parsed.next_run_time(now - window)
        while time is not None and time <= now:
            times.append(time)
            time = parsed.next_run_time(time)
        if len(times) >= count:
            return times[-count]
        window *= 2
    return now - _LONGEST_SEARCH


def expired(
    copies: Sequence[records.Copy], keep: int, schedule: str, now: datetime.datetime
) -> list[records.Copy]:
    """Returns the copies to delete.

    The newest ``keep`` stay, and so do all from the last ``keep`` runs of the schedule. A node therefore
    cannot push good copies out by making many bad ones. The newest crash-consistent copy stays too, because
    a database may be unable to use any later one.
    """
    ordered = sorted(copies, key=lambda copy: copy.time)
    consistent = [copy for copy in ordered if copy.is_crash_consistent][-1:]
    cutoff = past_run_time(schedule, keep, now)
    return [copy for copy in ordered[:-keep] if copy.time < cutoff and copy not in consistent]


def overdue_before(schedule: str, now: datetime.datetime) -> datetime.datetime:
    """A last copy from before this time has missed a whole period. The latest run may be in progress."""
    return past_run_time(schedule, 2, now)
