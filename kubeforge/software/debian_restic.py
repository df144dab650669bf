"""Takes restic from Debian 13's archive, for clusters whose other programs come from their distribution.

Debian 12 and Ubuntu 24.04 have one that fills in sparse files. This one needs only glibc 2.34 of the machine.
"""

import lzma
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from kubeforge import __version__, errors
from kubeforge.config import software
from kubeforge.software import packages
from kubeforge.software.base_tree import debian_archive, debs
from kubeforge.software.bundle import cache

VERSION: Final = "0.18.0"
"""Debian's updates of a stable release keep the upstream version."""
_PROGRAM: Final = "./usr/bin/restic"


def fetch(mirror: str, arch: str, store: cache.Cache, progress: Callable[[str], None]) -> Path:
    """Return the executable. Each release of KubeForge asks the mirror once, and takes the newest build.

    Raises: errors.BundleError.
    """

    def download(directory: Path) -> None:
        progress(f"downloading restic for {arch} from Debian's archive")
        archive = debian_archive.Archive(mirror, cache.Cache(store.root))
        (package,) = (each for each in archive.resolve(["restic"], arch) if each.name == "restic")
        try:
            with debs.open_files(archive.download(package)) as files:
                program = files.extractfile(_PROGRAM)
                (directory / "restic").write_bytes(program.read() if program else b"")
        except (KeyError, ValueError, EOFError, tarfile.TarError, lzma.LZMAError) as error:
            raise errors.BundleError(
                f"Debian's {package.file} cannot be used: {error}", hint="set software.source: upstream"
            ) from error
        (directory / "restic").chmod(0o755)

    name = f"Debian's restic for {arch}"
    return store.get_or_fetch("debian-restic", [arch, __version__], download, name=name) / "restic"


def fetch_package(
    mirror: str, arch: str, store: cache.Cache, progress: Callable[[str], None]
) -> packages.Package:
    """Raises: errors.BundleError."""
    file = fetch(mirror, arch, store, progress)
    release = software.Release("restic", VERSION, arch)
    return packages.build_package("restic", release, file, cache.file_digest(file), store)
