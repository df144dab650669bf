"""The cluster knows its last backup: a ConfigMap says when and by whom it was made, and what failed since.

Files are named by cluster and time, so that they sort, and a cluster's own are known among others.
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
    """Times as ``show`` writes them; ``operator`` is a person or a machine. ``failed`` and ``reason`` are of
    the last run, if it failed; all others of the last one that did not."""

    time: str = ""
    operator: str = ""
    file: str = ""
    failed: str = ""
    reason: str = ""


def read(data: object) -> Record | None:
    """Of the ConfigMap's data; None for what is none."""
    try:
        return msgspec.convert(data, Record)
    except msgspec.ValidationError:
        return None


def show(time: datetime.datetime) -> str:
    return time.astimezone(datetime.UTC).strftime(_TIME)


def seconds(text: str) -> float:
    """Since the epoch; 0 for none."""
    return datetime.datetime.strptime(text, _TIME).replace(tzinfo=datetime.UTC).timestamp() if text else 0.0


def file_name(cluster: str, time: datetime.datetime) -> str:
    return f"{cluster}-{time:%Y%m%d-%H%M%S}.tar"


def own(cluster: str, names: Iterable[str]) -> list[str]:
    """Those of the cluster, the oldest first."""
    pattern = re.compile(rf"{re.escape(cluster)}-\d{{8}}-\d{{6}}\.tar")
    return sorted(name for name in names if pattern.fullmatch(name))


def outdated(cluster: str, names: Iterable[str], keep: int) -> list[str]:
    """Those of the cluster but for the newest ``keep``."""
    return own(cluster, names)[:-keep]
