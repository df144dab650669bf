"""The backup format, a tar file with these members:

- ``manifest.json`` has the cluster, time, release and checksum.
- ``data`` is an etcd snapshot or a copy of the embedded datastore.
- ``keys.vault`` is the EncryptionConfiguration in Ansible Vault format. It is included if Secrets are
  encrypted and the administrator has a passphrase.

Older backups, which are a bare datastore file, can be read too.
"""

import contextlib
import hashlib
import io
import os
import tarfile
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, BinaryIO, Final

import msgspec

from control_plane.api import meta
from control_plane.lib.datastore_files import encryption_at_rest, entries
from control_plane.lib.datastore_files import keys as at_rest
from control_plane.lib.files import atomic_write

FORMAT: Final = 1
_MANIFEST, _DATA, _KEYS = "manifest.json", "data", "keys.vault"
_CHUNK: Final = 1 << 20
_MAX_SAMPLES, _MAX_SAMPLE_BYTES = 16, 8 << 10
HEAD_BYTES: Final = 256 << 10
"""The manifest and the header of the data are within this many bytes from the start."""
_TAR_MAGIC: Final = (slice(257, 262), b"ustar")


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """Backup metadata. ``time`` is RFC 3339 UTC, ``store`` is etcd or sqlite, ``sha256`` covers the data.

    A scheduled backup also names its ``machine``, and the ``setup`` of ``listing.SETUP_FILE``. Its
    ``samples`` have an encrypted entry for each key, and so show quickly whether it can be decrypted.
    ``objects`` counts the datastore's keys, and ``keys_sha256`` covers the encrypted keys. Release 0.7
    wrote neither.
    """

    format: int = FORMAT
    cluster: str = ""
    time: str = ""
    release: str = ""
    store: str = ""
    sha256: str = ""
    machine: str = ""
    setup: str = ""
    samples: dict[str, bytes] = {}
    objects: int | None = None
    keys_sha256: str = ""


class Backup(msgspec.Struct, frozen=True):
    """An opened backup. ``manifest`` is None for a bare datastore file; ``keys`` is encrypted or empty."""

    manifest: Manifest | None
    data: Path
    keys: bytes = b""


@contextlib.contextmanager
def open_backup(path: Path) -> Iterator[Backup]:
    """Opens a backup and temporarily unpacks its data to disk, because it may not fit in memory.

    Raises: entries.Damaged; OSError.
    """
    magic_range, magic = _TAR_MAGIC
    with path.open("rb") as file:
        if file.read(tarfile.BLOCKSIZE)[magic_range] != magic:
            yield Backup(None, path)
            return
        file.seek(0)
        with tempfile.TemporaryDirectory(prefix="backup-", dir=scratch_directory()) as directory:
            yield _unpack_backup(file, Path(directory, _DATA))


def select_samples(stored: Iterable[tuple[str, bytes]]) -> dict[str, bytes]:
    """Returns the first small entry of each encryption key, which the entry's prefix names."""
    samples: dict[tuple[bytes, ...], tuple[str, bytes]] = {}
    for key, value in stored:
        is_local = value.startswith(encryption_at_rest.ENCRYPTED_PREFIX) and not value.startswith(
            at_rest.KMS_PREFIX
        )
        if is_local and len(value) <= _MAX_SAMPLE_BYTES and len(samples) < _MAX_SAMPLES:
            samples.setdefault(tuple(value.split(b":", 5)[:5]), (key, value))
    return dict(samples.values())


def inspect(file: BinaryIO, size: int, *, checks_data: bool) -> Manifest:
    """Returns the manifest of a complete backup of ``size`` bytes, without unpacking it.

    Unless it ``checks_data``, ``file`` may end after ``HEAD_BYTES``.

    Raises: entries.Damaged; OSError.
    """
    try:
        with tarfile.open(fileobj=file, mode="r:") as tar:
            first, second = tar.next(), tar.next()
            if not (first and second) or (first.name, second.name) != (_MANIFEST, _DATA):
                raise entries.Damaged(f"it does not begin with {_MANIFEST} and {_DATA}")
            manifest_file, data_file = tar.extractfile(first), tar.extractfile(second)
            if not (manifest_file and data_file) or second.offset_data + second.size > size:
                raise entries.Damaged("it is incomplete")
            manifest = msgspec.json.decode(manifest_file.read(HEAD_BYTES), type=Manifest)
            meta.parse_time(manifest.time)
            if checks_data and _sha256(data_file) != manifest.sha256:
                raise entries.Damaged("its checksum does not match")
            return manifest
    except (tarfile.TarError, ValueError, msgspec.DecodeError) as error:
        raise entries.Damaged(str(error)) from error


def _sha256(file: IO[bytes]) -> str:
    total = hashlib.sha256()
    while chunk := file.read(_CHUNK):
        total.update(chunk)
    return total.hexdigest()


def scratch_directory() -> str:
    """Returns a directory for large temporary files. /tmp is avoided because it may be a tmpfs."""
    return os.environ.get("TMPDIR") or "/var/tmp"


def _unpack_backup(file: BinaryIO, data: Path) -> Backup:
    parts: dict[str, bytes] = {}
    digest = ""
    try:
        with tarfile.open(fileobj=file, mode="r:") as tar:
            for member in tar:
                member_file = tar.extractfile(member)
                if member_file is not None and member.name == _DATA:
                    digest = _copy_and_hash(member_file, data)
                elif member_file is not None and member.name in (_MANIFEST, _KEYS):
                    parts[member.name] = member_file.read()
        manifest = msgspec.json.decode(parts[_MANIFEST], type=Manifest)
    except KeyError as error:
        raise entries.Damaged(f"it has no {error.args[0]}") from error
    except (tarfile.TarError, msgspec.DecodeError) as error:
        raise entries.Damaged(str(error)) from error
    if manifest.format > FORMAT:
        raise entries.Damaged(
            f"it was created by a newer release (format {manifest.format}); use that release to read it"
        )
    if not digest:
        raise entries.Damaged(f"it has no {_DATA}")
    if digest != manifest.sha256:
        raise entries.Damaged("its checksum does not match")
    return Backup(manifest, data, parts.get(_KEYS, b""))


def _copy_and_hash(part: IO[bytes], target: Path) -> str:
    """Copies a stream to a file and returns its SHA-256."""
    total = hashlib.sha256()
    with target.open("wb") as output_file:
        while chunk := part.read(_CHUNK):
            total.update(chunk)
            output_file.write(chunk)
    return total.hexdigest()


def write(target: Path, manifest: Manifest, data: Path, keys: bytes) -> None:
    """Atomically writes a backup of a datastore file that only its owner can read."""
    with data.open("rb") as file:
        manifest = msgspec.structs.replace(manifest, store=entries.datastore_kind(data), sha256=_sha256(file))
    manifest = msgspec.structs.replace(manifest, keys_sha256=hashlib.sha256(keys).hexdigest() if keys else "")
    partial_path = target.with_name(f".{target.name}.partial")
    try:
        partial_path.unlink(missing_ok=True)
        descriptor = os.open(partial_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb") as output_file, tarfile.open(fileobj=output_file, mode="w") as tar:
            _add_tar_member(tar, _MANIFEST, msgspec.json.format(msgspec.json.encode(manifest)) + b"\n")
            entry = _tar_info(_DATA, data.stat().st_size)
            with data.open("rb") as file:
                tar.addfile(entry, file)
            if keys:
                _add_tar_member(tar, _KEYS, keys)
        atomic_write.replace(partial_path, target)
    finally:
        partial_path.unlink(missing_ok=True)


def _tar_info(name: str, size: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = size, 0o600
    return entry


def _add_tar_member(tar: tarfile.TarFile, name: str, content: bytes) -> None:
    tar.addfile(_tar_info(name, len(content)), io.BytesIO(content))
