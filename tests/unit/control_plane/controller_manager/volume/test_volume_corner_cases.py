"""Corner cases of the volume binder and the attach/detach controller."""

import pytest

from control_plane.api import errors, pvc_matching
from control_plane.api.resources import CSI_DRIVERS, NODES, PODS, STORAGE_CLASSES, VOLUME_ATTACHMENTS
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS as PVCS
from control_plane.api.resources import PERSISTENT_VOLUMES as PVS
from control_plane.controller_manager.volume import attach_detach_rules
from control_plane.controller_manager.volume.attach_detach import AttachDetachController
from control_plane.controller_manager.volume.binder import VolumeBinder
from tests.unit.control_plane.controller_manager.volume_objects import (
    REFERENCE,
    event_messages,
    pvc,
    world_with,
)

DELETED = "2026-01-01T00:00:00Z"
CSI = {"driver": "example.com", "volumeHandle": "h"}
MANAGED = {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}


def pv(**spec):
    defaults = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}
    return {"metadata": {"name": "v"}, "spec": defaults | spec}


def pod(node="n", **source):
    volume = {"name": "data", **(source or {"persistentVolumeClaim": {"claimName": "p-data"}})}
    return {"metadata": {"name": "p", "namespace": "ns"}, "spec": {"nodeName": node, "volumes": [volume]}}


async def test_a_bound_pv_whose_claim_ref_is_removed_is_bound_again():
    world = world_with((PVS, pv()), (PVCS, pvc(volumeName="v")))
    async with world.running(VolumeBinder):
        await world.patch(PVS, "v", {"spec": {"claimRef": None}})
        await world.clock.advance(0)
        assert world.find(PVS, "v", "")["spec"]["claimRef"]["uid"] == "pvc-uid"


async def test_a_pv_is_released_when_its_pvc_is_deleted_before_binding():
    world = world_with((PVS, pv(claimRef=REFERENCE, volumeMode="Block")), (PVCS, pvc()))
    async with world.running(VolumeBinder):
        await world.delete_and_settle(PVCS, "p-data")
        assert world.find(PVS, "v", "")["status"]["phase"] == "Released"


async def test_volume_mode_mismatch_of_prebound_pv_is_reported_on_pv_and_pvc():
    world = world_with((PVS, pv(claimRef=REFERENCE, volumeMode="Block")), (PVCS, pvc()))
    async with world.running(VolumeBinder):
        assert len(event_messages(world, "VolumeMismatch")) == 2


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        ({"capacity": {"storage": "1Mi"}}, "requested PV is too small"),
        ({"storageClassName": "other"}, "storageClassName does not match"),
        ({"volumeAttributesClassName": "gold"}, "volumeAttributesClassName does not match"),
        ({"volumeMode": "Block"}, "incompatible volumeMode"),
        ({"accessModes": ["ReadOnlyMany"]}, "incompatible accessMode"),
    ],
)
async def test_volume_mismatch_event_names_cause(spec, reason):
    world = world_with((PVS, pv(**spec)), (PVCS, pvc(volumeName="v")))
    async with world.running(VolumeBinder):
        assert event_messages(world, "VolumeMismatch") == [f'Cannot bind to requested volume "v": {reason}']


async def test_lost_pvc_status_drops_volume_attributes_class():
    claim = pvc(volumeName="v") | {"status": {"phase": "Bound", "currentVolumeAttributesClassName": "gold"}}
    claim["metadata"]["annotations"] = {pvc_matching.BIND_COMPLETED: ""}
    world = world_with((PVCS, claim))
    async with world.running(VolumeBinder):
        assert world.find(PVCS, "p-data")["status"] == {"phase": "Lost"}


async def test_storage_class_without_provisioner_fails_provisioning():
    storage_class = {"metadata": {"name": "local"}, "provisioner": pvc_matching.NO_PROVISIONER}
    world = world_with((STORAGE_CLASSES, storage_class), (PVCS, pvc(storageClassName="local")))
    async with world.running(VolumeBinder):
        assert set(world.events()) == {"ProvisioningFailed"}


async def test_wait_for_first_consumer_pvc_ignores_failed_pod():
    storage_class = {"metadata": {"name": "late"}, "volumeBindingMode": "WaitForFirstConsumer"}
    failed = pod("") | {"status": {"phase": "Failed"}}
    world = world_with((STORAGE_CLASSES, storage_class), (PVCS, pvc(storageClassName="late")), (PODS, failed))
    async with world.running(VolumeBinder):
        assert set(world.events()) == {"WaitForFirstConsumer"}


async def test_pv_with_recycle_policy_gets_failed_recycle_event():
    world = world_with((PVS, pv(claimRef=REFERENCE, persistentVolumeReclaimPolicy="Recycle")))
    async with world.running(VolumeBinder):
        assert world.events() == ["VolumeFailedRecycle"]


def world_with_attachable_volume(consumer):
    claim = pvc(volumeName="v") | {"status": {"phase": "Bound"}}
    return world_with((PVS, pv(claimRef=REFERENCE, csi=CSI)), (PVCS, claim), (PODS, consumer))


async def test_a_volume_is_attached_when_its_node_registers_after_the_pod():
    world = world_with_attachable_volume(pod())
    async with world.running(AttachDetachController):
        world.store(NODES, {"metadata": {"name": "n", "annotations": MANAGED}}, "ADDED")
        await world.clock.advance(0)
        assert len(world.all(VOLUME_ATTACHMENTS)) == 1


async def test_a_volume_is_attached_when_its_driver_starts_to_require_it():
    world = world_with_attachable_volume(pod())
    world.store(NODES, {"metadata": {"name": "n", "annotations": MANAGED}})
    world.store(CSI_DRIVERS, {"metadata": {"name": "example.com"}, "spec": {"attachRequired": False}})
    async with world.running(AttachDetachController):
        assert not world.all(VOLUME_ATTACHMENTS)
        world.remove(CSI_DRIVERS, "example.com", "")
        await world.clock.advance(0)
        assert len(world.all(VOLUME_ATTACHMENTS)) == 1


async def test_an_unrelated_pvc_is_not_attached_for_an_ephemeral_volume():
    world = world_with_attachable_volume(pod(ephemeral={"volumeClaimTemplate": {}}))
    world.store(NODES, {"metadata": {"name": "n", "annotations": MANAGED}})
    async with world.running(AttachDetachController):
        assert not world.all(VOLUME_ATTACHMENTS)


@pytest.mark.parametrize("field", ["initContainerStatuses", "ephemeralContainerStatuses"])
def test_a_terminating_pod_keeps_its_volumes_while_any_container_runs(field):
    terminating = pod() | {"status": {field: [{"state": {"running": {}}}]}}
    terminating["metadata"]["deletionTimestamp"] = DELETED
    assert attach_detach_rules.pods_by_node([terminating], {}) == {"n": [terminating]}


async def test_a_bound_pvc_is_lost_if_its_pv_no_longer_has_its_uid():
    world = world_with((PVS, pv()), (PVCS, pvc(volumeName="v")))
    async with world.running(VolumeBinder):
        world.store(PVS, {**world.find(PVS, "v", ""), "spec": pv(claimRef={**REFERENCE, "uid": ""})["spec"]})
        await world.clock.advance(1)
        assert world.find(PVCS, "p-data")["status"]["phase"] == "Lost"
        assert event_messages(world, "ClaimMisbound")


def test_keep_terminated_pod_volumes_annotation_has_no_effect():
    node = {"metadata": {"annotations": {"volumes.kubernetes.io/keep-terminated-pod-volumes": "true"}}}
    assert attach_detach_rules.pods_by_node([{**pod(), "status": {"phase": "Failed"}}], {"n": node}) == {}


async def test_failed_pvc_update_for_external_provisioner_records_event():
    def fail(request):
        if request == "update persistentvolumeclaims":
            raise errors.internal_error("failed calling webhook")

    storage_class = {"metadata": {"name": "fast"}, "provisioner": "example.com"}
    world = world_with((STORAGE_CLASSES, storage_class), (PVCS, pvc(storageClassName="fast")))
    world.fail = fail
    async with world.running(VolumeBinder):
        (message,) = event_messages(world, "ProvisioningFailed")
        assert message.startswith("Error saving claim: ")


async def test_a_pending_pvc_is_bound_as_soon_as_a_matching_pv_appears():
    world = world_with((PVCS, pvc()))
    async with world.running(VolumeBinder):
        world.store(PVS, pv(), "ADDED")
        await world.clock.advance(1)
        assert world.find(PVCS, "p-data")["status"]["phase"] == "Bound"
