"""One container's log through all its files: the one that is written to, and those that were rotated.

Every file is held by a hard link of ours until its last line was taken, so it does not matter to us when the
kubelet renames, packs or deletes it. Files are told apart and ordered by their first line's time.
"""

from __future__ import annotations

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
_LONGEST_RAW: Final = 4 << 20
"""Bytes without a line's end after which one is made up: events of the API server are up to half as long."""
_REMEMBERED: Final = 100
_HEAD: Final = 64 << 10
_SETTLED: Final = 1.0
"""Seconds without a write after which a rotated file gets no more: the runtime changes over after the
rename."""


def head(path: str, *, packed: bool) -> bytes:
    """A file's first line, or what there is of it. Raises: OSError, EOFError."""
    with gzip.open(path) if packed else open(path, "rb") as file:
        return bytes(file.read(_HEAD)).partition(b"\n")[0]


def first_time(raw: bytes) -> int:
    """The time of a file's first line, which tells it from all others; -1 where there is none yet."""
    if not raw:
        return -1
    reader = lines.AuditLines() if raw.startswith(b"{") else lines.CriLines()
    found = [reader.feed(raw, (0, 0)), *reader.flush()]
    return next(line.time for line in found if line is not None)


class Held:
    """A file that we hold. ``number`` grows with each of a stream; ``restart`` is the container's."""

    def __init__(self, path: str, number: int, restart: int, first: int, *, packed: bool) -> None:
        self.path = path
        self.number = number
        self.restart = restart
        self.first = first
        self.packed = packed
        self._open: gzip.GzipFile | None = None

    def read(self, offset: int, size: int) -> bytes:
        """Raises: OSError, EOFError for what is damaged."""
        if not self.packed:
            with open(self.path, "rb", buffering=0) as file:
                return os.pread(file.fileno(), size, offset)
        if self._open is None or self._open.tell() > offset:
            self.close()
            # It stays open: whatever is skipped would have to be unpacked again.
            self._open = gzip.open(self.path)  # noqa: SIM115 - `close` does it
        self._open.seek(offset)
        return self._open.read(size)

    def close(self) -> None:
        if self._open is not None:
            self._open.close()
            self._open = None

    def drop(self) -> None:
        self.close()
        with contextlib.suppress(OSError):
            os.unlink(self.path)


class Stream:
    """``position``: where the store's word has brought us; ``done``: the first lines' times of files that
    were taken: these may lie there for long."""

    def __init__(
        self, name: str, source: Callable[[], records.Source], reader: lines.Reader, done: Iterable[int] = ()
    ) -> None:
        self.name = name
        self.files: list[Held] = []
        self.done = deque(done, maxlen=_REMEMBERED)
        self.position: lines.Place = (0, 0)
        self._source = source
        self._reader = reader
        self._reading: lines.Place = (0, 0)
        self._next = 0
        self._last_time = 0
        self._now = 0.0

    # -- files

    def hold(self, path: str, restart: int, first: int, *, packed: bool) -> None:
        """Takes a link of ours as the newest file."""
        self.files.append(Held(path, self._next, restart, first, packed=packed))
        self._next += 1

    def knows(self, first: int) -> bool:
        """Whether a file that begins so is held or was taken."""
        return first in self.done or any(file.first == first for file in self.files)

    def sort(self) -> None:
        """Puts files into the order of their first lines; empty ones are the newest."""
        self.files.sort(key=lambda file: (file.first < 0, file.first, file.restart))
        for number, file in enumerate(self.files):
            file.number = number

    def inodes(self) -> set[int]:
        return {int(os.path.basename(file.path).partition("-")[2].removesuffix(".gz")) for file in self.files}

    @property
    def standing(self) -> tuple[str, int]:
        """The file to go on with, by its own name, and where in it."""
        file = next((one for one in self.files if one.number >= self.position[0]), None)
        if file is None:
            return "", 0
        return os.path.basename(file.path), self.position[1] if file.number == self.position[0] else 0

    def resume(self, path: str, offset: int) -> None:
        """Goes on where the last run was; files before that one had been taken."""
        found = next((file for file in self.files if file.path == path), None)
        if found is not None:
            self._reading = (found.number, offset)
            self.commit(self._reading)

    def commit(self, place: lines.Place) -> None:
        """The store has everything before ``place``."""
        self.position = place
        for file in [one for one in self.files if one.number < place[0]]:
            file.drop()
            self.files.remove(file)
            if file.first >= 0:
                self.done.append(file.first)

    def lose_first(self) -> int:
        """Gives the oldest file up; returns how many bytes of it nobody has."""
        file = self.files[0]
        lost = os.stat(file.path).st_size - (self.position[1] if self.position[0] == file.number else 0)
        if self._reading[0] <= file.number:
            self._reading = (file.number + 1, 0)
        self.commit((file.number + 1, 0))
        return max(lost, 0)

    # -- lines

    def take(self, limit: int, now: float) -> tuple[list[records.Record], lines.Place]:
        """About ``limit`` bytes of new lines, and the place to commit once they were taken.

        ``now``: the wall clock's seconds, as files' times are.
        """
        found: list[records.Record] = []
        self._now = now
        while limit > 0 and (file := self._file()) is not None:
            offset = self._reading[1]
            try:
                status = os.stat(file.path)
                # Read after the look: what is written in between is seen by the next one.
                data = b"" if not file.packed and status.st_size <= offset else file.read(offset, CHUNK)
                if data and b"\n" not in data:
                    data = file.read(offset, _LONGEST_RAW)
            except (OSError, EOFError) as error:
                log.warning("%s: %s cannot be read further: %s", self.name, file.path, error)
                self._end(file, found)
                continue
            end = data.rfind(b"\n") + 1
            over = self._is_over(file, status, now)
            if not end and data and (over or len(data) >= _LONGEST_RAW):
                end = len(data)
            if not end:
                if not over:
                    break
                self._end(file, found)
                continue
            if file.first < 0:
                file.first = first_time(data[:end].partition(b"\n")[0])
            self._lines(file, data[:end], offset, found)
            self._reading = (file.number, offset + end)
            limit -= end
        return found, self._reader.waiting or self._reading

    def _file(self) -> Held | None:
        for file in self.files:
            if file.number >= self._reading[0]:
                if file.number > self._reading[0]:
                    self._reading = (file.number, 0)
                return file
        return None

    def _is_over(self, file: Held, status: os.stat_result, now: float) -> bool:
        """Nobody writes to it any more: it was deleted, or a newer one is there."""
        superseded = file is not self.files[-1] or status.st_nlink == 1
        return file.packed or (superseded and abs(now - status.st_mtime) >= _SETTLED)

    def _end(self, file: Held, found: list[records.Record]) -> None:
        """A line that the next file goes on with stays open; a container that ended says no more."""
        file.close()
        following = next((one for one in self.files if one.number > file.number), None)
        if following is None or following.restart != file.restart:
            found += [self._record(line) for line in self._reader.flush()]
        self._reading = (file.number + 1, 0)

    def _lines(self, file: Held, data: bytes, offset: int, found: list[records.Record]) -> None:
        # A carriage return ends no line: programs that draw progress write them.
        for raw in data.removesuffix(b"\n").split(b"\n"):
            line = self._reader.feed(raw, (file.number, offset))
            offset += len(raw) + 1
            if line is not None:
                found.append(self._record(line))

    def _record(self, line: lines.Line) -> records.Record:
        self._last_time = line.time or self._last_time or int(self._now * 1e9)
        first = next((file.first for file in self.files if file.number == line.begin[0]), 0)
        return records.Record(
            time=self._last_time,
            stream=line.stream,
            text=line.content.decode(errors="replace"),
            source=self._source(),
            key=f"{self.name}:{first}:{line.begin[1]}",
        )
