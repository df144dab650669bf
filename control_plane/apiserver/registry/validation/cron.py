"""Whether a text is a cron schedule, as the parser that upstream uses reads it.

Source: github.com/robfig/cron/v3 parser.go (ParseStandard).
"""

from __future__ import annotations

import re

from control_plane.apiserver.registry.validation import common

_MONTHS = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
_DAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"]
#: Smallest and largest value, and names for values from the smallest on.
_FIELDS: tuple[tuple[int, int, list[str]], ...] = (
    (0, 59, []),
    (0, 23, []),
    (1, 31, []),
    (1, 12, _MONTHS),
    (0, 6, _DAYS),
)
_DESCRIPTORS = ("@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly")
_DURATION = re.compile(r"([0-9]+(\.[0-9]*)?(ns|us|µs|ms|s|m|h))+")


def problem(schedule: str) -> str:
    """Empty for a good schedule, else what is wrong with it."""
    text = schedule
    if text.startswith(("TZ=", "CRON_TZ=")):
        _, _, text = text.partition(" ")
        text = text.strip()
    if text.startswith("@"):
        if text in _DESCRIPTORS:
            return ""
        if text.startswith("@every "):
            duration = text.removeprefix("@every ")
            return "" if _DURATION.fullmatch(duration) else f"failed to parse duration {schedule}"
        return f"unrecognized descriptor: {text}"
    parts = text.split()
    if len(parts) != 5:
        return f"expected exactly 5 fields, found {len(parts)}: [{' '.join(parts)}]"
    for part, (low, high, names) in zip(parts, _FIELDS, strict=True):
        for expression in part.split(","):
            found = _range_problem(expression, low, high, names)
            if found:
                return found
    return ""


def _range_problem(expression: str, low: int, high: int, names: list[str]) -> str:
    steps = expression.split("/")
    if len(steps) > 2:
        return f"too many slashes: {expression}"
    bounds = steps[0].split("-")
    if len(bounds) > 2:
        return f"too many hyphens: {expression}"
    if bounds[0] in ("*", "?"):
        if len(bounds) > 1:
            return f"too many hyphens: {expression}"
        start, end = low, high
    else:
        numbers = []
        for bound in bounds:
            number = _number(bound, low, names)
            if number is None:
                return f'failed to parse int from {bound}: strconv.Atoi: parsing "{bound}": invalid syntax'
            numbers.append(number)
        start = numbers[0]
        end = numbers[-1] if len(numbers) > 1 or len(steps) == 1 else high
    if len(steps) == 2:
        step = common.whole_number(steps[1])
        if step is None:
            return f'failed to parse int from {steps[1]}: strconv.Atoi: parsing "{steps[1]}": invalid syntax'
        if step == 0:
            return f"step of range should be a positive number: {expression}"
    if start < low:
        return f"beginning of range ({start}) below minimum ({low}): {expression}"
    if end > high:
        return f"end of range ({end}) above maximum ({high}): {expression}"
    if start > end:
        return f"beginning of range ({start}) beyond end of range ({end}): {expression}"
    return ""


def _number(text: str, low: int, names: list[str]) -> int | None:
    if text.lower() in names:
        return names.index(text.lower()) + low
    return common.whole_number(text)


def time_zone_problem(zone: str) -> str:
    if not zone:
        return "timeZone must be nil or non-empty string"
    if zone.lower() == "local":
        return "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones"
    import zoneinfo  # only now: it takes 0.8 MiB

    try:
        zoneinfo.ZoneInfo(zone)
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        return f"unknown time zone {zone}"
    return ""
