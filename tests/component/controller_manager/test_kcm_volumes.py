"""The controller manager's handling of CSI volumes. The test acts as kubelets and drivers."""

from typing import Any

from control_plane.api import volume_names
from control_plane.api.meta import Object, annotations_of
from control_plane.api.resources import (
    EVENTS,
    NODES,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PODS,
    STORAGE_CLASSES,
    VOLUME_ATTACHMENTS,
    VOLUME_ATTRIBUTES_CLASSES,
)
from tests.component.controller_manager.manager import Cluster
from tests.component.controller_manager.objects import DRIVER

MANAGED = {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}


async def add_node(cluster: Cluster, name: str) -> None:
    await cluster.client.create(NODES, {"metadata": {"name": name, "annotations": MANAGED}})


async def set_volumes_in_use(cluster: Cluster, node: str, *volumes: str) -> None:
    """The volumes that the node's kubelet has mounted."""
    names = [volume_names.unique_volume_name(DRIVER, volume) for volume in volumes]
    await cluster.client.patch(NODES, node, {"status": {"volumesInUse": names}}, subresource="status")


async def add_volume(cluster: Cluster, name: str) -> None:
    shared: Object = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    csi = {"driver": DRIVER, "volumeHandle": name}
    volume = {**shared, "capacity": {"storage": "1Gi"}, "csi": csi}
    await cluster.client.create(PERSISTENT_VOLUMES, {"metadata": {"name": name}, "spec": volume})
    claim = {**shared, "volumeName": name, "resources": {"requests": {"storage": "1Gi"}}}
    await cluster.client.create(
        PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": name}, "spec": claim}, "default"
    )


async def add_pod(cluster: Cluster, name: str, node: str, claim: str) -> None:
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]
    spec = {"nodeName": node, "containers": [{"name": "c", "image": "x:1"}], "volumes": volumes}
    await cluster.client.create(PODS, {"metadata": {"name": name}, "spec": spec}, "default")


async def complete_attachment(cluster: Cluster, volume: str, node: str) -> None:
    """Acts as the driver: attaches the requested volume, which the Node's status then shows."""
    name = volume_names.attachment_name(DRIVER, volume, node)
    attachment = await cluster.wait_for_object(VOLUME_ATTACHMENTS, name, lambda _: True)
    assert attachment["spec"] == {
        "attacher": DRIVER,
        "nodeName": node,
        "source": {"persistentVolumeName": volume},
    }
    await cluster.client.patch(VOLUME_ATTACHMENTS, name, {"status": {"attached": True}}, subresource="status")
    entry = {"name": volume_names.unique_volume_name(DRIVER, volume), "devicePath": ""}
    await cluster.wait_for_object(NODES, node, lambda obj: entry in obj["status"].get("volumesAttached", ()))


async def wait_for_event(cluster: Cluster, pod: str, reason: str, message: str) -> None:
    async def poll() -> Any:
        events = (await cluster.client.list(EVENTS, "default")).items
        return any(
            (event["involvedObject"]["name"], event["reason"], event["message"]) == (pod, reason, message)
            for event in events
        )

    await cluster.eventually(poll, f"{reason} of {pod}: {message}")


async def test_volume_moves_to_new_node_after_old_node_unmounts_it(cluster: Cluster) -> None:
    for node in ("near", "far"):
        await add_node(cluster, node)
    await add_volume(cluster, "moves")
    await add_pod(cluster, "first", "near", "moves")
    await complete_attachment(cluster, "moves", "near")
    await wait_for_event(
        cluster, "first", "SuccessfulAttachVolume", 'AttachVolume.Attach succeeded for volume "moves" '
    )
    await set_volumes_in_use(cluster, "near", "moves")

    await add_pod(cluster, "second", "far", "moves")
    reason = 'Waiting for detach for volume "moves" Volume is already used by pod(s) first'
    await wait_for_event(cluster, "second", "FailedAttachVolume", reason)
    await cluster.client.delete(PODS, "first", "default", grace_period_seconds=0)
    await cluster.wait_until_deleted(PODS, "first")
    # Another volume is attached meanwhile: proof that the controller has had its say, and left this one.
    await add_volume(cluster, "other")
    await add_pod(cluster, "third", "near", "other")
    await complete_attachment(cluster, "other", "near")
    assert await cluster.find(VOLUME_ATTACHMENTS, volume_names.attachment_name(DRIVER, "moves", "near"))

    await set_volumes_in_use(cluster, "near")
    await cluster.wait_until_deleted(
        VOLUME_ATTACHMENTS, volume_names.attachment_name(DRIVER, "moves", "near")
    )
    await complete_attachment(cluster, "moves", "far")
    near_node = await cluster.client.get(NODES, "near")
    assert [attached_volume["name"] for attached_volume in near_node["status"]["volumesAttached"]] == [
        volume_names.unique_volume_name(DRIVER, "other")
    ]


async def test_pvc_unused_condition_tracks_pod_usage(cluster: Cluster) -> None:
    def unused_condition_check(status: str, reason: str) -> Any:
        def has_condition(claim: Object) -> bool:
            conditions = [
                (condition["type"], condition["status"], condition["reason"])
                for condition in claim["status"].get("conditions", ())
            ]
            return ("Unused", status, reason) in conditions

        return has_condition

    await add_volume(cluster, "idle")
    await cluster.wait_for_object(
        PERSISTENT_VOLUME_CLAIMS, "idle", unused_condition_check("True", "NoPodsUsingPVC")
    )
    await add_pod(cluster, "user", "somewhere", "idle")
    await cluster.wait_for_object(
        PERSISTENT_VOLUME_CLAIMS, "idle", unused_condition_check("False", "PodUsingPVC")
    )
    await cluster.client.patch(
        PODS, "user", {"status": {"phase": "Succeeded"}}, "default", subresource="status"
    )
    await cluster.wait_for_object(
        PERSISTENT_VOLUME_CLAIMS, "idle", unused_condition_check("True", "NoPodsUsingPVC")
    )


async def test_out_of_service_taint_detaches_volumes(cluster: Cluster) -> None:
    await add_node(cluster, "dead")
    await add_volume(cluster, "stuck")
    await add_pod(cluster, "lost", "dead", "stuck")
    await complete_attachment(cluster, "stuck", "dead")
    await set_volumes_in_use(cluster, "dead", "stuck")
    await cluster.client.delete(PODS, "lost", "default", grace_period_seconds=0)
    await cluster.wait_until_deleted(PODS, "lost")
    taint = {"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}
    await cluster.client.patch(NODES, "dead", {"spec": {"taints": [taint]}})
    await cluster.wait_until_deleted(
        VOLUME_ATTACHMENTS, volume_names.attachment_name(DRIVER, "stuck", "dead")
    )


async def test_pvc_waits_for_consumer_provisioner_and_external_resizer(cluster: Cluster) -> None:
    claim: Object = {
        "metadata": {"name": "data"},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Gi"}},
            "volumeAttributesClassName": "fast",
        },
    }
    await cluster.client.create(
        VOLUME_ATTRIBUTES_CLASSES,
        {"metadata": {"name": "fast"}, "driverName": DRIVER, "parameters": {"a": "b"}},
    )
    await cluster.client.create(PERSISTENT_VOLUME_CLAIMS, claim, "default")
    # The default class comes later than the claim.
    default = {"name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    settings = {"volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": True}
    await cluster.client.create(STORAGE_CLASSES, {"metadata": default, "provisioner": DRIVER, **settings})
    # What the binder looks at again after a while, a change brings at once.
    await cluster.client.patch(
        PERSISTENT_VOLUME_CLAIMS, "data", {"metadata": {"labels": {"a": "b"}}}, "default"
    )
    pvc = await cluster.wait_for_object(
        PERSISTENT_VOLUME_CLAIMS, "data", lambda obj: obj["spec"].get("storageClassName") == "disks"
    )
    await wait_for_event(
        cluster, "data", "WaitForFirstConsumer", "waiting for first consumer to be created before binding"
    )

    selected_node = {"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n1"}}}
    await cluster.client.patch(PERSISTENT_VOLUME_CLAIMS, "data", selected_node, "default")
    await cluster.wait_for_object(
        PERSISTENT_VOLUME_CLAIMS,
        "data",
        lambda obj: annotations_of(obj).get("volume.kubernetes.io/storage-provisioner") == DRIVER,
    )
    volume = {
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "disks",
        "volumeAttributesClassName": "fast",
        "capacity": {"storage": "1Gi"},
        "csi": {"driver": DRIVER, "volumeHandle": "made"},
        "claimRef": {"namespace": "default", "name": "data", "uid": pvc["metadata"]["uid"]},
    }
    await cluster.client.create(PERSISTENT_VOLUMES, {"metadata": {"name": "made"}, "spec": volume})
    bound = await cluster.wait_for_object(
        PERSISTENT_VOLUME_CLAIMS, "data", lambda obj: obj["status"].get("phase") == "Bound"
    )
    assert bound["status"]["currentVolumeAttributesClassName"] == "fast"

    expansion = {"spec": {"resources": {"requests": {"storage": "2Gi"}}}}
    await cluster.client.patch(PERSISTENT_VOLUME_CLAIMS, "data", expansion, "default")
    await wait_for_event(
        cluster, "data", "ExternalExpanding", "waiting for an external controller to expand this PVC"
    )
    # The storage has grown, the file system not yet.
    await cluster.client.patch(PERSISTENT_VOLUMES, "made", {"spec": {"capacity": {"storage": "2Gi"}}})
    await cluster.client.delete(VOLUME_ATTRIBUTES_CLASSES, "fast")
    await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, "data", "default")
    await cluster.wait_until_deleted(PERSISTENT_VOLUME_CLAIMS, "data")
    assert await cluster.find(VOLUME_ATTRIBUTES_CLASSES, "fast")
    await cluster.client.delete(PERSISTENT_VOLUMES, "made")
    await cluster.wait_until_deleted(PERSISTENT_VOLUMES, "made")
    await cluster.wait_until_deleted(VOLUME_ATTRIBUTES_CLASSES, "fast")
