"""A pod's symlinks, FIFOs and deep trees neither reach the host's files nor stall the kubelet."""

import os
import stat
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.files import safe_remove
from control_plane.node.kubelet import local_storage
from control_plane.node.kubelet.cri import labels
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import termination_messages
from control_plane.node.kubelet.volumes import atomic_writer, fs_group, mounts, payload, sub_path
from control_plane.node.kubelet.volumes.atomic_writer import File


@pytest.fixture
def host_file(tmp_path: Path) -> Path:
    (tmp_path / "host").write_text("secret")
    (tmp_path / "host").chmod(0o600)
    return tmp_path / "host"


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (tmp_path / "volume").mkdir()
    (tmp_path / "volume").chmod(0o777)
    return tmp_path / "volume"


def test_sub_path_swapped_for_a_symlink_after_mkdir_changes_no_host_file(
    volume: Path, host_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "mkdir", lambda name, _, dir_fd: os.symlink(host_file, name, dir_fd=dir_fd))
    with pytest.raises(payload.VolumeError):
        sub_path.bind_mount(str(volume), "new", f"{volume}-target", "c")
    assert stat.S_IMODE(host_file.stat().st_mode) == 0o600


def test_file_swapped_for_a_symlink_while_fs_group_is_applied_changes_no_host_file(
    volume: Path, host_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (volume / "file").touch(0o600)
    chmod = os.chmod

    def swap_then_chmod(*arguments: Any) -> None:
        if not (volume / "file").is_symlink():
            (volume / "file").rename(volume / "moved")
            (volume / "file").symlink_to(host_file)
        chmod(*arguments)

    monkeypatch.setattr(os, "chmod", swap_then_chmod)
    fs_group.apply_fs_group(str(volume), os.getgid())
    assert [stat.S_IMODE(file.stat().st_mode) for file in (host_file, volume / "moved")] == [0o600, 0o660]


def test_very_deep_tree_is_measured_and_gets_its_fs_group(volume: Path) -> None:
    path = str(volume)
    for _ in range(1200):
        path += "/d"
        os.mkdir(path, 0o700)
    try:
        assert local_storage.directory_usage(str(volume)).inodes == 1200
        fs_group.apply_fs_group(str(volume), os.getgid())
        assert stat.S_IMODE(os.stat(path).st_mode) == 0o2770
    finally:
        safe_remove.remove_tree(volume)


@pytest.mark.parametrize("kind", ["fifo", "symlink", "file"])
def test_termination_message_is_read_only_from_a_regular_file(
    volume: Path, host_file: Path, kind: str
) -> None:
    path = volume / "message"
    if kind == "fifo":
        os.mkfifo(path)
    elif kind == "symlink":
        path.symlink_to(host_file)
    else:
        path.write_text("bye")
    status = cri.ContainerStatus(
        annotations={labels.TERMINATION_MESSAGE_PATH: "/m"},
        mounts=[cri.Mount(container_path="/m", host_path=str(path))],
    )
    assert termination_messages.termination_message(status) == ("bye" if kind == "file" else "")


@pytest.mark.parametrize("path", ["./config.yaml", "a//b", "./a/./b", "a/"])
def test_volume_item_paths_are_cleaned(volume: Path, path: str) -> None:
    assert atomic_writer.write(str(volume), {path: File(b"1", 0o644)})
    assert (volume / path).read_bytes() == b"1"
    assert not atomic_writer.write(str(volume), {path: File(b"1", 0o644)})


@pytest.mark.parametrize("path", [".", "./..data"])
def test_volume_item_paths_are_validated_after_cleaning(volume: Path, path: str) -> None:
    with pytest.raises(atomic_writer.PathError):
        atomic_writer.write(str(volume), {path: File(b"1", 0o644)})


def test_conflicting_volume_items_leave_no_files_behind(volume: Path) -> None:
    with pytest.raises(FileExistsError):
        atomic_writer.write(str(volume), {"a": File(b"", 0o644), "a/b": File(b"", 0o644)})
    assert not os.listdir(volume)


def test_mount_points_are_found_below_symlinks_and_with_special_characters(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "link").symlink_to(tmp_path / "data")
    points = ("/mnt/数据", rf"{tmp_path}/data/pods/u/é\040x", f"{tmp_path}/data/pods/u2")
    monkeypatch.setattr(mounts, "_table", lambda: (["1", "1", "0:1", "/", point] for point in points))
    assert mounts.mount_points_below(f"{tmp_path}/link/pods/u") == [f"{tmp_path}/link/pods/u/é x"]
