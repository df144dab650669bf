"""Fake CSI controller sidecars that provision, attach and resize volumes through the API.

They use the same annotations, finalizers and objects as external-provisioner, external-attacher and
external-resizer, with the disks in ``storage`` instead of a cloud.
"""

import asyncio
import logging
import threading
from pathlib import Path

from control_plane.api import pvc_matching, quantity
from control_plane.api.meta import Object, annotations_of, is_deleting, labels_of, metadata, name_of, uid_of
from control_plane.api.resources import (
    CSI_NODES,
    NODES,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    STORAGE_CLASSES,
    VOLUME_ATTACHMENTS,
    GroupVersionResource,
)
from control_plane.client.config import load_kubeconfig
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from tests.csi.driver import NAME
from tests.csi.storage import Storage

_LOG = logging.getLogger("csi-sidecars")
_AGAIN_SECONDS = 0.5
_PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"
_OF_PROVISIONER = "external-provisioner.volume.kubernetes.io/finalizer"
_OF_ATTACHER = f"external-attacher/{NAME}"


class Sidecars:
    """Runs in a separate thread between ``start`` and ``stop``."""

    def __init__(self, kubeconfig: Path, storage: Storage) -> None:
        self._config = load_kubeconfig(str(kubeconfig))
        self._storage = storage
        self._loop = asyncio.new_event_loop()
        self._stopping = asyncio.Event()
        self._thread = threading.Thread(target=self._loop.run_until_complete, args=(self._run(),))

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._loop.call_soon_threadsafe(self._stopping.set)
        self._thread.join()
        self._loop.close()

    async def _run(self) -> None:
        async with Client(self._config, "csi-sidecars") as self._client:
            informers = SharedInformerFactory(self._client)
            steps = {
                informers.informer(PERSISTENT_VOLUME_CLAIMS): self._sync_pvc,
                informers.informer(PERSISTENT_VOLUMES): self._sync_pv,
                informers.informer(VOLUME_ATTACHMENTS): self._sync_volume_attachment,
            }
            changed = asyncio.Event()
            for informer in steps:
                informer.on_change(lambda _: changed.set())
            work = asyncio.gather(informers.run(), self._sync_loop(steps, changed))
            await self._stopping.wait()
            work.cancel()
            await asyncio.gather(work, return_exceptions=True)

    async def _sync_loop(self, steps, changed) -> None:  # type: ignore[no-untyped-def]
        """Reconciles all objects, because any change may unblock another object."""
        while True:
            await changed.wait()
            changed.clear()
            for informer, step in steps.items():
                for obj in informer.lister.list():
                    try:
                        await step(obj)
                    except Exception as error:
                        # It has changed meanwhile, or waits for what is not watched, as a node's driver.
                        _LOG.warning("%s: %r; again in a moment", name_of(obj), error)
                        asyncio.get_running_loop().call_later(_AGAIN_SECONDS, changed.set)

    async def _set_finalizer(
        self, resource: GroupVersionResource, obj: Object, finalizer: str, on: bool
    ) -> None:
        remaining = [entry for entry in metadata(obj).get("finalizers") or () if entry != finalizer]
        body = {
            **obj,
            "metadata": {**metadata(obj), "finalizers": [*remaining, *([finalizer] if on else [])]},
        }
        await self._client.update(resource, body)

    # ---- provisioner and resizer
    async def _sync_pvc(self, claim: Object) -> None:
        if is_deleting(claim):
            return
        if claim["spec"].get("volumeName"):
            await self._resize(claim)
        elif annotations_of(claim).get("volume.kubernetes.io/storage-provisioner") == NAME:
            await self._provision(claim)

    async def _provision(self, claim: Object) -> None:
        storage_class = await self._client.get(STORAGE_CLASSES, pvc_matching.storage_class_of(claim))
        node = annotations_of(claim).get(pvc_matching.SELECTED_NODE)
        if not node and storage_class["volumeBindingMode"] == "WaitForFirstConsumer":
            return
        name = f"pvc-{uid_of(claim)}"
        self._storage.create(name, quantity.value(pvc_matching.requested_storage(claim)))
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "volumeMode": claim["spec"]["volumeMode"],
            "capacity": {"storage": pvc_matching.requested_storage(claim)},
            "claimRef": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                **{key: metadata(claim)[key] for key in ("namespace", "name", "uid")},
            },
            "csi": {"driver": NAME, "volumeHandle": name, "fsType": "ext4"},
            "persistentVolumeReclaimPolicy": storage_class["reclaimPolicy"],
            "storageClassName": name_of(storage_class),
        }
        if node:
            spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": [await self._topology(node)]}}
        meta = {"name": name, "annotations": {_PROVISIONED_BY: NAME}, "finalizers": [_OF_PROVISIONER]}
        await self._client.create(PERSISTENT_VOLUMES, {"metadata": meta, "spec": spec})

    async def _topology(self, node: str) -> Object:
        """The topology in which the driver reports this node's disks as accessible."""
        drivers = (await self._client.get(CSI_NODES, node))["spec"]["drivers"]
        keys = next(driver["topologyKeys"] for driver in drivers if driver["name"] == NAME)
        labels = labels_of(await self._client.get(NODES, node))
        return {"matchExpressions": [{"key": key, "operator": "In", "values": [labels[key]]} for key in keys]}

    async def _resize(self, claim: Object) -> None:
        volume = await self._client.get(PERSISTENT_VOLUMES, claim["spec"]["volumeName"])
        requested_size = pvc_matching.requested_storage(claim)
        if annotations_of(volume).get(_PROVISIONED_BY) != NAME:
            return
        if quantity.compare(requested_size, pvc_matching.pv_capacity(volume)) <= 0:
            return
        self._storage.create(name_of(volume), quantity.value(requested_size))
        grown = {"spec": {"capacity": {"storage": requested_size}}}
        await self._client.patch(PERSISTENT_VOLUMES, name_of(volume), grown)
        status = {
            "allocatedResources": {"storage": requested_size},
            "allocatedResourceStatuses": {"storage": "NodeResizePending"},
        }
        await self._client.patch(
            PERSISTENT_VOLUME_CLAIMS,
            name_of(claim),
            {"status": status},
            metadata(claim)["namespace"],
            subresource="status",
        )

    async def _sync_pv(self, volume: Object) -> None:
        if annotations_of(volume).get(_PROVISIONED_BY) != NAME or name_of(volume) in self._storage.attached:
            return
        released = (volume.get("status") or {}).get("phase") == "Released"
        if (
            released
            and volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
            and not is_deleting(volume)
        ):
            await self._client.delete(PERSISTENT_VOLUMES, name_of(volume))
        elif is_deleting(volume) and _OF_PROVISIONER in metadata(volume).get("finalizers", ()):
            self._storage.delete(name_of(volume))
            await self._set_finalizer(PERSISTENT_VOLUMES, volume, _OF_PROVISIONER, on=False)

    # ---- attacher
    async def _sync_volume_attachment(self, attachment: Object) -> None:
        if attachment["spec"]["attacher"] != NAME:
            return
        has_finalizer = _OF_ATTACHER in (metadata(attachment).get("finalizers") or ())
        disk = attachment["spec"]["source"]["persistentVolumeName"]
        if is_deleting(attachment):
            if has_finalizer:
                self._storage.detach(disk)
                await self._set_finalizer(VOLUME_ATTACHMENTS, attachment, _OF_ATTACHER, on=False)
        elif not has_finalizer:
            await self._set_finalizer(VOLUME_ATTACHMENTS, attachment, _OF_ATTACHER, on=True)
        elif not (attachment.get("status") or {}).get("attached"):
            status = {"attached": True, "attachmentMetadata": {"device": self._storage.attach(disk)}}
            await self._client.patch(
                VOLUME_ATTACHMENTS, name_of(attachment), {"status": status}, subresource="status"
            )
