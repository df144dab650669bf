"""Which PV the binder chooses, and which PVs it leaves to a provisioner."""

from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, STORAGE_CLASSES
from tests.component.controller_manager.manager import Cluster


async def _create_pv(cluster: Cluster, name: str, size: str, modes: list[str], **spec: object) -> None:
    source = {"csi": {"driver": "disk.csi.test", "volumeHandle": name}, "capacity": {"storage": size}}
    body = {"metadata": {"name": name}, "spec": source | {"accessModes": modes} | spec}
    await cluster.client.create(PERSISTENT_VOLUMES, body)
    await cluster.wait_for_object(
        PERSISTENT_VOLUMES, name, lambda volume: volume["status"]["phase"] != "Pending"
    )


async def _create_pvc(cluster: Cluster, name: str, mode: str, **spec: object) -> None:
    spec |= {"accessModes": [mode], "resources": {"requests": {"storage": "1Gi"}}}
    await cluster.client.create(
        PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": name}, "spec": spec}, "default"
    )


async def _wait_for_pvc_spec_fields(cluster: Cluster, name: str, *fields: str) -> dict:
    claim = await cluster.wait_for_object(
        PERSISTENT_VOLUME_CLAIMS, name, lambda claim: any(map(claim["spec"].get, fields))
    )
    return claim["spec"]


async def test_a_pvc_gets_the_pv_with_the_fewest_access_modes(cluster: Cluster) -> None:
    await _create_pv(cluster, "shared", "5Gi", ["ReadWriteOnce", "ReadWriteMany"], storageClassName="modes")
    await _create_pv(cluster, "single", "10Gi", ["ReadWriteOnce"], storageClassName="modes")
    await _create_pvc(cluster, "once", "ReadWriteOnce", storageClassName="modes")
    assert (await _wait_for_pvc_spec_fields(cluster, "once", "volumeName"))["volumeName"] == "single"


async def test_a_pvc_without_a_class_gets_a_matching_pv_before_the_default_class(cluster: Cluster) -> None:
    await _create_pvc(cluster, "classless", "ReadOnlyMany")
    await _create_pv(cluster, "existing", "1Gi", ["ReadOnlyMany"])
    metadata = {"name": "default", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    await cluster.client.create(STORAGE_CLASSES, {"metadata": metadata, "provisioner": "disk.csi.test"})
    await cluster.client.patch(
        PERSISTENT_VOLUME_CLAIMS, "classless", {"metadata": {"labels": {"a": "b"}}}, "default"
    )
    spec = await _wait_for_pvc_spec_fields(cluster, "classless", "volumeName", "storageClassName")
    await cluster.client.delete(STORAGE_CLASSES, "default")
    assert (spec.get("volumeName"), spec.get("storageClassName")) == ("existing", None)


async def test_a_static_csi_pv_with_the_delete_policy_stays_released(cluster: Cluster) -> None:
    deleted_claim = {"namespace": "default", "name": "gone", "uid": "0"}
    await _create_pv(
        cluster,
        "static",
        "1Gi",
        ["ReadWriteOnce"],
        claimRef=deleted_claim,
        persistentVolumeReclaimPolicy="Delete",
    )
    # The binder has one worker, so it is done with the first PV once it has handled another.
    await _create_pv(cluster, "later", "1Gi", ["ReadWriteOnce"], storageClassName="unused")
    assert (await cluster.client.get(PERSISTENT_VOLUMES, "static"))["status"]["phase"] == "Released"
