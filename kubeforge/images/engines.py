"""Exports images from the admin host's podman or Docker."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from kubeforge import errors

_IMAGE_EXISTS_COMMANDS = {"podman": ("podman", "image", "exists"), "docker": ("docker", "image", "inspect")}


@contextlib.contextmanager
def export_image(reference: str) -> Iterator[Path]:
    """Yield a temporary archive of the image, from the first engine that has it.

    Raises: errors.BundleError.
    """
    engines = [name for name in _IMAGE_EXISTS_COMMANDS if shutil.which(name)]
    engine = next(
        (
            name
            for name in engines
            if _run_engine_command([*_IMAGE_EXISTS_COMMANDS[name], reference]).returncode == 0
        ),
        "",
    )
    if not engine:
        reason = f"{' and '.join(engines)} {'know' if len(engines) > 1 else 'knows'} no such image"
        raise errors.BundleError(
            (
                f"{reference} is not a file, and "
                f"{reason if engines else 'neither podman nor docker is installed'}"
            ),
            hint="name an archive, or an image that `podman images` or `docker images` lists",
        )
    with tempfile.TemporaryDirectory(
        prefix="kubeforge-", dir=os.environ.get("TMPDIR") or "/var/tmp"
    ) as directory:
        target = Path(directory) / "image.tar"
        result = _run_engine_command([engine, "save", "-o", str(target), reference])
        if result.returncode:
            last_line = (result.stderr.strip().splitlines() or [f"exit code {result.returncode}"])[-1]
            raise errors.BundleError(f"{engine} save {reference}: {last_line}")
        yield target


def _run_engine_command(command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, check=False)
