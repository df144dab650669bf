"""The ConfigMap that records the last backup."""

import datetime
from typing import Final

import msgspec

NAMESPACE: Final = "kube-system"
NAME: Final = "kubeforge-last-backup"
_TIME_FORMAT: Final = "%Y-%m-%d %H:%M UTC"


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The last successful backup, plus ``failed`` and ``reason`` if the latest run failed.

    Times are formatted by ``format_time``. ``operator`` is a user or a machine.
    """

    time: str = ""
    operator: str = ""
    file: str = ""
    failed: str = ""
    reason: str = ""


def read(data: object) -> Record | None:
    """Parses the ConfigMap's data, or returns None if it is invalid."""
    try:
        return msgspec.convert(data, Record)
    except msgspec.ValidationError:
        return None


def format_time(time: datetime.datetime) -> str:
    return time.astimezone(datetime.UTC).strftime(_TIME_FORMAT)


def to_unix_seconds(text: str) -> float:
    """Converts a recorded time to Unix seconds, or an empty one to 0."""
    return (
        datetime.datetime.strptime(text, _TIME_FORMAT).replace(tzinfo=datetime.UTC).timestamp()
        if text
        else 0.0
    )
