"""Deleting a node-local volume spares mounted volumes and everything that is not a volume."""

from unittest import mock

import pytest

from control_plane.api import node_storage
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.storage import copies, directories, provisioner


@pytest.fixture
def disk(tmp_path):
    (tmp_path / "volumes").mkdir()
    volumes = directories.VolumeDirectories(str(tmp_path / "volumes"))
    volumes.quotas_enforced = False
    return volumes


@pytest.mark.parametrize("mounted", ["/volumes/pvc-1", "/volumes/pvc-1/sub/path"])
async def test_mounted_volume_is_neither_deleted_nor_swept(disk, mounted, monkeypatch):
    # Real mounts need root.
    monkeypatch.setattr(mounts, "iter_mount_roots", lambda: [(mounted, "/pods/a/data")])
    disk.create_volume("pvc-1", 1024)
    with pytest.raises(directories.VolumeInUse, match="still mounted at /pods/a/data"):
        await disk.remove("pvc-1")
    assert not disk.remove_if_empty("pvc-1")
    assert disk.has_volume("pvc-1")


@pytest.mark.parametrize("name", ["pvc-link", "../outside", "pvc-1/../../outside"])
async def test_volume_deletion_does_not_reach_outside_the_volumes_directory(disk, name, tmp_path):
    (tmp_path / "outside").mkdir()
    (tmp_path / "volumes/pvc-link").symlink_to(tmp_path / "outside")
    disk.create_volume("pvc-1", 1024)
    await disk.remove(name)
    disk.remove_if_empty(name)
    assert (tmp_path / "outside").is_dir()


async def test_volume_is_not_deleted_while_it_is_being_copied(disk):
    disk.create_volume("pvc-1", 1024)
    with disk.protect_while_reading("pvc-1"), pytest.raises(directories.VolumeInUse, match="being copied"):
        await disk.remove("pvc-1")
    assert disk.has_volume("pvc-1")


@pytest.mark.parametrize("handle", ["pvc-1", "snapshot-1/../new-pvc-1"])
async def test_snapshot_deletion_spares_an_unfinished_clone(disk, tmp_path, handle):
    for name in ("new-pvc-1", "new-snapshot-1"):
        (tmp_path / "volumes" / name).mkdir()
    await copies.Copies(disk).remove(handle)
    assert (tmp_path / "volumes/new-pvc-1").is_dir()


def persistent_volume(phase, policy="Delete"):
    return {
        "metadata": {"name": "pvc-1", "uid": "1", "finalizers": [node_storage.FINALIZER]},
        "spec": {"persistentVolumeReclaimPolicy": policy},
        "status": {"phase": phase},
    }


def provisioner_with(disk, cached, live):
    """Returns a provisioner whose cache and API hold these PVs, and its client. Neither has a PVC."""
    informers, client = mock.Mock(), mock.AsyncMock()
    informers.informer.return_value.lister.get.return_value = cached
    informers.informer.return_value.lister.by_index.return_value = []
    client.get.return_value = live
    arguments = (disk, copies.Copies(disk), mock.Mock(), "node1", FakeClock(), lambda: None)
    return provisioner.Provisioner(client, informers, *arguments), client


@pytest.mark.parametrize(
    ("cached", "live"),
    [
        pytest.param(persistent_volume("Released"), persistent_volume("Bound"), id="bound-again"),
        pytest.param(persistent_volume("Released"), persistent_volume("Released", "Retain"), id="retained"),
        pytest.param(None, persistent_volume("Bound"), id="not-cached-yet"),
    ],
)
async def test_provisioner_deletes_no_volume_because_of_a_stale_cache(disk, cached, live):
    disk.create_volume("pvc-1", 1024)
    controller, client = provisioner_with(disk, cached, live)
    await controller.reconcile("pvc-1")
    assert disk.has_volume("pvc-1")
    client.delete.assert_not_called()


async def test_provisioner_keeps_the_pv_and_its_finalizer_while_the_volume_is_mounted(disk, monkeypatch):
    monkeypatch.setattr(mounts, "iter_mount_roots", lambda: [("/volumes/pvc-1", "/pods/a/data")])
    disk.create_volume("pvc-1", 1024)
    controller, client = provisioner_with(disk, persistent_volume("Released"), persistent_volume("Released"))
    assert await controller.reconcile("pvc-1") > 0
    assert disk.has_volume("pvc-1")
    assert [call[0] for call in client.method_calls] == ["get"]


async def test_provisioner_finishes_a_clone_whose_pv_was_created_before_a_crash(disk, tmp_path):
    (tmp_path / "volumes/new-pvc-1").mkdir()
    controller, _ = provisioner_with(disk, None, persistent_volume("Bound"))
    await controller.provision_from_source("pvc-1")
    assert disk.volume_names() == ["pvc-1"]


def test_volume_is_forgotten_after_its_last_reader(disk):
    with disk.protect_while_reading("pvc-1"):
        with disk.protect_while_reading("pvc-1"):
            pass
        with pytest.raises(directories.VolumeInUse):
            disk.check_not_being_copied("pvc-1")
    assert not disk._reader_counts
