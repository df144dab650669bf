"""Puts this computer's programs into images, so that tests need no registry."""

import re
import shutil
import subprocess
from pathlib import Path

from kubeforge.stages.bundle import oci


def image_file(source: Path, path: str = "") -> oci.File:
    """An image file at the same path as its source, unless ``path`` is given."""
    return oci.File(path=path or str(source).lstrip("/"), data=source.read_bytes())


def program_with_libraries(source: Path, path: str = "") -> list[oci.File]:
    """A program and its libraries."""
    linked = subprocess.run(["ldd", source], capture_output=True, text=True).stdout
    return [
        image_file(source, path),
        *(image_file(Path(library)) for library in re.findall(r"(/\S+) \(0x", linked)),
    ]


def resolve_program(name: str) -> Path:
    return Path(str(shutil.which(name))).resolve()
