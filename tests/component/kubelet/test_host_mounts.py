"""Removing a pod's directory never reaches what is mounted in it. Needs root, but no container runtime."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.files import safe_remove
from control_plane.node.kubelet import downward_api
from control_plane.node.kubelet.volumes import manager, mounts, sub_path
from tests.component.kubelet.node_machine import unmount_below

FACTS = downward_api.DownwardApiValues(node_name="n", host_ips=(), pod_ips=(), allocatable={})


@pytest.fixture
def photos_directory(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "mine/photos").mkdir(parents=True)
    (tmp_path / "mine/photos/file").write_text("x")
    yield tmp_path / "mine/photos"
    unmount_below(tmp_path)


@pytest.mark.parametrize("source", ["", "file"], ids=["directory", "file"])
def test_pod_directory_removal_does_not_descend_into_same_device_bind_mount(
    tmp_path: Path, photos_directory: Path, source: str
) -> None:
    tree = tmp_path / "tree"
    tree.mkdir()
    (tree / "other").touch()
    point = sub_path.bind_mount(str(photos_directory), source, str(tree / "sub/point"), "c")
    for path in (tree, point):
        with pytest.raises(safe_remove.MountPointError) as caught:
            safe_remove.remove_tree(path)
        assert caught.value.filename == point
    assert (photos_directory / "file").exists()
    assert not (tree / "other").exists()


@pytest.mark.parametrize("link", ["kubelet", "kubelet/pods"])
async def test_pod_directory_behind_symlink_is_removed_and_volume_data_kept(
    tmp_path: Path, photos_directory: Path, link: str
) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / link).parent.mkdir(exist_ok=True)
    (tmp_path / link).symlink_to(tmp_path / "data")
    sources: Any = None
    volumes = manager.VolumeManager(str(tmp_path / "kubelet"), sources, 1 << 20, print)
    spec = {
        "containers": [{"name": "c", "volumeMounts": [{"name": "memory"}]}],
        "volumes": [{"name": "memory", "emptyDir": {"medium": "Memory"}}],
    }
    mounted = await volumes.mount({"metadata": {"uid": "u"}, "spec": spec}, FACTS)
    assert stat.S_IMODE(os.stat(mounted["memory"].path).st_mode) == 0o1777
    for _ in range(2):
        sub_path.bind_mount(
            str(photos_directory.parent), "photos", f"{volumes.pod_dir('u')}/volume-subpaths/v/c/0", "c"
        )
    assert len(mounts.mount_points_below(volumes.pod_dir("u"))) == 2
    await volumes.unmount_pod("u")
    assert (photos_directory / "file").exists()
    assert volumes.pods_on_disk() == []


@pytest.mark.parametrize(
    ("used_names", "is_writable"), [(["reader", "writer"], True), (["reader"], False)], ids=["both", "reader"]
)
async def test_pvc_in_two_volumes_is_writable_if_one_of_them_is(
    tmp_path: Path, photos_directory: Path, used_names: list[str], is_writable: bool
) -> None:
    class Claims:
        async def claim(self, *_: object) -> tuple[Any, Any]:
            pv = {"metadata": {"name": "pv"}, "spec": {"local": {"path": str(photos_directory)}}}
            return {"metadata": {"name": "photos"}}, pv

    sources: Any = Claims()
    volumes = manager.VolumeManager(str(tmp_path / "kubelet"), sources, 1 << 20, print)
    spec = {
        "containers": [{"name": "c", "volumeMounts": [{"name": name} for name in used_names]}],
        "volumes": [
            {"name": "reader", "persistentVolumeClaim": {"claimName": "photos", "readOnly": True}},
            {"name": "writer", "persistentVolumeClaim": {"claimName": "photos"}},
        ],
    }
    mounted = await volumes.mount({"metadata": {"uid": "u"}, "spec": spec}, FACTS)
    # The runtime makes the container's own mount read-only.
    assert [name for name, volume in mounted.items() if volume.read_only] == ["reader"]
    assert {os.access(volume.path, os.W_OK) for volume in mounted.values()} == {is_writable}
    await volumes.unmount_pod("u")


def container_with_memory_limit(memory, **fields):
    return {"name": f"c{memory.lower()}", "resources": {"limits": {"memory": memory}}, **fields}


@pytest.mark.parametrize(
    ("fields", "size_limit", "mebibytes"),
    [
        ({}, "0", 8),
        ({"initContainers": [container_with_memory_limit("32Mi")]}, "1Gi", 32),
        ({"initContainers": [container_with_memory_limit("32Mi", restartPolicy="Always")]}, "1Gi", 40),
        ({"initContainers": [container_with_memory_limit("32Mi", restartPolicy="Always")]}, "16Mi", 16),
        ({"initContainers": [{"name": "unlimited"}]}, "1Gi", 100),
        ({"overhead": {"memory": "2Mi"}}, "1Gi", 10),
        ({"resources": {"limits": {"memory": "50Mi"}}}, "1Gi", 50),
    ],
)
async def test_memory_empty_dir_size_follows_pod_memory_limit(tmp_path, fields, size_limit, mebibytes):
    volumes = manager.VolumeManager(str(tmp_path), None, 1 << 30, print)
    facts = downward_api.DownwardApiValues(
        node_name="n", host_ips=(), pod_ips=(), allocatable={"memory": "100Mi"}
    )
    spec = {
        "containers": [container_with_memory_limit("8Mi", volumeMounts=[{"name": "memory"}])],
        "volumes": [{"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": size_limit}}],
    }
    mounted = await volumes.mount({"metadata": {"uid": "u"}, "spec": spec | fields}, facts)
    stats = os.statvfs(mounted["memory"].path)
    await volumes.unmount_pod("u")
    assert stats.f_blocks * stats.f_frsize == mebibytes << 20
