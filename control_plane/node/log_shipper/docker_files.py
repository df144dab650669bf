"""Reads the logs of cri-dockerd, which are symlinks to files that Docker writes and rotates.

They are on another mount, so the spool has a symlink instead of a hard link, and cannot retain them. Docker
renames and truncates them, and inodes are reused, so only the first line's timestamp identifies a file.

Source: moby daemon/logger/loggerutils/logfile.go, cri-dockerd core/logs.go.
"""

import contextlib
import errno
import glob
import os
import re
from collections.abc import Iterator
from typing import BinaryIO, Final

from control_plane.node.log_shipper import streams

#: No other symlink is followed, or a pod that mounts /var/log could have any file of the node shipped.
_TARGET: Final = re.compile(r"/.*/([0-9a-f]{64})/\1-json\.log")
#: Docker's records have up to 16 KiB of output, which escaping can make six times as long.
_MAX_RECORD_BYTES: Final = 256 << 10


def link_target(path: str) -> str:
    """Returns the log of Docker that a path links to, or "" if it is anything else."""
    try:
        target = os.readlink(path)
    except OSError:
        return ""
    return target if _TARGET.fullmatch(target) else ""


def first_timestamps(target: str) -> list[int]:
    """Identifies the current and rotated files of a log, except those without a complete line."""
    return [timestamp for timestamp, _ in _open_each(target) if timestamp > 0]


def _open_each(target: str) -> Iterator[tuple[int, BinaryIO]]:
    """Yields each file with its first timestamp, and closes it afterwards.

    The current file comes first, so one that is renamed meanwhile is still found among the rotated ones.
    """
    yield from _open_one(target)
    numbers = (path.rpartition(".")[2] for path in glob.glob(f"{glob.escape(target)}.*"))
    last_number = max(
        (int(number) for number in numbers if number.isdecimal() and len(number) < 4), default=0
    )
    for number in range(1, last_number + 2):
        yield from _open_one(f"{target}.{number}")


def _open_one(path: str) -> Iterator[tuple[int, BinaryIO]]:
    with contextlib.suppress(OSError), open(path, "rb", opener=_open_plain_file) as file:
        line = file.readline(_MAX_RECORD_BYTES)
        yield streams.first_line_timestamp(line[:-1]) if line.endswith(b"\n") else -1, file


def _open_plain_file(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)


class DockerFile(streams.SpooledFile):
    """One file of a log, under whichever name it has now."""

    def status(self) -> os.stat_result:
        with self._open() as file:
            return os.fstat(file.fileno())

    def is_deleted(self, status: os.stat_result) -> bool:
        return False

    def retained_bytes(self) -> int | None:
        return None

    def read(self, offset: int, size: int) -> bytes:
        with self._open() as file:
            return os.pread(file.fileno(), size, offset)

    def _open(self) -> BinaryIO:
        for timestamp, file in _open_each(os.readlink(self.path)):
            if timestamp == self.first_line_timestamp:
                return open(os.dup(file.fileno()), "rb", buffering=0)
        raise FileNotFoundError(errno.ENOENT, "Docker has deleted it")
