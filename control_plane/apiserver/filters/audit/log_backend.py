"""Writes audit events to a rotating log file or to standard output.

Source: k8s.io/apiserver/plugin/pkg/audit/log/backend.go, gopkg.in/natefinch/lumberjack.v2 (names of backups).
"""

import asyncio
import fcntl
import gzip
import logging
import os
import shutil
import sys
import threading
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import BinaryIO

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.filters.audit import event as events
from control_plane.apiserver.filters.audit.backend import Counters
from control_plane.component_base.flags import UsageError

log = logging.getLogger(__name__)

_MEGABYTE = 1024 * 1024
_STAMP = "%Y-%m-%dT%H-%M-%S"


class Rotation(msgspec.Struct, frozen=True, kw_only=True):
    """Log rotation limits, in days and megabytes. 0 means unlimited."""

    max_age: int = 0
    max_backups: int = 0
    max_size: int = 0
    compress: bool = False


class RotatingFile:
    """Appends to a file with mode 0600, renames it when it is full and removes old backups.

    Worker processes share the file, so each checks whether another has rotated it.
    """

    def __init__(self, path: str, rotation: Rotation) -> None:
        self._path = Path(path)
        self._rotation_limits = rotation
        self._file = self._open_log_file()
        self._file_size_bytes = self._file.tell()
        self._inode = os.fstat(self._file.fileno()).st_ino

    def _open_log_file(self) -> BinaryIO:
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        file = os.fdopen(descriptor, "ab", buffering=0)
        file.seek(0, os.SEEK_END)
        return file

    def write(self, data: bytes) -> None:
        """Appends data, and rotates the file first if necessary.

        Raises: OSError.
        """
        self._reopen_if_rotated()
        limit = self._rotation_limits.max_size * _MEGABYTE
        if limit and self._file_size_bytes and self._file_size_bytes + len(data) > limit:
            self._rotate_with_lock()
        written_bytes = 0
        while written_bytes < len(data):
            written_bytes += self._file.write(data[written_bytes:]) or 0
        self._file_size_bytes += len(data)

    def _reopen_if_rotated(self) -> None:
        """Reopens the file if another process has rotated it."""
        try:
            path_stat = os.stat(self._path)
        except FileNotFoundError:
            path_stat = None
        if path_stat is not None and path_stat.st_ino == self._inode:
            self._file_size_bytes = path_stat.st_size
            return
        old_file, self._file = self._file, self._open_log_file()
        old_file.close()
        file_stat = os.fstat(self._file.fileno())
        self._file_size_bytes, self._inode = file_stat.st_size, file_stat.st_ino

    def _rotate_with_lock(self) -> None:
        """Worker processes reach the limit together. Only the first to lock the full file rotates it."""
        inode, locked_fd = self._inode, os.dup(self._file.fileno())
        try:
            fcntl.flock(locked_fd, fcntl.LOCK_EX)
            self._reopen_if_rotated()
            if self._inode == inode:
                self._rotate()
        finally:
            fcntl.flock(locked_fd, fcntl.LOCK_UN)
            os.close(locked_fd)

    def _rotate(self) -> None:
        now = datetime.now(UTC)
        timestamp = f"{now.strftime(_STAMP)}.{now.microsecond // 1000:03d}"
        backup = self._path.with_name(f"{self._path.stem}-{timestamp}{self._path.suffix}")
        # In this order, a failure always leaves a usable file open.
        self._path.rename(backup)
        rotated_file, self._file = self._file, self._open_log_file()
        rotated_file.close()
        self._file_size_bytes, self._inode = 0, os.fstat(self._file.fileno()).st_ino
        threading.Thread(
            target=self._prune_and_compress_backups, args=(now,), name="audit-log-clean", daemon=True
        ).start()

    def _list_backups(self) -> list[tuple[datetime, Path]]:
        backups = []
        prefix, suffix = f"{self._path.stem}-", self._path.suffix
        for path in self._path.parent.iterdir():
            name = path.name.removesuffix(".gz")
            if not name.startswith(prefix) or not name.endswith(suffix):
                continue
            timestamp = name[len(prefix) : len(name) - len(suffix)]
            try:
                rotated_at = datetime.strptime(timestamp.rpartition(".")[0], _STAMP).replace(tzinfo=UTC)
                milliseconds = int(timestamp.rpartition(".")[2])
            except ValueError:
                continue
            backups.append((rotated_at + timedelta(milliseconds=milliseconds), path))
        return sorted(backups, reverse=True)

    def _prune_and_compress_backups(self, now: datetime) -> None:
        """Removes backups that are too many or too old, compresses the others if wanted."""
        try:
            for index, (rotated_at, path) in enumerate(self._list_backups()):
                rotation_limits = self._rotation_limits
                too_many = rotation_limits.max_backups and index >= rotation_limits.max_backups
                too_old = rotation_limits.max_age and now - rotated_at > timedelta(
                    days=rotation_limits.max_age
                )
                if too_many or too_old:
                    path.unlink(missing_ok=True)
                elif rotation_limits.compress and path.suffix != ".gz":
                    self._compress_backup(path)
        except OSError as error:
            log.error("cannot clean up old audit logs: %s", error)

    def _compress_backup(self, path: Path) -> None:
        target = path.with_name(path.name + ".gz")
        descriptor = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        with path.open("rb") as source, os.fdopen(descriptor, "wb") as raw, gzip.open(raw, "wb") as gzip_file:
            shutil.copyfileobj(source, gzip_file)
        path.unlink()

    def close(self) -> None:
        self._file.close()


class StandardOutput:
    """The log destination for ``--audit-log-path=-``."""

    def write(self, data: bytes) -> None:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()

    def close(self) -> None:
        """Leaves standard output open."""


class LogBackend:
    """Writes one line for each event in the json or legacy format, directly on the event loop."""

    name = "log"

    def __init__(self, path: str, form: str, rotation: Rotation, counters: Counters) -> None:
        """Opens the log.

        Raises: UsageError when the file cannot be opened.
        """
        self._is_legacy_format = form == "legacy"
        self._audit_counters = counters
        try:
            self._log_output = StandardOutput() if path == "-" else RotatingFile(path, rotation)
        except OSError as error:
            raise UsageError(f"unable to initialize audit log at {path}: {error.strerror}") from error

    async def process(self, batch: Sequence[Object]) -> bool:
        if self._is_legacy_format:
            data = "".join(events.format_legacy_line(event) + "\n" for event in batch).encode()
        else:
            data = b"".join(events.encode(event) + b"\n" for event in batch)
        try:
            self._log_output.write(data)
        except OSError as error:
            self._audit_counters.record_failure(self.name, len(batch), error)
            return False
        return True

    async def run(self) -> None:
        await asyncio.Event().wait()

    def close(self) -> None:
        self._log_output.close()
