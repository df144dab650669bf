"""Lets restic read a directory into a volume's repository."""

import contextlib
import math
import os
import shutil
import time
from collections.abc import Callable
from typing import Final

import msgspec

from control_plane.lib.volume_copies import records, restic
from control_plane.lib.volume_copies.messages import VolumeError
from control_plane.node.storage.backup import contents
from control_plane.node.storage.backup import disk as disks

_MAX_DISK_SIZES: Final = 2
"""restic reads the holes of a sparse file too, so one tenant could keep it from the others' volumes."""
_MAX_READS_OF_LINKED: Final = 100
"""restic also reads a file once for each of its hard links."""
_READS_PER_BYTE: Final = 4
"""restic reads new data three times: from the volume, and from its own files to hash and to send them."""
_OVERHEAD_BYTES: Final = 1 << 30
_TOO_SPARSE: Final = f"its sparse files are more than {_MAX_DISK_SIZES} times as large as the disk"
_TOO_LINKED: Final = f"its hard links add up to more than {_MAX_READS_OF_LINKED} times the size of their data"


class Summary(msgspec.Struct, frozen=True):
    snapshot_id: records.SnapshotId
    total_bytes_processed: int = 0
    data_added: int = 0
    files_new: int = 0
    files_unmodified: int = 0


class _FileError(msgspec.Struct, frozen=True):
    item: str
    error: dict[str, object] = {}


class Reader:
    """Makes restic snapshots of the volume at ``path``, or of a tree that stands in for it.

    Methods raise VolumeError and OSError.
    """

    def __init__(self, disk: disks.Disk, program: restic.Restic, path: str) -> None:
        self._disk, self._program, self._path = disk, program, path
        max_bytes, sizes = _MAX_DISK_SIZES * shutil.disk_usage(path).total, contents.sizes(path)
        self.added_bytes = 0
        # This comes before anything is sent. The limit on the bytes read catches files that grow later.
        if sizes.distinct > max_bytes:
            raise VolumeError(_TOO_SPARSE)
        if sizes.distinct + sizes.repeated > max_bytes + _MAX_READS_OF_LINKED * sizes.linked:
            raise VolumeError(_TOO_LINKED)
        self._max_read_bytes = _READS_PER_BYTE * max_bytes + sizes.repeated + _OVERHEAD_BYTES

    def read_volume(
        self,
        parent: str,
        is_in_use: Callable[[], bool] = lambda: False,
        deadline: float = math.inf,
        *,
        may_miss_files: bool = False,
    ) -> Summary:
        """Reads the files that differ from ``parent`` in their inode or times, or all without a parent.

        ``is_in_use`` is called regularly. Raises TimeoutError at the monotonic ``deadline``.
        """
        # restic also reports an error if the parent's data is missing, but then stores the file again.
        for base in ([f"--parent={parent}"] if parent else []) + ["--force"]:
            started_at = time.time()
            result = self._run(self._path, [base], is_in_use, deadline)
            if result.code == restic.FAILED:
                if base != "--force" and parent[:8] in result.stderr:  # Its snapshot is damaged or gone.
                    continue
                raise VolumeError(f"restic backup failed: {restic.summarize_errors(result)}")
            if not result.code or may_miss_files:
                return self._summary(result)
            if is_in_use() and _only_files_changed(result, self._path, started_at):
                return self._summary(result)
        raise VolumeError(f"restic cannot read some files: {restic.summarize_errors(result)}")

    def read_stand_in(self, path: str, parent: str, *options: str) -> Summary | None:
        """Returns None if restic could not take everything that it has skipped from ``parent``."""
        result = self._run(path, [f"--parent={parent}", *options], lambda: False, math.inf)
        if result.code == restic.FAILED:
            raise VolumeError(f"restic backup failed: {restic.summarize_errors(result)}")
        return None if result.code else self._summary(result)

    def _run(
        self, path: str, options: list[str], watch: Callable[[], object], deadline: float
    ) -> restic.Result:
        def tick(read_bytes: int) -> None:
            watch()
            if read_bytes > self._max_read_bytes:
                raise VolumeError(_TOO_SPARSE)
            if time.monotonic() > deadline:
                raise TimeoutError

        return self._program.run(
            *("backup", "--json", "--host=kubeforge", *options, disks.DATA),
            accept=(0, restic.INCOMPLETE, restic.FAILED),
            prepare=self._disk.confinement(path, read_only=True),
            tick=tick,
        )

    def _summary(self, result: restic.Result) -> Summary:
        try:
            summary = msgspec.json.decode(result.stdout.rstrip().rpartition("\n")[2], type=Summary)
        except msgspec.DecodeError as error:
            raise VolumeError(f"restic did not report a snapshot: {error}") from error
        self.added_bytes += summary.data_added
        return summary


def _only_files_changed(result: restic.Result, source: str, started_at: float) -> bool:
    """Whether each file that restic missed was deleted or replaced meanwhile, which is normal."""
    file_errors = []
    for line in result.stderr.splitlines():
        with contextlib.suppress(msgspec.DecodeError):
            file_errors.append(msgspec.json.decode(line, type=_FileError))
    for file_error in file_errors:
        if "input/output error" in str(file_error.error) or file_error.error.get("Err") == 5:
            return False
        path = os.path.join(source, f"/{file_error.item}".partition(f"/{disks.DATA}/")[2])
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            if os.lstat(path).st_ctime < started_at - 1:
                return False
    return bool(file_errors)
