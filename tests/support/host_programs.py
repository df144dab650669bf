"""Puts this computer's programs into images, so that tests need no registry."""

import re
import shutil
import subprocess
from pathlib import Path

from kubeforge.software.bundle import oci


def image_file(source: Path, path: str = "") -> oci.File:
    """An image file at the same path as its source, unless ``path`` is given."""
    return oci.File(path=path or str(source).lstrip("/"), data=source.read_bytes())


def libraries(*programs: str | Path) -> list[Path]:
    """The programs' libraries, and the loader's cache if some are outside its default directories."""
    linked = subprocess.run(["ldd", *programs], capture_output=True, text=True).stdout
    paths = set(re.findall(r"(/\S+) \(0x", linked))
    if not all(path.startswith(("/lib", "/usr/lib")) for path in paths):
        paths.add("/etc/ld.so.cache")
    return sorted(map(Path, paths))


def program_with_libraries(source: Path, path: str = "") -> list[oci.File]:
    """A program and its libraries."""
    return [image_file(source, path), *map(image_file, libraries(source))]


def resolve_program(name: str) -> Path:
    return Path(str(shutil.which(name))).resolve()
