"""Volumes on a disk without quotas."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from control_plane.node.storage.directories import VolumeDirectories

MEBI = 1 << 20


@pytest.fixture
def disk(tmp_path: Path) -> VolumeDirectories:
    made = VolumeDirectories(str(tmp_path))
    made.enforced = False
    return made


async def test_a_volume_is_made_once_and_removed_with_all_that_users_wrote(
    disk: VolumeDirectories, tmp_path: Path
) -> None:
    disk.make("pvc-1", MEBI)
    deep = tmp_path / "pvc-1"
    (deep / "file").write_text("kept")
    disk.make("pvc-1", MEBI)
    assert (deep / "file").read_text() == "kept"
    assert not disk.sweep("pvc-1") and disk.names() == ["pvc-1"]
    # Deeper than Python's stack.
    here = os.open(deep, os.O_RDONLY)
    for _ in range(1500):
        os.mkdir("d", dir_fd=here)
        below = os.open("d", os.O_RDONLY, dir_fd=here)
        os.close(here)
        here = below
    os.close(here)
    await disk.remove("pvc-1")
    await disk.remove("pvc-1")
    assert disk.names() == []


def test_an_empty_folder_can_be_swept(disk: VolumeDirectories) -> None:
    disk.make("pvc-1", MEBI)
    assert disk.sweep("pvc-1") and disk.sweep("pvc-1") and not disk.has("pvc-1")


@pytest.mark.parametrize("name", ["pvc-../..", "other", "", "pvc-link"])
def test_nothing_but_volumes_is_touched(disk: VolumeDirectories, tmp_path: Path, name: str) -> None:
    (tmp_path / "other").mkdir()
    (tmp_path / "pvc-link").symlink_to(tmp_path / "other")
    with pytest.raises(OSError, match=r"no such volume|must begin with"):
        disk.make(name, MEBI)
    with pytest.raises(FileNotFoundError):
        disk.where(name)
    assert (tmp_path / "other").exists()


def test_what_is_promised_is_not_promised_again(disk: VolumeDirectories) -> None:
    free = disk.available({})
    assert free > 0
    found = os.statvfs(disk.path)
    whole = (found.f_blocks - found.f_bfree + found.f_bavail) * found.f_frsize
    assert disk.available({"pvc-1": whole - MEBI}) == MEBI
    assert disk.available({"pvc-1": whole + MEBI}) == 0
