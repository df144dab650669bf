"""Verifies what a node has added to a repository, and removes the data that no copy needs.

A node has the repository's password, so it can write packs and indexes that only look valid, and restic keeps
any one of a blob's duplicates. This service's restic therefore sees only the files of a ``View``: packs whose
contents it has read, and indexes that it has written itself. ``VOLUME/verified`` lists them between prunes.
"""

import contextlib
import errno
import logging
import re
import tempfile
from collections.abc import Collection, Sequence
from typing import Final

from control_plane.lib import backup_target
from control_plane.lib.datastore_files import archive
from control_plane.lib.volume_copies import restic
from control_plane.lib.volume_copies.messages import VolumeError
from control_plane.services.volume_store import storage as storages

log = logging.getLogger(__name__)

MIN_CACHE_BYTES: Final = 2 << 30
"""restic gets a cache only if this much can be spared, and loses it when half of that is left."""
_MAX_VERIFICATIONS: Final = 3
_KINDS: Final = ("data", "index", "snapshots")


class _LowOnSpace(VolumeError):
    pass


def run_restic(
    program: str,
    repository: restic.Connection | restic.Directory,
    *arguments: str,
    source: restic.Directory | None = None,
    accept: Sequence[int] = (0,),
) -> restic.Result:
    """Runs restic on this machine, whose disk must not fill up with the cache of what a node has uploaded.

    Raises: VolumeError, OSError.
    """
    scratch = archive.scratch_directory()
    spare_bytes = storages.spare_bytes(scratch)
    floor = storages.free_bytes(scratch) - spare_bytes

    def run(min_free_bytes: int, *flags: str) -> restic.Result:
        def check_space(_: int) -> None:
            if storages.free_bytes(scratch) < min_free_bytes:
                raise _LowOnSpace(f"the disk of {scratch} is nearly full")

        with tempfile.TemporaryDirectory(prefix="volume-store-", dir=scratch) as cache:
            runner = restic.Restic(program, repository, cache, source)
            return runner.run(*arguments, *flags, accept=accept, tick=check_space)

    if spare_bytes >= MIN_CACHE_BYTES:
        with contextlib.suppress(_LowOnSpace):
            return run(floor + MIN_CACHE_BYTES // 2)
    return run(floor, "--no-cache")


class View:
    """The files that this service's restic sees, as ``KIND/ID``, and the bytes that it may still write."""

    def __init__(self, spare_bytes: int) -> None:
        self.files: set[str] = set()
        self.spare_bytes = spare_bytes

    def shows(self, kind: str, file_id: str) -> bool:
        return kind not in _KINDS or f"{kind}/{file_id}" in self.files

    def add(self, kind: str, file_id: str, size: int) -> None:
        """Raises: OSError."""
        if kind in _KINDS:
            if size > self.spare_bytes:
                raise OSError(errno.ENOSPC, "its disk has too little free space for pruning")
            self.spare_bytes -= size
            self.files.add(f"{kind}/{file_id}")


class Cleanup:
    """One prune of a volume. Methods raise VolumeError and ``backup_target.FAILURES``."""

    def __init__(
        self,
        storage: backup_target.Target,
        volume: str,
        view: View,
        program: str,
        connection: restic.Connection,
    ) -> None:
        self._storage, self._volume, self._view = storage, volume, view
        self._program, self._connection = program, connection
        self._damaged: set[str] = set()

    def check(self, snapshots: Collection[str]) -> str:
        """Indexes the packs that are whole. Returns why the ``snapshots`` cannot be restored from them."""
        packs, indexes = self._stored("data"), self._stored("index")
        trusted = self._read_verified() & (packs | indexes)
        if new_packs := packs - trusted:
            trusted |= self._verify(new_packs)
        self._delete(indexes - trusted)
        self._view.files = trusted | {f"snapshots/{name}" for name in snapshots}
        self._write_verified()
        if not self._restic("check", accept=(0, restic.FAILED)).code:
            return ""
        # Once the index no longer lists the lost data, the next backup sends it again. This fails too if the
        # check only found the repository unreachable.
        self._restic("repair", "index")
        self._write_verified()
        result = self._restic("check", accept=(0, restic.FAILED))
        return restic.summarize_errors(result) if result.code else ""

    def prune(self) -> None:
        """Deletes all data that the checked snapshots do not need, such as that of failed runs."""
        self._delete(self._damaged)
        # restic writes the repacked data before it deletes any, and then needs space for its index.
        self._restic("prune", f"--max-repack-size={self._view.spare_bytes // 2}")
        self._write_verified()
        self._storage.delete_unfinished_files(self._volume)

    def _verify(self, packs: set[str]) -> set[str]:
        """Returns the packs whose blobs all match their hashes, with new indexes of them.

        restic's messages only suggest which packs to leave out. Those are read again by the next prune,
        unless the copies prove to be whole without them.
        """
        for _ in range(_MAX_VERIFICATIONS):
            self._view.files = packs - self._damaged
            self._restic("repair", "index")
            result = self._restic("check", "--read-data", accept=(0, restic.FAILED))
            if not result.code:
                return set(self._view.files)
            self._delete(self._view.files - packs)
            named = {f"data/{name}" for name in re.findall("[0-9a-f]{64}", result.stdout + result.stderr)}
            if not (damaged := (named & packs) - self._damaged):
                break
            log.warning("%s has %d damaged packs, such as %s", self._volume, len(damaged), min(damaged))
            self._damaged |= damaged
        raise VolumeError(f"the new data cannot be read back: {restic.summarize_errors(result)}")

    def _restic(self, *arguments: str, accept: Sequence[int] = (0,)) -> restic.Result:
        return run_restic(self._program, self._connection, *arguments, accept=accept)

    def _stored(self, kind: str) -> set[str]:
        return {f"{kind}/{name.rpartition('/')[2]}" for name in self._storage.sizes(f"{self._volume}/{kind}")}

    def _delete(self, files: Collection[str]) -> None:
        for kind, _, file_id in (name.partition("/") for name in files):
            self._storage.delete(storages.file_name(self._volume, kind, file_id))

    def _read_verified(self) -> set[str]:
        try:
            return set(
                backup_target.read(self._storage, f"{self._volume}/verified").decode(errors="replace").split()
            )
        except FileNotFoundError:
            return set()

    def _write_verified(self) -> None:
        files = sorted(self._view.files & (self._stored("data") | self._stored("index")))
        try:
            self._storage.write(f"{self._volume}/verified", ["\n".join(files).encode()])
        except (
            backup_target.FAILURES
        ) as error:  # A full target needs pruning most. The packs are read again then.
            log.warning("cannot write %s/verified: %s", self._volume, error)
