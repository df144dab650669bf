"""Finds the node's log files, retains them with hard links and tracks the delivered positions."""

import contextlib
import logging
import os
import re
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

from control_plane.node.log_shipper import docker_files, lines, records, streams
from control_plane.node.log_shipper.records import Record

log = logging.getLogger(__name__)

BATCH: Final = 1 << 20
"""Bytes of log data per batch."""
_BYTES_PER_STREAM: Final = 128 << 10
"""Bytes to read from one container before moving on to the next."""
_FRESH: Final = 1.0
"""Seconds within which two changes to a directory may have the same mtime."""
_LOG: Final = re.compile(r"(?:(?P<restart>\d+)\.log(?:\.[\d-]+)?|audit(?:-[\dT.-]+)?\.log)(?P<packed>\.gz)?")
_SPOOLED_NAME: Final = re.compile(r"(?P<restart>\d+)-\d+(?P<packed>\.gz)?")
_AUDIT: Final = "audit"

type Labels = Callable[[str, str], dict[str, str]]
"""Returns a pod's labels, given its namespace and name."""


def lookup_no_labels(namespace: str, name: str) -> dict[str, str]:
    """The label lookup to use when no pod labels are configured."""
    return {}


class Position(msgspec.Struct, frozen=True):
    """The spooled file and offset at which a stream resumes. See ``streams.Stream`` for ``done``."""

    done: tuple[int, ...] = ()
    file: str = ""
    offset: int = 0


class Batch(NamedTuple):
    """Lines, and the stream positions to commit after delivery. ``more`` marks a full batch."""

    records: list[Record]
    marks: dict[str, lines.LogPosition]
    more: bool


class Spool:
    """The log streams of a node.

    ``logs`` is the kubelet's pod log directory and ``audit`` the optional audit log directory. ``directory``
    holds the hard links and must be on the same file system.
    """

    def __init__(
        self,
        logs: str,
        directory: str,
        *,
        audit: str = "",
        keep: int = 1 << 30,
        labels: Labels = lookup_no_labels,
    ) -> None:
        self._pod_logs_dir = logs
        self._audit_log_dir = audit
        self._spool_dir = directory
        self._max_bytes = keep
        self._get_pod_labels = labels
        self._streams: dict[str, streams.Stream] = {}
        self._directory_mtimes: dict[str, int] = {}
        self._round_robin_index = 0
        self.lost_bytes = 0

    # -- what is there

    def load(self, positions: dict[str, Position]) -> None:
        """Resumes from saved positions. Raises: OSError if hard links cannot be created."""
        os.makedirs(self._spool_dir, mode=0o700, exist_ok=True)
        for name, position in positions.items():
            self._get_or_create_stream(name, position.done)
        for name, path in list(_list_spooled_files(self._spool_dir)):
            stream = self._get_or_create_stream(name)
            match = _SPOOLED_NAME.fullmatch(os.path.basename(path))
            assert match is not None
            if os.path.islink(path):
                first = int(path.rpartition("-")[2])
                stream.add_file(
                    path, int(match["restart"]), first, packed=False, kind=docker_files.DockerFile
                )
                continue
            is_compressed = bool(match["packed"])
            stream.add_file(
                path,
                int(match["restart"]),
                _first_line_timestamp(path, packed=is_compressed),
                packed=is_compressed,
            )
        for name, stream in self._streams.items():
            stream.sort_files()
            if last_position := positions.get(name):
                stream.resume(os.path.join(self._spool_dir, name, last_position.file), last_position.offset)

    def positions(self) -> dict[str, Position]:
        return {
            name: Position(tuple(stream.delivered_file_timestamps), *stream.resume_point)
            for name, stream in sorted(self._streams.items())
        }

    def scan_log_files(self) -> None:
        """Links new files, and drops the oldest if the spool is over its size limit."""
        directories = {name: path for name, path in self._log_directories()}
        now = time.time()
        for name, path in directories.items():
            with contextlib.suppress(FileNotFoundError):
                mtime_ns = os.stat(path).st_mtime_ns
                if self._directory_mtimes.get(name) != mtime_ns:
                    self._link_new_files(name, path)
                    # Docker rotates its files in another directory, so this one's mtime does not show it.
                    is_settled = (
                        not self._link_docker_files(name, path) and abs(now - mtime_ns / 1e9) > _FRESH
                    )
                    self._directory_mtimes[name] = mtime_ns if is_settled else 0
        for name in [key for key in self._directory_mtimes if key not in directories]:
            del self._directory_mtimes[name]
        for name in [
            key
            for key, log_stream in self._streams.items()
            if key not in directories and not log_stream.files
        ]:
            del self._streams[name]
            for directory in (name, os.path.dirname(name)):
                with contextlib.suppress(OSError):
                    os.rmdir(os.path.join(self._spool_dir, directory))
        self._enforce_disk_limit()

    def _log_directories(self) -> Iterator[tuple[str, str]]:
        with contextlib.suppress(FileNotFoundError), os.scandir(self._pod_logs_dir) as pods:
            for pod in (pod for pod in pods if not pod.name.startswith(".")):  # The spool may be hidden here.
                with (
                    contextlib.suppress(FileNotFoundError, NotADirectoryError),
                    os.scandir(pod.path) as entries,
                ):
                    yield from (
                        (f"{pod.name}/{child.name}", child.path) for child in entries if child.is_dir()
                    )
        if self._audit_log_dir and os.path.isdir(self._audit_log_dir):
            yield _AUDIT, self._audit_log_dir

    def _link_new_files(self, name: str, path: str) -> None:
        """Links a directory's new log files, recognizing known ones even after a rename."""
        stream = self._get_or_create_stream(name)
        known_inodes = stream.inodes()
        new_files = []
        with os.scandir(path) as entries:
            for entry in entries:
                match = _LOG.fullmatch(entry.name)
                if match and entry.is_file(follow_symlinks=False) and entry.inode() not in known_inodes:
                    is_compressed = bool(match["packed"])
                    first_timestamp = _first_line_timestamp(entry.path, packed=is_compressed)
                    if first_timestamp < 0 or not stream.has_seen_file(first_timestamp):
                        new_files.append((first_timestamp, entry, int(match["restart"] or 0), is_compressed))
        directory = os.path.join(self._spool_dir, name)
        for first_timestamp, entry, restart, is_compressed in sorted(
            new_files, key=lambda item: (item[0] < 0, item[0])
        ):
            os.makedirs(directory, mode=0o700, exist_ok=True)
            link = os.path.join(directory, f"{restart}-{entry.inode()}{'.gz' if is_compressed else ''}")
            with contextlib.suppress(FileNotFoundError):
                os.link(entry.path, link, follow_symlinks=False)
                stream.add_file(link, restart, first_timestamp, packed=is_compressed)

    def _link_docker_files(self, name: str, path: str) -> bool:
        """Adds the new files behind cri-dockerd's symlinks, and returns whether there is such a symlink."""
        targets = {
            int(match["restart"]): target
            for entry in os.listdir(path)
            if (match := _LOG.fullmatch(entry))
            and match["restart"]
            and (target := docker_files.link_target(os.path.join(path, entry)))
        }
        stream, directory = self._get_or_create_stream(name), os.path.join(self._spool_dir, name)
        for restart, target in sorted(targets.items()):
            for first in sorted(docker_files.first_timestamps(target)):
                if not stream.has_seen_file(first):
                    os.makedirs(directory, mode=0o700, exist_ok=True)
                    link = os.path.join(directory, f"{restart}-{first}")
                    with contextlib.suppress(FileExistsError):
                        os.symlink(target, link)
                    stream.add_file(link, restart, first, packed=False, kind=docker_files.DockerFile)
        return bool(targets)

    def _get_or_create_stream(self, name: str, delivered_position: Iterable[int] = ()) -> streams.Stream:
        if name not in self._streams:
            if name == _AUDIT:
                audit_source = records.Source(unit="kube-apiserver-audit")
                reader: lines.Reader = lines.AuditLines()
                self._streams[name] = streams.Stream(name, lambda: audit_source, reader, delivered_position)
            else:
                source = _container_source_lookup(name, self._get_pod_labels)
                self._streams[name] = streams.Stream(name, source, lines.CriLines(), delivered_position)
        return self._streams[name]

    def _enforce_disk_limit(self) -> None:
        """Drops the oldest files until those that only the spool retains fit in ``keep`` bytes."""
        spool_only_files = [
            (file.first_line_timestamp, retained_bytes, stream)
            for stream in self._streams.values()
            for file in stream.files
            if (retained_bytes := file.retained_bytes()) is not None
        ]
        size = sum(spool_file[1] for spool_file in spool_only_files)
        for _, file_size, stream in sorted(spool_only_files, key=lambda item: item[:2]):
            if size <= self._max_bytes:
                return
            dropped_bytes = stream.drop_oldest_file()
            self.lost_bytes += dropped_bytes
            size -= file_size
            log.error(
                "%s: dropped %d bytes, because the log backend was unavailable for too long",
                stream.name,
                dropped_bytes,
            )

    # -- what is sent

    def read_batch(self) -> Batch:
        """Reads the next batch from the containers, round-robin."""
        batch: list[records.Record] = []
        commit_positions: dict[str, lines.LogPosition] = {}
        remaining_capacity, now = BATCH, time.time()
        names = sorted(self._streams)
        stream_names = [*names[self._round_robin_index :], *names[: self._round_robin_index]]
        while stream_names and remaining_capacity > 0:
            name = stream_names.pop(0)
            stream_records, commit_positions[name] = self._streams[name].read_batch(
                min(remaining_capacity, _BYTES_PER_STREAM), now
            )
            if stream_records:
                batch += stream_records
                remaining_capacity -= sum(len(record.text) + 1 for record in stream_records)
                stream_names.append(name)  # Read it again after the others.
            self._round_robin_index = (names.index(name) + 1) % len(names)
        return Batch(batch, commit_positions, remaining_capacity <= 0)

    def commit(self, commit_positions: dict[str, lines.LogPosition]) -> None:
        """Records that the backend has accepted everything up to these positions."""
        for name, position in commit_positions.items():
            if name in self._streams:
                self._streams[name].commit(position)


def _first_line_timestamp(path: str, *, packed: bool) -> int:
    try:
        return streams.first_line_timestamp(streams.read_first_line(path, packed=packed))
    except OSError, EOFError:
        return -1


def _list_spooled_files(directory: str) -> Iterator[tuple[str, str]]:
    for parent, _, names in os.walk(directory):
        for name in names:
            if _SPOOLED_NAME.fullmatch(name):
                yield os.path.relpath(parent, directory), os.path.join(parent, name)


def _container_source_lookup(name: str, labels: Labels) -> Callable[[], records.Source]:
    """Returns a source lookup for the kubelet's ``<namespace>_<pod>_<uid>/<container>`` directory.

    Labels are cached once found, so a deleted pod keeps them.

    Source: the kubelet's pod log layout.
    """
    pod, _, container = name.partition("/")
    namespace, pod_name = (*pod.split("_"), "")[:2]
    cached_source = records.Source(namespace=namespace, pod=pod_name, container=container)

    def source() -> records.Source:
        nonlocal cached_source
        if not cached_source.labels and (pod_labels := labels(namespace, pod_name)):
            cached_source = msgspec.structs.replace(cached_source, labels=pod_labels)
        return cached_source

    return source
