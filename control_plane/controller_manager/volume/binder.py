"""Binds PersistentVolumeClaims to matching PersistentVolumes.

Provisioning and deletion are left to external provisioners, for which PVCs are annotated. A single worker
handles all PVCs and PVs, so that decisions about two objects cannot race.

Source: k8s.io/kubernetes/pkg/controller/volume/persistentvolume/pv_controller.go.
"""

import logging
from collections.abc import Mapping
from typing import Any

from control_plane.api import default_classes, pvc_matching, v1
from control_plane.api.errors import StatusError, is_conflict, is_not_found
from control_plane.api.meta import (
    Object,
    ObjectKey,
    annotations_of,
    is_equivalent,
    key_of,
    name_of,
    uid_of,
)
from control_plane.api.resources import (
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PODS,
    STORAGE_CLASSES,
)
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.volume import binder_updates, recycler
from control_plane.controller_manager.volume.attach_detach_rules import is_pod_terminated
from control_plane.controller_manager.volume.protection import CLAIM_INDEX, index_by_claim

log = logging.getLogger(__name__)

_RESYNC = 15.0
_BY_VOLUME_NAME = "volumeName"
_BY_CLAIM_REF = "claimRef"
_EXTERNAL_PROVISIONING_MESSAGE = (
    "Waiting for a volume to be created either by the external provisioner '{}' or manually by the system "
    "administrator. If volume creation is delayed, please verify that the provisioner is running and "
    "correctly registered."
)


def _index_by_claim_ref(volume: v1.PersistentVolume) -> list[str]:
    reference = volume["spec"].get("claimRef")
    return [f"{reference.get('namespace')}/{reference.get('name')}"] if reference else []


class VolumeBinder:
    """Reconciles PVCs and PVs from one work queue. A key without a namespace is a PV."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._recorder = context.recorder("persistentvolume-controller")
        self._controller: Controller[ObjectKey] = Controller(
            "persistentvolume-binder-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._pvc_informer: Informer[v1.PersistentVolumeClaim] = context.informers.informer(
            PERSISTENT_VOLUME_CLAIMS
        )
        self._pv_informer: Informer[v1.PersistentVolume] = context.informers.informer(PERSISTENT_VOLUMES)
        self._storage_class_informer: Informer[v1.StorageClass] = context.informers.informer(STORAGE_CLASSES)
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._pod_informer.add_index(CLAIM_INDEX, index_by_claim)
        self._pvc_informer.add_index(_BY_VOLUME_NAME, lambda claim: [claim["spec"].get("volumeName") or ""])
        self._pv_informer.add_index(_BY_CLAIM_REF, _index_by_claim_ref)
        self._recycler = recycler.Recycler(
            context, lambda name: self._controller.enqueue(ObjectKey("", name))
        )
        self._pvc_informer.on_change(self._on_pvc_event)
        self._pv_informer.on_change(self._on_pv_event)

    def _on_pvc_event(self, claim: v1.PersistentVolumeClaim) -> None:
        self._controller.enqueue(key_of(claim))
        for volume in self._pv_informer.lister.by_index(_BY_CLAIM_REF, str(key_of(claim))):
            self._controller.enqueue(key_of(volume))
        if claim["spec"].get("volumeName"):
            self._controller.enqueue(ObjectKey("", str(claim["spec"]["volumeName"])))

    def _on_pv_event(self, volume: v1.PersistentVolume) -> None:
        # The PVCs come first, so that a PV whose claimRef was removed is not offered to others.
        for claim in self._pvc_informer.lister.by_index(_BY_VOLUME_NAME, name_of(volume)):
            self._controller.enqueue(key_of(claim))
        self._controller.enqueue(key_of(volume))
        reference = volume["spec"].get("claimRef")
        if reference:
            self._controller.enqueue(ObjectKey(str(reference.get("namespace")), str(reference.get("name"))))
        elif (volume.get("status") or {}).get("phase") == "Available":
            for claim in self._pvc_informer.lister.by_index(_BY_VOLUME_NAME, ""):
                if pvc_matching.matches_pvc(volume, claim):
                    self._controller.enqueue(key_of(claim))

    async def run(self) -> None:
        for informer in (
            self._pvc_informer,
            self._pv_informer,
            self._storage_class_informer,
            self._pod_informer,
        ):
            await informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        if not key.namespace:
            volume = self._pv_informer.lister.get_by_key(key)
            if volume is None or not binder_updates.awaits_recycling(volume):
                is_being_emptied = await self._recycler.cancel(key.name)
                if is_being_emptied and volume is not None and not volume["spec"].get("claimRef"):
                    return None  # It becomes available when the recycler pod is gone.
            if volume is not None:
                await self._sync_volume(volume)
            return None
        claim = self._pvc_informer.lister.get_by_key(key)
        if claim is None:
            return None
        provisioner_keys = binder_updates.PROVISIONER, binder_updates.BETA_PROVISIONER
        if (updated_pvc := binder_updates.without_stale_migration(claim, *provisioner_keys)) is not claim:
            await self._client.update(PERSISTENT_VOLUME_CLAIMS, updated_pvc)
            return None  # The update causes the next sync.
        if pvc_matching.BIND_COMPLETED in annotations_of(claim):
            await self._sync_bound_claim(claim)
            return None
        return await self._sync_unbound_claim(claim)

    # --- claims

    async def _sync_unbound_claim(self, claim: v1.PersistentVolumeClaim) -> float | None:
        volume_name = claim["spec"].get("volumeName")
        if volume_name:
            volume = self._pv_informer.lister.get(str(volume_name))
            if volume is None:
                await self._set_claim_phase(claim, "Pending")
                return _RESYNC
            is_reserved = pvc_matching.is_claimed_by(volume, claim)
            if volume["spec"].get("claimRef") and not is_reserved:
                message = f'volume "{volume_name}" already bound to a different claim.'
                self._recorder.event(claim, "Warning", "FailedBinding", message)
                await self._set_claim_phase(claim, "Pending")
                return _RESYNC
            if not is_reserved and not pvc_matching.matches_pvc(volume, claim):
                mismatch = pvc_matching.mismatch_reason(volume, claim)
                message = f'Cannot bind to requested volume "{volume_name}": {mismatch}'
                self._recorder.event(claim, "Warning", "VolumeMismatch", message)
                await self._set_claim_phase(claim, "Pending")
                return _RESYNC
            await self._bind_pvc_to_pv(claim, volume)
            return None
        storage_class = self._storage_class_informer.lister.get(pvc_matching.storage_class_of(claim))
        first_consumer = (storage_class or {}).get("volumeBindingMode") == "WaitForFirstConsumer"
        volumes = self._pv_informer.lister.list()
        if first_consumer:
            # The scheduler chooses the PV, unless one is already reserved for this PVC.
            volumes = [item for item in volumes if pvc_matching.is_claimed_by(item, claim)]
        volume = pvc_matching.find_best_match(claim, volumes)
        if volume is not None:
            await self._bind_pvc_to_pv(claim, volume)
            return None
        default = default_classes.default_storage_class_name(self._storage_class_informer.lister.list())
        if default and binder_updates.needs_default_storage_class(claim):
            # The PVC was created before a default StorageClass existed.
            spec: v1.PersistentVolumeClaimSpec = {**claim["spec"], "storageClassName": default}
            claim = await self._client.update(PERSISTENT_VOLUME_CLAIMS, {**claim, "spec": spec})
            self._pvc_informer.cache_own_write(claim)
            return await self._sync_unbound_claim(claim)
        if first_consumer and pvc_matching.SELECTED_NODE not in annotations_of(claim):
            pods = self._pod_informer.lister.by_index(CLAIM_INDEX, str(key_of(claim)))
            unscheduled_pods = [
                name_of(pod) for pod in pods if not pod["spec"].get("nodeName") and not is_pod_terminated(pod)
            ]
            self._recorder.event(claim, "Normal", *binder_updates.wait_for_consumer_event(unscheduled_pods))
        elif storage_class is not None and not storage_class["provisioner"].startswith("kubernetes.io/"):
            claim = await self._request_provisioning(claim, str(storage_class["provisioner"]))
        elif storage_class is not None:
            message = f"no volume plugin matched name: {storage_class['provisioner']}"
            self._recorder.event(claim, "Warning", "ProvisioningFailed", message)
        elif pvc_matching.storage_class_of(claim):
            message = f'storageclass.storage.k8s.io "{pvc_matching.storage_class_of(claim)}" not found'
            self._recorder.event(claim, "Warning", "ProvisioningFailed", message)
        else:
            message = "no persistent volumes available for this claim and no storage class is set"
            self._recorder.event(claim, "Normal", "FailedBinding", message)
        await self._set_claim_phase(claim, "Pending")
        return _RESYNC

    async def _request_provisioning(
        self, claim: v1.PersistentVolumeClaim, provisioner: str
    ) -> v1.PersistentVolumeClaim:
        """Annotates the PVC with the name of the external provisioner that should handle it."""
        desired_annotations = {
            binder_updates.PROVISIONER: provisioner,
            binder_updates.BETA_PROVISIONER: provisioner,
        }
        annotations = {**annotations_of(claim), **desired_annotations}
        if annotations != dict(annotations_of(claim)):
            meta = {**claim["metadata"], "annotations": annotations}
            try:
                claim = await self._client.update(PERSISTENT_VOLUME_CLAIMS, {**claim, "metadata": meta})
            except StatusError as error:
                if not is_conflict(error):
                    message = f"Error saving claim: {error.message}"
                    self._recorder.event(claim, "Warning", "ProvisioningFailed", message)
                raise
            self._pvc_informer.cache_own_write(claim)
        self._recorder.event(
            claim, "Normal", "ExternalProvisioning", _EXTERNAL_PROVISIONING_MESSAGE.format(provisioner)
        )
        return claim

    async def _sync_bound_claim(self, claim: v1.PersistentVolumeClaim) -> None:
        name = str(claim["spec"].get("volumeName") or "")
        if not name:
            message = "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!"
            await self._mark_pvc_lost(claim, "ClaimLost", message)
            return
        # Check the API server, so that a stale cache cannot mark a PVC as Lost.
        volume = self._pv_informer.lister.get(name) or await self._get_uncached(
            self._pv_informer, ObjectKey("", name)
        )
        if volume is None:
            message = "Bound claim has lost its PersistentVolume. Data on the volume is lost!"
            await self._mark_pvc_lost(claim, "ClaimLost", message)
        elif not volume["spec"].get("claimRef") or volume["spec"]["claimRef"].get("uid") == uid_of(claim):
            await self._bind_pvc_to_pv(claim, volume)
        else:
            message = "Two claims are bound to the same volume, this one is bound incorrectly"
            await self._mark_pvc_lost(claim, "ClaimMisbound", message)

    async def _mark_pvc_lost(self, claim: v1.PersistentVolumeClaim, reason: str, message: str) -> None:
        if (claim.get("status") or {}).get("phase") != "Lost":
            self._recorder.event(claim, "Warning", reason, message)
        await self._set_claim_phase(claim, "Lost")

    async def _set_claim_phase(self, claim: v1.PersistentVolumeClaim, phase: str) -> None:
        """Sets the phase of a PVC that has no PV, and removes what its status says about one."""
        status = (claim.get("status") or {}).copy()
        status.pop("capacity", None)
        status.pop("accessModes", None)
        status.pop("currentVolumeAttributesClassName", None)
        await self._write_claim_status(claim, {**status, "phase": phase})

    async def _write_claim_status(
        self, claim: v1.PersistentVolumeClaim, status: v1.PersistentVolumeClaimStatus
    ) -> None:
        if is_equivalent(status, claim.get("status") or {}):
            return
        body = {**claim, "status": status}
        self._pvc_informer.cache_own_write(await self._client.update_status(PERSISTENT_VOLUME_CLAIMS, body))

    async def _bind_pvc_to_pv(self, claim: v1.PersistentVolumeClaim, volume: v1.PersistentVolume) -> None:
        """Binds a PVC and a PV in four idempotent writes, so that an interrupted binding can resume."""
        updated_pv = pvc_matching.volume_with_claim_ref(volume, claim)
        if updated_pv is not volume:
            volume = await self._client.update(PERSISTENT_VOLUMES, updated_pv)
            self._pv_informer.cache_own_write(volume)
        volume = await self._set_volume_phase(volume, "Bound")
        bound_claim = binder_updates.pvc_bound_to_volume(claim, volume)
        if bound_claim is not claim:
            claim = await self._client.update(PERSISTENT_VOLUME_CLAIMS, bound_claim)
            self._pvc_informer.cache_own_write(claim)
        await self._write_claim_status(claim, binder_updates.bound_claim_status(claim, volume))

    # --- volumes

    async def _sync_volume(self, volume: v1.PersistentVolume) -> None:
        updated_pv = binder_updates.without_stale_migration(volume, binder_updates.PROVISIONED_BY)
        if (updated_pv := binder_updates.without_obsolete_finalizer(updated_pv)) is not volume:
            await self._client.update(PERSISTENT_VOLUMES, updated_pv)
            return  # The update causes the next sync, unless it has completed the PV's deletion.
        reference = volume["spec"].get("claimRef")
        if not reference or not reference.get("uid"):
            await self._set_volume_phase(volume, "Available")
            return
        key = ObjectKey(str(reference.get("namespace")), str(reference.get("name")))
        claim = self._pvc_informer.lister.get_by_key(key)
        if claim is None or uid_of(claim) != reference["uid"]:
            claim = await self._get_uncached(self._pvc_informer, key)
        if claim is None or uid_of(claim) != reference["uid"]:
            await self._reclaim_volume(volume)
            return
        bound_to = claim["spec"].get("volumeName")
        if not bound_to and not pvc_matching.has_same_volume_mode(volume, claim):
            for subject, binding in (
                (volume, f'PersistentVolume to requested PersistentVolumeClaim "{key.name}"'),
                (claim, f'PersistentVolume "{name_of(volume)}" to requested PersistentVolumeClaim'),
            ):
                message = f"Cannot bind {binding} due to incompatible volumeMode."
                self._recorder.event(subject, "Warning", "VolumeMismatch", message)
        elif not bound_to:
            self._controller.enqueue(key)
        elif bound_to == name_of(volume):
            await self._set_volume_phase(volume, "Bound")
        elif binder_updates.is_deleted_with_claim(volume):
            # The PVC was bound to another PV, and this one was provisioned only for it.
            await self._reclaim_volume(volume)
        else:
            await self._unbind_volume(volume)

    async def _unbind_volume(self, volume: v1.PersistentVolume) -> None:
        updated_pv: v1.PersistentVolume = await self._client.update(
            PERSISTENT_VOLUMES, binder_updates.unbind_volume(volume)
        )
        self._pv_informer.cache_own_write(updated_pv)
        await self._set_volume_phase(updated_pv, "Available")

    async def _get_uncached[ObjectT: Mapping[str, Any] = Object](
        self, informer: Informer[ObjectT], key: ObjectKey
    ) -> ObjectT | None:
        try:
            live_obj: ObjectT = await self._client.get(informer.resource, key.name, key.namespace)
        except StatusError as error:
            if is_not_found(error):
                return None
            raise
        return live_obj

    async def _reclaim_volume(self, volume: v1.PersistentVolume) -> None:
        if (volume.get("status") or {}).get("phase") not in ("Released", "Failed"):
            volume = await self._set_volume_phase(volume, "Released")
        policy = volume["spec"].get("persistentVolumeReclaimPolicy") or "Retain"
        if policy == "Recycle" and not annotations_of(volume).get(binder_updates.MIGRATED_TO):
            await self._recycle_volume(volume)
        elif policy == "Delete" and (problem := binder_updates.deletion_problem(volume)):
            await self._fail_volume(volume, "VolumeFailedDelete", problem)

    async def _recycle_volume(self, volume: v1.PersistentVolume) -> None:
        if not recycler.is_recyclable(volume):
            await self._fail_volume(volume, "VolumeFailedRecycle", "No recycler plugin found for the volume!")
            return
        if not binder_updates.awaits_recycling(volume):
            return
        self._controller.queue.add_after(key_of(volume), _RESYNC)
        (claim_key,) = _index_by_claim_ref(volume)
        pods = self._pod_informer.lister.by_index(CLAIM_INDEX, claim_key)
        users = sorted(str(key_of(pod)) for pod in pods if not is_pod_terminated(pod))
        # The pods of a new PVC with the same name do not use this PV.
        if users and self._pvc_informer.lister.get_by_key(ObjectKey(*claim_key.split("/", 1))) is None:
            self._recorder.event(
                volume, "Normal", "VolumeFailedRecycle", f"Volume is used by pods: {','.join(users)}"
            )
            return
        try:
            is_empty = await self._recycler.recycle(volume)
        except recycler.RecycleFailed as error:
            await self._fail_volume(volume, "VolumeFailedRecycle", f"{binder_updates.RECYCLE_FAILED}{error}")
            return
        if is_empty:
            self._recorder.event(volume, "Normal", "VolumeRecycled", "Volume recycled")
            await self._unbind_volume(volume)

    async def _fail_volume(self, volume: v1.PersistentVolume, reason: str, message: str) -> None:
        if (volume.get("status") or {}).get("phase") != "Failed":
            await self._set_volume_phase(volume, "Failed", message)
            self._recorder.event(volume, "Warning", reason, message)

    async def _set_volume_phase(
        self, volume: v1.PersistentVolume, phase: str, message: str = ""
    ) -> v1.PersistentVolume:
        status = (volume.get("status") or {}).copy()
        if status.get("phase") == phase:  # Preserve a message that another component has set.
            return volume
        status["phase"] = phase
        if message:
            status["message"] = message
        else:
            status.pop("message", None)
        updated_pv: v1.PersistentVolume = await self._client.update_status(
            PERSISTENT_VOLUMES, {**volume, "status": status}
        )
        self._pv_informer.cache_own_write(updated_pv)
        return updated_pv
