"""Volumes on a disk without quotas."""

import os
from pathlib import Path

import pytest

from control_plane.node.storage.directories import VolumeDirectories

MEBI = 1 << 20


@pytest.fixture
def disk(tmp_path: Path) -> VolumeDirectories:
    directories = VolumeDirectories(str(tmp_path))
    directories.quotas_enforced = False
    return directories


async def test_volume_creation_is_idempotent_and_removal_deletes_all_content(
    disk: VolumeDirectories, tmp_path: Path
) -> None:
    disk.create_volume("pvc-1", MEBI)
    deep = tmp_path / "pvc-1"
    (deep / "file").write_text("kept")
    disk.create_volume("pvc-1", MEBI)
    assert (deep / "file").read_text() == "kept"
    assert not disk.remove_if_empty("pvc-1") and disk.volume_names() == ["pvc-1"]
    # Deeper than Python's stack.
    parent_fd = os.open(deep, os.O_RDONLY)
    for _ in range(1500):
        os.mkdir("d", dir_fd=parent_fd)
        child_fd = os.open("d", os.O_RDONLY, dir_fd=parent_fd)
        os.close(parent_fd)
        parent_fd = child_fd
    os.close(parent_fd)
    await disk.remove("pvc-1")
    await disk.remove("pvc-1")
    assert disk.volume_names() == []


def test_sweep_removes_empty_volume_directory(disk: VolumeDirectories) -> None:
    disk.create_volume("pvc-1", MEBI)
    assert disk.remove_if_empty("pvc-1") and disk.remove_if_empty("pvc-1") and not disk.has_volume("pvc-1")


@pytest.mark.parametrize("name", ["pvc-../..", "other", "", "pvc-link"])
def test_volume_operations_never_touch_non_volume_paths(
    disk: VolumeDirectories, tmp_path: Path, name: str
) -> None:
    (tmp_path / "other").mkdir()
    (tmp_path / "pvc-link").symlink_to(tmp_path / "other")
    with pytest.raises(OSError, match=r"no such volume|must begin with"):
        disk.create_volume(name, MEBI)
    with pytest.raises(FileNotFoundError):
        disk.volume_path(name)
    assert (tmp_path / "other").exists()


def test_available_capacity_excludes_provisioned_volume_sizes(disk: VolumeDirectories) -> None:
    free = disk.available_bytes({})
    assert free > 0
    stats = os.statvfs(disk.path)
    total = (stats.f_blocks - stats.f_bfree + stats.f_bavail) * stats.f_frsize
    assert disk.available_bytes({"pvc-1": total - MEBI}) == MEBI
    assert disk.available_bytes({"pvc-1": total + MEBI}) == 0


def test_overcommitted_disk_offers_its_free_space_whatever_is_requested(tmp_path: Path) -> None:
    disk = VolumeDirectories(str(tmp_path), overcommit=True)
    assert disk.available_bytes({"pvc-1": 1 << 60}) > 0
