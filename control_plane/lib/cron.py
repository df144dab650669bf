"""Parses cron schedules for CronJob validation, the CronJob controller and backup schedules.

A schedule has five fields with names, ranges and steps, or is a descriptor such as ``@daily``. It is read on
the wall clock of its time zone: a time that is skipped in spring does not occur that day, and one that is
repeated in autumn occurs twice. The error messages appear in API responses, so they are upstream's.

Source: github.com/robfig/cron/v3 (ParseStandard, SpecSchedule.Next).
"""

from datetime import UTC, datetime, timedelta, tzinfo
lazy import zoneinfo

import msgspec

from control_plane.lib.duration import parse_duration

_MONTH_NAMES = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_MONTHS = {name: number for number, name in enumerate(_MONTH_NAMES, start=1)}
_DAYS = {name: number for number, name in enumerate(("sun", "mon", "tue", "wed", "thu", "fri", "sat"))}
_MACROS = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_MINUTE = timedelta(minutes=1)
#: A schedule that never comes true (30 February) is given up after this many years.
_MAX_SEARCH_YEARS = 5
#: The limits of Go's int and time.Duration.
_MAX_NUMBER = (1 << 63) - 1
_MAX_SECONDS = _MAX_NUMBER / 1e9


class Schedule(msgspec.Struct, frozen=True):
    """When a job is due. ``every`` (seconds) is set for ``@every`` only; the others are empty then.

    ``zone`` is set by a ``TZ=`` or ``CRON_TZ=`` prefix and overrides the zone that is passed to
    ``next_run_time``.
    """

    minutes: frozenset[int] = frozenset()
    hours: frozenset[int] = frozenset()
    days: frozenset[int] = frozenset()
    months: frozenset[int] = frozenset()
    weekdays: frozenset[int] = frozenset()
    any_day: bool = True
    any_weekday: bool = True
    every: float = 0.0
    zone: tzinfo | None = None

    def next_run_time(self, after: datetime, zone: tzinfo = UTC) -> datetime | None:
        """The first time later than ``after``, in UTC; None if there is none within five years."""
        if self.every:
            return after.replace(microsecond=0) + timedelta(seconds=self.every)
        zone = self.zone or zone
        candidate = after.astimezone(UTC).replace(second=0, microsecond=0) + _MINUTE
        limit = candidate.year + _MAX_SEARCH_YEARS
        while candidate.year <= limit:
            local_time = candidate.astimezone(zone)
            if local_time.month not in self.months:
                candidate = _start_of_day(
                    local_time.year + local_time.month // 12, local_time.month % 12 + 1, 1, zone
                )
            elif not self._matches_day(local_time):
                tomorrow = local_time.date() + timedelta(days=1)
                candidate = _start_of_day(tomorrow.year, tomorrow.month, tomorrow.day, zone)
            elif local_time.hour not in self.hours:
                candidate += _MINUTE * (60 - local_time.minute)
            elif local_time.minute not in self.minutes:
                candidate += _MINUTE
            else:
                return candidate
        return None

    def _matches_day(self, local_time: datetime) -> bool:
        """Whether the day matches: both day fields if one is a star, and either of them otherwise."""
        matches_month_day = local_time.day in self.days
        matches_weekday = local_time.isoweekday() % 7 in self.weekdays
        if self.any_day or self.any_weekday:
            return matches_month_day and matches_weekday
        return matches_month_day or matches_weekday


def _start_of_day(year: int, month: int, day: int, zone: tzinfo) -> datetime:
    """A day's first moment; where the clocks skip midnight, the moment they skip to."""
    return datetime(year, month, day, tzinfo=zone).astimezone(UTC)


def parse(text: str, *, last_weekday: int = 6) -> Schedule:
    """Parses a schedule. With ``last_weekday=7``, 7 also means Sunday, as in crontab(5).

    Raises: ValueError.
    """
    if not text:
        raise ValueError("empty spec string")
    zone = None
    if text.startswith(("TZ=", "CRON_TZ=")):
        name, _, text = text.partition("=")[2].partition(" ")
        zone, text = _load_time_zone(name), text.strip()
    if text.startswith("@every "):
        return Schedule(every=_parse_every_interval(text))
    if text.startswith("@"):
        if text not in _MACROS:
            raise ValueError(f"unrecognized descriptor: {text}")
        text = _MACROS[text]
    fields = text.split()
    if len(fields) != 5:
        raise ValueError(f"expected exactly 5 fields, found {len(fields)}: [{' '.join(fields)}]")
    minutes, _ = _parse_field(fields[0], 0, 59, {})
    hours, _ = _parse_field(fields[1], 0, 23, {})
    days, any_day = _parse_field(fields[2], 1, 31, {})
    months, _ = _parse_field(fields[3], 1, 12, _MONTHS)
    weekdays, any_weekday = _parse_field(fields[4], 0, last_weekday, _DAYS)
    weekdays = frozenset(day % 7 for day in weekdays)
    return Schedule(minutes, hours, days, months, weekdays, any_day, any_weekday, zone=zone)


def _load_time_zone(name: str) -> tzinfo:
    try:
        return zoneinfo.ZoneInfo(name or "UTC")
    except zoneinfo.ZoneInfoNotFoundError, ValueError, OSError:
        raise ValueError(f"provided bad location {name}: unknown time zone {name}") from None


def _parse_every_interval(text: str) -> float:
    """The whole seconds of an ``@every`` descriptor, at least one."""
    duration = text.removeprefix("@every ")
    try:
        seconds = parse_duration(duration)
    except ValueError as error:
        raise ValueError(f"failed to parse duration {text}: {error}") from None
    if abs(seconds) > _MAX_SECONDS:
        raise ValueError(f'failed to parse duration {text}: time: invalid duration "{duration}"')
    return max(1.0, float(int(seconds)))


def _parse_field(text: str, minimum: int, maximum: int, names: dict[str, int]) -> tuple[frozenset[int], bool]:
    """The values of one field, and whether it is a star."""
    values: set[int] = set()
    has_star = False
    for term in dict.fromkeys(filter(None, text.split(","))):
        span, *steps = term.split("/")
        start, *range_ends = span.split("-")
        if start in ("*", "?"):
            first_value, last_value = minimum, maximum
        else:
            first_value = _parse_number_or_name(start, names)
            if len(range_ends) > 1:
                raise ValueError(f"too many hyphens: {term}")
            last_value = (
                _parse_number_or_name(range_ends[0], names)
                if range_ends
                else (maximum if steps else first_value)
            )
        if len(steps) > 1:
            raise ValueError(f"too many slashes: {term}")
        step = _parse_number_or_name(steps[0], {}) if steps else 1
        if first_value < minimum:
            raise ValueError(f"beginning of range ({first_value}) below minimum ({minimum}): {term}")
        if last_value > maximum:
            raise ValueError(f"end of range ({last_value}) above maximum ({maximum}): {term}")
        if first_value > last_value:
            raise ValueError(f"beginning of range ({first_value}) beyond end of range ({last_value}): {term}")
        if step == 0:
            raise ValueError(f"step of range should be a positive number: {term}")
        has_star = has_star or (start in ("*", "?") and step == 1)
        values.update(range(first_value, last_value + 1, step))
    return frozenset(values), has_star


def _parse_number_or_name(text: str, names: dict[str, int]) -> int:
    if text.lower() in names:
        return names[text.lower()]
    digits = text[1:] if text.startswith(("+", "-")) else text
    failure = f'failed to parse int from {text}: strconv.Atoi: parsing "{text}"'
    if not (digits.isascii() and digits.isdigit()):
        raise ValueError(f"{failure}: invalid syntax")
    digits = digits.lstrip("0") or "0"
    if len(digits) > len(str(_MAX_NUMBER)) or int(digits) > _MAX_NUMBER:
        raise ValueError(f"{failure}: value out of range")
    if text.startswith("-") and int(digits):
        raise ValueError(f"negative number (-{digits}) not allowed: {text}")
    return int(digits)
