"""The one copier of snapshots, clones and backups. It brings a copy up to date in rounds.

A round reads only the files that have changed since the round before (see ``changes``). The last round runs
while the pods are frozen, so the result is of one moment. A snapshot or clone begins with a full round. A
backup begins with an *outline*, whose files are placeholders without data, because restic has their contents.

Untrusted pods may write to the source meanwhile, so every step is relative to an open directory and never
follows symlinks. Otherwise a pod could swap a directory for a symlink and get a copy of the node's files.
Memory does not grow with the number of files, and the depth of the tree is limited.

Source: path_resolution(7).
"""

import contextlib
import enum
import errno
import math
import os
import resource
import sqlite3
import stat
import time
from collections.abc import Iterator
from typing import Final, NamedTuple

from control_plane.component_base import disk_reserve
from control_plane.lib.files import safe_remove
from control_plane.node.kubelet.volumes.safe_open import descriptor_path
from control_plane.node.storage import changes, file_copy

_VANISHED: Final = frozenset({errno.ENOENT, errno.ELOOP, errno.ENOTDIR, errno.ENXIO})
_READ: Final = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK
_DIRECTORY_FLAGS: Final = _READ | os.O_NOFOLLOW | os.O_DIRECTORY
_HANDLE_FLAGS: Final = os.O_PATH | os.O_NOFOLLOW
"""O_PATH does not open the file itself, which for a device could have side effects."""
_BLOCK: Final = 512
_ENTRIES_PER_INODE_CHECK: Final = 50
MAX_DEPTH: Final = 2048
"""The deepest directory that a path of PATH_MAX bytes can name."""
_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
CREATE TABLE entries (
    id INTEGER PRIMARY KEY AUTOINCREMENT, parent, name, inode, kind, ctime, bytes, is_placeholder
);
CREATE UNIQUE INDEX by_name ON entries (parent, name);
CREATE INDEX by_inode ON entries (inode);
"""
_SELECT: Final = "SELECT id, name, inode, kind, ctime, bytes, is_placeholder FROM entries WHERE parent = ?"
_SUBTREE: Final = (
    "id IN (WITH RECURSIVE below(id) AS (SELECT ? "
    "UNION ALL SELECT entries.id FROM entries JOIN below ON parent = below.id) SELECT id FROM below)"
)


class _Round(enum.Enum):
    OUTLINE = enum.auto()
    DROP = enum.auto()
    COPY = enum.auto()


class _Entry(NamedTuple):
    """A name in the copy, and the source's inode. ``ctime`` is None if it was too new to prove anything."""

    id: int
    name: bytes
    inode: str
    kind: int
    ctime: int | None
    bytes: int
    is_placeholder: bool

    def is_same_file(self, file_stat: os.stat_result) -> bool:
        return (self.inode, self.kind) == (_key(file_stat), stat.S_IFMT(file_stat.st_mode))


class _Directory(NamedTuple):
    """A directory being copied. ``names`` yields its remaining entries."""

    id: int
    source: int
    target: int
    names: Iterator[str]


class Copier:
    """Copies ``source`` into the empty directory ``target``, whose ``used_bytes`` may reach ``max_bytes``.

    Files whose ctime is not before ``cutoff`` count as changing. Methods raise OSError.
    After an error, the copy must be discarded.
    """

    def __init__(self, source: str, target: str, max_bytes: int) -> None:
        self._source, self._target = source, target
        self.max_bytes, self.used_bytes = max_bytes, 0
        self.cutoff, self._deadline = 0, math.inf
        self._round, self._needs_another_walk, self._is_backup = _Round.COPY, False, False
        self._links = -1
        self._renames = changes.Renames()
        self._index = sqlite3.connect("")  # It moves to a temporary file when it outgrows its cache.
        self._index.executescript(_SCHEMA)
        # Each directory level needs three descriptors.
        _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))

    def close(self) -> None:
        self._index.close()
        self._renames.close()

    def outline(self) -> None:
        """Creates a placeholder, with the metadata but not the data, for each file that is not changing."""
        self._is_backup = True
        self._renew_cutoff()
        self._run(_Round.OUTLINE)

    def drop_changed(self) -> None:
        """Removes the placeholders whose path has not had the same contents ever since ``outline``."""
        self._run(_Round.DROP)

    def count_placeholders(self) -> int:
        return int(self._index.execute("SELECT count(*) FROM entries WHERE is_placeholder").fetchone()[0])

    def copy_tree(self) -> None:
        """Copies what has changed, while pods may write."""
        self._renew_cutoff()
        self._run(_Round.COPY)

    def finish(self, deadline: float) -> None:
        """Copies what has changed, while no pod writes. Raises TimeoutError at the monotonic ``deadline``."""
        self._deadline = deadline
        self._run(_Round.COPY)

    def _renew_cutoff(self) -> None:
        if self.cutoff or changes.are_times_reliable(self._source, self._target):
            self.cutoff = changes.new_cutoff(self._source)

    def _check_deadline(self) -> None:
        if time.monotonic() > self._deadline:
            raise TimeoutError(errno.ETIMEDOUT, "the time is up")

    def _run(self, kind: _Round) -> None:
        self._round, self._needs_another_walk = kind, False
        try:
            with _hard_link_directory(self._target) as self._links:
                self._walk()
                if self._needs_another_walk:
                    self._walk()
        except sqlite3.Error as error:
            raise OSError(errno.EIO, f"the index of the files in /var/tmp: {error}") from error
        with _open(self._source, _DIRECTORY_FLAGS) as source, _open(self._target, _DIRECTORY_FLAGS) as target:
            file_copy.copy_metadata(source, target, os.fstat(source))

    def _walk(self) -> None:
        levels: list[_Directory] = []
        try:
            self._enter(levels, 0, os.open(self._source, _DIRECTORY_FLAGS), self._target, has_changed=True)
            while levels:
                self._check_deadline()
                level = levels[-1]
                if (name := next(level.names, None)) is None:
                    file_copy.copy_metadata(level.source, level.target, os.fstat(level.source))
                    _leave(levels.pop())
                    continue
                try:
                    self._visit(levels, name)
                except OSError as error:
                    if error.errno not in _VANISHED or len(levels) > MAX_DEPTH + 1:
                        raise
        finally:
            for level in levels:
                _leave(level)

    def _enter(
        self, levels: list[_Directory], entry_id: int, source: int, name: str, *, has_changed: bool
    ) -> None:
        target = os.open(name, _DIRECTORY_FLAGS, dir_fd=levels[-1].target if levels else None)
        levels.append(level := _Directory(entry_id, source, target, _names(source)))
        if len(levels) > MAX_DEPTH + 1:
            raise OSError(errno.ELOOP, f"directories are nested more than {MAX_DEPTH} levels deep")
        # Deleted names go first, which frees their space.
        for entry in map(_Entry._make, self._index.execute(_SELECT, (entry_id,)) if has_changed else ()):
            self._check_deadline()
            if not os.access(entry.name, os.F_OK, dir_fd=source, follow_symlinks=False):
                self._remove(level, entry)

    def _visit(self, levels: list[_Directory], name: str) -> None:
        level, file_stat = levels[-1], os.stat(name, dir_fd=levels[-1].source, follow_symlinks=False)
        row = self._index.execute(f"{_SELECT} AND name = ?", (level.id, os.fsencode(name))).fetchone()
        entry = _Entry._make(row) if row else None
        if stat.S_ISDIR(file_stat.st_mode):
            self._visit_directory(levels, name, entry)
        elif entry and entry.ctime == file_stat.st_ctime_ns and entry.is_same_file(file_stat):
            pass
        elif self._round is not _Round.DROP:
            with _open(name, _HANDLE_FLAGS, level.source) as handle:
                self._visit_file(level, name, handle, entry)
        elif entry:
            self._remove(level, entry)

    def _visit_directory(self, levels: list[_Directory], name: str, entry: _Entry | None) -> None:
        level = levels[-1]
        with _open(name, _DIRECTORY_FLAGS, level.source) as source:
            if self._round is _Round.OUTLINE:
                self._renames.watch(source)
            file_stat = os.fstat(source)
            has_changed = entry is None or entry.ctime != file_stat.st_ctime_ns
            # restic reads by path, so it may have found another directory there.
            may_have_moved = (
                self._round is _Round.DROP and has_changed and not self._renames.rules_out(file_stat.st_ino)
            )
            if entry and (may_have_moved or not entry.is_same_file(file_stat)):
                self._remove(level, entry)
                entry, has_changed = None, True
            if entry is None:
                if self._round is _Round.DROP:
                    return
                self._check_space_for(file_stat.st_blocks * _BLOCK)
                os.mkdir(name, 0o700, dir_fd=level.target)
            entry_id = entry.id if entry else 0
            if has_changed:
                entry_id = self._record(level, name, file_stat, file_stat.st_blocks * _BLOCK, entry)
            self._enter(levels, entry_id, os.dup(source), name, has_changed=has_changed)

    def _visit_file(self, level: _Directory, name: str, handle: int, entry: _Entry | None) -> None:
        """Copies anything but a directory. Further names of a file become hard links to its copy."""
        file_stat = os.fstat(handle)
        key, is_regular = _key(file_stat), stat.S_ISREG(file_stat.st_mode)
        is_placeholder = is_regular and self._round is _Round.OUTLINE
        is_linked = file_stat.st_nlink > 1
        # A number that a deleted file had may be another file's by now.
        link_name = f"{key}-{file_stat.st_ctime_ns}"
        has_copy = is_linked and os.access(link_name, os.F_OK, dir_fd=self._links, follow_symlinks=False)
        if entry and not (is_regular and not is_linked and _can_update(level, entry, file_stat)):
            self._remove(level, entry)
            entry = None
        if stat.S_ISDIR(file_stat.st_mode) or (is_placeholder and not self._can_outline(file_stat)):
            return  # A later round copies it.
        if has_copy:
            _link(link_name, self._links, name, level.target)
            self._record(level, name, file_stat, 0, None, is_placeholder=is_placeholder)
            return
        if is_regular:
            self._copy_data(level, name, handle, file_stat, entry)
        elif stat.S_ISLNK(file_stat.st_mode):
            os.symlink(os.readlink("", dir_fd=handle), name, dir_fd=level.target)
        else:
            os.mknod(name, file_stat.st_mode, file_stat.st_rdev, dir_fd=level.target)
        with _open(name, _HANDLE_FLAGS, level.target) as target:
            file_copy.copy_metadata(handle, target, file_stat)
            used_bytes = os.fstat(target).st_blocks * _BLOCK
        if is_linked:
            os.link(name, link_name, src_dir_fd=level.target, dst_dir_fd=self._links, follow_symlinks=False)
            # Its other names look unchanged if this one is new only because its directory was renamed.
            statement = "UPDATE entries SET ctime = NULL WHERE inode = ? AND ctime = ?"
            if self._index.execute(statement, (key, file_stat.st_ctime_ns)).rowcount:
                self._needs_another_walk = True
        self._record(level, name, file_stat, used_bytes, entry, is_placeholder=is_placeholder)

    def _can_outline(self, file_stat: os.stat_result) -> bool:
        """restic recognizes a placeholder by its mtime, but changes those that it cannot represent."""
        return file_stat.st_ctime_ns < self.cutoff and 0 <= file_stat.st_mtime < 2**33

    def _copy_data(
        self, level: _Directory, name: str, handle: int, file_stat: os.stat_result, entry: _Entry | None
    ) -> None:
        with (
            _open(descriptor_path(handle), _READ) as source,
            _open(name, os.O_RDWR | os.O_NOFOLLOW | os.O_CREAT, level.target) as target,
        ):
            if self._round is _Round.OUTLINE:
                file_copy.wait_for_writers(source)
                os.truncate(target, file_stat.st_size)
                return
            is_shared = file_copy.reflink(source, target)
            # Shared blocks count for a copy that stays, because the volume may overwrite all of them.
            if not (is_shared and self._is_backup):
                self._check_space_for(file_stat.st_blocks * _BLOCK - (entry.bytes if entry else 0))
            if not is_shared:
                file_copy.update_data(source, target, file_stat.st_size, self._check_deadline)

    def _check_space_for(self, size: int) -> None:
        if size > 0 and self.used_bytes + size > self.max_bytes:
            raise OSError(errno.ENOSPC, f"the files exceed the {self.max_bytes} bytes that are available")

    def _record(
        self,
        level: _Directory,
        name: str,
        file_stat: os.stat_result,
        used_bytes: int,
        old: _Entry | None,
        *,
        is_placeholder: bool = False,
    ) -> int:
        ctime = file_stat.st_ctime_ns if file_stat.st_ctime_ns < self.cutoff else None
        self.used_bytes += used_bytes - (old.bytes if old else 0)
        row = (old.id if old else None, level.id, os.fsencode(name), _key(file_stat))
        facts = (stat.S_IFMT(file_stat.st_mode), ctime, used_bytes, is_placeholder)
        statement = "INSERT OR REPLACE INTO entries VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
        entry_id = self._index.execute(statement, row + facts).lastrowid or 0
        # Placeholders, symlinks and empty files take no bytes. The target itself may have a project quota.
        is_due = old is None and entry_id % _ENTRIES_PER_INODE_CHECK == 0
        if is_due and disk_reserve.are_inodes_short(os.path.dirname(self._target)):
            raise OSError(errno.ENOSPC, "the disk has too few free inodes for the files")
        return entry_id

    def _remove(self, level: _Directory, entry: _Entry) -> None:
        if stat.S_ISDIR(entry.kind):
            safe_remove.remove_tree(os.path.join(descriptor_path(level.target), os.fsdecode(entry.name)))
        else:
            os.unlink(entry.name, dir_fd=level.target)
        (size,) = self._index.execute(f"SELECT sum(bytes) FROM entries WHERE {_SUBTREE}", (entry.id,))
        self.used_bytes -= size[0]
        self._index.execute(f"DELETE FROM entries WHERE {_SUBTREE}", (entry.id,))


def _key(file_stat: os.stat_result) -> str:
    return f"{file_stat.st_dev}-{file_stat.st_ino}"


def _can_update(level: _Directory, entry: _Entry, file_stat: os.stat_result) -> bool:
    """Whether a file's copy can be changed in place, so that only the blocks that differ are written."""
    return (
        entry.is_same_file(file_stat)
        and not entry.is_placeholder
        and os.lstat(entry.name, dir_fd=level.target).st_nlink == 1
    )


def _names(directory: int) -> Iterator[str]:
    with os.scandir(directory) as entries:
        yield from (entry.name for entry in entries)


def _leave(level: _Directory) -> None:
    os.close(level.source)
    os.close(level.target)


def _link(link_name: str, links: int, name: str, directory: int) -> None:
    try:
        os.link(link_name, name, src_dir_fd=links, dst_dir_fd=directory, follow_symlinks=False)
    except OSError as error:
        if error.errno != errno.EMLINK:
            raise
        os.rename(link_name, name, src_dir_fd=links, dst_dir_fd=directory)


@contextlib.contextmanager
def _hard_link_directory(target: str) -> Iterator[int]:
    """Yields a temporary directory for finding the copies of files that have further names.

    It is inside ``target``, because hard links cannot cross the border of a project quota.
    """
    path = os.path.join(target, f".links-{os.urandom(16).hex()}")
    os.mkdir(path, 0o700)
    with _open(path, _DIRECTORY_FLAGS) as directory:
        yield directory
        # On btrfs, a descriptor lists only the names that existed when it was opened.
        with os.scandir(path) as entries:
            for entry in entries:
                os.unlink(entry.name, dir_fd=directory)
    os.rmdir(path)


@contextlib.contextmanager
def _open(name: str, flags: int, directory: int | None = None) -> Iterator[int]:
    descriptor = os.open(name, flags, 0o600, dir_fd=directory)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
