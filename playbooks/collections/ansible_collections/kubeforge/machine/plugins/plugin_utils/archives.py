"""Builds the archives of the Python services from a bundle's wheels. `kubeforge` also loads this module.

Unpacking and compiling is most of an installation's CPU time, so it is done once on the control node. The
dependencies and our own wheel are separate archives, so that an upgrade sends only the latter.
"""

import fcntl
import hashlib
import json
import os
import re
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Collection, Iterable
from configparser import ConfigParser
from pathlib import Path

FORM = "4"
"""Part of every archive's name. Increase it when the way archives are built changes."""
OWN = "kubeforge-"
UNWANTED = re.compile(r"(^|/)tests/|\.(pyi|pxd|pxi|pyx|c|h|a)$")
"""Wheel contents that are only for building or testing, about a fifth of all files."""


class ChecksumError(Exception):
    """A wheel has changed since the bundle was built."""


class Part:
    """One archive: the wheels it is made of, and its name, which is a hash of them."""

    def __init__(self, wheels: Iterable[Path], checksums: dict[str, str], python: str, place: str) -> None:
        self.wheels = sorted(wheels)
        self.place = place
        text = "\n".join(
            [
                FORM,
                python,
                place,
                *(f"{path.name} {checksums[f'wheels/{path.name}']}" for path in self.wheels),
            ]
        )
        self.digest = hashlib.sha256(text.encode()).hexdigest()[:24]


def cache_directory() -> Path:
    base_dir = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(base_dir) / "kubeforge" / "runtime"


def unpack_wheels(wheels: Iterable[Path], checksums: dict[str, str], target: Path) -> None:
    """Verify and unpack wheels, skipping the scripts and headers in their data directories."""
    for path in wheels:
        if hashlib.sha256(path.read_bytes()).hexdigest() != checksums[f"wheels/{path.name}"]:
            raise ChecksumError(
                f"{path} does not have the checksum the bundle's manifest gives; run kubeforge up again"
            )
        with zipfile.ZipFile(path) as archive:
            for name in archive.namelist():
                if UNWANTED.search(name):
                    continue
                parts = name.split("/")
                if parts[0].endswith(".data") and ".." not in parts:  # `extract` drops those parts.
                    if len(parts) < 3 or parts[1] not in ("purelib", "platlib") or name.endswith("/"):
                        continue
                    destination = target.joinpath(*parts[2:])
                    destination.parent.mkdir(parents=True, exist_ok=True)
                    destination.write_bytes(archive.read(name))
                else:
                    archive.extract(name, target)


def byte_compile(tree: Path, place: str) -> None:
    """Compile the tree, with the machines' paths in tracebacks. They have this Python's minor version."""
    options = ["-q", "-q", "-s", str(tree), "-p", place, "--invalidation-mode", "unchecked-hash", "-j", "0"]
    command = [sys.executable, "-I", "-m", "compileall", *options, str(tree)]
    subprocess.run(command, check=False, capture_output=True)


def write_start_scripts(tree: Path, python: str, venv: str) -> None:
    """Write the services' start scripts from the wheel's entry points."""
    directory = tree / "bin"
    directory.mkdir()
    for file in tree.glob(f"lib/python{python}/site-packages/{OWN}*.dist-info/entry_points.txt"):
        parser = ConfigParser(delimiters=("=",))
        parser.optionxform = str  # type: ignore[assignment,method-assign]
        parser.read(file)
        for name, reference in parser["console_scripts"].items():
            module, function = reference.strip().split(":")
            start = f"import sys\n\nfrom {module} import {function}\n\nsys.exit({function}())\n"
            text = f"#!{venv}/bin/python3 -I\n{start}"
            (directory / name).write_text(text)
            (directory / name).chmod(0o755)


def pack_archive(tree: Path, target: Path) -> None:
    """Write the tree as a tar owned by root, without dates: the same wheels give the same archive."""

    def normalize_entry(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid = entry.gid = entry.mtime = 0
        entry.uname = entry.gname = "root"
        entry.mode = 0o755 if entry.isdir() or entry.mode & 0o100 else 0o644
        return entry

    partial_path = target.with_name(target.name + ".partial")
    with tarfile.open(partial_path, "w:gz", compresslevel=1) as archive:
        for path in sorted(tree.iterdir()):
            archive.add(path, arcname=path.name, filter=normalize_entry)
    partial_path.replace(target)


def get_or_build_archive(part: Part, checksums: dict[str, str], python: str, venv: str, *, own: bool) -> Path:
    """Return the part's archive from the cache, building it under a lock if it is missing."""
    directory = cache_directory()
    directory.mkdir(parents=True, exist_ok=True)
    target = directory / f"{part.digest}.tar.gz"
    with (directory / f"{part.digest}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if target.exists():
            return target
        with tempfile.TemporaryDirectory(dir=directory) as name:
            tree = Path(name)
            subdirectory = f"lib/python{python}/site-packages" if own else "."
            unpack_wheels(part.wheels, checksums, tree / subdirectory)
            byte_compile(tree / subdirectory, os.path.normpath(f"{part.place}/{subdirectory}"))
            if own:
                write_start_scripts(tree, python, venv)
            pack_archive(tree, target)
    return target


def split_bundle_into_parts(
    bundle: Path, checksums: dict[str, str], python: str, root: str, omitted: Collection[str] = ()
) -> dict[str, Part]:
    """Return the third-party packages and our services, which change independently."""
    wheels = [bundle / name for name in checksums if name.startswith("wheels/")]
    wheels = [path for path in wheels if path.name.partition("-")[0] not in omitted]
    service_wheels = [path for path in wheels if path.name.startswith(OWN)]
    return {
        "packages": Part(
            (path for path in wheels if path not in service_wheels), checksums, python, f"{root}/packages"
        ),
        "services": Part(service_wheels, checksums, python, f"{root}/venv"),
    }


def prebuild(bundle: Path, root: str, omitted: Collection[str]) -> None:
    """Put the archives that the `runtime` task will need for these arguments into the cache."""
    manifest = json.loads((bundle / "manifest.json").read_text())
    python, checksums = manifest["target"]["python"], manifest["files"]
    for name, part in split_bundle_into_parts(bundle, checksums, python, root, omitted).items():
        get_or_build_archive(part, checksums, python, f"{root}/venv", own=name == "services")
