"""Scenarios of the volume controllers."""

from control_plane.api import node_storage
from control_plane.dev.simulation import volumes
from tests.interleavings.cluster import KUBELETS, PROVISIONER
from tests.interleavings.scenarios.manifests import claim_spec, crd, manifest, mounts, node, pod, volume
from tests.interleavings.user import User, scenario

BINDER = "persistentvolume-binder-controller"
PROTECTION = ("persistentvolumeclaim-protection-controller", "persistentvolume-protection-controller")
PVC = "PersistentVolumeClaim"
_DRIVER = "disks.example.test"


def claim(name: str = "data", **spec) -> dict:
    return manifest(PVC, name, spec=claim_spec(**spec))


@scenario(BINDER, others=PROTECTION, irreplaceable=".")
async def static_binding(user: User):
    await user.create(volume("disk"), claim("first"), claim("second"))
    await user.wait()
    await user.given(volume("spare"))
    user.expect(PVC, "spec.volumeName", ["disk", "spare"])
    user.expect("PersistentVolume", "status.phase", ["Bound"] * 2)


@scenario(BINDER, others=(PROVISIONER, *PROTECTION))
async def dynamic_provisioning(user: User):
    await user.given(manifest("StorageClass", "standard", provisioner=volumes.PROVISIONER))
    await user.create(claim("stays", storageClassName="standard"), claim("goes", storageClassName="standard"))
    await user.wait()
    await user.delete(f"{PVC}/goes")
    user.expect(PVC, "status.phase", ["Bound"])
    user.expect("PersistentVolume", "status.phase", ["Bound"])


@scenario(*PROTECTION, others=(BINDER, KUBELETS))
async def volume_protection(user: User):
    await user.given(node("a"))
    await user.create(volume("disk"), claim(), claim("unused", storageClassName="none"))
    await user.delete(f"{PVC}/unused")
    await user.wait()
    await user.create(pod("p", volumes=mounts("data")))
    for name in (f"{PVC}/data", "PersistentVolume/disk", "Pod/p"):
        await user.wait()
        await user.delete(name)
    user.expect_gone("PersistentVolume/disk", f"{PVC}/data")


@scenario("volumeattributesclass-protection-controller", others=PROTECTION)
async def attributes_class_protection(user: User):
    await user.create(
        manifest("VolumeAttributesClass", "fast", driverName=_DRIVER, parameters={"iops": "9"}),
        claim(volumeAttributesClassName="fast"),
    )
    for name in ("VolumeAttributesClass/fast", f"{PVC}/data"):
        await user.wait()
        await user.delete(name)
    user.expect_gone("VolumeAttributesClass/fast")


@scenario("ephemeral-volume-controller", others=(KUBELETS, *PROTECTION))
async def ephemeral_volume(user: User):
    await user.given(node("a"))
    ephemeral = {"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"spec": claim_spec()}}}
    await user.create(pod("p", volumes=[ephemeral]))
    user.expect(
        f"{PVC}/p-scratch", "metadata.ownerReferences.0.uid", lambda uid: uid == user.owner("Pod/p")["uid"]
    )


@scenario("persistentvolume-attach-detach-controller", others=(BINDER, KUBELETS, *PROTECTION))
async def volume_moves_between_nodes(user: User):
    managed = {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}
    await user.given(node("a", annotations=managed), node("b", annotations=managed), volume("disk"), claim())

    async def act_as_attacher() -> None:
        for attachment in user.objects("VolumeAttachment"):
            name = f"VolumeAttachment/{attachment['metadata']['name']}"
            await user.change(name, "status", status={"attached": True})

    user.repeat(act_as_attacher)
    await user.create(pod("old", volumes=mounts("data")))
    await user.wait()
    await user.delete("Pod/old")
    await user.create(pod("new", volumes=mounts("data"), nodeName="b"))
    user.expect("VolumeAttachment", "spec.nodeName", ["b"])
    user.expect("Node/a", "status.volumesAttached", lambda attached: not attached)
    user.expect("Node/b", "status.volumesAttached", bool)


@scenario("node-storage-placement-controller", others=(BINDER, *PROTECTION), irreplaceable=".")
async def clone_placement(user: User):
    disk = volume(
        "disk", storageClassName="local", csi={"driver": node_storage.DRIVER, "volumeHandle": "disk"}
    )
    disk["metadata"]["labels"] = {node_storage.NODE_LABEL: "a"}
    await user.given(manifest("StorageClass", "local", provisioner=node_storage.DRIVER), disk)
    await user.given(claim("source", storageClassName="local"))
    await user.wait()
    await user.create(claim("clone", storageClassName="local", dataSource={"kind": PVC, "name": "source"}))
    await user.wait()
    await user.delete(f"{PVC}/source")
    await user.wait()
    await user.delete(f"{PVC}/clone")
    user.expect_count(PVC, 0)


@scenario("volume-snapshot-controller", others=(BINDER, *PROTECTION), irreplaceable=".")
async def volume_snapshot(user: User):
    group = "snapshot.storage.k8s.io"
    await user.given(
        crd(group, "VolumeSnapshot", "volumesnapshots"),
        crd(group, "VolumeSnapshotClass", "volumesnapshotclasses", "Cluster"),
        crd(group, "VolumeSnapshotContent", "volumesnapshotcontents", "Cluster"),
        volume("disk"),
        claim(),
    )
    await user.wait(12)
    version = {"apiVersion": f"{group}/v1"}
    await user.given(manifest("VolumeSnapshotClass", "c", driver=_DRIVER, deletionPolicy="Delete", **version))

    async def act_as_snapshotter() -> None:
        for content in user.objects("VolumeSnapshotContent"):
            name = f"VolumeSnapshotContent/{content['metadata']['name']}"
            if "deletionTimestamp" in content["metadata"]:
                await user.change(name, metadata={"finalizers": None})
            elif "status" not in content:
                await user.change(name, "status", status={"readyToUse": True, "snapshotHandle": "h"})

    user.repeat(act_as_snapshotter)
    spec = {"volumeSnapshotClassName": "c", "source": {"persistentVolumeClaimName": "data"}}
    await user.create(manifest("VolumeSnapshot", "s", spec=spec, **version))
    await user.wait(10)
    await user.delete("VolumeSnapshot/s")
    user.expect_count("VolumeSnapshot", 0)
    user.expect_count("VolumeSnapshotContent", 0)
    user.expect(f"{PVC}/data", "metadata.finalizers", ["kubernetes.io/pvc-protection"])
