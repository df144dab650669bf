"""PVCs get volumes on the node's local disk, and keep them whatever happens to the service."""

import random
import signal
from pathlib import Path

import pytest

from control_plane.api import errors
from control_plane.api.data_sources import SNAPSHOTS
from control_plane.api.meta import Object, annotations_of
from control_plane.api.node_storage import DRIVER, NODE_LABEL
from control_plane.api.resources import (
    CSI_STORAGE_CAPACITIES,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    STORAGE_CLASSES,
)
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.csi import client as kubelet
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from kubeforge.objects import builtin_objects
from kubeforge.objects.local_volume_cleanup import delete_node_volumes
from tests.component.controller_manager.manager import Cluster
from tests.component.node_storage.storage_node import (
    NODE,
    SELECTED,
    StorageNode,
    create_pvc,
    is_bound,
    node_storage_objects,
)
from tests.support import waiting


def _volume_capability(name: str = "SINGLE_NODE_WRITER") -> csi.VolumeCapability:
    mode = csi.VolumeCapability.AccessMode(mode=name)
    return csi.VolumeCapability(mount=csi.VolumeCapability.MountVolume(), access_mode=mode)


async def _delete_pvc(cluster: Cluster, name: str) -> None:
    await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, name, "default")


def test_kubelet_directories_get_the_kubelets_mode_if_the_service_starts_first(node: StorageNode) -> None:
    waiting.eventually(node.socket.parent.exists)
    assert [path.stat().st_mode & 0o777 for path in node.socket.parents[:2]] == [0o750, 0o750]


async def test_volume_is_provisioned_mounted_expanded_and_deleted_with_pvc(
    cluster: Cluster, node: StorageNode
) -> None:
    name = await create_pvc(cluster.client, "data")
    await cluster.wait_for_object(PERSISTENT_VOLUME_CLAIMS, "data", is_bound)
    pv = await cluster.wait_for_object(PERSISTENT_VOLUMES, name, is_bound)
    (term,) = pv["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"]
    assert term["matchExpressions"][0]["values"] == [NODE]
    directory = node.volumes / name
    assert directory.stat().st_mode & 0o777 == 0o777 and node.volumes.stat().st_mode & 0o777 == 0o700

    registration = kubelet.Registration(str(node.socket))
    info = await registration.get_info()
    await registration.notify_registration_status("")
    await registration.close()
    assert (info.name, info.type, info.endpoint) == (DRIVER, "CSIPlugin", "")
    driver = kubelet.Driver(DRIVER, str(node.socket))
    try:
        assert (await driver.get_info()).accessible_topology.segments == {NODE_LABEL: NODE}
        target = str(node.folder / "mount")
        request = csi.NodePublishVolumeRequest(
            volume_id=name, target_path=target, volume_capability=_volume_capability()
        )
        for _ in range(2):  # a kubelet that was interrupted asks again
            await driver.publish(request)
        assert mounts.mount_points_below(target) == [target]
        Path(target, "file").write_text("kept")
        assert (directory / "file").read_text() == "kept"
        read_only = str(node.folder / "read-only")
        (hold := node.volumes / f".hold-{name}").touch()
        await driver.publish(request)  # A move leaves the running pod alone, and keeps new ones out.
        with pytest.raises(kubelet.DriverError, match="being moved or restored"):
            await driver.publish(
                csi.NodePublishVolumeRequest(
                    volume_id=name, target_path=read_only, volume_capability=_volume_capability()
                )
            )
        hold.unlink()
        await driver.publish(
            csi.NodePublishVolumeRequest(
                volume_id=name, target_path=read_only, volume_capability=_volume_capability(), readonly=True
            )
        )
        with pytest.raises(OSError, match="Read-only"):
            Path(read_only, "file").write_text("changed")
        (directory / "large").write_bytes(random.randbytes(300_000))
        space, inodes = (await driver.node_get_volume_stats(name, target)).usage
        assert 300_000 <= space.used < 400_000 and inodes.used == 2, "they are the volume's, not the disk's"
        assert space.total == space.used + space.available < 3 << 20
        (directory / "large").unlink()
        with pytest.raises(kubelet.DriverError, match="block volumes are not supported"):
            request.volume_capability.CopyFrom(csi.VolumeCapability(block={}))
            await driver.publish(request)

        larger = {"spec": {"resources": {"requests": {"storage": "3Mi"}}}}
        await cluster.client.patch(PERSISTENT_VOLUME_CLAIMS, "data", larger, "default")
        await cluster.wait_for_object(
            PERSISTENT_VOLUME_CLAIMS,
            "data",
            lambda obj: (
                obj["status"]["capacity"] == obj["status"].get("allocatedResources") == {"storage": "3Mi"}
            ),
        )

        # What a pod still has is not taken from it.
        await _delete_pvc(cluster, "data")

        async def is_still_mounted_logged() -> bool:
            return f"{name} is still mounted at" in node.log

        await cluster.eventually(is_still_mounted_logged, "the volume that is in use")
        assert (directory / "file").exists()
        await driver.unpublish(name, read_only)
        for _ in range(2):
            await driver.unpublish(name, target)
        await cluster.wait_until_deleted(PERSISTENT_VOLUMES, name)
        assert not directory.exists()
        with pytest.raises(kubelet.DriverError, match="no such volume on this node"):
            await driver.publish(
                csi.NodePublishVolumeRequest(
                    volume_id=name, target_path=target, volume_capability=_volume_capability()
                )
            )
    finally:
        await driver.close()


async def test_node_storage_crash_neither_loses_leaks_nor_duplicates_volumes(
    cluster: Cluster, node: StorageNode
) -> None:
    node.stop(signal.SIGKILL)
    in_progress, abandoned = (
        await create_pvc(cluster.client, "begun"),
        "pvc-00000000-0000-0000-0000-000000000001",
    )
    with_data = "pvc-00000000-0000-0000-0000-000000000002"
    for name in (in_progress, abandoned, with_data):
        (node.volumes / name).mkdir()
    (node.volumes / with_data / "file").write_text("of a retained volume")
    node.start()
    await cluster.wait_for_object(PERSISTENT_VOLUMES, in_progress, is_bound)

    async def is_swept() -> bool:
        return abandoned not in node.names()

    await cluster.eventually(is_swept, "the folder that nobody wants")
    assert {in_progress, with_data} <= node.names()
    assert (node.volumes / in_progress).stat().st_mode & 0o777 == 0o777
    assert node.stop() == 0
    await _delete_pvc(cluster, "begun")
    node.start()
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, in_progress)
    assert in_progress not in node.names() and with_data in node.names()


async def test_retained_volume_data_outlives_pvc_and_pv(cluster: Cluster, node: StorageNode) -> None:
    name = await create_pvc(cluster.client, "precious", storageClassName="retained")
    await cluster.wait_for_object(PERSISTENT_VOLUME_CLAIMS, "precious", is_bound)
    (node.volumes / name / "file").write_text("kept")
    await _delete_pvc(cluster, "precious")
    await cluster.wait_for_object(PERSISTENT_VOLUMES, name, lambda obj: obj["status"]["phase"] == "Released")
    await cluster.client.delete(PERSISTENT_VOLUMES, name)
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, name)
    assert (node.volumes / name / "file").read_text() == "kept"


async def test_pvc_exceeding_capacity_is_returned_to_scheduler(cluster: Cluster, node: StorageNode) -> None:
    async def storage_capacities() -> list[Object]:
        items = (await cluster.client.list(CSI_STORAGE_CAPACITIES, "kube-system")).items
        return items if len(items) == 2 else []

    capacities = await cluster.eventually(storage_capacities, "the room of both classes")
    assert {entry["storageClassName"] for entry in capacities} == {"node-storage", "retained"}
    assert all(entry["nodeTopology"]["matchLabels"] == {NODE_LABEL: NODE} for entry in capacities)
    name = await create_pvc(cluster.client, "huge", "1Ei")
    await cluster.wait_for_object(
        PERSISTENT_VOLUME_CLAIMS, "huge", lambda obj: SELECTED not in annotations_of(obj)
    )
    assert name not in node.names()
    await _delete_pvc(cluster, "huge")


async def test_node_storage_cannot_modify_other_nodes_volumes(cluster: Cluster, node: StorageNode) -> None:
    name = await create_pvc(cluster.client, "mine")
    await cluster.wait_for_object(PERSISTENT_VOLUME_CLAIMS, "mine", is_bound)
    config = load_kubeconfig(str(node.server.kubeconfig("system:node-storage:n2", "system:node-storages")))
    async with Client(config, "test") as other_client:
        grown = {"spec": {"capacity": {"storage": "1Gi"}}}
        volume = await other_client.get(PERSISTENT_VOLUMES, name)
        forged = {**volume, "metadata": {"name": "forged", "labels": {NODE_LABEL: "n2"}}}
        (capacity, *_) = (await other_client.list(CSI_STORAGE_CAPACITIES, "kube-system")).items
        for attempt in (
            other_client.patch(PERSISTENT_VOLUMES, name, grown),
            other_client.delete(PERSISTENT_VOLUMES, name),
            other_client.create(PERSISTENT_VOLUMES, forged),
            other_client.patch(
                PERSISTENT_VOLUME_CLAIMS,
                "mine",
                {"metadata": {"annotations": {SELECTED: None}}},
                "default",
            ),
            other_client.patch(
                PERSISTENT_VOLUME_CLAIMS, "mine", {"status": grown["spec"]}, "default", subresource="status"
            ),
            other_client.delete(CSI_STORAGE_CAPACITIES, capacity["metadata"]["name"], "kube-system"),
        ):
            with pytest.raises(errors.StatusError, match="a node's storage service"):
                await attempt
    await _delete_pvc(cluster, "mine")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, name)


@pytest.mark.parametrize(
    ("fields", "told"),
    [
        pytest.param({}, "set volumeBindingMode: WaitForFirstConsumer", id="immediate"),
        pytest.param(
            {"volumeBindingMode": "WaitForFirstConsumer", "parameters": {"type": "fast"}},
            "does not support parameters",
            id="parameters",
        ),
    ],
)
async def test_invalid_storage_class_is_rejected(cluster: Cluster, fields: Object, told: str) -> None:
    invalid = {"metadata": {"name": "wrong"}, "provisioner": DRIVER, **fields}
    with pytest.raises(errors.StatusError, match=told):
        await cluster.client.create(STORAGE_CLASSES, invalid)


async def test_volumes_of_removed_node_are_deleted_with_their_pvcs(
    cluster: Cluster, node: StorageNode
) -> None:
    bound, free = await create_pvc(cluster.client, "bound"), await create_pvc(cluster.client, "free")
    for name in ("bound", "free"):
        await cluster.wait_for_object(PERSISTENT_VOLUME_CLAIMS, name, is_bound)
    spec = {"source": {"persistentVolumeClaimName": "bound"}}
    await cluster.client.create(SNAPSHOTS, {"metadata": {"name": "lost"}, "spec": spec}, "default")
    await cluster.wait_for_object(SNAPSHOTS, "lost", lambda obj: (obj.get("status") or {}).get("readyToUse"))
    node.stop()
    await _delete_pvc(cluster, "free")
    await cluster.wait_for_object(PERSISTENT_VOLUMES, free, lambda obj: obj["status"]["phase"] == "Released")
    note = await delete_node_volumes(cluster.client, NODE)
    assert note.startswith("n1 held the volumes of default/bound; delete these PVCs")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, free)
    await _delete_pvc(cluster, "bound")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, bound)
    await cluster.client.delete(SNAPSHOTS, "lost", "default")
    await cluster.wait_until_deleted(SNAPSHOTS, "lost")
    assert await delete_node_volumes(cluster.client, NODE) == ""


async def test_reapplying_node_storage_objects_changes_nothing(cluster: Cluster) -> None:
    assert [await builtin_objects.apply_object(cluster.client, obj) for obj in node_storage_objects()] == [
        None
    ] * len(node_storage_objects())


async def test_storage_class_is_recreated_when_parameters_change(cluster: Cluster) -> None:
    untagged = {
        "apiVersion": STORAGE_CLASSES.api_version,
        "kind": "StorageClass",
        "metadata": {"name": "managed-disk"},
        "provisioner": "disk.csi.azure.com",
        "volumeBindingMode": "WaitForFirstConsumer",
        "reclaimPolicy": "Delete",
        "parameters": {"skuName": "StandardSSD_LRS"},
    }
    tagged = {**untagged, "parameters": {**untagged["parameters"], "tags": "team=one"}}
    for desired in (untagged, tagged, untagged):
        assert await builtin_objects.apply_object(cluster.client, desired) is not None
        assert await builtin_objects.apply_object(cluster.client, desired) is None
        actual = await cluster.client.get(STORAGE_CLASSES, "managed-disk")
        assert actual["parameters"] == desired["parameters"]
    await cluster.client.delete(STORAGE_CLASSES, "managed-disk")
