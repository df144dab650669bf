"""The kubelet's cleanup of pod directories and logs spares mounted volumes and the targets of symlinks."""

import errno
import gzip
import os
import shutil
from types import SimpleNamespace

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.lib.files import safe_remove
from control_plane.node.kubelet.cri.client import RuntimeCallError
from control_plane.node.kubelet.runtime import log_files, log_rotation
from control_plane.node.kubelet.volumes import mounts, sub_path
from control_plane.node.kubelet.volumes.manager import VolumeManager
from control_plane.node.kubelet.volumes.payload import VolumeError
from tests.unit.fake_mounts import pretend_mount_points

LOCAL_VOLUME = "volumes/kubernetes.io~local-volume/pv"
STAGED_VOLUME = "plugins/kubernetes.io/local-volume/mounts/pv"


def create_file(path, text="data"):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


@pytest.fixture
def mount_table(monkeypatch):
    """A simulated mount table. Unmounting moves a path from `points` to `unmounted`."""
    table = SimpleNamespace(points=[], unmounted=[])

    def unmount(target, *, lazy=False):
        table.points.remove(target)
        table.unmounted.append(target)

    monkeypatch.setattr(mounts, "_table", lambda: [["1", "2", "0:1", "/", point] for point in table.points])
    monkeypatch.setattr(mounts, "unmount", unmount)
    monkeypatch.setattr(mounts, "mount", lambda source, target, *_: table.points.append(target))
    return table


@pytest.fixture
def volumes(tmp_path, mount_table):
    return VolumeManager(str(tmp_path), None, 1 << 30, lambda *_: None)


def raise_ebusy(target, *, lazy=False):
    raise OSError(errno.EBUSY, "umount: busy", target)


@pytest.mark.parametrize("volume", [LOCAL_VOLUME, "volume-subpaths/pv/app/0", "volumes/other/pv"])
@pytest.mark.parametrize("unmount", [raise_ebusy, lambda *_, **__: None], ids=["fails", "has-no-effect"])
async def test_pod_directory_stays_while_a_volume_is_mounted(
    volumes, mount_table, tmp_path, monkeypatch, volume, unmount
):
    data = create_file(tmp_path / "pods/a" / volume / "file")
    mount_table.points.append(str(data.parent))
    monkeypatch.setattr(mounts, "unmount", unmount)
    with pytest.raises((OSError, VolumeError)):
        await volumes.unmount_pod("a")
    assert data.exists()
    assert volumes.pods_on_disk() == ["a"]


async def test_pod_cleanup_spares_a_mount_that_appears_after_unmounting(volumes, tmp_path, monkeypatch):
    data = create_file(tmp_path / "pods/a/volumes/other/pv/file")
    pretend_mount_points(monkeypatch, safe_remove, data.parent)
    with pytest.raises(safe_remove.MountPointError):
        await volumes.unmount_pod("a")
    assert data.exists()


async def test_sub_paths_are_unmounted_first_and_other_pods_stay_mounted(volumes, mount_table, tmp_path):
    for name in (f"a/{LOCAL_VOLUME}", "a/volume-subpaths/pv/c/0", f"ab/{LOCAL_VOLUME}"):
        (tmp_path / "pods" / name).mkdir(parents=True)
        mount_table.points.append(f"{tmp_path}/pods/{name}")
    volume, sub_path_mount, _ = mount_table.points
    await volumes.unmount_pod("a")
    assert (mount_table.unmounted, volumes.pods_on_disk()) == ([sub_path_mount, volume], ["ab"])


async def test_local_volume_device_is_unmounted_with_its_last_pod(volumes, mount_table, tmp_path):
    for name in (STAGED_VOLUME, f"pods/a/{LOCAL_VOLUME}", f"pods/b/{LOCAL_VOLUME}"):
        (tmp_path / name).mkdir(parents=True)
        mount_table.points.append(f"{tmp_path}/{name}")
    await volumes.unmount_pod("a")
    assert f"{tmp_path}/{STAGED_VOLUME}" in mount_table.points
    await volumes.unmount_pod("b")
    assert (mount_table.points, (tmp_path / STAGED_VOLUME).exists()) == ([], False)


async def test_terminated_pod_keeps_its_termination_messages_and_symlink_targets(volumes, tmp_path):
    message, outside = create_file(tmp_path / "pods/a/containers/app/1"), create_file(tmp_path / "host/file")
    scratch = create_file(tmp_path / "pods/a/volumes/kubernetes.io~empty-dir/scratch/file")
    scratch.with_name("link").symlink_to(outside.parent)
    await volumes.unmount_pod("a", keep="containers")
    assert os.listdir(tmp_path / "pods/a") == ["containers"]
    assert message.exists() and outside.exists()


def test_files_and_symlinks_are_not_taken_for_orphaned_pod_directories(volumes, tmp_path):
    create_file(tmp_path / "pods/notes.txt")
    (tmp_path / "pods/a").mkdir()
    (tmp_path / "pods/link").symlink_to(tmp_path / "pods/a")
    assert volumes.pods_on_disk() == ["a"]


def test_sub_path_mount_point_is_not_recreated_while_it_is_mounted(mount_table, tmp_path, monkeypatch):
    create_file(tmp_path / "volume/sub/file")
    data = create_file(tmp_path / "target/file")
    mount_table.points.append(str(data.parent))
    monkeypatch.setattr(mounts, "unmount", raise_ebusy)
    with pytest.raises(VolumeError, match="failed to prepare subPath"):
        sub_path.bind_mount(f"{tmp_path}/volume", "sub", str(data.parent), "app")
    assert data.exists()


def test_sub_path_mount_point_is_recreated_when_a_directory_becomes_a_file(mount_table, tmp_path):
    source, target = create_file(tmp_path / "volume/sub"), tmp_path / "target"
    target.mkdir()
    mount_table.points.append(str(target))
    sub_path.bind_mount(f"{tmp_path}/volume", "sub", str(target), "app")
    assert mount_table.unmounted == mount_table.points == [str(target)]
    assert (target.read_text(), source.read_text()) == ("", "data")


def test_pod_log_removal_keeps_the_symlinks_of_a_new_pod_with_the_same_name(tmp_path, monkeypatch):
    monkeypatch.setattr(log_files, "_LINKS", str(tmp_path / "containers"))
    for uid in ("old", "new"):
        log_files.create_symlink(str(create_file(tmp_path / uid / "app/0.log")), "web", "shop", "app", uid)
    log_files.remove_pod_logs(str(tmp_path / "old"), "web", "shop")
    assert sorted(os.listdir(tmp_path)) == ["containers", "new"]
    assert os.listdir(tmp_path / "containers") == ["web_shop_app-new.log"]


def test_pod_log_removal_reports_and_spares_a_mount_point(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(log_files, "_LINKS", str(tmp_path / "containers"))
    data = create_file(tmp_path / "pod/disk/file")
    pretend_mount_points(monkeypatch, safe_remove, data.parent)
    log_files.remove_pod_logs(str(tmp_path / "pod"), "web", "shop")
    assert data.exists()
    assert "cannot remove the logs of pod shop/web" in caplog.text


def test_container_log_removal_keeps_the_logs_of_other_attempts(tmp_path):
    for name in ("1.log", "1.log.2026.gz", "9.log", "11.log", "11.log.2026", "notes"):
        create_file(tmp_path / name)
    log_files.remove(str(tmp_path / "1.log"))
    assert sorted(os.listdir(tmp_path)) == ["11.log", "11.log.2026", "9.log", "notes"]
    assert log_files.next_attempt_number(str(tmp_path)) == 12
    assert sorted(os.listdir(tmp_path)) == ["11.log", "11.log.2026", "notes"]


async def rotate_log(path, *, reopen_fails=False):
    async def reopen(container_id):
        if reopen_fails:
            raise RuntimeCallError("ReopenContainerLog", "UNAVAILABLE", "connection refused")
        path.touch()

    runtime = SimpleNamespace(reopen_container_log=reopen)
    rotation = log_rotation.LogRotation(runtime, None, FakeClock(), max_size="1", max_files=3, interval=10)
    await rotation._rotate_if_needed(SimpleNamespace(id="app", log_path=str(path)))


async def test_log_rotation_is_undone_if_the_runtime_cannot_reopen_the_log(tmp_path):
    await rotate_log(create_file(tmp_path / "0.log"), reopen_fails=True)
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"0.log": "data"}


async def test_log_rotation_loses_nothing_if_compression_fails(tmp_path, monkeypatch):
    def full_disk(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    log = create_file(tmp_path / "0.log")
    create_file(tmp_path / "0.log.10", "rotated")
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "copyfileobj", full_disk)
        await rotate_log(log)
    assert log.read_text() == "data"
    await rotate_log(log)
    assert gzip.decompress((tmp_path / "0.log.10.gz").read_bytes()) == b"rotated"
    assert len(os.listdir(tmp_path)) == 3
