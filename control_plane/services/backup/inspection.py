"""Finds and checks the newest backup in the target, for `kubeforge status` and `kubeforge up`."""

import datetime
from pathlib import Path

import msgspec

from control_plane.lib.datastore_files import entries, listing, retention
from control_plane.lib.s3 import bucket
from control_plane.services.backup import targets


def read_setup(state_directory: Path) -> str:
    try:
        return (state_directory / listing.SETUP_FILE).read_text().strip()
    except FileNotFoundError:
        return ""


def _read_failure(state_directory: Path) -> listing.Failure | None:
    try:
        return msgspec.json.decode(
            (state_directory / listing.FAILURE_FILE).read_bytes(), type=listing.Failure
        )
    except FileNotFoundError, msgspec.DecodeError:
        return None


def newest_backup(target: targets.Target, cluster: str, now: datetime.datetime) -> str:
    """Returns its name, or nothing. Backups that a wrong clock has dated after ``now`` do not count."""
    latest = retention.backup_file_name(cluster, now)
    return max(
        (name for name in retention.backups_of(cluster, target.list_backup_names()) if name <= latest),
        default="",
    )


def describe_target(
    url: str, store: Path, state_directory: Path, cluster: str, machine: str, now: datetime.datetime
) -> listing.Listing:
    """Returns what the target holds. See ``targets.create_target`` for ``url`` and ``store``."""
    result = listing.Listing(
        time=now, setup=read_setup(state_directory), failure=_read_failure(state_directory)
    )
    try:
        target = targets.create_target(url, store, machine, is_brief=True)
        # The clock of the machine that wrote it may be a little ahead.
        if name := newest_backup(target, cluster, now + retention.SAME_RUN):
            result = msgspec.structs.replace(result, file=target.location(name))
            result = msgspec.structs.replace(result, manifest=target.inspect(name))
    except entries.Damaged as error:
        return msgspec.structs.replace(result, damage=str(error))
    except (targets.TargetError, bucket.StoreError, OSError) as error:
        return msgspec.structs.replace(result, error=str(error))
    return result
