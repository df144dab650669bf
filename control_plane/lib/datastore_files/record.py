"""The ConfigMap that records the last backup, and the naming of backup files.

File names have the cluster and time, so they sort by age and clusters can share a destination.
"""

from __future__ import annotations

import datetime
import re
from collections.abc import Iterable
from typing import Final

import msgspec

NAMESPACE: Final = "kube-system"
NAME: Final = "kubeforge-last-backup"
_TIME: Final = "%Y-%m-%d %H:%M UTC"


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The last successful backup, plus ``failed`` and ``reason`` if the latest run failed.

    Times are formatted by ``show``. ``operator`` is a user or a machine.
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


def show(time: datetime.datetime) -> str:
    return time.astimezone(datetime.UTC).strftime(_TIME)


def seconds(text: str) -> float:
    """Converts a recorded time to Unix seconds, or an empty one to 0."""
    return datetime.datetime.strptime(text, _TIME).replace(tzinfo=datetime.UTC).timestamp() if text else 0.0


def file_name(cluster: str, time: datetime.datetime) -> str:
    return f"{cluster}-{time:%Y%m%d-%H%M%S}.tar"


def own(cluster: str, names: Iterable[str]) -> list[str]:
    """Returns the cluster's backup file names, oldest first."""
    pattern = re.compile(rf"{re.escape(cluster)}-\d{{8}}-\d{{6}}\.tar")
    return sorted(name for name in names if pattern.fullmatch(name))


def outdated(cluster: str, names: Iterable[str], keep: int) -> list[str]:
    """Returns the cluster's backup file names except the newest ``keep``."""
    return own(cluster, names)[:-keep]
