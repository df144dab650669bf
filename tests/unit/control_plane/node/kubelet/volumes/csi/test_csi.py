"""The requests to a CSI driver, the paths of its volumes, and what is reported to the cluster."""

import os
import stat
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.server import volume_stats
from control_plane.node.kubelet.volumes import fs_group
from control_plane.node.kubelet.volumes.csi import expansion, layout, node_info, source
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.csi.registration import RegistrationFailed
from control_plane.node.kubelet.volumes.manager import MountedVolume
from control_plane.node.kubelet.volumes.payload import VolumeError

Mode = csi.VolumeCapability.AccessMode
VOLUME: dict[str, Any] = {
    "metadata": {"name": "pv"},
    "spec": {
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "2Gi"},
        "mountOptions": ["noatime"],
        "csi": {"driver": "d.io", "volumeHandle": "vol-1", "fsType": "ext4"},
    },
}
POD: dict[str, Any] = {"metadata": {"name": "p", "namespace": "ns", "uid": "u-1"}, "spec": {}}


def volume_with_access_modes(*modes: str, **fields: Any) -> source.Source:
    spec = {**VOLUME["spec"], "accessModes": list(modes), **fields}
    return source.from_pv({**VOLUME, "spec": spec}, read_only=False)


@pytest.mark.parametrize(
    ("mode", "exact", "wanted"),
    [
        ("ReadWriteOnce", False, Mode.SINGLE_NODE_WRITER),
        ("ReadWriteOnce", True, Mode.SINGLE_NODE_MULTI_WRITER),
        ("ReadWriteOncePod", False, Mode.SINGLE_NODE_WRITER),
        ("ReadWriteOncePod", True, Mode.SINGLE_NODE_SINGLE_WRITER),
        ("ReadOnlyMany", True, Mode.MULTI_NODE_READER_ONLY),
        ("ReadWriteMany", False, Mode.MULTI_NODE_MULTI_WRITER),
    ],
)
def test_csi_capability_uses_single_writer_modes_if_driver_supports_them(
    mode: str, exact: bool, wanted: int
) -> None:
    capability = source.volume_capability(volume_with_access_modes(mode), exact_modes=exact, group=5)
    assert capability.access_mode.mode == wanted
    assert (capability.mount.fs_type, list(capability.mount.mount_flags)) == ("ext4", ["noatime"])
    assert capability.mount.volume_mount_group == "5"


@pytest.mark.parametrize(
    ("policy", "volume", "wanted"),
    [
        ("ReadWriteOnceWithFSType", volume_with_access_modes("ReadWriteOnce"), True),
        ("ReadWriteOnceWithFSType", volume_with_access_modes("ReadWriteMany"), False),
        (
            "ReadWriteOnceWithFSType",
            volume_with_access_modes("ReadWriteOnce", csi={**VOLUME["spec"]["csi"], "fsType": ""}),
            False,
        ),
        ("File", volume_with_access_modes("ReadWriteMany"), True),
        ("File", volume_with_access_modes("ReadWriteOnce", volumeMode="Block"), False),
        ("None", volume_with_access_modes("ReadWriteOnce"), False),
    ],
)
def test_fs_group_policy_decides_whether_fs_group_is_applied(
    policy: str, volume: source.Source, wanted: bool
) -> None:
    assert source.should_apply_fs_group(volume, source.Policy(fs_group=policy)) is wanted


def test_inline_csi_volume_requires_driver_with_ephemeral_mode() -> None:
    inline = source.from_inline_volume(POD, "v", {"driver": "d.io", "nodePublishSecretRef": {"name": "s"}})
    assert inline.publish_secret == source.SecretRef("ns", "s")
    assert inline.handle != source.from_inline_volume(POD, "w", {"driver": "d.io"}).handle
    with pytest.raises(VolumeError, match="not supported by driver"):
        source.check_lifecycle_mode(inline, source.policy_from_csi_driver(None))


@pytest.mark.parametrize("mode", ["Filesystem", "Block"])
def test_staged_and_published_csi_volumes_are_rediscovered_from_disk(tmp_path: Path, mode: str) -> None:
    volume_layout = layout.Layout(str(tmp_path), "n")
    volume = volume_with_access_modes("ReadWriteOnce", volumeMode=mode)
    staged, published = volume_layout.staging_location(volume), volume_layout.publish_location(volume, "u-1")
    for mount_point in (staged, published):
        volume_layout.write_state_file(mount_point)
    os.mkdir(staged.path)
    Path(published.path).touch()
    volume_layout.link_device(published) if published.block else None
    assert (volume_layout.staged_volumes(), volume_layout.published_volumes("u-1")) == ([staged], [published])
    volume_layout.remove_volume_directories(published)
    volume_layout.remove_volume_directories(staged)
    assert (volume_layout.staged_volumes(), volume_layout.published_volumes("u-1")) == ([], [])
    assert not [path for path in tmp_path.rglob("*") if path.is_file() or path.is_symlink()]


def test_non_empty_csi_mount_directory_is_not_removed(tmp_path: Path) -> None:
    volume_layout = layout.Layout(str(tmp_path), "n")
    mount_point = volume_layout.publish_location(volume_with_access_modes("ReadWriteOnce"), "u-1")
    volume_layout.write_state_file(mount_point)
    (Path(mount_point.path) / "data").mkdir(parents=True)
    with pytest.raises(OSError):
        volume_layout.remove_volume_directories(mount_point)
    assert volume_layout.published_volumes("u-1") == [mount_point]


@pytest.mark.parametrize("annotation", ["{", "[]", '{"other":1}'])
def test_invalid_node_id_annotation_fails_the_registration(annotation: str) -> None:
    node: dict[str, Any] = {"metadata": {"annotations": {"csi.volume.kubernetes.io/nodeid": annotation}}}
    with pytest.raises(RegistrationFailed, match="failed to parse"):
        node_info.build_node_driver_patch(node, "d.io", csi.NodeGetInfoResponse(node_id="i-1"))


def test_csi_driver_node_id_and_topology_labels_are_recorded() -> None:
    info = csi.NodeGetInfoResponse(node_id="i-1", max_volumes_per_node=3)
    info.accessible_topology.segments["d.io/zone"] = "z1"
    node: dict[str, Any] = {"metadata": {"annotations": {"csi.volume.kubernetes.io/nodeid": '{"other":"o"}'}}}
    patch = node_info.build_node_driver_patch(node, "d.io", info)["metadata"]
    assert patch["labels"] == {"d.io/zone": "z1"}
    assert patch["annotations"] == {"csi.volume.kubernetes.io/nodeid": '{"d.io":"i-1","other":"o"}'}
    assert node_info.build_node_driver_patch({"metadata": patch}, "d.io", info) == {}
    with pytest.raises(RegistrationFailed, match="topology value collision"):
        node_info.build_node_driver_patch({"metadata": {"labels": {"d.io/zone": "z2"}}}, "d.io", info)
    csi_node = node_info.with_driver_entry(
        {"spec": {"drivers": [{"name": "d.io", "nodeID": "old"}]}}, "d.io", info
    )
    entry = {"name": "d.io", "nodeID": "i-1", "topologyKeys": ["d.io/zone"], "allocatable": {"count": 3}}
    assert csi_node["spec"]["drivers"] == [entry]
    assert node_info.with_driver_entry(csi_node, "d.io", None)["spec"]["drivers"] == []


@pytest.mark.parametrize(
    ("state", "modes", "known", "due"),
    [
        ("NodeResizePending", ["ReadWriteOnce"], "1Gi", True),
        ("ControllerResizeInProgress", ["ReadWriteOnce"], "1Gi", False),
        ("NodeResizeInfeasible", ["ReadWriteOnce"], "1Gi", False),
        ("", ["ReadWriteOnce"], "1Gi", False),
        ("", ["ReadWriteMany"], "1Gi", True),
        ("", ["ReadWriteMany"], "2Gi", False),
        (None, ["ReadWriteOnce"], "1Gi", True),
        (None, ["ReadWriteOnce"], "2Gi", False),
    ],
)
def test_node_expansion_need_depends_on_pvc_resize_status_and_access_mode(
    state: str | None, modes: list[str], known: str, due: bool
) -> None:
    """None means that no controller manages the PVC."""
    status: dict[str, Any] = {} if state is None else {"allocatedResources": {"storage": "2Gi"}}
    if state:
        status["allocatedResourceStatuses"] = {"storage": state}
    assert (
        expansion.needs_node_expansion({"spec": {"accessModes": modes}, "status": status}, VOLUME, known)
        is due
    )


def test_finished_node_resize_clears_only_its_own_pvc_status() -> None:
    conditions = [{"type": "FileSystemResizePending"}, {"type": "ModifyingVolume"}]
    states = {"storage": "NodeResizeInProgress", "d.io/other": "x"}
    claim = {"status": {"phase": "Bound", "conditions": conditions, "allocatedResourceStatuses": states}}
    assert expansion.status_with_resize_state(claim, "") == {
        "phase": "Bound",
        "conditions": [{"type": "ModifyingVolume"}],
        "allocatedResourceStatuses": {"d.io/other": "x"},
    }


def test_fs_group_on_root_mismatch_is_applied_only_once(tmp_path: Path) -> None:
    (tmp_path / "below").mkdir(mode=0o700)
    (tmp_path / "below" / "file").touch(mode=0o600)
    (tmp_path / "link").symlink_to("/nowhere")
    fs_group.apply_fs_group(str(tmp_path), os.getgid())
    assert stat.S_IMODE((tmp_path / "below").stat().st_mode) == 0o2770
    assert stat.S_IMODE((tmp_path / "below" / "file").stat().st_mode) == 0o660
    (tmp_path / "below" / "file").chmod(0o600)
    fs_group.apply_fs_group(str(tmp_path), os.getgid(), on_root_mismatch=True)
    assert stat.S_IMODE((tmp_path / "below" / "file").stat().st_mode) == 0o600


async def test_volume_stats_include_pvc_reference() -> None:
    class Volumes:
        def mounted(self, uid: str) -> dict[str, MountedVolume]:
            return {"v": MountedVolume(path="/a", claim="c"), "silent": MountedVolume(path="/b")}

        async def usage(self, mounted: MountedVolume) -> list[csi.VolumeUsage]:
            if not mounted.claim:
                raise VolumeError("the driver is away")
            return [csi.VolumeUsage(unit=csi.VolumeUsage.BYTES, total=9, used=4, available=5)]

    stats = volume_stats.VolumeStats(Volumes(), lambda: [POD], FakeClock())  # type: ignore[arg-type]
    await stats.collect_volume_stats()
    (entry,) = stats.pod_volume_stats("u-1")
    assert {**entry, "time": ""} == {
        "time": "",
        "name": "v",
        "pvcRef": {"name": "c", "namespace": "ns"},
        "capacityBytes": 9,
        "usedBytes": 4,
        "availableBytes": 5,
        **dict.fromkeys(("inodes", "inodesUsed", "inodesFree"), 0),
    }
