"""Writes and reads the air gap file, which is an uncompressed tar archive of regular files.

    SHA256SUMS       comes first, and has the checksum of every other member
    contents.json    see `Contents`
    install.sh       installs KubeForge from installer/; it verifies the file by the same rules
    installer/       the wheels of the admin host, and for Linux its Python
    cache/           entries of the admin host's cache; see `air_gap`
    images/, bin/    image archives, and Helm

The file may come from anywhere, so the reader parses the headers itself. It creates nothing but regular files
with listed names, and never holds or writes more than the archive has.
"""

import contextlib
import hashlib
import os
import re
import tarfile
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import BinaryIO

import msgspec

from kubeforge import errors
from kubeforge.software.bundle import cache

SUMS, CONTENTS, INSTALLER = "SHA256SUMS", "contents.json", "installer/"
_BLOCK, _CHUNK_BYTES = tarfile.BLOCKSIZE, 2**20
_MAX_SUMS_BYTES, _MAX_NAME_BYTES = 4 * 2**20, 1024
_NAME_PART = re.compile(r"(?!\.\.?$)[A-Za-z0-9_.+~@%=,-]{1,255}")


class Contents(msgspec.Struct, frozen=True, kw_only=True):
    """What a file was saved for.

    `architectures` are the kernel's names. `admin_host` is a platform such as linux/amd64.
    `image_archives` has the member for each entry of `images.archives`.
    """

    version: str
    architectures: tuple[str, ...]
    admin_host: str
    image_archives: dict[str, str] = {}
    skipped_images: tuple[str, ...] = ()


class Damaged(errors.BundleError):
    """The file is not what `kubeforge air-gap save` wrote."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(
            f"the air gap file {path} is damaged: {reason}",
            hint="nothing was changed; copy the file again, or create it with: kubeforge air-gap save FILE",
        )


def is_safe_name(name: str) -> bool:
    """Return whether a member's name is a relative path that stays below its directory."""
    return len(name) < _MAX_NAME_BYTES and all(_NAME_PART.fullmatch(part) for part in name.split("/"))


def is_replaceable(path: Path) -> bool:
    """Return whether a path is free, or has an air gap file and not, by a slip, the inventory.

    Raises: OSError.
    """
    if not path.exists():
        return True
    with path.open("rb") as file:
        return SUMS.encode().startswith(file.read(len(SUMS)))


def write(target: Path, files: Mapping[str, Path]) -> str:
    """Write an archive of `files`, and return its SHA-256.

    Raises: OSError; errors.BundleError if a file changes meanwhile.
    """
    if unsafe_names := [name for name in files if not is_safe_name(name)]:
        raise errors.BundleError(f"{files[unsafe_names[0]]} cannot be saved because of its name")
    checksums = {name: cache.file_digest(path) for name, path in files.items()}
    sums = "".join(f"{checksum}  {name}\n" for name, checksum in checksums.items()).encode()
    whole = hashlib.sha256()
    with target.open("wb") as output:

        def put(data: bytes) -> None:
            output.write(data)
            whole.update(data)

        put(_header(SUMS, len(sums), 0o644) + sums + _padding(len(sums)))
        for name, path in files.items():
            status, digest = path.stat(), hashlib.sha256()
            put(_header(name, status.st_size, 0o755 if status.st_mode & 0o100 else 0o644))
            with path.open("rb") as source:
                while chunk := source.read(_CHUNK_BYTES):
                    put(chunk)
                    digest.update(chunk)
            if digest.hexdigest() != checksums[name]:
                raise errors.BundleError(f"{path} changed while it was saved", hint="run the command again")
            put(_padding(status.st_size))
        put(bytes(2 * _BLOCK))
        output.flush()
        os.fsync(output.fileno())
    return whole.hexdigest()


def _header(name: str, size: int, mode: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size, member.mode, member.mtime = size, mode, 1577836800  # 2020; tar warns about 1970.
    return member.tobuf(tarfile.GNU_FORMAT)


def _padding(size: int) -> bytes:
    return bytes(-size % _BLOCK)


class Reader:
    """Reads an open file once, from its start. `identity` stands for its whole content.

    Raises: Damaged, OSError.
    """

    def __init__(self, path: Path, file: BinaryIO) -> None:
        self._path, self._file = path, file
        self._size = os.fstat(file.fileno()).st_size
        try:
            first = self._next_member(after="")
        except Damaged:
            first = None
        if first is None or first.name != SUMS or first.size > _MAX_SUMS_BYTES:
            raise Damaged(path, f"it is not an uncompressed tar archive that starts with {SUMS}")
        sums = b"".join(self._chunks(first))
        self.identity = hashlib.sha256(sums).hexdigest()
        self._checksums: dict[str, str] = {}
        for number, line in enumerate(sums.decode("ascii", "replace").splitlines(), start=1):
            checksum, _, name = line.partition("  ")
            if not (re.fullmatch("[0-9a-f]{64}", checksum) and is_safe_name(name)) or name in self._checksums:
                raise Damaged(path, f"line {number} of {SUMS} is invalid")
            self._checksums[name] = checksum
        if CONTENTS not in self._checksums:
            raise Damaged(path, f"it lacks {CONTENTS}")

    def verify(self, directory: Path | None, progress: Callable[[str], None] = lambda text: None) -> None:
        """Verify all members. With `directory`, which must be empty, also unpack those that `up` needs."""
        pending, name = dict(self._checksums), SUMS
        while member := self._next_member(after=name):
            name = member.name
            if name not in pending:
                reason = "appears twice" if name in self._checksums else f"is not listed in {SUMS}"
                raise Damaged(self._path, f"{name!r} {reason}")
            if member.type != tarfile.REGTYPE:
                raise Damaged(self._path, f"{name} is not a regular file")
            progress(name)
            digest = hashlib.sha256()
            with contextlib.ExitStack() as stack:
                output = None
                if directory and not name.startswith(INSTALLER):
                    output = stack.enter_context(self._create(directory, member))
                for chunk in self._chunks(member):
                    digest.update(chunk)
                    if output:
                        output.write(chunk)
            if digest.hexdigest() != pending.pop(name):
                raise Damaged(self._path, f"{name} has the wrong checksum")
        if pending:
            raise Damaged(self._path, f"it lacks {', '.join(pending)}")
        self._verify_end()

    @contextlib.contextmanager
    def _create(self, directory: Path, member: tarfile.TarInfo) -> Iterator[BinaryIO]:
        path = directory / member.name
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            output = path.open("xb")
        except (FileExistsError, NotADirectoryError) as error:
            raise Damaged(self._path, f"{member.name} conflicts with another member") from error
        with output:
            path.chmod(0o755 if member.mode & 0o100 else 0o644)
            yield output
            output.flush()
            os.fsync(output.fileno())

    def _next_member(self, after: str) -> tarfile.TarInfo | None:
        """Return the next header, or None at the end of the archive."""
        member = self._read_header(after)
        if member and member.type == tarfile.GNUTYPE_LONGNAME and member.size <= _MAX_NAME_BYTES:
            name = b"".join(self._chunks(member)).rstrip(b"\0").decode("ascii", "replace")
            if member := self._read_header(after):
                member.name = name
        return member

    def _read_header(self, after: str) -> tarfile.TarInfo | None:
        block = self._file.read(_BLOCK)
        if len(block) < _BLOCK:
            raise self._truncated(f"after {after}")
        if not any(block):
            return None
        try:
            member = tarfile.TarInfo.frombuf(block, "ascii", "replace")
        except tarfile.HeaderError as error:
            raise Damaged(self._path, f"the header after {after} is invalid") from error
        if member.size < 0:
            raise Damaged(self._path, f"the header after {after} is invalid")
        return member

    def _chunks(self, member: tarfile.TarInfo) -> Iterator[bytes]:
        remaining = member.size
        while remaining:
            if member.size > self._size or not (chunk := self._file.read(min(remaining, _CHUNK_BYTES))):
                raise self._truncated(f"within {member.name}")
            remaining -= len(chunk)
            yield chunk
        if any(self._file.read(-member.size % _BLOCK)):
            raise Damaged(self._path, f"the padding after {member.name} is not empty")

    def _verify_end(self) -> None:
        if self._size - self._file.tell() < _BLOCK:
            raise self._truncated("within its last block")
        while chunk := self._file.read(_CHUNK_BYTES):
            if any(chunk):
                raise Damaged(self._path, "it has data after its end")

    def _truncated(self, place: str) -> Damaged:
        return Damaged(self._path, f"it is truncated {place}, at {self._size} bytes")
