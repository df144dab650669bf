"""A later round of the copier finds every kind of change, and reads nothing else."""

import contextlib
import errno
import math
import mmap
import os
import random
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from control_plane.node.kubelet.volumes import mounts
from control_plane.node.storage import changes, copier
from tests.support import volume_changes


@pytest.fixture(params=["disk", "tmpfs"])
def directory(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """tmpfs never sets a file's times for a write through mmap."""
    if request.param == "tmpfs":
        mounts.mount_tmpfs(str(tmp_path), 256 << 20)
    yield tmp_path
    if request.param == "tmpfs":
        mounts.unmount(str(tmp_path))


@contextlib.contextmanager
def after_first_round(directory: Path, *, settle: bool = True) -> Iterator[copier.Copier]:
    (directory / "copy").mkdir()
    time.sleep(changes.SETTLE_SECONDS * settle)
    with contextlib.closing(copier.Copier(str(directory / "volume"), str(directory / "copy"), 1 << 30)) as it:
        it.copy_tree()
        yield it


def assert_same(directory: Path) -> None:
    assert volume_changes.describe(directory / "copy") == volume_changes.describe(directory / "volume")


def io_bytes(field: str, work: Callable[[], None]) -> int:
    def count() -> int:
        return int(Path("/proc/self/io").read_text().partition(f"{field}: ")[2].split()[0])

    before = count()
    work()
    return count() - before


@pytest.mark.parametrize("settle", [True, False], ids=["old-files", "new-files"])
def test_last_round_finds_every_kind_of_change(directory: Path, settle: bool) -> None:
    volume_changes.prepare(directory / "volume")
    with after_first_round(directory, settle=settle) as files:
        volume_changes.change(directory / "volume")
        files.finish(math.inf)
    assert_same(directory)


def test_write_through_mmap_is_found_although_the_page_was_dirty_before(directory: Path) -> None:
    (path := directory / "volume/mapped").parent.mkdir()
    path.write_bytes(bytes(8192))
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        mapping[0] = 1
        with after_first_round(directory) as files:
            mapping[0] = 2
            files.finish(math.inf)
    assert (directory / "copy/mapped").read_bytes()[0] == 2


def test_last_round_reads_only_changed_files_and_writes_only_changed_blocks(tmp_path: Path) -> None:
    (tmp_path / "volume").mkdir()
    (tmp_path / "volume/still").write_bytes(os.urandom(64 << 20))
    (tmp_path / "volume/table").write_bytes(os.urandom(8 << 20))
    with after_first_round(tmp_path) as files:
        for field, limit in (("rchar", 20 << 20), ("wchar", 1 << 20)):
            with (tmp_path / "volume/table").open("r+b") as file:
                file.write(field.encode())
            assert io_bytes(field, lambda: files.finish(math.inf)) < limit
        assert 72 << 20 <= files.used_bytes < 73 << 20
    assert_same(tmp_path)


@pytest.mark.parametrize("first_round", [copier.Copier.outline, copier.Copier.copy_tree])
def test_many_small_files_leave_the_pods_some_inodes(
    tmp_path: Path, first_round: Callable[[copier.Copier], None]
) -> None:
    mounts.mount("tmpfs", str(tmp_path), "tmpfs", 0, "nr_inodes=10000")
    try:
        for name in ("volume", "copy"):
            (tmp_path / name).mkdir()
        for number in range(6000):
            os.symlink("target", tmp_path / f"volume/{number}")
        files = copier.Copier(str(tmp_path / "volume"), str(tmp_path / "copy"), 1 << 30)
        with contextlib.closing(files), pytest.raises(OSError, check=lambda it: it.errno == errno.ENOSPC):
            first_round(files)
        assert os.statvfs(tmp_path).f_favail >= 50
    finally:
        mounts.unmount(str(tmp_path))


def test_last_round_stops_at_its_deadline(tmp_path: Path) -> None:
    volume_changes.prepare(tmp_path / "volume")
    with after_first_round(tmp_path, settle=False) as files, pytest.raises(TimeoutError):
        files.finish(time.monotonic())


@pytest.mark.parametrize("seed", range(3))
def test_copy_equals_the_volume_after_random_changes(tmp_path: Path, seed: int) -> None:
    volume, choice = tmp_path / "volume", random.Random(seed)
    volume.mkdir()

    def change(count: int) -> None:
        for _ in range(count):
            first, second = (
                volume.joinpath(*choice.choices("abc", k=choice.randint(1, 3))) for _ in range(2)
            )
            steps = (
                *[(Path.mkdir, first), (Path.write_bytes, first, choice.randbytes(8))] * 2,
                *[(os.rename, first, second), (os.link, first, second)] * 2,
                *[(os.unlink, first), (os.mknod, first), (os.truncate, first, 5000)],
                (shutil.rmtree, volume.joinpath(*choice.choices("abc", k=3))),
            )
            function, *arguments = choice.choice(steps)
            with contextlib.suppress(OSError):
                function(*arguments)

    for name in ("a/a", "b/b", "c"):
        (volume / name).mkdir(parents=True)
    change(300)
    with after_first_round(tmp_path) as files:
        for _ in range(30):
            change(5)
            files.finish(math.inf)
            assert_same(tmp_path)
