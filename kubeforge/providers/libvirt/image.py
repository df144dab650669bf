"""Finds, downloads and verifies the cloud image on the admin host."""

import contextlib
import fcntl
import hashlib
import re
import struct
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

import msgspec

from kubeforge import downloads
from kubeforge.config import libvirt
from kubeforge.providers import interface
from kubeforge.providers.libvirt import model

_DEBIAN_IMAGES_URL = "https://cloud.debian.org/images/cloud/trixie/latest"
_ALGORITHMS = {64: "sha256", 128: "sha512"}
"""By the length of a digest in hexadecimal."""
_QCOW2 = struct.Struct(">4sIQ8xQ40xQ")
"""The header's magic, version, backing file offset, virtual size and incompatible features."""
_EXTERNAL_DATA = 1 << 2
_LIST_BYTES = model.MIB


class Source(msgspec.Struct, frozen=True):
    """An image's URL or absolute path, and its checksum as the settings give it."""

    location: str
    checksum: str = ""

    @classmethod
    def from_settings(cls, settings: libvirt.LibvirtSettings) -> Source:
        if settings.image:
            return cls(settings.image, settings.image_checksum)
        checksum = settings.image_checksum or f"{_DEBIAN_IMAGES_URL}/SHA512SUMS"
        return cls(f"{_DEBIAN_IMAGES_URL}/debian-13-genericcloud-amd64.qcow2", checksum)

    @property
    def is_url(self) -> bool:
        return "://" in self.location

    def cache_key(self) -> str:
        """Return a name for the hypervisor's copy, without downloading or reading the image.

        Raises: interface.ProvisionError when the file is missing.
        """
        version = ""
        if not self.is_url:
            with _translate_access_errors(self.location):
                stat = Path(self.location).stat()
            version = f"{stat.st_size} {stat.st_mtime_ns}"
        return hashlib.sha256(f"{self.location} {self.checksum} {version}".encode()).hexdigest()[:12]


def fetch_image(source: Source, cache: Path, progress: interface.Progress) -> Path:
    """Return the verified file. A download is kept in `cache`.

    Raises: interface.ProvisionError.
    """
    expected_checksum = _expected_checksum(source)
    with _translate_access_errors(source.location):
        if not source.is_url:
            _verify_checksum(source, Path(source.location), expected_checksum)
            return Path(source.location)
        cache.mkdir(parents=True, exist_ok=True)
        target = cache / f"{expected_checksum[:32]}.qcow2"
        with target.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if target.exists() and _file_digest(target, expected_checksum) == expected_checksum:
                return target
            partial_path = target.with_suffix(".partial")
            try:
                _download(source.location, partial_path, progress)
                _verify_checksum(source, partial_path, expected_checksum)
                return partial_path.replace(target)
            finally:
                partial_path.unlink(missing_ok=True)


def virtual_size(path: Path) -> int:
    """Return the bytes of the disk in a qcow2 file.

    Raises: interface.ProvisionError for another format, and for an image that refers to other files, which
        would give the VM access to those files on the hypervisor.
    """
    with _translate_access_errors(str(path)), path.open("rb") as file:
        header = file.read(_QCOW2.size).ljust(_QCOW2.size, b"\0")
    magic, version, backing_offset, size, features = _QCOW2.unpack(header)
    if magic != b"QFI\xfb" or backing_offset or (version > 2 and features & _EXTERNAL_DATA):
        raise interface.ProvisionError(
            f"the image {path} is not a self-contained qcow2 file",
            hint="unpack it if it is an archive, or convert it: qemu-img convert -O qcow2 IMAGE NEW.qcow2",
        )
    return int(size)


def _expected_checksum(source: Source) -> str:
    if "://" not in source.checksum:
        return source.checksum.partition(":")[2].lower()
    name = Path(unquote(urlsplit(source.location).path) if source.is_url else source.location).name
    with _translate_access_errors(source.checksum):
        text = downloads.read(source.checksum, limit=_LIST_BYTES, stays_on_https=True).decode("utf-8-sig")
    for line in text.splitlines():
        match = re.fullmatch(r"((?:[0-9a-fA-F]{64}){1,2}) [ *]?(?:\./)?(.+)", line.strip())
        if match and match[2] == name:
            return match[1].lower()
    raise interface.ProvisionError(
        f"{_redact_location(source.checksum)} has no SHA-256 or SHA-512 checksum for {name}",
        hint="correct libvirt.image_checksum",
    )


def _download(url: str, target: Path, progress: interface.Progress) -> None:
    progress("", f"downloading {_redact_location(url)}")
    with target.open("wb") as file:
        downloads.save(url, file, progress=lambda text: progress("", f"the image: {text}"))


def _file_digest(path: Path, sample_digest: str) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, _ALGORITHMS[len(sample_digest)]).hexdigest()


def _verify_checksum(source: Source, path: Path, expected_checksum: str) -> None:
    if expected_checksum and (actual_checksum := _file_digest(path, expected_checksum)) != expected_checksum:
        raise interface.ProvisionError(
            f"the image {_redact_location(source.location)} has the "
            f"checksum {actual_checksum}, not {expected_checksum}",
            hint="compare libvirt.image_checksum with the publisher's; nothing was created",
        )


def _redact_location(location: str) -> str:
    """Return a location without its query, which is a credential in a signed URL."""
    return location.partition("?")[0]


@contextlib.contextmanager
def _translate_access_errors(location: str) -> Iterator[None]:
    try:
        yield
    except (OSError, UnicodeError, downloads.Failed) as error:
        raise interface.ProvisionError(
            f"cannot {'download' if '://' in location else 'read'} {_redact_location(location)}: {error}",
            hint="set libvirt.image to the URL of a qcow2 cloud image, or to its path on this computer",
        ) from error
