"""Creates, lists, checks and prunes the volumes' repositories.

Next to restic's own files, a repository has these, which no node can read or write:

    key-id        which of the cluster's keys its password is derived from
    copies/ID     the record of a snapshot. A snapshot without one is unfinished or has expired.
    owner         the key of the one cluster that may change it, if that is not the key of ``key-id``
    pruned        when it was last pruned
    verified      the packs and indexes that ``cleanup`` trusts
    receivers/N   the node N was allowed to restore a copy, so it may have the volume's files
    own-locks/ID  when this service's restic took that lock

``keys/KEY-ID.vault`` is a key, encrypted with the administrator's passphrase. ``.proofs/VOLUME`` is the
last proof of this target's copies.
"""

import collections
import concurrent.futures
import contextlib
import datetime
import logging
import re
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from control_plane.api import meta
from control_plane.lib import backup_target
from control_plane.lib.volume_copies import keys, messages, records, restic, retention
from control_plane.lib.volume_copies.messages import VolumeError
from control_plane.services.volume_store import cleanup
from control_plane.services.volume_store import storage as storages

log = logging.getLogger(__name__)

MAX_COPIES: Final = 5000
"""Of one volume."""
MAX_PRUNES_PER_PERIOD: Final = 3
"""Of one volume, between two runs of the schedule. More than one lets an administrator repeat a run."""
_PARALLEL_READS: Final = 16
_PARALLEL_PRUNES: Final = 2
_PARALLEL_CREATIONS: Final = 2
_LOCK_LIFETIME: Final = datetime.timedelta(minutes=30)
"""A restic that runs replaces its lock every five minutes."""
_PROOFS: Final = ".proofs"
INCOMING: Final = ".incoming"
"""The directory in which ``handover`` collects another machine's files."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """``schedule`` is a cron expression. ``sealed_key`` is the first of the ``keys``, encrypted."""

    keys: Path
    sealed_key: Path
    keep: int
    schedule: str
    restic: str


class Repositories:
    """``connect`` says how restic reaches a volume's repository with a password, and full access.

    Methods raise VolumeError and ``backup_target.FAILURES``.
    """

    def __init__(
        self,
        storage: backup_target.Target,
        settings: Settings,
        connect: Callable[[str, str], restic.Connection],
        now: Callable[[], datetime.datetime],
    ) -> None:
        self.storage = storage
        self._settings, self._connect, self.now = settings, connect, now
        self._prunes = threading.Semaphore(_PARALLEL_PRUNES)
        self._creations = threading.Semaphore(_PARALLEL_CREATIONS)
        self._prune_by_node: dict[str, threading.Lock] = collections.defaultdict(threading.Lock)
        self._views: dict[str, cleanup.View] = {}

    def in_storage(self, storage: backup_target.Target) -> Repositories:
        return Repositories(storage, self._settings, self._connect, self.now)

    def keys(self) -> list[str]:
        return self._settings.keys.read_text().split()

    def require_own(self, volume: str) -> None:
        """A cluster that was restored from another's backup has the same volumes, and both may be running."""
        if not self.is_own(volume):
            raise VolumeError(
                f"the copies of {volume} belong to another cluster, so this one only reads them; if that "
                "cluster is gone, run: kubeforge volumes take-over; otherwise, set another backup.target"
            )

    def is_own(self, volume: str) -> bool:
        owner = self._read_if_exists(f"{volume}/owner") or self._read_if_exists(f"{volume}/key-id")
        return not owner or owner == self._own_key_id()

    def _own_key_id(self) -> bytes:
        return keys.identifier(self.keys()[0]).encode()

    def take_over(self) -> tuple[str, ...]:
        """Makes this cluster the owner of each repository whose key it has. Returns those that changed."""
        key_ids = {keys.identifier(key).encode() for key in self.keys()}
        volumes = tuple(
            volume
            for volume in self.volumes()
            if not self.is_own(volume) and self._read_if_exists(f"{volume}/key-id") in key_ids
        )
        for volume in volumes:
            self.storage.write(f"{volume}/owner", [self._own_key_id()])
        return volumes

    def volumes(self) -> list[str]:
        return [name for name in self.storage.directories() if records.is_volume_name(name)]

    def open(self, volume: str, *, create: bool) -> messages.Repository:
        if create:
            with self.storage.lock(volume):
                self._create(volume)
        elif not self._exists(f"{volume}/config"):
            return messages.Repository("", [])
        copies = self.copies(volume)
        return messages.Repository(self.password(volume), copies, self._awaits_whole_copy(volume, copies))

    def proof(self, volume: str) -> records.Proof | None:
        try:
            return records.decode(self._read_if_exists(f"{_PROOFS}/{volume}") or b"", records.Proof)
        except msgspec.DecodeError:
            return None

    def record_proof(self, volume: str, proof: records.Proof) -> None:
        self.storage.write(f"{_PROOFS}/{volume}", [msgspec.json.encode(proof)])

    def _awaits_whole_copy(self, volume: str, copies: Sequence[records.Copy]) -> bool:
        """Whether a proof has failed, and no copy has been made since the repair."""
        if not (copies and (proof := self.proof(volume)) and proof.failure):
            return False
        return bool(proof.unrepaired) or copies[-1].time < proof.time

    def has_key(self, volume: str) -> bool:
        return self._read_if_exists(f"{volume}/key-id") in {
            keys.identifier(key).encode() for key in self.keys()
        }

    def connection(self, volume: str) -> restic.Connection:
        return self._connect(volume, self.password(volume))

    def note_receiver(self, volume: str, node: str) -> None:
        name = f"{volume}/receivers/{node}"
        try:
            if self._exists(f"{volume}/config") and self.is_own(volume) and not self._exists(name):
                self.storage.write(name, [node.encode()])
        except backup_target.FAILURES as error:  # A restore must work on a target that is full or read-only.
            log.warning("cannot write %s: %s", name, error)

    def _create(self, volume: str) -> None:
        self.require_own(volume)
        key = self.keys()[0]
        # No copy may exist that only the machines can decrypt. The passphrase may also have changed.
        name, sealed_key = f"keys/{keys.identifier(key)}.vault", self._settings.sealed_key.read_bytes()
        if self._read_if_exists(name) != sealed_key:
            self.storage.write(name, [sealed_key])
        if self._exists(f"{volume}/config"):
            return
        if self.storage.sizes(f"{volume}/copies"):
            raise VolumeError(f"the file {volume}/config is missing from the backup target")
        self.storage.delete_directory(volume)  # An interrupted attempt may have left a key.
        self.storage.write(f"{volume}/key-id", [keys.identifier(key).encode()])
        with self._creations:
            self.run_restic(self._connect(volume, self.password(volume)), "init")

    def password(self, volume: str) -> str:
        key_id = self._key_id(volume)
        for key in self.keys():
            if keys.identifier(key) == key_id:
                return keys.password(key, volume)
        raise VolumeError(
            f"the copies of {volume} have another cluster's key; to import it, set that cluster's "
            "passphrase, and run: kubeforge volumes copies"
        )

    def _key_id(self, volume: str) -> str:
        return backup_target.read(self.storage, f"{volume}/key-id").decode(errors="replace")

    def copies(self, volume: str, problems: list[str] | None = None) -> list[records.Copy]:
        """Returns a volume's records, the oldest first. A damaged one is skipped, and never deleted."""
        copies = []
        for name, size in self.storage.sizes(f"{volume}/copies").items():
            try:
                with self.storage.open(f"{volume}/copies/{name}", 0, max(size, 1)) as file:
                    copies.append(records.decode(file.read(size), records.Copy))
            except FileNotFoundError:
                continue  # It has just expired.
            except msgspec.DecodeError as error:
                log.warning("%s/copies/%s is damaged: %s", volume, name, error)
                if problems is not None:
                    problems.append(f"the record {volume}/copies/{name[:64]} in the backup target is damaged")
        return sorted(copies, key=lambda copy: copy.time)

    def usable_copies(self, volume: str, problems: list[str] | None = None) -> list[records.Copy]:
        """Returns the records that still have their snapshot."""
        copies, snapshots = self.copies(volume, problems), self.storage.sizes(f"{volume}/snapshots")
        if problems is not None:
            lost = (copy for copy in copies if copy.id not in snapshots)
            problems += (f"the backup target has lost the copy {copy.id[:8]} of {volume}" for copy in lost)
        return [copy for copy in copies if copy.id in snapshots]

    def _newest(self, volume: str, hint: str | None) -> list[records.Copy]:
        """With a good ``hint``, the number of requests does not grow with that of the copies."""
        if hint and self._exists(f"{volume}/snapshots/{hint}"):
            with contextlib.suppress(msgspec.DecodeError):
                return [records.decode(self._read_if_exists(f"{volume}/copies/{hint}") or b"", records.Copy)]
        return self.usable_copies(volume)[-1:]

    def defect(self, volume: str) -> str:
        return self._defect(
            volume, (self._read_if_exists(f"{volume}/key-id") or b"").decode(errors="replace")
        )

    def _defect(self, volume: str, key_id: str) -> str:
        """Returns why no copy of a repository can be restored, as far as its smallest files show that."""
        if not self._exists(f"{volume}/config"):
            return f"is damaged: the target has lost {volume}/config"
        if not re.fullmatch("[0-9a-f]{16}", key_id):
            return f"cannot be decrypted: the target has lost {volume}/key-id"
        if not self.storage.sizes(f"{volume}/keys"):
            return f"cannot be decrypted: the target has lost {volume}/keys"
        return (
            "" if self.storage.sizes(f"{volume}/index") else f"is damaged: the target has lost {volume}/index"
        )

    def catalog(self, newest_of: Mapping[str, str | None] | None = None) -> messages.Reply:
        """See ``messages.ListCopies``."""
        volumes = [volume for volume in self.volumes() if newest_of is None or volume in newest_of]
        problems, unusable, receivers = list[str](), dict[str, str](), dict[str, tuple[str, ...]]()
        proofs: dict[str, records.Proof] = {}

        def read(volume: str) -> tuple[list[records.Copy], str]:
            is_brief = newest_of is not None
            hint = (newest_of or {}).get(volume)
            copies = self._newest(volume, hint) if is_brief else self.usable_copies(volume, problems)
            key_id = (self._read_if_exists(f"{volume}/key-id") or b"").decode(errors="replace")
            if copies and (defect := self._defect(volume, key_id)):
                unusable[volume] = defect
                problems.append(f"the backup of {volume} {defect}")
                return [], key_id
            if copies and (proof := self.proof(volume)):
                proofs[volume] = proof
            if copies and not is_brief and (nodes := self.storage.sizes(f"{volume}/receivers")):
                receivers[volume] = tuple(node for node in nodes if re.fullmatch(messages.NODE_PATTERN, node))
            return copies, key_id

        with concurrent.futures.ThreadPoolExecutor(_PARALLEL_READS) as pool:
            found = dict(zip(volumes, pool.map(read, volumes), strict=True))
        key_ids = {key_id for copies, key_id in found.values() if copies}
        missing_keys = [
            messages.MissingKey(
                key_id,
                (self._read_if_exists(f"keys/{key_id}.vault") or b"").decode(errors="replace"),
                [volume for volume in volumes if found[volume][1] == key_id],
            )
            for key_id in sorted(key_ids - set(map(keys.identifier, self.keys())))
        ]
        return messages.Reply(
            copies=tuple(copy for copies, _ in found.values() for copy in copies),
            missing_keys=tuple(missing_keys),
            unusable=unusable,
            receivers=receivers,
            proofs=proofs,
            warnings=tuple(problems),
        )

    def commit(self, pv: meta.Object, report: messages.Report) -> records.Copy:
        """Records a snapshot as a copy."""
        volume = meta.name_of(pv)
        with self.storage.lock(volume):
            self.require_own(volume)
            ids = [name for name in self.storage.sizes(f"{volume}/snapshots") if name.startswith(report.id)]
            recorded = self.storage.sizes(f"{volume}/copies")
            # A second record would give an old snapshot a new time.
            if len(ids) != 1 or ids[0] in recorded:
                raise VolumeError(f"{volume} has no new snapshot {report.id}")
            if len(recorded) >= MAX_COPIES:
                raise VolumeError(f"{volume} has {MAX_COPIES} copies, which is the limit")
            copy = records.Copy(
                volume=volume,
                id=ids[0],
                base=report.base,
                time=self.now(),
                node=records.node_of(pv),
                claim=records.claim_of(pv),
                consistency=report.consistency,
                bytes=report.bytes,
                added_bytes=report.added_bytes,
                disk_bytes=report.disk_bytes,
            )
            self.record(copy)
        return copy

    def record(self, copy: records.Copy) -> None:
        self.storage.write(f"{copy.volume}/copies/{copy.id}", [msgspec.json.encode(copy)])

    def prune(self, volume: str, node: str) -> None:
        """Deletes the expired copies and unfinished snapshots, but only if the copies that stay are whole."""
        with self._turn_to_prune(node), self.storage.lock(volume), self._new_view(volume) as view:
            if not self._exists(f"{volume}/config"):
                return
            self.require_own(volume)
            now, settings = self.now(), self._settings
            self._count_prune(volume, now)
            copies, snapshots = self.copies(volume), self.storage.sizes(f"{volume}/snapshots").keys()
            expired = {copy.id for copy in retention.expired(copies, settings.keep, settings.schedule, now)}
            kept = self.storage.sizes(f"{volume}/copies").keys() - expired
            if copies and (base := copies[-1].base):
                kept |= {name for name in snapshots if name.startswith(base)}
            unwanted = frozenset(snapshots - kept)
            if missing := sorted({copy.id for copy in copies} - expired - snapshots):
                raise _damage(f"the snapshot {missing[0][:8]} is missing")
            if self._awaits_whole_copy(volume, copies):
                raise _damage("their last proof has failed")
            connection = self.connection(volume)
            run = cleanup.Cleanup(self.storage, volume, view, settings.restic, connection)
            if damage := run.check(snapshots - unwanted):
                raise _damage(damage)
            for name in expired:
                self.storage.delete(f"{volume}/copies/{name}")
            for name in unwanted:
                self.storage.delete(f"{volume}/snapshots/{name}")
            run.prune()

    @contextlib.contextmanager
    def _turn_to_prune(self, node: str) -> Iterator[None]:
        """A node gets one turn at a time, so that it cannot fill the queue."""
        if not (lock := self._prune_by_node[node]).acquire(blocking=False):
            raise VolumeError(f"another volume of {node} is still being pruned")
        try:
            with self._prunes:
                yield
        finally:
            lock.release()

    def _count_prune(self, volume: str, now: datetime.datetime) -> None:
        """The count is kept in the target, because this process exits when it is idle."""
        name, due = f"{volume}/pruned", retention.past_run_time(self._settings.schedule, 1, now)
        times: list[datetime.datetime] = []
        with contextlib.suppress(msgspec.DecodeError):
            times = msgspec.json.decode(self._read_if_exists(name) or b"", type=list[records.Time])
        times = [time for time in times if due <= time <= now]
        if len(times) >= MAX_PRUNES_PER_PERIOD:
            raise VolumeError(f"it was already tried {len(times)} times since the schedule was last due")
        try:
            self.storage.write(name, [msgspec.json.encode([*times, now])])
        except backup_target.FAILURES as error:  # A full target needs pruning most.
            log.warning("cannot write %s: %s", name, error)

    @contextlib.contextmanager
    def _new_view(self, volume: str) -> Iterator[cleanup.View]:
        self._views[volume] = view = cleanup.View(storages.prune_budget(self.storage))
        try:
            yield view
        finally:
            del self._views[volume]

    def view(self, volume: str) -> cleanup.View | None:
        """Returns what this service's own restic sees of a volume, while that is being pruned."""
        return self._views.get(volume)

    def note_own_lock(self, volume: str, lock: str) -> None:
        self.storage.write(f"{volume}/own-locks/{lock}", [msgspec.json.encode(self.now())])

    def delete_lock(self, volume: str, lock: str, *, by_node: bool) -> bool:
        """A node cannot delete a prune's lock, which keeps out that of another control-plane machine."""
        note = f"{volume}/own-locks/{lock}"
        time = self._read_if_exists(note)
        if time and by_node and self.now() < msgspec.json.decode(time, type=records.Time) + _LOCK_LIFETIME:
            return False
        self.storage.delete(f"{volume}/locks/{lock}")
        if time:
            self.storage.delete(note)
        return True

    def delete(self, volume: str) -> None:
        self.require_own(volume)
        # The records go first, so that an interruption leaves no copy that cannot be restored.
        self.storage.delete_directory(f"{volume}/copies")
        self.storage.delete(f"{volume}/config")
        self.storage.delete(f"{volume}/key-id")  # Without the file "owner", it would name an earlier one.
        self.storage.delete_directory(volume)
        self.storage.delete_directory(f"{INCOMING}/{volume}")
        self.storage.delete(f"{_PROOFS}/{volume}")

    def delete_abandoned(self, list_volumes: Callable[[], Collection[str]]) -> None:
        """Deletes the data of volumes that were deleted before any run had finished. No node prunes those."""
        stored = self.volumes()  # A volume that is created after this is not in question.
        for volume in sorted(set(stored).difference(list_volumes() if stored else ())):
            if not self._has_snapshots(volume) and self.is_own(volume):
                with self.storage.lock(volume):
                    if not self._has_snapshots(volume):
                        self.delete(volume)

    def _has_snapshots(self, volume: str) -> bool:
        return any(self.storage.sizes(f"{volume}/{kind}") for kind in ("copies", "snapshots"))

    def run_restic(
        self,
        repository: restic.Connection | restic.Directory,
        *arguments: str,
        source: restic.Directory | None = None,
        accept: Sequence[int] = (0,),
    ) -> restic.Result:
        return cleanup.run_restic(self._settings.restic, repository, *arguments, source=source, accept=accept)

    def _exists(self, name: str) -> bool:
        try:
            self.storage.size(name)
        except FileNotFoundError:
            return False
        return True

    def _read_if_exists(self, name: str) -> bytes | None:
        try:
            return backup_target.read(self.storage, name)
        except FileNotFoundError:
            return None


def _damage(reason: str) -> VolumeError:
    return VolumeError(f"some copies are damaged, so none is deleted until those have expired: {reason}")
