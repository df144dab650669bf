"""Volume copies contain everything that users wrote, and none of the node's own files."""

import os
from pathlib import Path

import pytest

from control_plane.component_base import subprocesses
from control_plane.node.storage import cloning, copier, copies
from control_plane.node.storage.directories import VolumeDirectories, VolumeInUse

MEBI = 1 << 20


@pytest.fixture
def disk(tmp_path: Path) -> VolumeDirectories:
    directories = VolumeDirectories(str(tmp_path))
    directories.quotas_enforced = False
    return directories


def test_volume_copy_preserves_links_holes_times_and_attributes(tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    for directory in (source, target):
        directory.mkdir()
    (source / "a/b").mkdir(parents=True)
    (source / "a/b/file").write_bytes(b"x" * 5000)
    os.utime(source / "a/b/file", ns=(1, 2))
    os.utime(source / "a", ns=(3, 4))
    os.chmod(source / "a/b/file", 0o4640)
    os.link(source / "a/b/file", source / "same")
    (source / "link").symlink_to("/etc/hostname")
    os.mkfifo(source / "pipe", 0o600)
    with (source / "sparse").open("wb") as stream:
        stream.seek(8 * MEBI)
        stream.write(b"end")
        stream.truncate(16 * MEBI)
    used_bytes, _ = cloning.clone(str(source), str(target), MEBI, "")
    file = (target / "a/b/file").stat()
    assert (file.st_mode & 0o7777, file.st_mtime_ns, file.st_nlink) == (0o4640, 2, 2)
    assert (target / "a").stat().st_mtime_ns == 4
    assert (target / "same").read_bytes() == b"x" * 5000
    assert os.readlink(target / "link") == "/etc/hostname"
    assert (target / "pipe").is_fifo()
    assert (target / "sparse").read_bytes() == (source / "sparse").read_bytes()
    assert 5000 <= used_bytes < MEBI


def test_copy_does_not_follow_directory_swapped_for_symlink(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    secret, source, target = (tmp_path / name for name in ("secret", "source", "target"))
    for directory in (secret, source, target, source / "folder"):
        directory.mkdir()
    (secret / "key").write_text("of the node")
    real_stat = os.stat

    def swap(name: str, **options: object) -> os.stat_result:
        stats = real_stat(name, **options)  # type: ignore[arg-type]
        if name == "folder":
            (source / "folder").rmdir()
            (source / "folder").symlink_to(secret)
        return stats

    monkeypatch.setattr(copier.os, "stat", swap)
    cloning.clone(str(source), str(target), MEBI, "")
    assert list(target.iterdir()) == []


async def test_snapshot_is_immutable_and_survives_restart(disk: VolumeDirectories, tmp_path: Path) -> None:
    disk.create_volume("pvc-1", MEBI)
    (tmp_path / "pvc-1/file").write_text("first")
    snapshot = await copies.Copies(disk).create_snapshot("snapshot-1", "pvc-1", MEBI, now=7, room=MEBI)
    (tmp_path / "pvc-1/file").write_text("second")
    (tmp_path / "new-snapshot-2/data").mkdir(parents=True)
    (tmp_path / "new-pvc-3").mkdir()
    store = copies.Copies(disk)
    assert store.snapshots == {"snapshot-1": snapshot}
    assert (snapshot.volume, snapshot.created, snapshot.size) == ("pvc-1", 7, MEBI) and snapshot.used > 0
    assert await store.create_snapshot("snapshot-1", "pvc-1", MEBI, now=8, room=MEBI) == snapshot
    assert await store.recover_unfinished_clones() == ["pvc-3"]

    await store.start_clone("pvc-3", MEBI, "snapshot-1", MEBI)
    assert disk.volume_names() == ["pvc-1"]
    store.finish_clone("pvc-3")
    store.finish_clone("pvc-3")
    assert (tmp_path / "pvc-3/file").read_text() == "first"
    with disk.protect_while_reading("snapshot-1"), pytest.raises(VolumeInUse, match="is still being copied"):
        await store.remove("snapshot-1")
    await store.remove("snapshot-1")
    await store.remove("snapshot-1")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["pvc-1", "pvc-3"]


async def test_failed_volume_copy_leaves_no_files(disk: VolumeDirectories, tmp_path: Path) -> None:
    store = copies.Copies(disk)
    with pytest.raises(FileNotFoundError, match="no such volume"):
        await store.start_clone("pvc-2", MEBI, "pvc-1", MEBI)
    with pytest.raises(subprocesses.CommandError):
        async with store._staging_directory("pvc-2", "pvc-1") as path:
            await copies._run_copier(str(tmp_path / "missing"), path, MEBI)
    assert list(tmp_path.iterdir()) == []
