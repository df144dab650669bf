"""Removal of directory trees. Mount points need root: see tests/component/kubelet/test_host_mounts.py."""

import errno
import io
import os
import subprocess
import sys
from pathlib import Path

import pytest

from control_plane.lib.files import safe_remove
from tests.unit.fake_mounts import pretend_mount_points


@pytest.fixture
def outside_directory(tmp_path: Path) -> Path:
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/file").write_text("keep")
    return tmp_path / "outside"


def test_symlinks_are_removed_and_their_targets_stay(tmp_path: Path, outside_directory: Path) -> None:
    (tmp_path / "tree/sub").mkdir(parents=True)
    (tmp_path / "tree/sub/link").symlink_to(outside_directory)
    os.mkfifo(tmp_path / "tree/fifo")
    (tmp_path / "top").symlink_to(outside_directory)
    with pytest.raises(NotADirectoryError):
        safe_remove.remove_contents(f"{tmp_path}/top/")
    for name in ("tree", "top/", "missing", "missing/below"):
        safe_remove.remove_tree(f"{tmp_path}/{name}")
    assert os.listdir(tmp_path) == ["outside"]
    assert (outside_directory / "file").exists()


def test_tree_deeper_than_the_stack_and_path_max_is_removed(tmp_path: Path) -> None:
    current = os.open(tmp_path, os.O_RDONLY)
    for _ in range(2500):
        os.mkdir("dir", dir_fd=current)
        parent, current = current, os.open("dir", os.O_RDONLY, dir_fd=current)
        os.close(parent)
    os.close(current)
    safe_remove.remove_contents(tmp_path)
    assert not os.listdir(tmp_path)


def test_directories_without_permissions_are_removed(tmp_path: Path) -> None:
    (tmp_path / "tree/locked").mkdir(parents=True)
    (tmp_path / "tree/locked/file").touch()
    (tmp_path / "tree/locked").chmod(0)
    (tmp_path / "tree").chmod(0o500)
    safe_remove.remove_tree(tmp_path / "tree")
    assert not os.listdir(tmp_path)


def test_safe_remove_does_not_enter_directory_swapped_for_symlink(
    tmp_path: Path, outside_directory: Path
) -> None:
    for name in "ab":
        (tmp_path / "tree" / name).mkdir(parents=True)
    entries = safe_remove.walk(tmp_path / "tree")
    swapped = tmp_path / "tree" / ("a" if next(entries).name == "b" else "b")
    swapped.rmdir()
    swapped.symlink_to(outside_directory)
    assert [(entry.name, entry.kind) for entry in entries] == [(swapped.name, safe_remove.Kind.OTHER)]


def test_safe_remove_walk_stops_if_directory_is_moved_out_of_tree(
    tmp_path: Path, outside_directory: Path
) -> None:
    (tmp_path / "tree/sub").mkdir(parents=True)
    (tmp_path / "tree/sub/file").touch()
    entries = safe_remove.walk(tmp_path / "tree")
    assert next(entries).path == f"{tmp_path}/tree/sub/file"
    (tmp_path / "tree/sub").rename(outside_directory / "sub")
    with pytest.raises(OSError, match="moved"):
        next(entries)


@pytest.mark.parametrize("suffix", ["/.", "/.."])
def test_safe_remove_rejects_path_without_final_component(outside_directory: Path, suffix: str) -> None:
    with pytest.raises(OSError, match="does not end in a name"):
        safe_remove.remove_tree(f"{outside_directory}{suffix}")
    assert (outside_directory / "file").exists()


def test_safe_remove_runs_as_script_without_site_packages(outside_directory: Path) -> None:
    subprocess.run([sys.executable, "-I", "-S", safe_remove.__file__, outside_directory], check=True)
    assert not outside_directory.exists()


def test_safe_remove_deletes_everything_except_a_mount_point(
    tmp_path: Path,
    outside_directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    for name in ("a", "z"):
        (tmp_path / name).touch()
    pretend_mount_points(monkeypatch, safe_remove, outside_directory)
    assert safe_remove.main([str(tmp_path)]) == 1
    assert f"cannot remove {outside_directory}: refusing to remove a mount point" in capsys.readouterr().err
    assert (os.listdir(tmp_path), os.listdir(outside_directory)) == (["outside"], ["file"])


@pytest.mark.parametrize(
    ("code", "expected"), [(errno.EBUSY, safe_remove.MountPointError), (errno.EPERM, PermissionError)]
)
def test_safe_remove_names_the_file_that_it_cannot_delete(
    outside_directory: Path, monkeypatch: pytest.MonkeyPatch, code: int, expected: type[OSError]
) -> None:
    def unlink(name: str, *, dir_fd: int) -> None:
        raise OSError(code, os.strerror(code), name)

    with monkeypatch.context() as patch, pytest.raises(expected) as raised:
        patch.setattr(os, "unlink", unlink)
        safe_remove.remove_tree(outside_directory)
    assert raised.value.filename == f"{outside_directory}/file"


def test_safe_remove_deletes_nothing_if_it_cannot_detect_mount_points(
    outside_directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(safe_remove, "open", lambda *_, **__: io.BytesIO(b"pos: 0\n"), raising=False)
    with pytest.raises(OSError, match="cannot detect mount points"):
        safe_remove.remove_tree(outside_directory)
    assert (outside_directory / "file").exists()


def test_files_that_vanish_meanwhile_do_not_stop_the_removal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unlink_twice(name: str, *, dir_fd: int) -> None:
        for _ in range(2):
            os.remove(name, dir_fd=dir_fd)

    for name in "ab":
        (tmp_path / name).touch()
    monkeypatch.setattr(os, "unlink", unlink_twice)
    safe_remove.remove_contents(tmp_path)
    assert not os.listdir(tmp_path)


def test_walk_changes_no_permissions(tmp_path: Path) -> None:
    (tmp_path / "read-only").mkdir(0o500)
    assert [entry.name for entry in safe_remove.walk(tmp_path)] == ["read-only"]
    assert (tmp_path / "read-only").stat().st_mode & 0o777 == 0o500
