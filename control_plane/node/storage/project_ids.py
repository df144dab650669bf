"""Records which project quota ID belongs to which volume.

A pod that owns a directory can change the ID that is stored on it. If the driver trusted that ID, expanding
or deleting one volume would change the limit of another. The record is outside the volumes. A restore changes
it from another process, so it is locked and read again before each change.
"""

import contextlib
import errno
import fcntl
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

import msgspec

from control_plane.lib.files import atomic_write
from control_plane.node.storage import project_quota

_FILE_NAME: Final = ".project-ids.json"


class ProjectIds:
    """The project IDs by volume name. ``list_directories`` returns the volumes' paths by name."""

    def __init__(self, root: str, list_directories: Callable[[], Mapping[str, str]]) -> None:
        """Reads the record, and adds the volumes that an earlier release created.

        Raises: OSError.
        """
        self._root = root
        self._path = os.path.join(root, _FILE_NAME)
        self._list_directories = list_directories
        self._ids: dict[str, int] = {}
        self._recorded_ids: dict[str, int] = {}
        with self._locked():
            self._adopt_directories()

    def _adopt_directories(self) -> None:
        directories = self._list_directories()
        ids = {name: project for name, project in self._ids.items() if name in directories}
        found = {
            name: project_quota.project_id(path) for name, path in directories.items() if name not in ids
        }
        used = set(ids.values())
        # If two directories have the same ID, it belongs to the one from whose name it was derived.
        for name in sorted(
            found, key=lambda name: found[name] != project_quota.unused_project_id(name, set())
        ):
            if found[name] and found[name] not in used:
                ids[name] = found[name]
                used.add(found[name])
        try:
            self._save(ids)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            # The driver must start, because only it can delete volumes. The next change writes the record.
            self._ids = ids

    def get(self, name: str) -> int:
        """Returns a volume's project ID, or 0 if it has none."""
        return self._ids.get(name, 0)

    def assign(self, name: str) -> int:
        """Returns a volume's project ID, after recording a new one if it had none.

        Raises: OSError.
        """
        with self._locked():
            if name not in self._ids:
                self._save(self._ids | {name: project_quota.unused_project_id(name, set(self._ids.values()))})
        return self._ids[name]

    def transfer(self, source: str, name: str) -> None:
        """Gives the ID of ``source``, if it has one, to the volume ``name``, whose old limit is removed.

        Raises: OSError.
        """
        with self._locked():
            ids = dict(self._ids)
            if project := ids.pop(source, 0):
                if ids.get(name, project) != project:
                    project_quota.remove_limit(self._root, ids[name])
                self._save(ids | {name: project})

    def release_unused(self) -> None:
        """Removes the limits and the IDs of the volumes that no longer exist.

        Raises: OSError.
        """
        with self._locked():
            directories = self._list_directories()
            for name in self._ids.keys() - directories.keys():
                project_quota.remove_limit(self._root, self._ids[name])
            self._save({name: project for name, project in self._ids.items() if name in directories})

    @contextlib.contextmanager
    def _locked(self) -> Iterator[None]:
        descriptor = os.open(self._root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            if (recorded_ids := self._read()) != self._recorded_ids:
                self._ids = self._recorded_ids = recorded_ids
            yield
        finally:
            os.close(descriptor)

    def _read(self) -> dict[str, int]:
        try:
            with open(self._path, "rb") as stream:
                return msgspec.json.decode(stream.read(), type=dict[str, int])
        except FileNotFoundError:
            return {}
        except msgspec.DecodeError as error:
            raise OSError(errno.EINVAL, f"{_FILE_NAME} is damaged ({error}); delete it") from error

    def _save(self, ids: dict[str, int]) -> None:
        if ids == self._ids:
            return
        if ids:
            atomic_write.write(self._path, msgspec.json.encode(ids))
        else:
            Path(self._path).unlink(missing_ok=True)
        self._ids = self._recorded_ids = ids
