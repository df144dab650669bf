"""Stands in for volume-backup and volume-store. Only restic and the mounts are replaced.

A copy is one file on the first control-plane machine that runs, named after its contents, so that a repeated
copy adds nothing. A volume is mounted while one of its pods is on the node. The simulated kubelets ignore
holds, so a pod that is newer than the hold does not count.
"""

import datetime
import hashlib
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from control_plane.api import meta
from control_plane.lib import backup_target
from control_plane.lib.volume_copies import keys, messages, records
from control_plane.node.storage.backup import __main__ as volume_backup
from control_plane.node.storage.backup import disk as disks
from control_plane.node.storage.backup import store
from control_plane.services.volume_store import handover, repositories
from kubeforge.state import encryption, volume_keys
from kubeforge.state import local as states
from tests.interruptions import workloads
from tests.interruptions.machines import Machine

DIRECTORY, TARGET = "var/lib/kubeforge/volumes", "var/backups/kubeforge/volumes"
KEYS = "etc/kubernetes/pki/volume-backup.keys"
PASSPHRASE = "of the lost cluster"


def create_key(state: states.ClusterState) -> None:
    """With this, `up` needs no passphrase, which would also encrypt the published state."""
    volume_keys.add(state, "5a" * 32)
    states.write_atomic(volume_keys.sealed_path(state), "sealed")


def give_copies_to_another_cluster(machine: Machine) -> None:
    """This cluster then looks like one that was restored from the other's backup."""
    key = "6b" * 32
    sealed_key = encryption.encrypt(key.encode(), PASSPHRASE).decode()
    machine.write(f"{TARGET}/keys/{keys.identifier(key)}.vault", sealed_key)
    for volume in workloads.LEDGER_VOLUMES.values():
        machine.write(f"{TARGET}/{volume}/key-id", keys.identifier(key))


def write_files(machine: Machine, text: str) -> None:
    for volume in workloads.LEDGER_VOLUMES.values():
        machine.write(f"{DIRECTORY}/{volume}/rows", f"{text} of {volume}")


def decode(program: str, stdin: bytes) -> messages.NodeRequest | messages.StoreRequest:
    return msgspec.json.decode(
        stdin, type=messages.NodeRequest if program == "volume-backup" else messages.StoreRequest
    )


def describe_write(request: messages.NodeRequest | messages.StoreRequest) -> str:
    """Return an empty string for a request that only reads."""
    if isinstance(request, messages.Inspect | messages.Digest | messages.ListCopies):
        return ""
    if isinstance(request, messages.ListFiles | messages.ReadFiles):
        return ""
    if isinstance(request, messages.TakeOverCopies):
        return "take over"
    names = {volume: name for name, volume in workloads.LEDGER_VOLUMES.items()}
    return f"{type(request).__name__.lower()} {names.get(request.volume, 'new volume')}"


def _store_on(machine: Machine) -> repositories.Repositories:
    settings = repositories.Settings(
        keys=machine.path(KEYS), sealed_key=Path(), keep=1, schedule="", restic=""
    )
    return repositories.Repositories(backup_target.Directory(machine.path(TARGET)), settings, None, None)


class _Handover(handover.Handover):
    def _merge(self) -> None:
        source, target = (each.root / self._volume for each in (self._incoming, self._target))
        shutil.copytree(source, target, dirs_exist_ok=True)


class Programs:
    """`objects` returns those of the cluster."""

    def __init__(self, machines: Mapping[str, Machine], objects: Callable[[], list[meta.Object]]) -> None:
        self._machines, self._objects = machines, objects

    def _servers(self) -> list[Machine]:
        """Return the machines with a volume-store that responds."""
        machines = self._machines.values()
        return [
            each for each in machines if each.read("etc/kubernetes/volume-store.json") and not each.is_off
        ]

    def answer(self, machine: Machine, request: messages.NodeRequest | messages.StoreRequest) -> str:
        try:
            reply = self._handle(machine, request)
        except (messages.VolumeError, OSError) as error:
            reply = messages.Reply(error=str(error))
        return msgspec.json.encode(reply).decode()

    def _handle(
        self, machine: Machine, request: messages.NodeRequest | messages.StoreRequest
    ) -> messages.Reply:
        if not machine.read("etc/kubernetes/volume-backup.json"):
            raise messages.VolumeError("volume-backup is not installed")
        machine.path(DIRECTORY).mkdir(parents=True, exist_ok=True)
        disk = disks.Disk(str(machine.path(DIRECTORY)), str(machine.path("run/volume-backup")))
        match request:
            case messages.ListCopies():
                return _store_on(machine).catalog(request.newest_of)
            case messages.TakeOverCopies():
                return messages.Reply(volumes=_store_on(machine).take_over())
            case messages.DeleteCopies():
                shutil.rmtree(machine.path(TARGET) / request.volume, ignore_errors=True)
                return messages.Reply()
            case messages.ListFiles() | messages.ReadFiles() | messages.WriteFiles() | messages.AdoptCopies():
                return _Handover(_store_on(machine), request.volume).answer(request)
            case messages.Backup():
                return messages.Reply(copies=(self._back_up(machine, disk, request.volume),))
            case messages.Stage():
                return messages.Reply(
                    inode=self._stage(machine, request.copy, Path(disk.staged(request.volume)))
                )
            case messages.Hold() if not disk.is_held(request.volume) and request.volume in disk.names():
                machine.write(f"run/users/{request.volume}", " ".join(self._pods_on(machine)))
                # A write that is acknowledged after the first copy.
                machine.write(f"{DIRECTORY}/{request.volume}/last-row", "acknowledged")
        config = store.Configuration(servers=[], path=disk.path, run_directory=disk.run_directory)
        reply = volume_backup.handle(config, request)
        if not isinstance(request, messages.Inspect):
            return reply
        pods = self._pods_on(machine)
        mounted = tuple(
            volume
            for volume in set(reply.volumes) & set(workloads.LEDGER_VOLUMES.values())
            if any(not disk.is_held(volume) or uid in machine.read(f"run/users/{volume}") for uid in pods)
        )
        return msgspec.structs.replace(reply, mounted=mounted, free_bytes=1 << 30)

    def _pods_on(self, machine: Machine) -> list[str]:
        return [
            meta.uid_of(obj)
            for obj in self._objects()
            if obj["kind"] == "Pod" and meta.labels_of(obj).get("app") == "ledger"
            if obj["spec"].get("nodeName") == machine.name
        ]

    def _back_up(self, machine: Machine, disk: disks.Disk, volume: str) -> records.Copy:
        source = Path(disk.existing_volume(volume))
        (pv,) = (obj for obj in self._objects() if meta.name_of(obj) == volume)
        snapshot = msgspec.json.encode({path.name: path.read_bytes() for path in sorted(source.iterdir())})
        copy = records.Copy(
            volume=volume,
            id=hashlib.sha256(snapshot).hexdigest(),
            time=datetime.datetime.now(datetime.UTC),
            node=machine.name,
            claim=records.claim_of(pv),
            consistency="live",
            bytes=1,
            added_bytes=1,
        )
        if not (servers := self._servers()):
            raise messages.VolumeError("volume-store is unavailable")
        target = _store_on(servers[0])
        if not servers[0].read(f"{TARGET}/{volume}/config"):
            target.storage.write(f"{volume}/key-id", [keys.identifier(target.keys()[0]).encode()])
            for name in (f"keys/{'0' * 64}", f"index/{'0' * 64}", "config"):
                target.storage.write(f"{volume}/{name}", [b"restic"])
        target.storage.write(f"{volume}/snapshots/{copy.id}", [snapshot])
        target.record(copy)
        return copy

    def _stage(self, machine: Machine, copy: records.Copy, staged: Path) -> int:
        for server in self._servers():
            if snapshot := server.read(f"{TARGET}/{copy.volume}/snapshots/{copy.id}"):
                _store_on(server).note_receiver(copy.volume, machine.name)
                shutil.rmtree(staged, ignore_errors=True)
                staged.mkdir(parents=True)
                for name, content in msgspec.json.decode(snapshot, type=dict[str, bytes]).items():
                    (staged / name).write_bytes(content)
                return staged.stat().st_ino
        raise messages.VolumeError(f"no volume-store has the copy {copy.id[:8]}")
