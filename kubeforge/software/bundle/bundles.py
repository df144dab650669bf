"""Builds a bundle for each architecture among the nodes.

    bundle/<architecture>/python.tar.gz  wheels/*.whl  requirements.txt  images/*.tar  manifest.json

Parts with unchanged inputs come from the cache. `manifest.json` has a checksum for each file, for the whole
(`bundle`) and for the Python part (`runtime`), which show machines whether they are up to date.
"""

import json
import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import msgspec

from kubeforge import resources
from kubeforge.config.images import ImageSettings
from kubeforge.software.bundle import (
    cache,
    conda,
    cpython,
    images,
    native_encoder,
    python_dependencies,
    wheel,
)
from kubeforge.state import local as states

type Progress = Callable[[str], None]
_PYTHON_ARCHIVE, _PYTHON_PREFIX = "python.tar.gz", "/opt/kubeforge/venv"
_PYTHON_FORM = 1
"""Part of the name of Python's directory. Raise it when the same packages give other files."""


class Bundle(msgspec.Struct, frozen=True, kw_only=True):
    """An architecture's directory and checksums. `images` has the name and tar file of each image."""

    architecture: str
    folder: Path
    checksum: str
    runtime: str
    images: tuple[tuple[str, str], ...]


def run(
    pythons: Iterable[cpython.Lock],
    settings: ImageSettings,
    state: states.ClusterState,
    progress: Progress,
    *,
    extras: Sequence[str] = (),
    store: cache.Cache | None = None,
    conda_mirror: str = "",
) -> dict[str, Bundle]:
    """Return a bundle for each architecture, with the dependencies of the `node` extra and of `extras`.

    Raises: errors.BundleError.
    """
    store = store or cache.Cache(cache.default_root())
    package = wheel.read_node_package(extras)
    return {
        python.architecture: _build_bundle(python, conda_mirror, package, settings, state, store, progress)
        for python in sorted(pythons)
    }


def build_programs(arch: str, settings: ImageSettings, store: cache.Cache, progress: Progress) -> None:
    """Put everything that is compiled for an architecture into `store`. Raises: errors.BundleError."""
    native_encoder.cached_library(arch, store)
    for image in _required_builtin_images(settings):
        images.cached_image_tar(image, arch, store, progress)


def fetch_dependencies(arch: str, extras: Sequence[str], store: cache.Cache, progress: Progress) -> None:
    """Put the wheels of an architecture into `store`. Raises: errors.BundleError."""
    _fetch_dependencies(arch, wheel.read_node_package(extras), store, progress)


def _fetch_dependencies(
    arch: str, package: wheel.NodePackage, store: cache.Cache, progress: Progress
) -> tuple[Path, Path]:
    """Return the lock file and the directory of its wheels."""
    name = f"the nodes' Python packages for {arch}"
    versions = resources.path("requirements/node.txt")

    def write_lock_file(directory: Path) -> None:
        progress(f"resolving packages for {arch}")
        (directory / "requirements.txt").write_text(
            python_dependencies.resolve_requirements(package.requirements, arch, versions)
        )

    lock_key = {
        "requirements": sorted(set(package.requirements)),  # A source tree has another order.
        "target": [cpython.VERSION, arch],
        "versions": cache.file_digest(versions),
    }
    lock_file = store.get_or_fetch("locks", lock_key, write_lock_file, name=name) / "requirements.txt"

    def fetch_wheels(directory: Path) -> None:
        progress(f"fetching wheels for {arch}")
        python_dependencies.download_wheels(lock_file, directory, arch)

    wheels_key = {"lock": cache.file_digest(lock_file), "target": [cpython.VERSION, arch]}
    return lock_file, store.get_or_fetch("wheels", wheels_key, fetch_wheels, name=name)


def _build_bundle(
    python: cpython.Lock,
    conda_mirror: str,
    package: wheel.NodePackage,
    settings: ImageSettings,
    state: states.ClusterState,
    store: cache.Cache,
    progress: Progress,
) -> Bundle:
    arch, python_name = python.architecture, cache.digest([_PYTHON_FORM, msgspec.to_builtins(python)])[:24]

    def pack_python(directory: Path) -> None:
        packages = cpython.fetch(python, conda_mirror, store, progress)
        progress(f"bundling Python {cpython.VERSION} for {arch}")
        _pack_python(packages, directory)

    directory = state.bundle_dir / arch
    python_archive = store.get_or_build("python", python_name, pack_python) / _PYTHON_ARCHIVE
    cache.link_or_copy(python_archive, states.make_dir(directory) / _PYTHON_ARCHIVE)
    lock_file, wheels_dir = _fetch_dependencies(arch, package, store, progress)
    built_files = native_encoder.files_for_wheel(arch, store, progress)
    wheel_key = {"version": package.version} | {
        name: cache.file_digest(path) for name, path in built_files.items()
    }
    node_wheel = store.get_or_build(
        "node-wheel", wheel_key, lambda directory: _write_node_wheel(directory, package, built_files)
    )

    files = {f"wheels/{path.name}": path for path in (*wheels_dir.glob("*.whl"), *node_wheel.glob("*.whl"))}
    requirements = _render_requirements(lock_file.read_text(), node_wheel / package.wheel_name, package)
    image_tars: list[tuple[str, str]] = []
    for image in _required_builtin_images(settings):
        files[f"images/{image.tar}"] = images.cached_image_tar(image, arch, store, progress)
        image_tars.append((image.name, image.tar))
    return _assemble_bundle(arch, python_name, files, requirements, tuple(image_tars), directory)


def _pack_python(packages: dict[str, Path], directory: Path) -> None:
    archives = resources.collection_module("archives")
    with tempfile.TemporaryDirectory(dir=directory) as name:
        conda.unpack(packages, Path(name), _PYTHON_PREFIX)
        archives.byte_compile(Path(name), _PYTHON_PREFIX)
        archives.pack_archive(Path(name), directory / _PYTHON_ARCHIVE)


def _required_builtin_images(settings: ImageSettings) -> list[images.Image]:
    overrides = {images.PAUSE: settings.pause, images.BUSYBOX: settings.test}
    return [image for image in images.IMAGES if not overrides[image.name]]


def _write_node_wheel(directory: Path, package: wheel.NodePackage, built_files: dict[str, Path]) -> None:
    wheel.write(package, directory, built_files)


def _render_requirements(locked_text: str, node_wheel: Path, package: wheel.NodePackage) -> str:
    """Return the node's requirements: the lock and our own wheel."""
    checksum = cache.file_digest(node_wheel)
    return f"{locked_text.rstrip()}\nkubeforge=={package.version} \\\n    --hash=sha256:{checksum}\n"


def _assemble_bundle(
    arch: str,
    python_name: str,
    files: dict[str, Path],
    requirements: str,
    image_tars: tuple[tuple[str, str], ...],
    directory: Path,
) -> Bundle:
    states.write_atomic(directory / "requirements.txt", requirements)
    checksums = {"requirements.txt": cache.file_digest(directory / "requirements.txt")}
    for name, source in sorted(files.items()):
        cache.link_or_copy(source, directory / name)
        checksums[name] = cache.file_digest(source)
    for path in sorted(directory.rglob("*")):
        name = str(path.relative_to(directory))
        if path.is_file() and name not in checksums and name not in ("manifest.json", _PYTHON_ARCHIVE):
            path.unlink()
    # Python's archive is named after its packages, because each admin host packs other bytes from them.
    wheels = {name: checksum for name, checksum in checksums.items() if not name.startswith("images/")}
    runtime = cache.digest([python_name, wheels])
    checksum = cache.digest([python_name, checksums])
    manifest = {
        "bundle": checksum,
        "runtime": runtime,
        "target": {"python": cpython.VERSION, "interpreter": python_name, "arch": arch},
        "images": [
            {"name": name, "tar": tar, "sha256": checksums[f"images/{tar}"]} for name, tar in image_tars
        ],
        "files": dict(sorted(checksums.items())),
    }
    states.write_atomic(directory / "manifest.json", json.dumps(manifest, indent=2) + "\n")
    return Bundle(architecture=arch, folder=directory, checksum=checksum, runtime=runtime, images=image_tars)
