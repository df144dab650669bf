"""State files survive a power cut."""

import os
from pathlib import Path

import pytest

from control_plane.lib.files import atomic_write


def test_atomic_write_fsyncs_file_before_rename_and_directory_after(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, observed = tmp_path / "state", []
    path.write_bytes(b"old")

    def fsync(descriptor: int) -> None:
        synced = Path(f"/proc/self/fd/{descriptor}")
        observed.append(("directory" if synced.is_dir() else synced.read_bytes(), path.read_bytes()))

    monkeypatch.setattr(os, "fsync", fsync)
    atomic_write.write(path, b"new")
    assert observed == [(b"new", b"old"), ("directory", b"new")]


def test_failed_atomic_write_keeps_old_file_and_leaves_no_temp_file(tmp_path: Path) -> None:
    path = tmp_path / ("n" * 255)
    atomic_write.write(path, b"old", mode=0o664)

    def fail() -> None:
        with atomic_write.open_for_writing(path) as file:
            file.write(b"half")
            raise OSError("disk full")

    with pytest.raises(OSError, match="disk full"):
        fail()
    assert list(tmp_path.iterdir()) == [path]
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"old", 0o664)


def test_atomic_write_replaces_symlink_without_following_it(tmp_path: Path) -> None:
    (tmp_path / "b").write_bytes(b"keep")
    for target in "ab":
        atomic_write.symlink(target, tmp_path / "current")
    assert os.readlink(tmp_path / "current") == "b"
    atomic_write.write(tmp_path / "current", b"new")
    assert (tmp_path / "b").read_bytes() == b"keep"
    assert sorted(os.listdir(tmp_path)) == ["b", "current"]


def test_atomic_symlink_does_not_replace_a_directory(tmp_path: Path) -> None:
    (tmp_path / "current").mkdir()
    with pytest.raises(IsADirectoryError):
        atomic_write.symlink("new", tmp_path / "current")
    assert [(path.name, path.is_symlink()) for path in tmp_path.iterdir()] == [("current", False)]
