"""Log records with their source and timestamp."""

import datetime
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

_NANOSECONDS: Final = 1_000_000_000


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """The container or systemd unit that wrote a line. ``labels`` are the configured pod labels."""

    namespace: str = ""
    pod: str = ""
    container: str = ""
    unit: str = ""
    labels: Mapping[str, str] = {}

    @property
    def identifying_fields(self) -> dict[str, str]:
        """The identifying fields that are set, by name."""
        fields = {
            "namespace": self.namespace,
            "pod": self.pod,
            "container": self.container,
            "unit": self.unit,
        }
        return {name: value for name, value in fields.items() if value}


class Record(NamedTuple):
    """A log line. ``time`` is in Unix nanoseconds, and ``key`` is unique and stable across retries."""

    time: int
    stream: str
    text: str
    source: Source
    key: str


@lru_cache(maxsize=64)
def _parse_utc_seconds(text: str) -> int:
    """Converts a UTC time such as ``2026-12-21T08:00:00`` to Unix seconds."""
    return int(datetime.datetime.fromisoformat(f"{text}+00:00").timestamp())


@lru_cache(maxsize=8)
def _zone_offset_seconds(zone: str) -> int:
    if zone in ("Z", "z"):
        return 0
    hours, minutes = zone[1:].split(":")
    return (int(hours) * 3600 + int(minutes) * 60) * (-1 if zone[0] == "-" else 1)


def parse_rfc3339_nanos(stamp: str) -> int:
    """Converts an RFC 3339 timestamp to Unix nanoseconds.

    Raises: ValueError.
    """
    end = 19
    while end < len(stamp) and stamp[end] in ".0123456789":
        end += 1
    fraction = stamp[20:end]
    return (_parse_utc_seconds(stamp[:19]) - _zone_offset_seconds(stamp[end:])) * _NANOSECONDS + int(
        f"{fraction:0<9}"[:9] or 0
    )


def format_rfc3339(time: int) -> str:
    """Formats a time in UTC with microseconds, which all backends accept."""
    seconds, nanos = divmod(time, _NANOSECONDS)
    timestamp = datetime.datetime.fromtimestamp(seconds, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S")
    return f"{timestamp}.{nanos // 1000:06d}Z"
