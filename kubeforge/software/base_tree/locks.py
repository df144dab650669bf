"""Locks each cluster's base trees, and builds them. Mirrors drop old versions, so a cluster keeps its own."""

import datetime
import platform
import shutil
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path

import msgspec

from kubeforge import errors, fan_out
from kubeforge.config import software
from kubeforge.inventory import model
from kubeforge.software.base_tree import build, contents, debian_archive, debs
from kubeforge.software.bundle import air_gap, cache
from kubeforge.state import local as states

UPDATE_COMMAND = "kubeforge up --packages"
_LOCK_FILE, _KEPT_DIRECTORY = "system-packages.json", "system-packages"
_MANIFEST = "manifest.json"
AIR_GAP_KIND = "base-tree"
"""The kind of a tree's entry in an air gap file, whose key is the architecture."""
_CHECK_SECONDS = 5.0
_NAMED_PACKAGES = 4
_DOWNLOADS_AT_ONCE = 6


class Lock(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that a tree is made from."""

    architecture: str
    packages: tuple[debian_archive.Package, ...]
    recipe: int = contents.RECIPE

    @property
    def name(self) -> str:
        return cache.digest([self.recipe, [(item.version, item.sha256) for item in self.packages]])[:12]

    @property
    def location(self) -> str:
        """The tree's directory on a machine."""
        return f"{contents.ROOT}/{self.name}"

    def updates_of(self, old: Lock) -> list[str]:
        """Return the packages that are newer here. A mirror that lags behind has none."""
        versions = {package.name: package.version for package in old.packages}
        pairs = [(item, versions[item.name]) for item in self.packages if item.name in versions]
        if any(debs.is_newer(version, item.version) for item, version in pairs):
            return []
        return [f"{item.name} {item.version}" for item, version in pairs if item.version != version]


class Tree(msgspec.Struct, frozen=True):
    """A built tree. `directory` is on the admin host, and has the files that `build` names."""

    lock: Lock
    directory: Path


def _archive(inventory: model.Inventory, timeout: float = 60.0) -> debian_archive.Archive:
    store = cache.Cache(cache.default_root())
    return debian_archive.Archive(inventory.settings.software.debian_mirror, store, timeout)


def _saved_tree(store: air_gap.SavedStore, architecture: str) -> Tree:
    """Return the tree of an air gap file. Raises: errors.BundleError."""
    name = f"the bundled system packages for {architecture}"
    directory = store.entry(AIR_GAP_KIND, architecture, name)
    try:
        lock = msgspec.json.decode((directory / _MANIFEST).read_bytes(), type=Lock)
    except (OSError, msgspec.DecodeError) as error:
        raise air_gap.Missing(store.path, name) from error
    if not all((directory / file).is_file() for file in (build.ARCHIVE, build.UNPACKER)):
        raise air_gap.Missing(store.path, name)
    if lock.recipe != contents.RECIPE:
        raise air_gap.Missing(store.path, f"{name}, as this KubeForge builds them")
    return Tree(lock, directory)


def _newest(inventory: model.Inventory, architecture: str, timeout: float = 60.0) -> Lock:
    if store := air_gap.saved_store(inventory):
        return _saved_tree(store, architecture).lock
    packages = _archive(inventory, timeout).resolve(build.PACKAGES, software.ARCHITECTURES[architecture])
    return Lock(architecture=architecture, packages=packages)


def read_locks(state: states.ClusterState) -> dict[str, Lock]:
    """Return the cluster's locks by CPU architecture. Raises: errors.StateError."""
    path = state.root / _LOCK_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, Lock])
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{path} is damaged: {error}", hint="remove it; kubeforge up then takes the newest packages"
        ) from error


def choose_locks(
    inventory: model.Inventory,
    state: states.ClusterState,
    architectures: Collection[str],
    progress: Callable[[str], None],
    *,
    updates: bool = False,
) -> dict[str, Lock]:
    """Return the cluster's lock for each architecture, or a new one. Only that asks the mirror.

    Raises: errors.BundleError, errors.StateError.
    """
    chosen, locks = {}, read_locks(state) if architectures else {}
    for architecture in sorted(architectures):
        current = locks.get(architecture)
        if current and current.recipe != contents.RECIPE:
            current = None
        if current is None or updates:
            progress(f"looking up Debian's packages for {architecture}")
            newest = _newest(inventory, architecture)
            current = newest if current is None or newest.updates_of(current) else current
        chosen[architecture] = current
    return chosen


def _patchelf(archive: debian_archive.Archive) -> tuple[str, ...]:
    """Return the command for patchelf. On Linux it is Debian's, so that nothing has to be installed."""
    if sys.platform != "linux" or platform.machine() not in software.ARCHITECTURES:
        if not (path := shutil.which("patchelf")):
            raise errors.BundleError(
                "the bundled system packages are made with patchelf, which is not on the PATH",
                hint="install it, on macOS with: brew install patchelf",
            )
        return (path,)
    packages = archive.resolve(["patchelf"], software.ARCHITECTURES[platform.machine()])
    root = cache.Cache(cache.default_root()).get_or_build(
        "patchelf",
        [package.sha256 for package in packages],
        lambda directory: build.unpack(archive, packages, directory),
    )
    return build.patchelf_command(root)


def build_tree(inventory: model.Inventory, lock: Lock, progress: Callable[[str], None]) -> Tree:
    """Return a tree from the cache, building it if necessary. Raises: errors.BundleError."""
    if store := air_gap.saved_store(inventory):
        if (tree := _saved_tree(store, lock.architecture)).lock.name != lock.name:
            raise errors.BundleError(
                f"the air gap file {store.path} has other bundled system packages than this cluster",
                hint=f"use the cluster's earlier file, or take newer ones with: {UPDATE_COMMAND}",
            )
        return tree

    def make(directory: Path) -> None:
        archive = _archive(inventory)
        progress(f"downloading {len(lock.packages)} of Debian's packages for {lock.architecture}")
        fan_out.run(lambda package: len(archive.download(package)), lock.packages, limit=_DOWNLOADS_AT_ONCE)
        progress(f"bundling the system packages for {lock.architecture}")
        build.build(archive, lock.packages, lock.location, _patchelf(archive), directory)
        (directory / _MANIFEST).write_bytes(msgspec.json.encode(lock))

    return Tree(lock, cache.Cache(cache.default_root()).get_or_build("base-tree", lock.name, make))


def fetch_tree(inventory: model.Inventory, architecture: str, progress: Callable[[str], None]) -> Tree:
    """Return the newest tree. Raises: errors.BundleError."""
    return build_tree(inventory, _newest(inventory, architecture), progress)


def kept_tree(
    inventory: model.Inventory, state: states.ClusterState, lock: Lock, progress: Callable[[str], None]
) -> Tree:
    """Return the state directory's copy of a tree, creating it if necessary. Raises: errors.BundleError."""

    def copy(directory: Path) -> None:
        try:
            built = build_tree(inventory, lock, progress)
        except debian_archive.Unavailable as error:
            error.hint += f". If the mirror has dropped this version, take the newest with: {UPDATE_COMMAND}"
            raise
        for file in built.directory.iterdir():
            cache.link_or_copy(file, directory / file.name)

    return Tree(lock, cache.Cache(state.root).get_or_build(_KEPT_DIRECTORY, lock.name, copy))


def write_locks(state: states.ClusterState, locks: Mapping[str, Lock], *, keeps_others: bool = True) -> None:
    """Lock these trees, and delete the copies of those that are no longer locked."""
    current = read_locks(state)
    if (merged := (current if keeps_others else {}) | dict(locks)) != current:
        states.write_atomic(state.root / _LOCK_FILE, msgspec.json.format(msgspec.json.encode(merged)))
    wanted = {state.root / cache.entry_name(_KEPT_DIRECTORY, lock.name) for lock in merged.values()}
    for manifest in state.root.glob(f"{_KEPT_DIRECTORY}/*/{_MANIFEST}"):
        if manifest.parent not in wanted:
            shutil.rmtree(manifest.parent)  # noqa: TID251  (a cache)


def update_notes(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime
) -> Iterator[str]:
    """Yield a line if Debian has newer packages than a tree in use. The mirror is asked once an hour."""
    for lock in read_locks(state).values():

        def check(directory: Path, lock: Lock = lock) -> None:
            try:
                updates = _newest(inventory, lock.architecture, _CHECK_SECONDS).updates_of(lock)
            except errors.BundleError as error:
                note = f"could not be checked for updates: {error.message}"
            else:
                names = ", ".join(updates[:_NAMED_PACKAGES]) + (", ..." if updates[_NAMED_PACKAGES:] else "")
                note = f"have a newer build ({names}). Roll it out with: {UPDATE_COMMAND}" if updates else ""
            (directory / "note").write_text(note)

        key = [lock.name, inventory.settings.software.debian_mirror, f"{now:%F %H}"]
        if inventory.settings.software.air_gap:
            key.append(air_gap.file_status(inventory))
        try:
            entry = cache.Cache(cache.default_root()).get_or_build("base-tree-checks", key, check)
            note = (entry / "note").read_text()
        except OSError as error:  # The cluster's status matters more, also when this disk is full.
            note = f"could not be checked for updates: {error}"
        if note:
            yield f"The bundled system packages for {lock.architecture} {note}"
