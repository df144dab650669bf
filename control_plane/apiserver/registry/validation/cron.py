"""Validation of a CronJob's schedule and time zone.

Source: kubernetes/kubernetes pkg/apis/batch/validation/validation.go.
"""

lazy import zoneinfo

from control_plane.lib import cron


def schedule_error(schedule: str) -> str:
    """Returns the error in a schedule, or an empty string."""
    try:
        cron.parse(schedule)
    except ValueError as error:
        return str(error)
    return ""


def time_zone_error(zone: str) -> str:
    if not zone:
        return "timeZone must be nil or non-empty string"
    if zone.lower() == "local":
        return "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones"
    try:
        zoneinfo.ZoneInfo(zone)
    except zoneinfo.ZoneInfoNotFoundError, ValueError, OSError:
        return f"unknown time zone {zone}"
    return ""
