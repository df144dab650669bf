"""A default StorageClass whose provisioner creates PersistentVolumes without real storage.

Source: sigs.k8s.io/sig-storage-lib-external-provisioner/controller.
"""

import asyncio
from typing import Any, Final

from control_plane.api import errors, meta
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, STORAGE_CLASSES
from control_plane.client import rest
from control_plane.client.controller import Controller
from control_plane.client.informer import SharedInformerFactory
from control_plane.lib.clock import Clock

PROVISIONER: Final = "simulation.kubeforge.io/volumes"
_PROVISIONED_BY: Final = "pv.kubernetes.io/provisioned-by"
_PROVISIONER_ANNOTATION: Final = "volume.kubernetes.io/storage-provisioner"
_CLASS: Final[meta.Object] = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {
        "name": "standard",
        "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
    },
    "provisioner": PROVISIONER,
    "reclaimPolicy": "Delete",
    "allowVolumeExpansion": True,
}


async def create_storage_class(client: rest.Client) -> None:
    """Creates the StorageClass if it does not exist.

    Raises: StatusError, Unavailable.
    """
    try:
        await client.create(STORAGE_CLASSES, _CLASS)
    except errors.StatusError as error:
        if not errors.is_already_exists(error):
            raise


class Provisioner:
    """Creates PersistentVolumes for PVCs and deletes them when they are released."""

    def __init__(self, client: rest.Client, informers: SharedInformerFactory, clock: Clock) -> None:
        self._client = client
        self._pvc_informer = informers.informer(PERSISTENT_VOLUME_CLAIMS)
        self._pv_informer = informers.informer(PERSISTENT_VOLUMES)
        self._provision_controller: Controller[meta.ObjectKey] = Controller(
            "provisioner", self._provision_volume, clock=clock
        )
        self._delete_controller: Controller[str] = Controller(
            "volume-deletion", self._delete_released_volume, clock=clock
        )
        self._pvc_informer.on_change(lambda claim: self._provision_controller.enqueue(meta.key_of(claim)))
        self._pv_informer.on_change(lambda volume: self._delete_controller.enqueue(meta.name_of(volume)))

    async def run(self) -> None:
        """Provisions and deletes volumes until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._provision_controller.run(), name="provisioner")
            group.create_task(self._delete_controller.run(), name="volume-deletion")

    async def _provision_volume(self, key: meta.ObjectKey) -> None:
        claim = self._pvc_informer.lister.get_by_key(key)
        if claim is None or meta.is_deleting(claim) or (claim.get("spec") or {}).get("volumeName"):
            return
        if meta.annotations_of(claim).get(_PROVISIONER_ANNOTATION) != PROVISIONER:
            return
        try:
            await self._client.create(PERSISTENT_VOLUMES, build_volume_for_pvc(claim))
        except errors.StatusError as error:
            if not errors.is_already_exists(error):
                raise

    async def _delete_released_volume(self, name: str) -> None:
        volume = self._pv_informer.lister.get(name)
        if volume is None or meta.is_deleting(volume):
            return
        is_released = (volume.get("status") or {}).get("phase") == "Released"
        is_managed = meta.annotations_of(volume).get(_PROVISIONED_BY) == PROVISIONER
        if is_managed and is_released and volume["spec"].get("persistentVolumeReclaimPolicy") == "Delete":
            await self._client.delete(PERSISTENT_VOLUMES, name, uid=meta.uid_of(volume))


def build_volume_for_pvc(claim: meta.Object) -> meta.Object:
    """Builds a PersistentVolume that is bound to the PVC."""
    spec: dict[str, Any] = claim["spec"]
    uid = meta.uid_of(claim)
    name = f"pvc-{uid}"
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name, "annotations": {_PROVISIONED_BY: PROVISIONER}},
        "spec": {
            "accessModes": spec["accessModes"],
            "capacity": {"storage": spec["resources"]["requests"]["storage"]},
            "claimRef": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": meta.namespace_of(claim),
                "name": meta.name_of(claim),
                "uid": uid,
            },
            "hostPath": {"path": f"/simulated/{name}"},
            "persistentVolumeReclaimPolicy": "Delete",
            "storageClassName": spec.get("storageClassName") or "",
            "volumeMode": spec.get("volumeMode") or "Filesystem",
        },
    }
