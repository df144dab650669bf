"""What is sent: a line with when and where it was written."""

from __future__ import annotations

import datetime
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

_NANOSECONDS: Final = 1_000_000_000


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """Where lines come from: a container (`namespace`, `pod`, `container`), or a `unit` of the machine.

    ``labels`` are the pod's, as far as the user asked for them.
    """

    namespace: str = ""
    pod: str = ""
    container: str = ""
    unit: str = ""
    labels: Mapping[str, str] = {}

    @property
    def names(self) -> dict[str, str]:
        """What is known, by its name."""
        found = {"namespace": self.namespace, "pod": self.pod, "container": self.container, "unit": self.unit}
        return {name: value for name, value in found.items() if value}


class Record(NamedTuple):
    """``time`` in nanoseconds since 1970; ``key`` is another one for each line and the same whenever it is
    sent again."""

    time: int
    stream: str
    text: str
    source: Source
    key: str


@lru_cache(maxsize=64)
def _seconds(text: str) -> int:
    """Of ``2026-12-21T08:00:00``, read as UTC."""
    return int(datetime.datetime.fromisoformat(f"{text}+00:00").timestamp())


@lru_cache(maxsize=8)
def _offset(zone: str) -> int:
    if zone in ("Z", "z"):
        return 0
    hours, minutes = zone[1:].split(":")
    return (int(hours) * 3600 + int(minutes) * 60) * (-1 if zone[0] == "-" else 1)


def nanoseconds(stamp: str) -> int:
    """Of a time as RFC 3339 has it, down to the nanosecond.

    Raises: ValueError.
    """
    end = 19
    while end < len(stamp) and stamp[end] in ".0123456789":
        end += 1
    fraction = stamp[20:end]
    return (_seconds(stamp[:19]) - _offset(stamp[end:])) * _NANOSECONDS + int(f"{fraction:0<9}"[:9] or 0)


def rfc3339(time: int) -> str:
    """The time in UTC, to the microsecond: what all stores read."""
    seconds, rest = divmod(time, _NANOSECONDS)
    moment = datetime.datetime.fromtimestamp(seconds, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S")
    return f"{moment}.{rest // 1000:06d}Z"
