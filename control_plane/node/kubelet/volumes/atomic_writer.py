"""Updates a set of files atomically, so that a container never sees a partial update.

Files are stored in ``..<time>``. The symlink ``..data`` points there and is swapped by rename. Each visible
name is a symlink through ``..data``.

Source: kubernetes pkg/volume/util/atomic_writer.go.
"""

import contextlib
import os
import tempfile
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final

import msgspec

from control_plane.lib.files import safe_remove
from control_plane.node.kubelet.volumes import safe_open

_DATA: Final = "..data"
_NEW_DATA: Final = "..data_tmp"


class File(msgspec.Struct, frozen=True):
    """A file's content, mode and optional owner."""

    content: bytes
    mode: int
    uid: int | None = None


class PathError(ValueError):
    """A path that would leave its volume."""


def check_path(path: str) -> None:
    """Rejects a path that is absolute or empty, has a ``..`` element or starts with ``..``.

    Raises: PathError.
    """
    parts = path.split("/")
    if os.path.normpath(path) == "." or path.startswith("/"):
        raise PathError(f"invalid path: must be relative path: {path}")
    if ".." in parts or os.path.normpath(path).startswith(".."):
        raise PathError(f"invalid path: must not contain '..': {path}")


def write(target: str, payload: Mapping[str, File], group: int | None = None) -> bool:
    """Replaces the contents of ``target`` with ``payload``. Returns False if nothing changed."""
    for path in payload:
        check_path(path)
        safe_open.check_path_size(path)
    payload = {os.path.normpath(path): file for path, file in payload.items()}
    link = os.path.join(target, _DATA)
    old_data_dir = os.readlink(link) if os.path.islink(link) else ""
    if "/" in old_data_dir or old_data_dir == ".." or not old_data_dir.startswith(".."):
        old_data_dir = ""  # not a directory that was created here
    if old_data_dir and _matches_payload(os.path.join(target, old_data_dir), payload):
        _sync_user_visible_symlinks(target, payload)
        return False
    timestamp = datetime.now(UTC).strftime("..%Y_%m_%d_%H_%M_%S.")
    new_directory = tempfile.mkdtemp(prefix=timestamp, dir=target)
    try:
        _write_files(new_directory, payload, group)
    except OSError:
        safe_remove.remove_tree(new_directory)
        raise
    temp_path = os.path.join(target, _NEW_DATA)
    with contextlib.suppress(FileNotFoundError):
        os.unlink(temp_path)
    os.symlink(os.path.basename(new_directory), temp_path)
    os.rename(temp_path, link)
    _sync_user_visible_symlinks(target, payload)
    if old_data_dir:
        safe_remove.remove_tree(os.path.join(target, old_data_dir))
    return True


def _write_files(directory: str, payload: Mapping[str, File], group: int | None) -> None:
    for path, file in payload.items():
        _write_file(directory, path, file, group)
    for base_dir, _, _ in os.walk(directory):
        if group is not None:
            os.chown(base_dir, -1, group)
        os.chmod(base_dir, 0o755 if group is None else 0o2755)


def is_populated(target: str) -> bool:
    """Whether an earlier ``write`` has populated ``target``."""
    return os.path.isdir(os.path.join(target, _DATA))


def _write_file(base_dir: str, path: str, file: File, group: int | None) -> None:
    full_path = os.path.join(base_dir, path)
    os.makedirs(os.path.dirname(full_path), mode=0o755, exist_ok=True)
    descriptor = os.open(full_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "wb") as stream:
        stream.write(file.content)
        mode = file.mode
        if file.uid is not None or group is not None:
            os.fchown(descriptor, -1 if file.uid is None else file.uid, -1 if group is None else group)
        if group is not None:
            mode |= 0o440
        os.fchmod(descriptor, mode)


def _matches_payload(base_dir: str, payload: Mapping[str, File]) -> bool:
    existing_paths = {
        os.path.join(directory, name).removeprefix(f"{base_dir}/")
        for directory, _, names in os.walk(base_dir)
        for name in names
    }
    if existing_paths != set(payload):
        return False
    for path, file in payload.items():
        with open(os.path.join(base_dir, path), "rb") as stream:
            if stream.read() != file.content:
                return False
    return True


def _sync_user_visible_symlinks(target: str, payload: Mapping[str, File]) -> None:
    """Creates a symlink for each top-level name, and removes stale ones. Directories are mount points."""
    desired_names = {path.split("/")[0] for path in payload}
    owners = {path.split("/")[0]: file.uid for path, file in payload.items() if file.uid is not None}
    for name in os.listdir(target):
        if (
            not name.startswith("..")
            and name not in desired_names
            and os.path.islink(os.path.join(target, name))
        ):
            os.unlink(os.path.join(target, name))
    for name in desired_names:
        visible_path = os.path.join(target, name)
        if not os.path.lexists(visible_path):
            os.symlink(os.path.join(_DATA, name), visible_path)
            if name in owners:
                os.lchown(visible_path, owners[name], -1)
