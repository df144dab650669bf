"""Saves the air gap file. It needs the network, but neither the machines nor the cluster's state."""

import contextlib
import fcntl
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec

from kubeforge import __version__, errors, paths
from kubeforge.addons import offline
from kubeforge.air_gap import needs
from kubeforge.config import software
from kubeforge.images import loading, registry, required_images
from kubeforge.inventory import model
from kubeforge.rollout import etcd
from kubeforge.software import selection
from kubeforge.software.bundle import air_gap, air_gap_file, cache, installer

_EXECUTABLES = {
    "linux/amd64": (b"\x7fELF", 18, b"\x3e\x00"),
    "linux/arm64": (b"\x7fELF", 18, b"\xb7\x00"),
    "darwin/arm64": (b"\xcf\xfa\xed\xfe", 4, b"\x0c\x00"),
}
"""How a platform's programs start, and the offset and value of their CPU type."""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The options of `air-gap save`. `architectures` are the kernel's names, and `images` fully qualified."""

    architectures: tuple[str, ...]
    admin_host: str
    images: tuple[str, ...] = ()
    skipped_images: tuple[str, ...] = ()
    helm: Path | None = None
    running_etcd: str = ""


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The saved file. `notes` say what may still need a registry."""

    contents: air_gap_file.Contents
    sha256: str
    images: tuple[str, ...]
    notes: tuple[str, ...]


def run(inventory: model.Inventory, target: Path, request: Request, progress: needs.Progress) -> Result:
    """Write the file. An existing one is replaced only on success.

    Raises: errors.BundleError, errors.ConfigError.
    """
    inventory = with_file(inventory, "")  # The setting names the file that does not exist yet.
    archives = dict(zip(inventory.settings.images.archives, loading.archive_paths(inventory), strict=True))
    contents = air_gap_file.Contents(
        version=__version__,
        architectures=request.architectures,
        admin_host=request.admin_host,
        image_archives={name: f"images/archive-{number}" for number, name in enumerate(archives, start=1)},
        skipped_images=request.skipped_images,
    )
    mirror = inventory.settings.software.conda_mirror
    files = {contents.image_archives[name]: path for name, path in archives.items()}
    if request.helm or needs.uses_helm(inventory):
        files[offline.HELM] = _find_helm(request)
    try:
        with _scratch_directory(target) as scratch:
            store = air_gap.RecordingStore(cache.default_root(), scratch)
            for step in needs.fetch_steps(inventory, contents, store, progress):
                step()
            _fetch_etcd_steps(inventory, request, store, progress)
            pulled, notes = _pull_images(inventory, request, store, scratch, progress)
            files |= {f"{loading.PULLED}/{path.name}": path for path in pulled.values()}
            (scratch / air_gap_file.CONTENTS).write_bytes(msgspec.json.format(msgspec.json.encode(contents)))
            files = {
                air_gap_file.CONTENTS: scratch / air_gap_file.CONTENTS,
                **installer.collect(request.admin_host, mirror, store, scratch / "installer", progress),
                **store.files,
                **files,
            }
            progress(f"writing {target}")
            sha256 = air_gap_file.write(scratch / "file", files)
            (scratch / "file").replace(target)
    except OSError as error:
        raise errors.BundleError(
            f"cannot save {target}: {error.strerror or error}"
            + (f": {error.filename}" if error.filename else ""),
            hint="its directory and the cache need free space for the whole file",
        ) from error
    return Result(contents=contents, sha256=sha256, images=tuple(pulled), notes=tuple(notes))


def with_file(inventory: model.Inventory, name: str) -> model.Inventory:
    """Return the inventory with another value of `software.air_gap`."""
    replace, settings = msgspec.structs.replace, inventory.settings
    return replace(inventory, settings=replace(settings, software=replace(settings.software, air_gap=name)))


@contextlib.contextmanager
def _scratch_directory(target: Path) -> Iterator[Path]:
    """Yield an empty directory beside the target. The next run reuses that of a killed one."""
    directory = target.absolute().with_name(f".{target.name}.saving")
    directory.mkdir(mode=0o700, exist_ok=True)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        if os.fstat(descriptor).st_uid != os.geteuid():
            raise errors.BundleError(f"{directory} belongs to another user", hint="remove it")
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise errors.BundleError(f"another command is saving {target}", hint="wait for it") from error
        try:
            paths.remove_cache(directory / "work")
            (directory / "work").mkdir()
            yield directory / "work"
        finally:
            paths.remove_cache(directory)
    finally:
        os.close(descriptor)


def _find_helm(request: Request) -> Path:
    hint = f"download Helm for {request.admin_host} from https://helm.sh, and name the program with --helm"
    if not (name := request.helm or shutil.which("helm")):
        raise errors.BundleError("the charts need helm, which is not on the PATH", hint=hint)
    path = Path(name).resolve()
    try:
        with path.open("rb") as file:
            header = file.read(20)
    except OSError as error:
        raise errors.BundleError(f"cannot read {name}: {error.strerror}", hint=hint) from error
    magic, offset, cpu = _EXECUTABLES[request.admin_host]
    is_launcher = not request.helm and not path.name.startswith("helm")  # such as that of a snap
    if is_launcher or not header.startswith(magic) or header[offset : offset + 2] != cpu:
        raise errors.BundleError(f"{name} is not Helm's own program for {request.admin_host}", hint=hint)
    if not os.access(path, os.X_OK):
        raise errors.BundleError(f"{name} is not executable", hint=f"run: chmod +x {name}")
    return path


def _fetch_etcd_steps(
    inventory: model.Inventory, request: Request, store: cache.Cache, progress: needs.Progress
) -> None:
    """Save the releases through which an upgrade from `running_etcd` passes."""
    settings = inventory.settings.software
    if request.running_etcd and settings.source == "upstream":
        for version in etcd.etcd_upgrade_path(
            {"": request.running_etcd}, settings.versions.etcd.removeprefix("v")
        ):
            for architecture in request.architectures:
                selection.fetch_package(inventory, "etcd", version, architecture, progress, store)


def _pull_images(
    inventory: model.Inventory, request: Request, store: cache.Cache, scratch: Path, progress: needs.Progress
) -> tuple[dict[str, Path], list[str]]:
    """Return the archive of each image that `images.archives` lacks, and the notes."""
    requirements = required_images.find(inventory, store)
    notes = [*requirements.problems, *required_images.notes(inventory, requirements)]
    if inventory.settings.container_runtime.endpoint:
        notes.append("no image is saved, because only KubeForge's containerd can import them")
    archived = needs.archived_images(loading.archive_paths(inventory))
    wanted = needs.wanted_images(inventory, requirements, request.skipped_images)
    architectures = [software.ARCHITECTURES[name] for name in request.architectures]
    pulled, failures = dict[str, Path](), list[str]()
    for number, (image, is_certain) in enumerate((wanted | dict.fromkeys(request.images, True)).items()):
        if not needs.lacking_architectures(image, archived, request.architectures):
            continue
        progress(f"pulling {image}")
        try:
            registry.pull(image, architectures, inventory.settings.registries, scratch / f"{number}.tar")
            pulled[image] = scratch / f"{number}.tar"
        except registry.PullError as error:
            (failures if is_certain else notes).append(error.message)
    if failures:
        raise errors.BundleError(
            "\n".join(failures),
            hint="set credentials or a mirror in `registries`, list an archive of the image in "
            "images.archives, or leave it out with --skip-image",
        )
    return pulled, notes
