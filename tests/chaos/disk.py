"""A small file system in an image file, which can stall and fill up while this computer's disk does not."""

import contextlib
import errno
import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

from tests.e2e.cluster import run

#: `up` needs 1 GiB free on a separate disk for etcd.
_BYTES = 1536 << 20


class Disk:
    def __init__(self, directory: Path) -> None:
        self._image, self._mount = directory / "disk.img", directory / "disk"

    def _require_mount(self) -> Path:
        """Without the mount, freezing or filling this path would hit the file system around it."""
        assert self._mount.is_mount(), f"{self._mount} is not mounted"
        return self._mount

    def attach(self, volume: Path) -> None:
        """Copies the directory ``volume``, which must not be in use, and mounts the copy over it."""
        with self._image.open("wb") as image:
            image.truncate(_BYTES)
        run("mkfs.ext4", "-q", "-m", "0", self._image)
        self._mount.mkdir()
        run("mount", "-o", "loop", self._image, self._mount)
        run("cp", "-a", volume, self._require_mount() / "data")
        run("mount", "--bind", self._mount / "data", volume)

    def detach(self, volume: Path) -> None:
        """Copies the current data back. It also undoes an ``attach`` that failed halfway."""
        if volume.is_mount():
            run("umount", volume)
            shutil.rmtree(volume / "member")
            run("cp", "-a", f"{self._require_mount()}/data/.", volume)
        if self._mount.is_mount():
            run("umount", self._mount)
        self._image.unlink(missing_ok=True)

    def stall(self, seconds: float) -> None:
        run("fsfreeze", "--freeze", self._require_mount())
        try:
            time.sleep(seconds)
        finally:
            run("fsfreeze", "--unfreeze", self._mount)

    @contextlib.contextmanager
    def full(self) -> Iterator[None]:
        filler = self._require_mount() / "filler"
        try:
            with filler.open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, _BYTES)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
        try:
            assert shutil.disk_usage(self._mount).free < 1 << 20, "the disk is not full"
            yield
        finally:
            filler.unlink()
