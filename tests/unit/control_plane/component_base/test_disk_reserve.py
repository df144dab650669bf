"""Copies leave more of a disk free than the kubelet asks for."""

import os
from pathlib import Path

import pytest

from control_plane.component_base import disk_reserve

GIB = 1 << 30


def disk(gib: int, free_inodes: int = 1000) -> os.statvfs_result:
    return os.statvfs_result((GIB, GIB, gib, gib, gib, 1000, free_inodes, free_inodes, 0, 255))


@pytest.mark.parametrize(
    ("config", "gib", "reserved_gib"),
    [
        pytest.param(None, 100, 2, id="no-kubelet"),
        pytest.param("[", 100, 17, id="damaged-file"),
        pytest.param("maxPods: 5", 1000, 155, id="defaults"),
        pytest.param("evictionHard: {nodefs.available: 30%}", 100, 32, id="percentage"),
        pytest.param("evictionHard: {imagefs.available: 4Gi}", 100, 6, id="quantity"),
        pytest.param("evictionHard: {nodefs.available: 100%}", 100, 2, id="off"),
        pytest.param("evictionSoft: {nodefs.available: 25%}", 100, 27, id="soft"),
        pytest.param(
            "{evictionHard: {pid.available: 5%}, mergeDefaultEvictionSettings: true}", 100, 17, id="merged"
        ),
    ],
)
def test_reserve_is_above_the_highest_eviction_threshold(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, config: str | None, gib: int, reserved_gib: int
) -> None:
    if config:
        (tmp_path / "config.yaml").write_text(config)
    monkeypatch.setattr(os, "statvfs", lambda path: disk(gib))
    assert disk_reserve.free_bytes("/volumes", str(tmp_path / "config.yaml")) == (gib - reserved_gib) * GIB


def test_disk_that_the_kubelet_does_not_watch_keeps_only_a_margin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "config.yaml").write_text("maxPods: 5")
    monkeypatch.setattr(os, "statvfs", lambda path: disk(100 if path == "/volumes" else 20))
    assert disk_reserve.free_bytes("/volumes", str(tmp_path / "config.yaml")) == 98 * GIB


def test_configuration_in_a_closed_directory_counts_as_the_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(path):
        raise PermissionError(path)

    with monkeypatch.context() as patch:
        patch.setattr(os, "statvfs", lambda path: disk(100))
        patch.setattr(os, "stat", deny)
        assert disk_reserve.free_bytes("/volumes", "/closed/config.yaml") == 83 * GIB


def test_disk_with_few_inodes_has_no_free_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "config.yaml").write_text("maxPods: 5")
    monkeypatch.setattr(os, "statvfs", lambda path: disk(100, free_inodes=55))
    assert disk_reserve.free_bytes("/volumes", str(tmp_path / "config.yaml")) == 0
