"""Collects what `install.sh --air-gap` needs: this KubeForge as a wheel, and the wheels of its libraries."""

from __future__ import annotations

import base64
import functools
import hashlib
import importlib.metadata
import platform
import re
import sys
import zipfile
from collections.abc import Callable, Sequence
from pathlib import Path

from packaging.markers import Marker

from kubeforge import __version__, errors, resources
from kubeforge.config import software
from kubeforge.stages.bundle import air_gap_file, cache, python_dependencies

PYTHONS = ("3.11", "3.12", "3.13", "3.14", "3.15")
"""The versions that run KubeForge on the admin host."""
PLATFORMS = {
    "linux/amd64": python_dependencies.linux_platforms("x86_64"),
    "linux/arm64": python_dependencies.linux_platforms("aarch64"),
    "darwin/arm64": ["macosx_15_0_arm64"],
}
"""pip's platform tags for each kind of admin host."""
_CLOUD_LIBRARY = re.compile(r"^pulumi-(?:aws|azure|gcp).*\n(?: .*\n)*", re.MULTILINE)
_ENTRY_WITH_MARKER = re.compile(r"^(?P<pin>\S+) ; (?P<marker>.*)(?P<hashes> \\\n(?: .*\n)+)", re.MULTILINE)
_INSTALLATION_RECORDS = (
    "INSTALLER",
    "REQUESTED",
    "RECORD",
    "direct_url.json",
    "uv_cache.json",
    "uv_build.json",
)


def this_platform() -> str:
    """Return this computer's platform, such as linux/amd64."""
    arch = software.ARCHITECTURES.get(platform.machine(), platform.machine())  # macOS says arm64.
    return f"{sys.platform}/{arch}"


def collect(
    admin_host: str,
    pythons: Sequence[str],
    store: cache.Cache,
    scratch: Path,
    progress: Callable[[str], None],
) -> dict[str, Path]:
    """Return the installer's files by their names in the air gap file.

    Raises: errors.BundleError, OSError.
    """
    scratch.mkdir(parents=True)
    requirements = scratch / "requirements.txt"
    locked = _CLOUD_LIBRARY.sub("", resources.path("requirements/operator.txt").read_text())

    def download(python: str, directory: Path) -> None:
        description = f"the admin host's packages for Python {python} on {admin_host}"
        progress(f"fetching {description}")
        requirements.write_text(requirements_for_python(locked, python))
        python_dependencies.download_for_platforms(
            requirements, directory, python, PLATFORMS[admin_host], description
        )

    wheels: list[Path] = []
    for python in pythons:
        key = [locked, admin_host, python]
        wheels += store.get_or_build("admin-wheels", key, functools.partial(download, python)).glob("*.whl")
    progress("packing KubeForge")
    own_wheel = _write_own_wheel(scratch)
    requirements.write_text(
        f"{locked}kubeforge=={__version__} --hash=sha256:{cache.file_digest(own_wheel)}\n"
    )
    files = {
        f"{air_gap_file.INSTALLER}{path.name}": path for path in (requirements, own_wheel, *sorted(wheels))
    }
    return {"install.sh": _executable_copy(resources.path("install.sh"), scratch), **files}


def requirements_for_python(locked: str, python: str) -> str:
    """Return the entries of a lock file that apply to a Python version, without their markers.

    pip would evaluate the markers for this computer's Python, whatever version it downloads for.
    """
    environment = {"python_version": python, "python_full_version": f"{python}.0"}

    def select(entry: re.Match[str]) -> str:
        return entry["pin"] + entry["hashes"] if Marker(entry["marker"]).evaluate(environment) else ""

    return _ENTRY_WITH_MARKER.sub(select, locked)


def _executable_copy(source: Path, directory: Path) -> Path:
    target = directory / source.name
    target.write_bytes(source.read_bytes())
    target.chmod(0o755)
    return target


def _write_own_wheel(directory: Path) -> Path:
    if root := resources.source_root():
        python_dependencies.build_source_tree(root, directory)
        return next(directory.glob("kubeforge-*.whl"))
    return repack(importlib.metadata.distribution("kubeforge"), directory)


def repack(distribution: importlib.metadata.Distribution, directory: Path) -> Path:
    """Write the wheel from which a pure Python distribution was installed.

    Raises: errors.BundleError if its installer has not recorded the files.
    """
    if not distribution.files:
        raise errors.BundleError(
            "this installation of kubeforge has no list of its files",
            hint="install it with install.sh or pip",
        )
    stem = f"{distribution.name}-{distribution.version}"
    target, record = directory / f"{stem}-py3-none-any.whl", [f"{stem}.dist-info/RECORD,,\n"]
    with zipfile.ZipFile(target, "w") as archive:
        for file in sorted(distribution.files):
            is_generated = file.parts[0] in ("..", "bin") or file.suffix == ".pyc"
            if is_generated or (file.parts[0].endswith(".dist-info") and file.name in _INSTALLATION_RECORDS):
                continue
            path = Path(file.locate())
            data, entry = path.read_bytes(), zipfile.ZipInfo(str(file))
            entry.external_attr = (0o100755 if path.stat().st_mode & 0o100 else 0o100644) << 16
            archive.writestr(entry, data, zipfile.ZIP_DEFLATED)
            checksum = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
            record.append(f"{file},sha256={checksum},{len(data)}\n")
        archive.writestr(zipfile.ZipInfo(f"{stem}.dist-info/RECORD"), "".join(record))
    return target
