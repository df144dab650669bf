"""Reads one container's log across its current and rotated files.

A hard link retains each file until it is delivered, even if the kubelet renames, compresses or deletes it.
Files are identified and ordered by the timestamp of their first line.
"""

import contextlib
import gzip
import logging
import os
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from control_plane.node.log_shipper import lines, records

log = logging.getLogger(__name__)

CHUNK: Final = 128 << 10
_MAX_RAW_LINE_BYTES: Final = 4 << 20
"""Bytes after which an unterminated line is cut. Audit events are at most half as long."""
_MAX_DELIVERED_FILES: Final = 100
_HEAD: Final = 64 << 10
_SETTLED: Final = 1.0
"""Idle seconds after which a rotated file is complete. The runtime reopens it only after the rename."""


def read_first_line(path: str, *, packed: bool) -> bytes:
    """A file's first line, or what there is of it. Raises: OSError, EOFError."""
    with gzip.open(path) if packed else open(path, "rb") as file:
        return bytes(file.read(_HEAD)).partition(b"\n")[0]


def first_line_timestamp(raw: bytes) -> int:
    """Returns the first line's timestamp, which identifies the file, or -1 if it is empty."""
    if not raw:
        return -1
    is_audit_event = raw.startswith(b"{") and not raw.startswith(lines.DOCKER_PREFIXES)
    reader = lines.AuditLines() if is_audit_event else lines.CriLines()
    parsed_lines = [reader.feed(raw, (0, 0)), *reader.flush()]
    return next(line.time for line in parsed_lines if line is not None)


class SpooledFile:
    """A spooled file. ``number`` orders a stream's files, and ``restart`` is the container's
    restart count.
    """

    def __init__(self, path: str, number: int, restart: int, first: int, *, packed: bool) -> None:
        self.path = path
        self.sequence_number = number
        self.restart_count = restart
        self.first_line_timestamp = first
        self.is_gzipped = packed
        self._gzip_file: gzip.GzipFile | None = None

    def status(self) -> os.stat_result:
        """Raises: OSError."""
        return os.stat(self.path)

    def is_deleted(self, status: os.stat_result) -> bool:
        """Whether only the spool still has the file."""
        return status.st_nlink == 1

    def retained_bytes(self) -> int | None:
        """Returns the file's size if only the spool still has it."""
        status = self.status()
        return status.st_size if self.is_deleted(status) else None

    def read(self, offset: int, size: int) -> bytes:
        """Reads uncompressed data at an offset. Raises: OSError, or EOFError for a damaged file."""
        if not self.is_gzipped:
            with open(self.path, "rb", buffering=0) as file:
                return os.pread(file.fileno(), size, offset)
        if self._gzip_file is None or self._gzip_file.tell() > offset:
            self.close()
            # Keep it open, or each read would decompress from the start.
            self._gzip_file = gzip.open(self.path)  # noqa: SIM115 - `close` does it
        self._gzip_file.seek(offset)
        return self._gzip_file.read(size)

    def close(self) -> None:
        if self._gzip_file is not None:
            self._gzip_file.close()
            self._gzip_file = None

    def delete(self) -> None:
        self.close()
        with contextlib.suppress(OSError):
            os.unlink(self.path)


class Stream:
    """The spooled files of one log, with the acknowledged ``position``.

    ``delivered`` has the first timestamps of delivered files, which may stay in the log directory for a long
    time.
    """

    def __init__(
        self,
        name: str,
        source: Callable[[], records.Source],
        reader: lines.Reader,
        delivered: Iterable[int] = (),
    ) -> None:
        self.name = name
        self.files: list[SpooledFile] = []
        self.delivered_file_timestamps = deque(delivered, maxlen=_MAX_DELIVERED_FILES)
        self.position: lines.LogPosition = (0, 0)
        self._get_source = source
        self._reader = reader
        self._read_position: lines.LogPosition = (0, 0)
        self._next_sequence_number = 0
        self._last_line_timestamp = 0
        self._batch_read_time = 0.0

    # -- files

    def add_file(
        self, path: str, restart: int, first: int, *, packed: bool, kind: type[SpooledFile] = SpooledFile
    ) -> None:
        """Appends a spooled link as the newest file."""
        self.files.append(kind(path, self._next_sequence_number, restart, first, packed=packed))
        self._next_sequence_number += 1

    def has_seen_file(self, first: int) -> bool:
        """Whether the file with this first timestamp is spooled or already delivered."""
        return first in self.delivered_file_timestamps or any(
            file.first_line_timestamp == first for file in self.files
        )

    def sort_files(self) -> None:
        """Puts files into the order of their first lines; empty ones are the newest."""
        self.files.sort(
            key=lambda file: (file.first_line_timestamp < 0, file.first_line_timestamp, file.restart_count)
        )
        for number, file in enumerate(self.files):
            file.sequence_number = number

    def inodes(self) -> set[int]:
        return {int(os.path.basename(file.path).partition("-")[2].removesuffix(".gz")) for file in self.files}

    @property
    def resume_point(self) -> tuple[str, int]:
        """Returns the file name and offset at which to resume."""
        file = next((file for file in self.files if file.sequence_number >= self.position[0]), None)
        if file is None:
            return "", 0
        return os.path.basename(file.path), self.position[1] if file.sequence_number == self.position[
            0
        ] else 0

    def resume(self, path: str, offset: int) -> None:
        """Resumes at a saved position. Earlier files count as delivered."""
        match = next((file for file in self.files if file.path == path), None)
        if match is not None:
            self._read_position = (match.sequence_number, offset)
            self.commit(self._read_position)

    def commit(self, position: lines.LogPosition) -> None:
        """Marks everything before ``position`` as delivered and releases finished files."""
        self.position = position
        for file in [file for file in self.files if file.sequence_number < position[0]]:
            file.delete()
            self.files.remove(file)
            if file.first_line_timestamp >= 0:
                self.delivered_file_timestamps.append(file.first_line_timestamp)

    def drop_oldest_file(self) -> int:
        """Drops the oldest file and returns the number of undelivered bytes."""
        file = self.files[0]
        undelivered_bytes = os.lstat(file.path).st_size - (
            self.position[1] if self.position[0] == file.sequence_number else 0
        )
        if self._read_position[0] <= file.sequence_number:
            self._read_position = (file.sequence_number + 1, 0)
        self.commit((file.sequence_number + 1, 0))
        return max(undelivered_bytes, 0)

    # -- lines

    def read_batch(self, limit: int, now: float) -> tuple[list[records.Record], lines.LogPosition]:
        """Returns about ``limit`` bytes of new lines, and the position to commit after delivery.

        ``now`` is wall-clock time, because it is compared with file mtimes.
        """
        batch: list[records.Record] = []
        self._batch_read_time = now
        while limit > 0 and (file := self._current_file()) is not None:
            offset = self._read_position[1]
            try:
                status = file.status()
                # Data written after the stat call is picked up by the next poll.
                data = b"" if not file.is_gzipped and status.st_size <= offset else file.read(offset, CHUNK)
                if data and b"\n" not in data:
                    data = file.read(offset, _MAX_RAW_LINE_BYTES)
            except (OSError, EOFError) as error:
                # Docker deletes every log in the end, mostly after it has been sent.
                level = logging.INFO if os.path.islink(file.path) else logging.WARNING
                log.log(level, "%s: %s cannot be read further: %s", self.name, file.path, error)
                self._finish_file(file, batch)
                continue
            end = data.rfind(b"\n") + 1
            is_finished = self._is_file_finished(file, status, now)
            if not end and data and (is_finished or len(data) >= _MAX_RAW_LINE_BYTES):
                is_cut = len(data) >= _MAX_RAW_LINE_BYTES
                end = lines.character_boundary(data, len(data)) if is_cut else len(data)
            if not end:
                if not is_finished:
                    break
                self._finish_file(file, batch)
                continue
            if file.first_line_timestamp < 0:
                file.first_line_timestamp = first_line_timestamp(data[:end].partition(b"\n")[0])
            self._parse_lines(file, data[:end], offset, batch)
            self._read_position = (file.sequence_number, offset + end)
            limit -= end
        return batch, self._reader.partial_line_start or self._read_position

    def _current_file(self) -> SpooledFile | None:
        for file in self.files:
            if file.sequence_number >= self._read_position[0]:
                if file.sequence_number > self._read_position[0]:
                    self._read_position = (file.sequence_number, 0)
                return file
        return None

    def _is_file_finished(self, file: SpooledFile, status: os.stat_result, now: float) -> bool:
        """Whether the file gets no more writes, because it was deleted or superseded."""
        is_superseded = file is not self.files[-1] or file.is_deleted(status)
        return file.is_gzipped or (is_superseded and abs(now - status.st_mtime) >= _SETTLED)

    def _finish_file(self, file: SpooledFile, batch: list[records.Record]) -> None:
        """Finishes a file. A partial line is flushed unless the same container run has another file."""
        file.close()
        next_file = next(
            (candidate for candidate in self.files if candidate.sequence_number > file.sequence_number), None
        )
        if next_file is None or next_file.restart_count != file.restart_count:
            batch += [self._build_record(line) for line in self._reader.flush()]
        self._read_position = (file.sequence_number + 1, 0)

    def _parse_lines(self, file: SpooledFile, data: bytes, offset: int, batch: list[records.Record]) -> None:
        # Do not split at carriage returns, which progress bars write.
        for raw in data.removesuffix(b"\n").split(b"\n"):
            line = self._reader.feed(raw, (file.sequence_number, offset))
            offset += len(raw) + 1
            if line is not None:
                batch.append(self._build_record(line))

    def _build_record(self, line: lines.Line) -> records.Record:
        self._last_line_timestamp = line.time or self._last_line_timestamp or int(self._batch_read_time * 1e9)
        first_timestamp = next(
            (file.first_line_timestamp for file in self.files if file.sequence_number == line.begin[0]), 0
        )
        return records.Record(
            time=self._last_line_timestamp,
            stream=line.stream,
            text=line.content.decode(errors="replace"),
            source=self._get_source(),
            key=f"{self.name}:{first_timestamp}:{line.begin[1]}",
        )
