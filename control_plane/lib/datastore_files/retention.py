"""Names backup files and selects the ones to delete.

File names have the cluster and time, so they sort by age and clusters can share a destination. Beside each
backup, a hidden marker file has the ID of its datastore's history in its name. A listing therefore shows it,
also with credentials that cannot read backups.
"""

import datetime
import re
from collections.abc import Collection, Iterable
from typing import Final

from control_plane.api import meta
from control_plane.lib.datastore_files.history import History

SAME_RUN: Final = datetime.timedelta(seconds=40)
"""The machines' backups of one run are at most this far apart. Runs start at most once a minute."""


def backup_file_name(cluster: str, time: datetime.datetime) -> str:
    return f"{cluster}-{time:%Y%m%d-%H%M%S}.tar"


def time_of(name: str) -> datetime.datetime:
    """Returns the time in a backup's name, or the earliest time if that is not a date."""
    try:
        return datetime.datetime.strptime(name[-19:], "%Y%m%d-%H%M%S.tar").replace(tzinfo=datetime.UTC)
    except ValueError:
        return datetime.datetime.min.replace(tzinfo=datetime.UTC)


def partial_prefix(cluster: str) -> str:
    """Returns how the names of directories with unfinished backups begin. The next run deletes them."""
    return f".{cluster}.partial-"


def backups_of(cluster: str, names: Iterable[str]) -> list[str]:
    """Returns the cluster's backup file names, oldest first."""
    pattern = re.compile(rf"{re.escape(cluster)}-\d{{8}}-\d{{6}}\.tar")
    return sorted(name for name in names if pattern.fullmatch(name))


def backups_to_delete(cluster: str, names: Iterable[str], keep: int) -> list[str]:
    """Returns the cluster's backup file names except the newest ``keep``."""
    return backups_of(cluster, names)[:-keep]


def marker_name(backup_name: str, history: History) -> str:
    return f".{backup_name}.{history.id}"


def marked_histories(cluster: str, names: Iterable[str]) -> dict[str, str]:
    """Returns the history IDs by backup name."""
    pattern = re.compile(rf"\.({re.escape(cluster)}-\d{{8}}-\d{{6}}\.tar)\.([0-9a-f]{{16}})")
    return {match[1]: match[2] for match in map(pattern.fullmatch, names) if match}


def files_to_delete(
    cluster: str, names: Collection[str], keep: int, history: History, now: datetime.datetime
) -> list[str]:
    """Returns the backups of `history` except the newest `keep`, and the markers that then have no backup.

    A backup without a marker belongs to it if the datastore existed then. Backups that are dated after `now`
    come from a wrong clock, and neither count nor go.
    """
    marked, latest = marked_histories(cluster, names), backup_file_name(cluster, now)
    first = backup_file_name(cluster, meta.parse_time(history.created)) if history.created else None
    own = [
        name
        for name in backups_of(cluster, names)
        if name <= latest
        and (marked[name] == history.id if name in marked else first is not None and name >= first)
    ]
    outdated = backups_to_delete(cluster, own, keep)
    remaining = set(names).difference(outdated)
    return outdated + [
        marker_name(name, History(id_)) for name, id_ in marked.items() if name not in remaining
    ]
