"""Repacks release files into one form that the machines install: a flat archive of executables.

Each package gets its own directory on the machine, named after its content. A unit switches to another
version by naming another directory, so a rollout can revert that like any other change of a unit.
"""

import bz2
import fnmatch
import gzip
import io
import tarfile
import zlib
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

import msgspec

from kubeforge import errors
from kubeforge.config import software
from kubeforge.software.bundle import cache

ROOT = "/opt/kubeforge/software"
_CONTENTS = {
    "etcd": ("etcd*", {"etcd", "etcdctl"}),
    "containerd": ("*", {"containerd", "containerd-shim-runc-v2", "ctr"}),
    "cni_plugins": ("*", {"bridge", "host-local", "loopback", "portmap"}),
}
"""Which executables are installed, and which must exist. Other packages have only the one of their name."""
_ELF = b"\x7fELF"
_ELF_MACHINES = {"amd64": 62, "arm64": 183}


class Package(msgspec.Struct, frozen=True, kw_only=True):
    """The `package` option of the module `kubeforge.machine.software`."""

    archive: str
    sha256: str
    directory: str
    version: str
    program: str


def installed_package(name: str, version: str, directory: str) -> Package:
    """Return a package that its machine already has, so that it needs no archive."""
    return Package(archive="", sha256="", directory=directory, version=version, program=name)


def build_package(
    name: str, release: software.Release, file: Path, checksum: str, store: cache.Cache
) -> Package:
    """Return the package `name` from `file`, which is an archive or a single executable.

    Raises: errors.BundleError if it lacks an executable for the architecture.
    """
    pattern, required_files = _CONTENTS.get(name, (name, {name}))

    def write_archive(directory: Path) -> None:
        missing_files = set(required_files)
        with (
            gzip.GzipFile(directory / "package.tar.gz", "wb", compresslevel=1, mtime=0) as gzip_file,
            tarfile.open(fileobj=gzip_file, mode="w") as archive,
        ):
            for executable, content in _extract_files(file, name, pattern):
                if content[:4] == _ELF and content[18:19] == bytes([_ELF_MACHINES[release.arch]]):
                    entry = tarfile.TarInfo(executable)
                    entry.size, entry.mode = len(content), 0o755
                    archive.addfile(entry, io.BytesIO(content))
                    missing_files.discard(executable)
        if missing_files:
            raise ValueError(f"it has no linux/{release.arch} executable {', '.join(sorted(missing_files))}")
        (directory / "sha256").write_text(cache.file_digest(directory / "package.tar.gz"))

    try:
        entry = store.get_or_build("software", [name, release.arch, checksum], write_archive)
    except (ValueError, EOFError, tarfile.TarError, zlib.error) as error:
        raise errors.BundleError(
            f"{release.checksum_key} ({file}) cannot be used: {str(error).splitlines()[0]}",
            hint=f"use {release.url}, or a build with the same contents",
        ) from error
    return Package(
        archive=str(entry / "package.tar.gz"),
        sha256=(entry / "sha256").read_text(),
        directory=f"{ROOT}/{name}-{release.version}-{checksum[:12]}",
        version=release.version,
        # restic has no --version.
        program=name if name in required_files and name != "restic" else "",
    )


def _extract_files(file: Path, name: str, pattern: str) -> Iterator[tuple[str, bytes]]:
    with file.open("rb") as stream:
        magic = stream.read(4)
    if magic == _ELF:
        yield name, file.read_bytes()
        return
    if magic.startswith(b"BZh") and not tarfile.is_tarfile(file):
        try:
            yield name, bz2.decompress(file.read_bytes())
        except OSError as error:
            raise ValueError(str(error)) from error
        return
    with tarfile.open(file) as archive:
        for member in archive:
            base_name = PurePosixPath(member.name).name
            if (
                member.isfile()
                and fnmatch.fnmatch(base_name, pattern)
                and (data := archive.extractfile(member))
            ):
                yield base_name, data.read()
