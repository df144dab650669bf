"""Finds and checks the newest backup in the target, for `kubeforge status` and `kubeforge up`."""

import datetime
import http.client
import io
from pathlib import Path

import msgspec

from control_plane.lib import backup_target
from control_plane.lib.datastore_files import archive, entries, listing, proofs, retention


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


def read_proofs(target: backup_target.Target, cluster: str) -> list[proofs.Proof]:
    """Raises: backup_target.FAILURES."""
    try:
        return msgspec.json.decode(
            backup_target.read(target, proofs.file_name(cluster)), type=list[proofs.Proof]
        )
    except FileNotFoundError, msgspec.DecodeError:
        return []
    except http.client.HTTPException as error:
        raise OSError(f"{target.location(proofs.file_name(cluster))}: {error!r}") from error


def newest_backup(target: backup_target.Target, cluster: str, now: datetime.datetime) -> str:
    """Returns its name, or nothing. Backups that a wrong clock has dated after ``now`` do not count."""
    latest = retention.backup_file_name(cluster, now)
    return max(
        (name for name in retention.backups_of(cluster, target.names()) if name <= latest),
        default="",
    )


def location(target: backup_target.Target, name: str, machine: str) -> str:
    """Returns a backup's name as `kubeforge restore` accepts it."""
    return f"{machine}:{target.location(name)}" if target.is_local else target.location(name)


def inspect(target: backup_target.Target, name: str) -> archive.Manifest:
    """Checks as much of a backup as is quick. Raises: entries.Damaged, backup_target.FAILURES."""
    size, head = target.size(name), b""
    if target.is_local:
        with open(target.location(name), "rb") as file:
            return archive.inspect(file, size, checks_data=True)
    if size:
        try:
            with target.open(name, 0, min(size, archive.HEAD_BYTES)) as response:
                head = response.read(archive.HEAD_BYTES)
        except http.client.HTTPException as error:
            raise OSError(f"{target.location(name)}: {error!r}") from error
    return archive.inspect(io.BytesIO(head), size, checks_data=False)


def describe_target(
    url: str, store: Path, state_directory: Path, cluster: str, machine: str, now: datetime.datetime
) -> listing.Listing:
    """Returns what the target holds. See ``backup_target.create`` for ``url`` and ``store``."""
    result = listing.Listing(
        time=now, setup=read_setup(state_directory), failure=_read_failure(state_directory)
    )
    try:
        target = backup_target.create(url, store, is_brief=True)
        # The clock of the machine that wrote it may be a little ahead.
        if name := newest_backup(target, cluster, now + retention.SAME_RUN):
            result = msgspec.structs.replace(result, file=location(target, name, machine))
            result = msgspec.structs.replace(result, proofs=tuple(read_proofs(target, cluster)))
            result = msgspec.structs.replace(result, manifest=inspect(target, name))
    except entries.Damaged as error:
        return msgspec.structs.replace(result, damage=str(error))
    except backup_target.FAILURES as error:
        return msgspec.structs.replace(result, error=str(error))
    return result
