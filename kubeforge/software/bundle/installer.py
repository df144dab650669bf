"""Collects what `install.sh --air-gap` needs: Python, and the wheels of KubeForge and its libraries."""

import base64
import hashlib
import importlib.metadata
import platform
import re
import sys
import tempfile
import zipfile
from collections.abc import Callable
from pathlib import Path

import msgspec
from packaging.markers import Marker

from kubeforge import __version__, errors, resources
from kubeforge.config import software
from kubeforge.software.bundle import air_gap_file, cache, conda, cpython, python_dependencies

PLATFORMS = {
    "linux/amd64": python_dependencies.linux_platforms("x86_64"),
    "linux/arm64": python_dependencies.linux_platforms("aarch64"),
    "darwin/arm64": ["macosx_15_0_arm64"],
}
"""pip's platform tags for each kind of admin host."""
_PYTHON_ARCHITECTURES = {f"linux/{name}": kernel for kernel, name in software.ARCHITECTURES.items()}
_PYTHON_PREFIX = "/usr/local/lib/kubeforge/python"
"""Where install.sh puts it by default. Elsewhere, `control_plane.lib.tls.trust` finds the CAs."""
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
    conda_mirror: str,
    store: cache.Cache,
    scratch: Path,
    progress: Callable[[str], None],
) -> dict[str, Path]:
    """Return the installer's files by their names in the air gap file.

    Raises: errors.BundleError, OSError.
    """
    scratch.mkdir(parents=True)
    requirements = scratch / "requirements.txt"
    locked = resources.path("requirements/operator.txt").read_text()

    def download(directory: Path) -> None:
        description = f"the admin host's packages for {admin_host}"
        progress(f"fetching {description}")
        requirements.write_text(without_markers(locked))
        python_dependencies.download_for_platforms(
            requirements, directory, PLATFORMS[admin_host], description
        )

    key = [locked, admin_host, cpython.VERSION]
    downloaded = sorted(store.get_or_build("admin-wheels", key, download).glob("*.whl"))
    if architecture := _PYTHON_ARCHITECTURES.get(admin_host):
        downloaded.append(_python_archive(cpython.pinned(architecture), conda_mirror, store, progress))
    progress("packing KubeForge")
    own_wheel = _write_own_wheel(scratch)
    requirements.write_text(
        f"{locked}kubeforge=={__version__} --hash=sha256:{cache.file_digest(own_wheel)}\n"
    )
    files = {f"{air_gap_file.INSTALLER}{path.name}": path for path in (requirements, own_wheel, *downloaded)}
    return {"install.sh": _executable_copy(resources.path("install.sh"), scratch), **files}


def _python_archive(
    lock: cpython.Lock, mirror: str, store: cache.Cache, progress: Callable[[str], None]
) -> Path:
    """Return Python in a form that install.sh can unpack with tar alone."""
    name = f"python-{lock.architecture}.tar.gz"

    def pack(directory: Path) -> None:
        packages = cpython.fetch(lock, mirror, cache.Cache(cache.default_root()), progress)
        progress("packing the admin host's Python")
        with tempfile.TemporaryDirectory(dir=directory) as tree:
            conda.unpack_for_admin_host(packages, Path(tree), _PYTHON_PREFIX)
            resources.collection_module("archives").pack_archive(Path(tree), directory / name)

    return store.get_or_build("admin-python", [__version__, msgspec.to_builtins(lock)], pack) / name


def without_markers(locked: str) -> str:
    """Return the entries of a lock file that apply to CPython on Linux and macOS, without their markers."""

    def select(entry: re.Match[str]) -> str:
        return entry["pin"] + entry["hashes"] if Marker(entry["marker"]).evaluate() else ""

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
