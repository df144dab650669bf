"""Reads the volumes' copies back, a share each night, and repairs the index after damage.

A file of restic is named for the SHA-256 of its content, and ``cleanup`` has decrypted each pack once. So
comparing files with their names finds all later decay, like ``check --read-data-subset``. Unlike that, it
names the damaged packs reliably, and takes no lock that would make a backup wait.
"""

import contextlib
import datetime
import hashlib
import http.client
import logging
import random
import re
import tempfile
from collections.abc import Collection, Iterator
from typing import Final

import msgspec

from control_plane.lib import backup_target
from control_plane.lib.datastore_files import archive
from control_plane.lib.volume_copies import records, restic
from control_plane.lib.volume_copies.messages import VolumeError
from control_plane.services.volume_store import repositories

log = logging.getLogger(__name__)

SMALL_BYTES: Final = 1 << 30
"""A repository of up to this size is read completely each time."""
_SAME_NIGHT: Final = datetime.timedelta(hours=12)
_CHUNK_BYTES: Final = 1 << 20
_WRONG_PASSWORD: Final = 12
_HASHED_FILE: Final = re.compile(r"(data/..|index|keys|snapshots)/[0-9a-f]{64}")


def select_packs(
    packs: Collection[str], last: records.Proof | None, days: int, now: datetime.datetime
) -> tuple[list[str], int]:
    """Returns the packs that are due, and the share to continue with. Missed nights are made up for; pure."""
    first = last.next_share % days if last else 0
    count = max(1, round((now - last.time) / datetime.timedelta(days=1))) if last else 1
    due = [name for name in packs if (int(name[-8:], 16) - first) % days < count]
    return due, (first + count) % days


def prove_all(
    repos: repositories.Repositories, machine: str, days: int, now: datetime.datetime
) -> Iterator[tuple[str, records.Proof | None]]:
    """Yields each volume's proof, or None if it could not run. Raises: backup_target.FAILURES."""
    volumes = repos.volumes()
    random.shuffle(volumes)  # Machines that share a target then work on different volumes.
    for volume in volumes:
        try:
            last = repos.proof(volume)
            if last and not last.failure and last.machine != machine and abs(now - last.time) < _SAME_NIGHT:
                continue
            if repos.copies(volume) and (repos.is_own(volume) or _has_lost_key(repos, volume, last, machine)):
                yield volume, prove(repos, volume, machine, days, now)
        except (VolumeError, http.client.HTTPException, *backup_target.FAILURES) as error:
            log.error("the proof of %s could not run: %s", volume, error)
            yield volume, None


def _has_lost_key(
    repos: repositories.Repositories, volume: str, last: records.Proof | None, machine: str
) -> bool:
    """Without its key, a repository that this machine has proved seems to be another cluster's."""
    return last is not None and last.machine == machine and not repos.has_key(volume)


def prove(
    repos: repositories.Repositories, volume: str, machine: str, days: int, now: datetime.datetime
) -> records.Proof:
    """Records and returns the verdict. Raises: VolumeError and backup_target.FAILURES if there is none."""
    last, sizes = repos.proof(volume), _hashed_files(repos.storage, volume)
    packs = {name for name in sizes if name.startswith("data/")}
    due, next_share = select_packs(packs, last, days, now)
    names = set(sizes) if sum(sizes.values()) <= SMALL_BYTES else (sizes.keys() - packs).union(due)
    names |= sizes.keys() & (last.unrepaired if last else ())
    # The second reading rules out an error in transit.
    damaged = sorted(
        name for name in names if not any(_is_intact(repos.storage, f"{volume}/{name}") for _ in range(2))
    )
    proof = records.Proof(time=now, machine=machine, next_share=next_share, unrepaired=tuple(damaged))
    failure = f"{len(damaged)} files differ from their checksums, such as {damaged[0]}" if damaged else ""
    failure = failure or _check(repos, volume)
    repos.record_proof(volume, proof := msgspec.structs.replace(proof, failure=failure[: records.MAX_TEXT]))
    if failure:
        log.error("the proof of %s failed: %s", volume, failure)
    if failure and repos.has_key(volume):
        try:
            _repair(repos, volume, [name.rpartition("/")[2] for name in damaged if name in packs])
        except VolumeError as error:
            log.error("%s cannot be repaired now: %s", volume, error)
        else:
            # A copy that was finished before this moment may still rely on the damaged data.
            proof = msgspec.structs.replace(proof, time=repos.now(), unrepaired=())
            repos.record_proof(volume, proof)
    return proof


def _hashed_files(storage: backup_target.Target, volume: str) -> dict[str, int]:
    return {name: size for name, size in storage.sizes(volume).items() if _HASHED_FILE.fullmatch(name)}


def _is_intact(storage: backup_target.Target, name: str) -> bool:
    digest = hashlib.sha256()
    try:
        if size := storage.size(name):
            with storage.open(name, 0, size) as file:
                while size and (chunk := file.read(min(size, _CHUNK_BYTES))):
                    digest.update(chunk)
                    size -= len(chunk)
    except FileNotFoundError:
        return True  # It has just been pruned, or else restic's check misses it.
    if size:
        raise VolumeError(f"the transfer of {name} was interrupted")
    return name.endswith(digest.hexdigest())


def _check(repos: repositories.Repositories, volume: str) -> str:
    """Returns why the copies cannot be decrypted, or lack data. Raises: VolumeError if that is unknown."""
    if defect := repos.defect(volume):
        return f"the repository {defect}"
    if not repos.has_key(volume):
        return "this machine does not have the repository's key"
    connection = repos.connection(volume)
    files, codes = _hashed_files(repos.storage, volume), (0, restic.FAILED, _WRONG_PASSWORD)
    result = repos.run_restic(connection, "check", "--no-lock", accept=codes)
    if not result.code:
        return ""
    if result.code == _WRONG_PASSWORD or "ciphertext verification failed" in result.stderr:
        return f"the repository cannot be decrypted: {restic.summarize_errors(result)}"
    if files != _hashed_files(repos.storage, volume):
        raise VolumeError("a backup or a prune has changed the repository meanwhile")
    # This one has the lock. It raises if the repository is in use or unreachable.
    repos.run_restic(connection, "cat", "config")
    result = repos.run_restic(connection, "check", accept=codes)
    return f"some copies are incomplete: {restic.summarize_errors(result)}" if result.code else ""


def _repair(repos: repositories.Repositories, volume: str, packs: Collection[str]) -> None:
    """Keeps the intact blobs, and takes the others out of the index, so that the next backup sends them."""
    connection = repos.connection(volume)
    repos.run_restic(connection, "repair", "index")
    for pack in packs:
        # restic saves the damaged pack in its working directory.
        with tempfile.TemporaryDirectory(dir=archive.scratch_directory()) as path, contextlib.chdir(path):
            repos.run_restic(connection, "repair", "packs", pack)
