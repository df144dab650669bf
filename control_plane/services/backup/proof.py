"""Proves the newest backup: reads it back, decrypts it, and has an isolated API server serve its objects.

The server is the process of a rehearsal, which can neither open a connection nor write a file. It gets the
decrypted objects, but no key.
"""

import contextlib
import datetime
import hashlib
import logging
import os
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from control_plane.api import errors, meta
from control_plane.api.resources import CONFIG_MAPS, NODES
from control_plane.client.rest import Client, Unavailable
from control_plane.component_base import disk_reserve
from control_plane.lib import backup_target
from control_plane.lib import rehearsal_protocol as protocol
from control_plane.lib.datastore_files import archive, entries, history, keys, proofs, record, retention
from control_plane.lib.s3 import bucket
from control_plane.services.backup import inspection, run

log = logging.getLogger(__name__)

_SERVER_BYTES: Final = 200 << 20
_MEMORY_PER_STORED_BYTE: Final = 6
_EVENTS: Final = "/registry/events/"
_SHOWN_OBJECTS: Final = 3


class Settings(msgspec.Struct, frozen=True):
    """``encryption_config`` is the API server's file, which is missing if nothing is encrypted."""

    backups: run.Settings
    encryption_config: Path
    service_cidr: str = ""


class _Failed(Exception):
    """The backup could not be restored as it is."""


class _Incomplete(Exception):
    """The proof cannot run, which says nothing about the backup."""


def prove_newest(settings: Settings) -> list[proofs.Proof]:
    """Proves the newest backup, and any that is taken meanwhile. Returns all proofs in the target.

    Raises: backup_target.FAILURES.
    """
    backups, previous = settings.backups, ""
    target = backup_target.create(backups.target, backups.store)
    while (name := inspection.newest_backup(target, backups.cluster, _now() + retention.SAME_RUN)) > previous:
        previous, proof = name, _prove(settings, target, name)
        level = logging.INFO if proof.outcome == "passed" else logging.ERROR
        log.log(level, "proof of %s: %s. %s", target.location(name), proof.outcome, proof.detail)
        names = target.names()
        results = proofs.with_result(inspection.read_proofs(target, backups.cluster), proof, names)
        target.write(proofs.file_name(backups.cluster), [msgspec.json.encode(results)])
        history_id = retention.marked_histories(backups.cluster, names).get(name)
        if proof.outcome == "passed" and history_id:
            run.prune(target, backups, history.History(history_id), _now())
    return inspection.read_proofs(target, backups.cluster)


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


def _prove(settings: Settings, target: backup_target.Target, name: str) -> proofs.Proof:
    try:
        known = _read_keys(settings.encryption_config)
        with _read_back(target, name) as backup, entries.open_datastore(backup.data) as stored:
            _check_contents(backup, stored, known, settings.encryption_config)
            report = _serve(stored, known, settings.service_cidr)
        findings = [(item.severity, f"{item.text}: {_describe(item.objects)}") for item in report.findings]
        if failures := [text for severity, text in findings if severity == "destructive"]:
            raise _Failed("; ".join(failures))
    except (_Failed, entries.Damaged) as error:
        return proofs.Proof(backup=name, time=_now(), outcome="failed", detail=str(error))
    except (_Incomplete, *backup_target.FAILURES) as error:
        return proofs.Proof(backup=name, time=_now(), outcome="incomplete", detail=str(error))
    detail = "; ".join(text for _, text in findings)
    return proofs.Proof(backup=name, time=_now(), outcome="passed", objects=report.objects, detail=detail)


def _describe(names: Sequence[str]) -> str:
    more = f" and {len(names) - _SHOWN_OBJECTS} more" if names[_SHOWN_OBJECTS:] else ""
    return ", ".join(names[:_SHOWN_OBJECTS]) + more


def _read_keys(path: Path) -> keys.Keys:
    """Reads the file, because a running API server may still hold a key that it has lost."""
    try:
        return keys.Keys(path.read_text() if path.exists() else "")
    except ValueError:
        raise _Failed(f"{path} is not an EncryptionConfiguration") from None


@contextlib.contextmanager
def _read_back(target: backup_target.Target, name: str) -> Iterator[archive.Backup]:
    scratch, size = archive.scratch_directory(), target.size(name) * (1 if target.is_local else 2)
    if size > disk_reserve.free_bytes(scratch):
        raise _Incomplete(f"{scratch} cannot spare {(size >> 20) + 1} MiB; free some space")
    with tempfile.TemporaryDirectory(prefix="proof-", dir=scratch) as directory:
        if isinstance(target, backup_target.ObjectStorage):
            target.download(name, file := Path(directory, name))
        else:
            with (file := Path(target.location(name))).open("rb") as cached:
                os.posix_fadvise(cached.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # The disk must be read.
        with archive.open_backup(file) as backup:
            yield backup


def _check_contents(backup: archive.Backup, stored: entries.Entries, known: keys.Keys, path: Path) -> None:
    """Checks what needs no memory, so that it also covers a cluster that is too large for the server."""
    if (manifest := backup.manifest) is None:
        raise _Failed("it has no manifest")
    if manifest.keys_sha256 and manifest.keys_sha256 != hashlib.sha256(backup.keys).hexdigest():
        raise _Failed("its copy of the encryption keys is damaged")
    count = size = 0
    for key, value in stored:
        count += 1
        size += 0 if key.startswith(_EVENTS) else len(value)
    if manifest.objects not in (None, count):
        raise _Failed(f"it has {count} objects, but its manifest says {manifest.objects}")
    if unreadable := known.undecryptable(stored):
        raise _Failed(f"no key in {path} decrypts {_describe(unreadable)}")
    if (needed := _SERVER_BYTES + size * _MEMORY_PER_STORED_BYTE) > _available_memory():
        raise _Incomplete(f"it is intact and can be decrypted, but an API server needs {needed >> 20} MiB")


def _available_memory() -> int:
    fields = dict(line.split()[:2] for line in Path("/proc/meminfo").read_text().splitlines())
    return int(fields["MemAvailable:"]) << 10


def _serve(stored: entries.Entries, known: keys.Keys, service_cidr: str) -> protocol.Report:
    flags = {"kube-apiserver": {"service-cluster-ip-range": service_cidr}}
    request = protocol.Request(root_ca=b"", flags=flags, scheduler_config=None, only_serves=True)
    header = protocol.SnapshotHeader(format="rows", size=0, time=_now().timestamp())
    with (
        tempfile.TemporaryDirectory(prefix="proof-", dir=archive.scratch_directory()) as directory,
        contextlib.suppress(BrokenPipeError),  # Closing its input flushes it.
        subprocess.Popen(
            [sys.executable, "-P", "-m", "control_plane.dev.rehearsal", directory],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        ) as process,
    ):
        assert process.stdin and process.stdout
        message = protocol.Message()
        with contextlib.suppress(BrokenPipeError), process.stdin:  # Its output then says why.
            process.stdin.write(msgspec.json.Encoder().encode_lines([request, header]))
            for key, value in stored:
                name, plaintext = key.encode(), known.decrypt(key, value) or value
                process.stdin.write(struct.pack("!II", len(name), len(plaintext)) + name + plaintext)
            process.stdin.write(struct.pack("!II", 0, 0))
        for line in process.stdout:
            with contextlib.suppress(msgspec.DecodeError):
                message = msgspec.json.decode(line, type=protocol.Message)
    if message.report:
        return message.report
    is_killed = process.returncode < 0
    reason = "it was killed, probably for lack of memory" if is_killed else f"exit code {process.returncode}"
    raise _Incomplete(f"the API server did not run: {message.error or reason}")


async def publish(client: Client, settings: run.Settings, results: Sequence[proofs.Proof]) -> None:
    """Records the summary in the cluster, and drops those of former machines and targets."""
    place = "" if settings.target.startswith(bucket.SCHEME) else settings.machine
    try:
        config_map = await client.get(CONFIG_MAPS, record.NAME, record.NAMESPACE)
        nodes = (await client.list(NODES, metadata_only=True)).items if place else []
        former = proofs.read_summaries(config_map.get("data") or {}).keys() - set(map(meta.name_of, nodes))
        data: dict[str, str | None] = dict.fromkeys(map(proofs.summary_key, former))
        data[proofs.summary_key(place)] = msgspec.json.encode(proofs.summarize(results)).decode()
        await client.patch(CONFIG_MAPS, record.NAME, {"data": data}, record.NAMESPACE)
    except (Unavailable, errors.StatusError) as error:
        log.warning("cannot record the proof in the cluster: %s", error)
