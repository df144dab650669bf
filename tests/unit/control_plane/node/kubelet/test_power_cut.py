"""State files that a power cut has emptied are reported, and harm no other pod."""

import datetime
import os
from pathlib import Path
from typing import Any

import pytest

from control_plane.component_base import serving
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.certificates import store
from control_plane.node.kubelet.devices.checkpoint import AllocationCheckpoint
from control_plane.node.kubelet.devices.manager import DeviceManager
from control_plane.node.kubelet.devices.plugin import PluginFailed
from control_plane.node.kubelet.pods.resize import Allocation
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.csi import layout, source
from control_plane.node.kubelet.volumes.payload import VolumeError
from control_plane.node.kubelet.volumes.remote import iscsi
from tests.support import builders


def pod(uid: str, requests: dict[str, str]) -> dict[str, Any]:
    return builders.pod(uid, "d", uid, requests=requests)


@pytest.mark.parametrize("content", [b"", b"\0" * 64, b'{"allocated": 1}'])
def test_corrupt_resize_checkpoint_is_restored_from_pod_status(
    tmp_path: Path, content: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "allocation.json").write_bytes(content)
    resizing = pod("u", {"cpu": "2"})
    resizing["status"] = {"containerStatuses": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]}
    allocation = Allocation(resizing, str(tmp_path))
    assert "allocation.json is damaged" in caplog.text
    allocation.allocate_desired(resizing, lambda _: None)
    assert allocation.is_in_progress
    allocation.save()
    assert Allocation(pod("u", {"cpu": "2"}), str(tmp_path)).is_in_progress


async def test_devices_are_not_allocated_twice_after_their_checkpoint_is_damaged(tmp_path: Path) -> None:
    name = "gpu.test/card"
    old, new, plain = pod("old", {name: "1"}), pod("new", {name: "1"}), pod("plain", {"cpu": "1"})
    for directory in ("device-plugins", "pods/old", "pods/plain"):
        (tmp_path / directory).mkdir(parents=True)
    checkpoint = tmp_path / "device-plugins/allocations.json"
    checkpoint.touch()
    # The plugin registers and the kubelet restarts: the loss must not be forgotten.
    AllocationCheckpoint(str(checkpoint), lambda: os.listdir(tmp_path / "pods")).save([name])
    active = [old, plain]
    manager = DeviceManager(
        str(tmp_path), FakeClock(), present=lambda: None, changed=print, touched=print, active=lambda: active
    )
    assert "pod d/old has; delete that pod" in str(await manager.admit(new))
    with pytest.raises(PluginFailed, match="damaged checkpoint"):
        await manager.access(old, "c")
    await manager.access(plain, "c")
    active.remove(old)
    assert "no healthy devices" in str(await manager.admit(new))


def test_damaged_csi_state_file_blocks_only_its_mounted_volume(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    csi_layout = layout.Layout(str(tmp_path), "n")
    volume = {"metadata": {"name": "pv"}, "spec": {"csi": {"driver": "d.io", "volumeHandle": "h"}}}
    volume_source = source.from_pv(volume, read_only=False)
    for directory in (
        csi_layout.staging_location(volume_source),
        csi_layout.publish_location(volume_source, "u"),
    ):
        csi_layout.write_state_file(directory)
        Path(directory.notes, "vol_data.json").write_bytes(b"")
    assert csi_layout.staged_volumes() == csi_layout.published_volumes("u", strict=True) == []
    assert caplog.text.count("vol_data.json is damaged") == 2
    monkeypatch.setattr(mounts, "mount_points_below", lambda path: [path])
    assert csi_layout.published_volumes("u") == []
    with pytest.raises(VolumeError, match=r"unmount .*/mount"):
        csi_layout.published_volumes("u", strict=True)


async def test_damaged_iscsi_state_file_does_not_block_pod_deletion(tmp_path: Path) -> None:
    disk = tmp_path / "plugins/kubernetes.io/iscsi/0123"
    (disk / "pods").mkdir(parents=True)
    (disk / "pods/user~pv").touch()
    (disk / "disk.json").touch()
    unused: Any = None
    volumes = iscsi.IscsiVolumes(str(tmp_path), unused, unused)
    await volumes.unmount_pod("other")
    assert disk.exists()
    await volumes.unmount_pod("user")
    assert not disk.exists()


def test_certificate_is_fsynced_before_becoming_current(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cert_store, synced = store.CertificateStore(str(tmp_path), "kubelet-client"), []
    monkeypatch.setattr(os, "fsync", lambda _: synced.append(os.path.exists(cert_store.current_path)))
    cert_store.save("certificate", "key")
    assert synced == [False, False, True]


def test_empty_certificate_is_replaced_by_the_previous_one(tmp_path: Path) -> None:
    cert_store, now = (
        store.CertificateStore(str(tmp_path), "kubelet-client"),
        datetime.datetime.now(datetime.UTC),
    )
    (tmp_path / "kubelet-client-2001-01-01-00-00-00.pem").write_bytes(
        b"".join(serving.generate_self_signed_certificate("n"))
    )
    Path(cert_store.save("", "")).write_bytes(b"")
    cert_store.repair_current_symlink(now)
    assert cert_store.is_usable(now)
