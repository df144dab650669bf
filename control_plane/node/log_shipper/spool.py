"""Finds the node's log files, retains them with hard links and tracks the delivered positions."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

from control_plane.node.log_shipper import lines, records, streams

log = logging.getLogger(__name__)

BATCH: Final = 1 << 20
"""Bytes of log data per batch."""
_SHARE: Final = 128 << 10
"""Bytes to read from one container before moving on to the next."""
_FRESH: Final = 1.0
"""Seconds within which two changes to a directory may have the same mtime."""
_LOG: Final = re.compile(r"(?:(?P<restart>\d+)\.log(?:\.[\d-]+)?|audit(?:-[\dT.-]+)?\.log)(?P<packed>\.gz)?")
_HELD: Final = re.compile(r"(?P<restart>\d+)-\d+(?P<packed>\.gz)?")
_AUDIT: Final = "audit"

Labels = Callable[[str, str], dict[str, str]]
"""Returns a pod's labels, given its namespace and name."""


def unlabelled(namespace: str, name: str) -> dict[str, str]:
    """The label lookup to use when no pod labels are configured."""
    return {}


class Position(msgspec.Struct, frozen=True):
    """The spooled file and offset at which a stream resumes. See ``streams.Stream`` for ``done``."""

    done: tuple[int, ...] = ()
    file: str = ""
    offset: int = 0


class Batch(NamedTuple):
    """Lines, and the stream positions to commit after delivery. ``more`` marks a full batch."""

    records: list[records.Record]
    marks: dict[str, lines.Place]
    more: bool


class Spool:
    """The log streams of a node.

    ``logs`` is the kubelet's pod log directory and ``audit`` the optional audit log directory. ``folder``
    holds the hard links and must be on the same file system.
    """

    def __init__(
        self,
        logs: str,
        folder: str,
        *,
        audit: str = "",
        keep: int = 1 << 30,
        labels: Labels = unlabelled,
    ) -> None:
        self._logs = logs
        self._audit = audit
        self._folder = folder
        self._keep = keep
        self._labels = labels
        self._streams: dict[str, streams.Stream] = {}
        self._seen: dict[str, int] = {}
        self._turn = 0
        self.lost_bytes = 0

    # -- what is there

    def load(self, positions: dict[str, Position]) -> None:
        """Resumes from saved positions. Raises: OSError if hard links cannot be created."""
        os.makedirs(self._folder, mode=0o700, exist_ok=True)
        for name, position in positions.items():
            self._stream(name, position.done)
        for name, path in list(_held(self._folder)):
            stream = self._stream(name)
            match = _HELD.fullmatch(os.path.basename(path))
            assert match is not None
            packed = bool(match["packed"])
            stream.hold(path, int(match["restart"]), _first(path, packed=packed), packed=packed)
        for name, stream in self._streams.items():
            stream.sort()
            if last := positions.get(name):
                stream.resume(os.path.join(self._folder, name, last.file), last.offset)

    def positions(self) -> dict[str, Position]:
        return {
            name: Position(tuple(stream.done), *stream.standing)
            for name, stream in sorted(self._streams.items())
        }

    def scan(self) -> None:
        """Links new files, and drops the oldest if the spool is over its size limit."""
        found = {name: path for name, path in self._log_directories()}
        now = time.time()
        for name, path in found.items():
            with contextlib.suppress(FileNotFoundError):
                changed = os.stat(path).st_mtime_ns
                if self._seen.get(name) != changed:
                    self._link_new_files(name, path)
                    self._seen[name] = changed if abs(now - changed / 1e9) > _FRESH else 0
        for name in [one for one in self._seen if one not in found]:
            del self._seen[name]
        for name in [one for one, its in self._streams.items() if one not in found and not its.files]:
            del self._streams[name]
            for folder in (name, os.path.dirname(name)):
                with contextlib.suppress(OSError):
                    os.rmdir(os.path.join(self._folder, folder))
        self._enforce_disk_limit()

    def _log_directories(self) -> Iterator[tuple[str, str]]:
        with contextlib.suppress(FileNotFoundError), os.scandir(self._logs) as pods:
            for pod in (one for one in pods if not one.name.startswith(".")):  # The spool may be hidden here.
                with (
                    contextlib.suppress(FileNotFoundError, NotADirectoryError),
                    os.scandir(pod.path) as inside,
                ):
                    yield from ((f"{pod.name}/{one.name}", one.path) for one in inside if one.is_dir())
        if self._audit and os.path.isdir(self._audit):
            yield _AUDIT, self._audit

    def _link_new_files(self, name: str, path: str) -> None:
        """Links a directory's new log files, recognizing known ones even after a rename."""
        stream = self._stream(name)
        held = stream.inodes()
        new = []
        with os.scandir(path) as entries:
            for entry in entries:
                match = _LOG.fullmatch(entry.name)
                if match and entry.is_file(follow_symlinks=False) and entry.inode() not in held:
                    packed = bool(match["packed"])
                    first = _first(entry.path, packed=packed)
                    if first < 0 or not stream.knows(first):
                        new.append((first, entry, int(match["restart"] or 0), packed))
        folder = os.path.join(self._folder, name)
        for first, entry, restart, packed in sorted(new, key=lambda one: (one[0] < 0, one[0])):
            os.makedirs(folder, mode=0o700, exist_ok=True)
            link = os.path.join(folder, f"{restart}-{entry.inode()}{'.gz' if packed else ''}")
            with contextlib.suppress(FileNotFoundError):
                os.link(entry.path, link, follow_symlinks=False)
                stream.hold(link, restart, first, packed=packed)

    def _stream(self, name: str, done: Iterable[int] = ()) -> streams.Stream:
        if name not in self._streams:
            if name == _AUDIT:
                audited = records.Source(unit="kube-apiserver-audit")
                reader: lines.Reader = lines.AuditLines()
                self._streams[name] = streams.Stream(name, lambda: audited, reader, done)
            else:
                source = _of_container(name, self._labels)
                self._streams[name] = streams.Stream(name, source, lines.CriLines(), done)
        return self._streams[name]

    def _enforce_disk_limit(self) -> None:
        """Drops the oldest files until those that only the spool retains fit in ``keep`` bytes."""
        only_ours = [
            (file.first, status.st_size, stream)
            for stream in self._streams.values()
            for file in stream.files
            if (status := os.stat(file.path)).st_nlink == 1
        ]
        size = sum(one[1] for one in only_ours)
        for _, own, stream in sorted(only_ours, key=lambda one: one[:2]):
            if size <= self._keep:
                return
            lost = stream.lose_first()
            self.lost_bytes += lost
            size -= own
            log.error(
                "%s: dropped %d bytes, because the log backend was unavailable for too long",
                stream.name,
                lost,
            )

    # -- what is sent

    def take(self) -> Batch:
        """Reads the next batch from the containers, round-robin."""
        found: list[records.Record] = []
        marks: dict[str, lines.Place] = {}
        left, now = BATCH, time.time()
        names = sorted(self._streams)
        waiting = [*names[self._turn :], *names[: self._turn]]
        while waiting and left > 0:
            name = waiting.pop(0)
            own, marks[name] = self._streams[name].take(min(left, _SHARE), now)
            if own:
                found += own
                left -= sum(len(record.text) + 1 for record in own)
                waiting.append(name)  # Read it again after the others.
            self._turn = (names.index(name) + 1) % len(names)
        return Batch(found, marks, left <= 0)

    def commit(self, marks: dict[str, lines.Place]) -> None:
        """Records that the backend has accepted everything up to these positions."""
        for name, place in marks.items():
            if name in self._streams:
                self._streams[name].commit(place)


def _first(path: str, *, packed: bool) -> int:
    try:
        return streams.first_time(streams.head(path, packed=packed))
    except (OSError, EOFError):
        return -1


def _held(folder: str) -> Iterator[tuple[str, str]]:
    for parent, _, names in os.walk(folder):
        for name in names:
            if _HELD.fullmatch(name):
                yield os.path.relpath(parent, folder), os.path.join(parent, name)


def _of_container(name: str, labels: Labels) -> Callable[[], records.Source]:
    """Returns a source lookup for the kubelet's ``<namespace>_<pod>_<uid>/<container>`` directory.

    Labels are cached once found, so a deleted pod keeps them.

    Source: the kubelet's pod log layout.
    """
    pod, _, container = name.partition("/")
    namespace, pod_name = (*pod.split("_"), "")[:2]
    known = records.Source(namespace=namespace, pod=pod_name, container=container)

    def source() -> records.Source:
        nonlocal known
        if not known.labels and (found := labels(namespace, pod_name)):
            known = msgspec.structs.replace(known, labels=found)
        return known

    return source
