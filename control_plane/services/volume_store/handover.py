"""Hands a volume's repository from one control-plane machine's directory to another's, for the installer.

The files arrive in ``.incoming/VOLUME/``, under their names in the target. They count only once all have been
read back. If the machine has a repository of that volume already, restic merges the two.
"""

import hashlib
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from control_plane.lib import backup_target
from control_plane.lib.files import atomic_write
from control_plane.lib.volume_copies import messages, records, restic
from control_plane.lib.volume_copies.messages import VolumeError
from control_plane.services.volume_store import repositories
from control_plane.services.volume_store import storage as storages


class _Snapshot(msgspec.Struct, frozen=True):
    id: str
    time: str
    tree: str


class Handover:
    """Methods raise VolumeError and OSError."""

    def __init__(self, repos: repositories.Repositories, volume: str) -> None:
        if not isinstance(repos.storage, backup_target.Directory):
            raise VolumeError("the backup target is not a directory")
        self._repos, self._target, self._volume = repos, repos.storage, volume
        self._incoming = backup_target.Directory(self._target.root / repositories.INCOMING / volume)

    def answer(self, request: messages.HandoverRequest) -> messages.Reply:
        match request:
            case messages.ListFiles():
                return messages.Reply(files=self._list(self._incoming if request.incoming else self._target))
            case messages.ReadFiles():
                return messages.Reply(contents=tuple(map(self._read, request.parts)))
            case messages.WriteFiles():
                self._write(request.parts, request.contents)
            case messages.AdoptCopies():
                self._adopt(request.files)
        return messages.Reply()

    def _list(self, storage: backup_target.Directory) -> dict[str, messages.File]:
        """The lock keeps out prunes and new records, so each record that is listed has all of its files."""
        with self._target.lock(self._volume):
            names = [f"{top}/{name}" for top in (self._volume, "keys") for name in storage.sizes(top)]
        return {
            name: _describe(storage.root / name)
            for name in names
            if re.fullmatch(messages.FILE_PATTERN, name)
        }

    def _read(self, part: messages.Part) -> bytes:
        with self._target.open(part.name, part.offset, part.length) as file:
            return file.read(part.length)

    def _write(self, parts: Sequence[messages.Part], contents: Sequence[bytes]) -> None:
        self._incoming.create_directory("")
        storages.check_free_space(self._target, sum(map(len, contents)))
        for part, content in zip(parts, contents, strict=True):
            self._incoming.create_directory(os.path.dirname(part.name))
            with open(
                os.open(self._incoming.root / part.name, os.O_WRONLY | os.O_CREAT, 0o600), "wb"
            ) as file:
                file.seek(part.offset)
                file.write(content)
                file.truncate()

    def _adopt(self, files: Mapping[str, messages.File]) -> None:
        volume, incoming, target = self._volume, self._incoming, self._target
        received = self._list(incoming)
        if different := sorted(name for name in files if received.get(name) != files[name]):
            raise VolumeError(f"{different[0]} differs from the original")
        for name in received.keys() - files.keys():  # An interrupted run has left it.
            incoming.delete(name)
        paths = [incoming.root / name for name in files]
        for path in (*paths, *{path.parent for path in paths}):
            atomic_write.sync(path)
        for name in incoming.sizes("keys").keys() - target.sizes("keys").keys():
            target.write(f"keys/{name}", [backup_target.read(incoming, f"keys/{name}")])
        with target.lock(volume):
            if (target.root / volume / "config").exists() or target.sizes(f"{volume}/copies"):
                self._merge()
            else:
                target.delete_directory(volume)
                os.rename(incoming.root / volume, target.root / volume)
                atomic_write.sync(target.root)
        incoming.delete_directory("")

    def _merge(self) -> None:
        """Each repository has its own master key, so the copies get new IDs."""
        volume, ours, theirs = self._volume, self._repos, self._repos.in_storage(self._incoming)
        ours.require_own(volume)
        for node in self._incoming.sizes(f"{volume}/receivers"):
            ours.note_receiver(volume, node)
        times = {copy.time for copy in ours.copies(volume)}
        if not (copies := [copy for copy in theirs.usable_copies(volume) if copy.time not in times]):
            return
        storages.check_free_space(self._target, sum(self._incoming.sizes(volume).values()))
        source = restic.Directory(str(self._incoming.root / volume), theirs.password(volume))
        destination = restic.Directory(str(self._target.root / volume), ours.password(volume))
        ours.run_restic(destination, "copy", *(copy.id for copy in copies), source=source)
        # restic has left out the data that the repository seemed to have.
        ours.run_restic(destination, "check", "--read-data")
        originals = {snapshot.id: (snapshot.time, snapshot.tree) for snapshot in self._snapshots(source)}
        ids = {(snapshot.time, snapshot.tree): snapshot.id for snapshot in self._snapshots(destination)}
        unreadable = [copy for copy in copies if originals.get(copy.id) not in ids]
        for copy in (copy for copy in copies if copy not in unreadable):
            ours.record(msgspec.structs.replace(copy, id=ids[originals[copy.id]], base=None))
        if unreadable:
            raise VolumeError(f"restic cannot read the copy {unreadable[0].id[:8]}")

    def _snapshots(self, repository: restic.Directory) -> list[_Snapshot]:
        text = self._repos.run_restic(repository, "snapshots", "--json", "--no-lock").stdout
        try:
            return records.decode(text, list[_Snapshot])
        except msgspec.DecodeError as error:
            raise VolumeError(f"restic's list of snapshots is invalid: {error}") from error


def _describe(path: Path) -> messages.File:
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
        return messages.File(file.tell(), digest)
