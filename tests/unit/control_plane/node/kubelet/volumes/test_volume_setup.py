"""Setting up pod volumes: checks of PVs, nested mounts and fsGroup."""

import errno
import os
import stat
import threading
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet import huge_pages
from control_plane.node.kubelet.volumes import fs_group, pv_checks
from control_plane.node.kubelet.volumes.manager import MountFailed, VolumeManager
from tests.unit.control_plane.node.kubelet.pod_facts import FACTS

NODE: Any = {"metadata": {"name": "n", "labels": {"disk": "ssd"}}}
CLAIM = {"name": "data", "persistentVolumeClaim": {"claimName": "c"}}


class Sources:
    """Supplies one PV and one ConfigMap."""

    def __init__(self, annotations: dict[str, str] | None = None, **spec: Any) -> None:
        metadata = {"name": "pv", "annotations": annotations or {}}
        self.volume = {"metadata": metadata, "spec": {"hostPath": {"path": "/data"}, **spec}}
        self.data = {"key": "1"}

    async def claim(self, *_: object) -> Any:
        return {"metadata": {"name": "c"}}, self.volume

    async def lookup(self, *_: object) -> Any:
        return {"data": self.data}

    async def projected(self, *_: object) -> None:
        return None


def manager(root: Path, sources: Sources) -> VolumeManager:
    return VolumeManager(str(root), sources, 1 << 30, lambda *_: None, own_node=lambda: NODE)


def pod(uid: str, **volumes_by_path: Any) -> Any:
    mounts = [{"name": volume["name"], "mountPath": path} for path, volume in volumes_by_path.items()]
    spec = {"volumes": list(volumes_by_path.values()), "containers": [{"name": "c", "volumeMounts": mounts}]}
    return {"metadata": {"name": uid, "namespace": "ns", "uid": uid}, "spec": spec}


async def test_pv_of_another_node_is_not_mounted(tmp_path: Path) -> None:
    def on_disk(kind: str) -> Sources:
        term = {"matchExpressions": [{"key": "disk", "operator": "In", "values": [kind]}]}
        return Sources(nodeAffinity={"required": {"nodeSelectorTerms": [term]}})

    assert await manager(tmp_path, on_disk("ssd")).mount(pod("a", data=CLAIM), FACTS)
    with pytest.raises(MountFailed, match='NodeAffinity check failed for volume "pv" : no matching NodeSel'):
        await manager(tmp_path, on_disk("hdd")).mount(pod("a", data=CLAIM), FACTS)


async def test_read_write_once_pod_volume_mount_waits_until_first_pod_releases_it(tmp_path: Path) -> None:
    volumes = manager(tmp_path, Sources(accessModes=["ReadWriteOncePod"]))
    await volumes.mount(pod("first", data=CLAIM), FACTS)
    with pytest.raises(MountFailed, match="ReadWriteOncePod access mode and is already in use"):
        await volumes.mount(pod("second", data=CLAIM), FACTS)
    await volumes.unmount_pod("first")
    assert await volumes.mount(pod("second", data=CLAIM), FACTS)


async def test_read_write_once_pod_volume_keeps_owner_pod_after_kubelet_restart(tmp_path: Path) -> None:
    (tmp_path / "pods/first/volumes/kubernetes.io~csi/pv").mkdir(parents=True)
    volumes = manager(tmp_path, Sources(accessModes=["ReadWriteOncePod"]))
    with pytest.raises(MountFailed, match="already in use"):
        await volumes.mount(pod("second", data=CLAIM), FACTS)
    assert await volumes.mount(pod("first", data=CLAIM), FACTS)


@pytest.mark.parametrize(("text", "group"), [("1234", 1234), ("staff", None)])
async def test_gid_annotation_of_a_pv_becomes_a_supplemental_group(
    tmp_path: Path, text: str, group: int | None
) -> None:
    volumes = manager(tmp_path, Sources({"pv.beta.kubernetes.io/gid": text}))
    assert (await volumes.mount(pod("a", data=CLAIM), FACTS))["data"].group == group


def test_mount_options_annotation_takes_precedence() -> None:
    volume = Sources({"volume.beta.kubernetes.io/mount-options": "hard,vers=3"}, mountOptions=["soft"]).volume
    assert pv_checks.with_annotated_mount_options(volume)["spec"]["mountOptions"] == ["hard", "vers=3"]


async def test_mount_point_below_a_config_map_is_created_and_survives_updates(tmp_path: Path) -> None:
    sources = Sources()
    volumes, settings = manager(tmp_path, sources), {"name": "settings", "configMap": {"name": "cm"}}
    nested = pod("a", **{"/etc/app/": settings, "/etc/app/data/db": CLAIM, "/etc/application": CLAIM})
    directory = Path((await volumes.mount(nested, FACTS))["settings"].path)
    sources.data = {"other": "2"}
    await volumes.mount(nested, FACTS)
    assert sorted(name for name in os.listdir(directory) if name[0] != ".") == ["data", "other"]
    assert (directory / "data/db").is_dir()
    assert not volumes.refresh_failures("a")


async def test_host_path_type_is_checked_only_until_it_is_mounted(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    volumes = manager(tmp_path, Sources())
    reader = pod("a", file={"name": "v", "hostPath": {"path": str(tmp_path / "file"), "type": "File"}})
    await volumes.mount(reader, FACTS)
    (tmp_path / "file").unlink()
    await volumes.mount(reader, FACTS)
    assert not volumes.refresh_failures("a")


def test_huge_page_volume_can_use_a_pod_level_request() -> None:
    spec = {"resources": {"requests": {"hugepages-2Mi": "4Mi"}}, "containers": [{"name": "c"}]}
    assert huge_pages.huge_page_size_bytes({"spec": spec}, "HugePages") == 2 << 20


def test_fs_group_chown_failure_is_logged_and_mode_is_still_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def raise_eperm(*_: object, **__: object) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    (tmp_path / "file").touch(0o600)
    (tmp_path / "link").symlink_to("file")
    monkeypatch.setattr(os, "chown", raise_eperm)
    fs_group.apply_fs_group(str(tmp_path), 1234)
    assert stat.S_IMODE((tmp_path / "file").stat().st_mode) == 0o660
    assert "cannot apply fsGroup 1234 to 3 files" in caplog.text


async def test_slow_fs_group_ownership_change_emits_event(monkeypatch: pytest.MonkeyPatch) -> None:
    reported, events = threading.Event(), []

    def record(*event: Any) -> None:
        events.append(event[2])
        reported.set()

    monkeypatch.setattr(fs_group, "_SLOW_SECONDS", 0)
    monkeypatch.setattr(fs_group, "apply_fs_group", lambda *_, **__: reported.wait(30))
    await fs_group.apply_pod_fs_group({"spec": {}}, "/volume", 1, record)
    assert events == ["VolumePermissionChangeInProgress"]


async def test_pod_keeps_its_storage_when_its_pv_is_replaced_or_unreadable(tmp_path: Path) -> None:
    sources = Sources()
    volumes = manager(tmp_path, sources)
    await volumes.mount(pod("a", data=CLAIM), FACTS)
    sources.volume = {"metadata": {"name": "pv", "uid": "new"}, "spec": {"hostPath": {"path": "/other"}}}
    assert (await volumes.mount(pod("a", data=CLAIM), FACTS))["data"].path == "/data"


async def test_block_volume_cannot_also_be_mounted_as_a_directory(tmp_path: Path) -> None:
    both = pod("a", data=CLAIM)
    both["spec"]["containers"].append(
        {"name": "d", "volumeDevices": [{"name": "data", "devicePath": "/dev/x"}]}
    )
    with pytest.raises(
        MountFailed, match=r"process volumes=\[data\]: .* Block, but is specified in volumeMounts"
    ):
        await manager(tmp_path, Sources(volumeMode="Block")).mount(both, FACTS)


async def test_block_volume_failure_has_its_own_event_reason(tmp_path: Path) -> None:
    raw = pod("a", data=CLAIM)
    raw["spec"]["containers"] = [{"name": "c", "volumeDevices": [{"name": "data", "devicePath": "/dev/x"}]}]
    sources = Sources(volumeMode="Block", local={"path": str(tmp_path / "missing")})
    with pytest.raises(MountFailed, match=r'^MapVolume\.MapPodDevice failed for volume "pv"') as caught:
        await manager(tmp_path, sources).mount(raw, FACTS)
    assert caught.value.event_reason == "FailedMapVolume"
