"""Pins a PVC that is cloned or restored from node-local storage to the node with the data.

It sets the selected-node annotation, which both provisioners and the scheduler honor. As with
external-provisioner, a source PVC cannot be deleted until its clone is complete.

Source: github.com/kubernetes-csi/external-provisioner/pkg/controller/clone_controller.go,
k8s.io/kubernetes/pkg/scheduler/framework/plugins/volumebinding/binder.go (FindPodVolumes).
"""

from typing import Any

from control_plane.api import data_sources, pvc_matching, v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    ObjectKey,
    annotations_of,
    is_deleting,
    key_of,
    labels_of,
    metadata,
    name_of,
    resource_version_of,
)
from control_plane.api.node_storage import DRIVER, NODE_LABEL
from control_plane.api.resources import (
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    STORAGE_CLASSES,
    GroupVersionResource,
)
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.snapshot.crd_types import VolumeSnapshot, VolumeSnapshotContent

NAME = "node-storage-placement-controller"
CLONING_FINALIZER = "provisioner.storage.kubernetes.io/cloning-protection"
_BY_SOURCE = "source-claim"
_RETRY_SECONDS = 5.0
"""The retry delay in seconds while a data source does not exist."""


def pending_data_source(claim: v1.PersistentVolumeClaim) -> data_sources.Source | None:
    """Returns the data source of a PVC that has no volume yet."""
    if claim["spec"].get("volumeName") or is_deleting(claim):
        return None
    return data_sources.data_source_of(claim)


def index_by_source(claim: v1.PersistentVolumeClaim) -> tuple[str, ...]:
    """Indexes a pending clone by the ``namespace/name`` of its source PVC."""
    source = pending_data_source(claim)
    return (f"{metadata(claim).get('namespace')}/{source.name}",) if source and source.is_pvc else ()


class PlacementController:
    """Selects the node for clones and restores, and manages the cloning finalizer on source PVCs."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._controller: Controller[ObjectKey] = Controller(
            NAME, self.reconcile, workers=1, clock=context.clock
        )
        self._pvc_informer: Informer[v1.PersistentVolumeClaim] = context.informers.informer(
            PERSISTENT_VOLUME_CLAIMS
        )
        self._pv_informer: Informer[v1.PersistentVolume] = context.informers.informer(PERSISTENT_VOLUMES)
        self._storage_class_informer: Informer[v1.StorageClass] = context.informers.informer(STORAGE_CLASSES)
        self._pvc_informer.add_index(_BY_SOURCE, index_by_source)
        self._pvc_informer.on_change(self._on_pvc_event)

    def _on_pvc_event(self, claim: v1.PersistentVolumeClaim) -> None:
        key = key_of(claim)
        source = data_sources.data_source_of(claim)
        if source is not None:
            self._controller.enqueue(key)
            if source.is_pvc:
                self._controller.enqueue(ObjectKey(key.namespace, source.name))
        elif CLONING_FINALIZER in (metadata(claim).get("finalizers") or ()):
            self._controller.enqueue(key)
        for pending_clone in self._pvc_informer.lister.by_index(_BY_SOURCE, str(key)):
            self._controller.enqueue(key_of(pending_clone))

    async def run(self) -> None:
        for informer in (self._pvc_informer, self._pv_informer, self._storage_class_informer):
            await informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        claim = self._pvc_informer.lister.get_by_key(key)
        if claim is None:
            return None
        finalizers = metadata(claim).get("finalizers") or ()
        if is_deleting(claim) and CLONING_FINALIZER in finalizers:
            if not self._pvc_informer.lister.by_index(_BY_SOURCE, str(key)):
                await self._patch_pvc_metadata(
                    claim,
                    {"finalizers": [finalizer for finalizer in finalizers if finalizer != CLONING_FINALIZER]},
                )
            return None
        source = pending_data_source(claim)
        storage_class = self._storage_class_informer.lister.get(pvc_matching.storage_class_of(claim)) or {}
        if source is None or storage_class.get("provisioner") != DRIVER:
            return None
        if source.is_pvc:
            node = await self._protect_source_pvc(claim, ObjectKey(key.namespace, source.name))
        elif source.is_snapshot:
            node = await self._node_of_snapshot(ObjectKey(key.namespace, source.name))
        else:
            return None
        if node and annotations_of(claim).get(pvc_matching.SELECTED_NODE) != node:
            await self._patch_pvc_metadata(claim, {"annotations": {pvc_matching.SELECTED_NODE: node}})
        return None if node else _RETRY_SECONDS

    async def _protect_source_pvc(self, claim: v1.PersistentVolumeClaim, key: ObjectKey) -> str:
        """Protects the source PVC from deletion and returns the node of its volume."""
        source_pvc = self._pvc_informer.lister.get_by_key(key)
        volume = (
            self._pv_informer.lister.get(str(source_pvc["spec"].get("volumeName"))) if source_pvc else None
        )
        if source_pvc is None or volume is None:
            return ""
        finalizers = metadata(source_pvc).get("finalizers") or ()
        if CLONING_FINALIZER not in finalizers and not data_sources.clone_error(
            claim, source_pvc, volume, DRIVER
        ):
            await self._patch_pvc_metadata(source_pvc, {"finalizers": [*finalizers, CLONING_FINALIZER]})
        return labels_of(volume).get(NODE_LABEL, "")

    async def _node_of_snapshot(self, key: ObjectKey) -> str:
        snapshot: VolumeSnapshot | None = await self._get_or_none(data_sources.SNAPSHOTS, key)
        bound_content_name = ((snapshot or {}).get("status") or {}).get("boundVolumeSnapshotContentName")
        content: VolumeSnapshotContent | None = (
            await self._get_or_none(data_sources.SNAPSHOT_CONTENTS, ObjectKey("", str(bound_content_name)))
            if bound_content_name
            else None
        )
        return labels_of(content or {}).get(data_sources.MANAGED_BY, "")

    async def _get_or_none(self, resource: GroupVersionResource, key: ObjectKey) -> Any:
        """Returns the object, or None if it or its CRD does not exist."""
        try:
            return await self._client.get(resource, key.name, key.namespace)
        except StatusError as error:
            if is_not_found(error):
                return None
            raise

    async def _patch_pvc_metadata(self, claim: v1.PersistentVolumeClaim, changes: v1.ObjectMeta) -> None:
        body = {"metadata": {**changes, "resourceVersion": resource_version_of(claim)}}
        updated_pvc: v1.PersistentVolumeClaim = await self._client.patch(
            PERSISTENT_VOLUME_CLAIMS, name_of(claim), body, str(metadata(claim).get("namespace"))
        )
        self._pvc_informer.cache_own_write(updated_pvc)
