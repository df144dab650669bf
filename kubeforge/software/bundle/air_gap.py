"""Makes the file of `software.air_gap` stand in for the network.

Whatever needs the network calls `get_or_fetch` on the cache from `store_for`. While the file is saved, a
`RecordingStore` notes those entries. Behind the air gap, a `SavedStore` returns them and never fetches. The
file is unpacked once into `air-gap/` in the cache, and stays apart from the entries of other clusters.
"""

import contextlib
import fcntl
import os
import stat
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import __version__, errors, paths
from kubeforge.config import software
from kubeforge.inventory import model
from kubeforge.paths import expand_home
from kubeforge.software.bundle import air_gap_file, cache
from kubeforge.state import local as states

UNUSED_SECONDS = 30 * 86400
"""How long an unpacked file stays in the cache after its last use."""
_STAMP, _FILES, _PARTIAL = "verified.json", "files", ".unpacking"


class Missing(errors.BundleError):
    """The file lacks what `names` describe."""

    def __init__(self, path: Path, *names: str) -> None:
        super().__init__(
            "\n".join([f"the air gap file {path} lacks what this inventory needs:", *names]),
            hint="save a new file with this inventory and this KubeForge where there is a network: "
            "kubeforge air-gap save FILE; its --help has the options for other machines",
        )
        self.names = names


class SavedStore(cache.Cache):
    """The entries of a verified file. What is built from them is kept beside them."""

    is_air_gap = keeps_charts = True

    def __init__(self, path: Path, directory: Path, contents: air_gap_file.Contents) -> None:
        super().__init__(directory / "built")
        self.path, self.files, self.contents = path, directory / _FILES, contents

    def get_or_fetch(self, kind: str, key: Any, fetch: Callable[[Path], None], *, name: str) -> Path:
        return self.entry(kind, key, name)

    def entry(self, kind: str, key: Any, name: str) -> Path:
        """Return the directory of an entry. Raises: Missing."""
        directory = self.files / "cache" / cache.entry_name(kind, key)
        if not directory.is_dir():
            raise Missing(self.path, name)
        return directory


class RecordingStore(cache.Cache):
    """The ordinary cache, which also collects in `files` what the air gap file needs, by member name."""

    keeps_charts = True

    def __init__(self, root: Path, scratch: Path) -> None:
        super().__init__(root)
        self._scratch = cache.Cache(scratch)
        self.files: dict[str, Path] = {}

    def get_or_fetch(self, kind: str, key: Any, fetch: Callable[[Path], None], *, name: str) -> Path:
        # No checksum pins a chart, so an earlier download may be outdated.
        directory = (self._scratch if kind == "charts" else self).get_or_build(kind, key, fetch)
        self.add_entry(kind, key, directory)
        return directory

    def add_entry(self, kind: str, key: Any, directory: Path) -> None:
        """Save a directory, so that `SavedStore.get_or_fetch` returns it for `key`."""
        self.files |= {
            f"cache/{cache.entry_name(kind, key)}/{path.relative_to(directory)}": path
            for path in sorted(directory.rglob("*"))
            if path.is_file()
        }


def store_for(inventory: model.Inventory) -> cache.Cache:
    """Return the cache from which this inventory gets what comes from the network.

    Raises: as `open_file`.
    """
    return saved_store(inventory) or cache.Cache(cache.default_root())


def saved_store(inventory: model.Inventory) -> SavedStore | None:
    """Return the inventory's air gap file, if it names one. Raises: as `open_file`."""
    name = inventory.settings.software.air_gap
    return open_file(inventory.path.parent / expand_home(name)) if name else None


def file_status(inventory: model.Inventory) -> str:
    """Return a text that changes when the inventory's air gap file does, without reading the file."""
    try:
        status = (inventory.path.parent / expand_home(inventory.settings.software.air_gap)).stat()
    except OSError:
        return ""
    return f"{status.st_ino} {status.st_size} {status.st_ctime_ns}"


def open_file(path: Path, *, verify: bool = False) -> SavedStore:
    """Return a file's entries. It is verified if it has changed since the last time, or with `verify`.

    Raises: errors.BundleError if it is missing or damaged, or was saved by another release.
    """
    root = cache.default_root() / "air-gap"
    try:
        if not stat.S_ISREG(path.stat().st_mode):
            raise errors.BundleError(f"the air gap file {path} is not a regular file")
        file = path.open("rb")
    except OSError as error:
        raise errors.BundleError(
            f"cannot read the air gap file {path}: {error.strerror}",
            hint="create it where there is a network, with: kubeforge air-gap save FILE",
        ) from error
    try:
        with file, _locked(root):
            status, reader = os.fstat(file.fileno()), air_gap_file.Reader(path, file)
            directory = root / reader.identity[:32]
            source = [status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns]
            _ensure_unpacked(reader, directory, source, verify=verify)
            contents = _read_contents(path, directory / _FILES)
    except OSError as error:
        raise errors.BundleError(
            f"cannot unpack the air gap file {path} into {root}: {error.strerror or error}",
            hint="nothing was changed; XDG_CACHE_HOME selects another cache directory",
        ) from error
    return SavedStore(path, directory, contents)


class _Stamp(msgspec.Struct, frozen=True):
    """The status of the verified file and of each unpacked one, which shows later changes cheaply."""

    source: list[int]
    files: dict[str, tuple[int, int]]


def _ensure_unpacked(
    reader: air_gap_file.Reader, directory: Path, source: list[int], *, verify: bool
) -> None:
    try:
        stamp = msgspec.json.decode((directory / _STAMP).read_bytes(), type=_Stamp)
    except FileNotFoundError, msgspec.DecodeError:
        stamp = None
    if stamp and stamp.files == _file_statuses(directory / _FILES):
        if verify or stamp.source != source:
            reader.verify(None)
            states.write_atomic(directory / _STAMP, msgspec.json.encode(_Stamp(source, stamp.files)))
        os.utime(directory)
        return
    partial = directory.with_name(_PARTIAL)
    paths.remove_cache(partial)  # from a run that was killed
    _remove_unused(directory.parent)
    try:
        (partial / _FILES).mkdir(parents=True)
        reader.verify(partial / _FILES)
        stamp = _Stamp(source, _file_statuses(partial / _FILES))
        states.write_atomic(partial / _STAMP, msgspec.json.encode(stamp))
        paths.remove_cache(directory)
        partial.rename(directory)
    finally:
        paths.remove_cache(partial)


def _file_statuses(directory: Path) -> dict[str, tuple[int, int]]:
    statuses = {path: path.lstat() for path in directory.rglob("*")}
    return {
        str(path.relative_to(directory)): (status.st_size, status.st_mtime_ns)
        for path, status in statuses.items()
        if not stat.S_ISDIR(status.st_mode)
    }


def _remove_unused(root: Path) -> None:
    for directory in root.iterdir():
        if directory.is_dir() and time.time() - directory.stat().st_mtime > UNUSED_SECONDS:
            paths.remove_cache(directory)


@contextlib.contextmanager
def _locked(root: Path) -> Iterator[None]:
    root.mkdir(parents=True, exist_ok=True)
    with (root / ".lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


class _Version(msgspec.Struct):
    """The part of the contents that every release can read."""

    version: str


def _read_contents(path: Path, files: Path) -> air_gap_file.Contents:
    data = (files / air_gap_file.CONTENTS).read_bytes()
    try:
        if (version := msgspec.json.decode(data, type=_Version).version) != __version__:
            raise errors.BundleError(
                f"the air gap file {path} was saved by KubeForge {version}, and this is {__version__}",
                hint="install that release from it: "
                f"tar -xf {path} install.sh && ./install.sh --air-gap {path}",
            )
        contents = msgspec.json.decode(data, type=air_gap_file.Contents)
    except (msgspec.DecodeError, RecursionError) as error:
        raise air_gap_file.Damaged(path, f"{air_gap_file.CONTENTS} is invalid: {error}") from error
    if not contents.architectures or set(contents.architectures) - software.ARCHITECTURES.keys():
        raise air_gap_file.Damaged(path, f"{air_gap_file.CONTENTS} has invalid architectures")
    for name in contents.image_archives.values():
        if not (air_gap_file.is_safe_name(name) and (files / name).is_file()):
            raise air_gap_file.Damaged(path, f"it lacks {name}")
    return contents
