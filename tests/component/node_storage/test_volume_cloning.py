"""PVCs are cloned from another PVC or restored from a snapshot, on the node that has the source."""

import pytest

from control_plane.api import errors
from control_plane.api.data_sources import (
    AS_SOURCE_FINALIZER,
    MANAGED_BY,
    SNAPSHOT_CLASSES,
    SNAPSHOT_CONTENTS,
    SNAPSHOTS,
)
from control_plane.api.meta import Object, annotations_of, metadata
from control_plane.api.node_storage import DRIVER
from control_plane.api.resources import EVENTS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from control_plane.controller_manager.snapshot import rules
from control_plane.lib.volume_copies import records
from tests.component.controller_manager.manager import Cluster
from tests.component.node_storage.storage_node import NODE, SELECTED, StorageNode, create_pvc, is_bound
from tests.component.volume_backup import pods

CLONING = "provisioner.storage.kubernetes.io/cloning-protection"


def is_ready(snapshot: Object) -> bool:
    return bool((snapshot.get("status") or {}).get("readyToUse"))


async def test_pvc_clone_is_provisioned_on_source_node(cluster: Cluster, node: StorageNode) -> None:
    origin = await create_pvc(cluster.client, "source", "2Mi")
    await cluster.wait_for_object(PERSISTENT_VOLUME_CLAIMS, "source", is_bound)
    (node.volumes / origin / "folder").mkdir()
    (node.volumes / origin / "folder/file").write_text("kept")
    source = {"kind": "PersistentVolumeClaim", "name": "source"}
    # The scheduler has chosen another node for one of them, and has not looked at the other.
    moved = await create_pvc(cluster.client, "moved", "2Mi", node="n2", dataSource=source)
    unseen = await create_pvc(cluster.client, "unseen", "3Mi", node="", dataSourceRef=source)
    for name, volume in (("moved", moved), ("unseen", unseen)):
        bound = await cluster.wait_for_object(PERSISTENT_VOLUME_CLAIMS, name, is_bound)
        assert annotations_of(bound)[SELECTED] == NODE
        assert (node.volumes / volume / "folder/file").read_text() == "kept"
        assert (node.volumes / volume).stat().st_mode & 0o777 == 0o777
    (node.volumes / moved / "folder/file").write_text("changed")
    assert (node.volumes / origin / "folder/file").read_text() == "kept"

    # A claim stays until those that begin with it have their data; this one is too small for that.
    await create_pvc(cluster.client, "small", "1Mi", dataSource=source)

    async def has_size_error_event() -> bool:
        events = await cluster.objects(EVENTS)
        return any("must be greater than or equal in size" in event["message"] for event in events)

    await cluster.eventually(has_size_error_event, "the clone that is too small")
    source_pvc = await cluster.client.get(PERSISTENT_VOLUME_CLAIMS, "source", "default")
    assert CLONING in metadata(source_pvc)["finalizers"]
    await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, "small", "default")
    await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, "source", "default")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, origin)
    for name in ("moved", "unseen"):
        await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, name, "default")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, moved)
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, unseen)
    assert not {moved, unseen} & node.names()


async def test_snapshot_is_created_restored_and_deleted_with_its_data(
    cluster: Cluster, node: StorageNode
) -> None:
    origin = await create_pvc(cluster.client, "data", "2Mi")
    await cluster.wait_for_object(PERSISTENT_VOLUME_CLAIMS, "data", is_bound)
    (node.volumes / origin / "file").write_text("first")
    source = {"persistentVolumeClaimName": "data"}
    await cluster.client.create(SNAPSHOTS, {"metadata": {"name": "s"}, "spec": {"source": source}}, "default")
    ready_snapshot = await cluster.wait_for_object(SNAPSHOTS, "s", is_ready)
    assert ready_snapshot["status"]["restoreSize"] == "2Mi" and "error" not in ready_snapshot["status"]
    assert ready_snapshot["spec"]["volumeSnapshotClassName"] == "node-storage"
    assert set(metadata(ready_snapshot)["finalizers"]) == {AS_SOURCE_FINALIZER, rules.BOUND_FINALIZER}
    (node.volumes / origin / "file").write_text("second")

    reference = {"apiGroup": SNAPSHOTS.group, "kind": SNAPSHOTS.kind, "name": "s"}
    restored = await create_pvc(cluster.client, "restored", "3Mi", node="", dataSource=reference)
    await cluster.wait_for_object(PERSISTENT_VOLUME_CLAIMS, "restored", is_bound)
    assert (node.volumes / restored / "file").read_text() == "first"

    # The claim that it was taken of is not needed any more, nor is the snapshot by what began with it.
    await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, "data", "default")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, origin)
    content = ready_snapshot["status"]["boundVolumeSnapshotContentName"]
    handle = (await cluster.client.get(SNAPSHOT_CONTENTS, content))["status"]["snapshotHandle"]
    assert handle in node.names()
    await cluster.client.delete(SNAPSHOTS, "s", "default")
    await cluster.wait_until_deleted(SNAPSHOTS, "s")
    assert await cluster.find(SNAPSHOT_CONTENTS, content) is None and handle not in node.names()
    await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, "restored", "default")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, restored)


async def test_snapshot_fails_if_it_cannot_pause_the_pods_unless_the_pvc_asks_for_a_live_one(
    cluster: Cluster, node: StorageNode
) -> None:
    volume = await create_pvc(cluster.client, "busy")
    await cluster.wait_for_object(PERSISTENT_VOLUME_CLAIMS, "busy", is_bound)
    spec = {"source": {"persistentVolumeClaimName": "busy"}}
    with pods.Pod(node.volumes / volume).mounted():
        await cluster.client.create(SNAPSHOTS, {"metadata": {"name": "paused"}, "spec": spec}, "default")
        failed = await cluster.wait_for_object(
            SNAPSHOTS, "paused", lambda it: "error" in it.get("status", {})
        )
        assert "cannot be paused" in failed["status"]["error"]["message"] and not is_ready(failed)
        await cluster.client.delete(SNAPSHOTS, "paused", "default")
        patch = {"metadata": {"annotations": {records.MODE: "live"}}}
        await cluster.client.patch(PERSISTENT_VOLUME_CLAIMS, "busy", patch, "default")
        await cluster.client.create(SNAPSHOTS, {"metadata": {"name": "live"}, "spec": spec}, "default")
        await cluster.wait_for_object(SNAPSHOTS, "live", is_ready)
    await cluster.client.delete(SNAPSHOTS, "live", "default")
    await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, "busy", "default")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, volume)


async def test_retained_snapshot_content_can_be_bound_to_new_snapshot(
    cluster: Cluster, node: StorageNode
) -> None:
    volume = await create_pvc(cluster.client, "data", "1Mi")
    await cluster.wait_for_object(PERSISTENT_VOLUME_CLAIMS, "data", is_bound)
    retain_class = {"metadata": {"name": "keep"}, "driver": DRIVER, "deletionPolicy": "Retain"}
    await cluster.client.create(SNAPSHOT_CLASSES, retain_class)
    spec = {"source": {"persistentVolumeClaimName": "data"}, "volumeSnapshotClassName": "keep"}
    await cluster.client.create(SNAPSHOTS, {"metadata": {"name": "old"}, "spec": spec}, "default")
    ready_snapshot = await cluster.wait_for_object(SNAPSHOTS, "old", is_ready)
    name = ready_snapshot["status"]["boundVolumeSnapshotContentName"]
    handle = (await cluster.client.get(SNAPSHOT_CONTENTS, name))["status"]["snapshotHandle"]
    await cluster.client.delete(SNAPSHOTS, "old", "default")
    await cluster.wait_until_deleted(SNAPSHOTS, "old")
    await cluster.client.delete(SNAPSHOT_CONTENTS, name)
    await cluster.wait_until_deleted(SNAPSHOT_CONTENTS, name)
    assert handle in node.names()

    content = {
        "metadata": {"name": "by-hand", "labels": {MANAGED_BY: NODE}},
        "spec": {
            "driver": DRIVER,
            "deletionPolicy": "Delete",
            "source": {"snapshotHandle": handle},
            "volumeSnapshotRef": {"namespace": "default", "name": "new"},
        },
    }
    await cluster.client.create(SNAPSHOT_CONTENTS, content)
    spec = {"source": {"volumeSnapshotContentName": "by-hand"}}
    await cluster.client.create(SNAPSHOTS, {"metadata": {"name": "new"}, "spec": spec}, "default")
    await cluster.wait_for_object(SNAPSHOTS, "new", is_ready)
    # Another node may not touch it.
    config = load_kubeconfig(str(node.server.kubeconfig("system:node-storage:n2", "system:node-storages")))
    async with Client(config, "test") as other_client:
        for patch, part in (
            ({"status": {"readyToUse": False}}, "status"),
            ({"metadata": {"labels": {}}}, ""),
        ):
            with pytest.raises(errors.StatusError, match="its own node's snapshots"):
                await other_client.patch(SNAPSHOT_CONTENTS, "by-hand", patch, subresource=part)
    await cluster.client.delete(SNAPSHOTS, "new", "default")
    await cluster.wait_until_deleted(SNAPSHOTS, "new")
    assert handle not in node.names()
    await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, "data", "default")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, volume)


async def test_snapshot_error_is_reported_in_status(cluster: Cluster, node: StorageNode) -> None:
    spec = {"source": {"persistentVolumeClaimName": "later"}}
    await cluster.client.create(SNAPSHOTS, {"metadata": {"name": "early"}, "spec": spec}, "default")
    failed = await cluster.wait_for_object(
        SNAPSHOTS, "early", lambda obj: (obj.get("status") or {}).get("error")
    )
    assert 'persistentvolumeclaim "later" not found' in failed["status"]["error"]["message"]
    volume = await create_pvc(cluster.client, "later")
    failed = await cluster.wait_for_object(SNAPSHOTS, "early", is_ready)
    assert "error" not in failed["status"]
    await cluster.client.delete(SNAPSHOTS, "early", "default")
    await cluster.wait_until_deleted(SNAPSHOTS, "early")
    await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, "later", "default")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, volume)
