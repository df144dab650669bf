"""Binds VolumeSnapshots to their contents, updates their status and handles deletion.

Each driver's csi-snapshotter manages the data. It reads a content's spec and annotations and writes its
status.

Source: github.com/kubernetes-csi/external-snapshotter/pkg/common-controller/snapshot_controller.go.
"""

import asyncio
from typing import Final

from control_plane.api import data_sources, v1
from control_plane.api.data_sources import (
    AS_SOURCE_FINALIZER,
    CONTENT_BOUND_FINALIZER,
    SNAPSHOT_CLASSES,
    SNAPSHOT_CONTENTS,
    SNAPSHOTS,
)
from control_plane.api.meta import (
    ObjectKey,
    annotations_of,
    is_deleting,
    is_equivalent,
    key_of,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.api.resources import NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.snapshot import rules
from control_plane.controller_manager.snapshot.crd_types import (
    VolumeSnapshot,
    VolumeSnapshotClass,
    VolumeSnapshotContent,
)
from control_plane.controller_manager.snapshot.reconciler import RETRY_SECONDS, SnapshotReconciler
from control_plane.controller_manager.snapshot.store import Store
lazy from control_plane.controller_manager.snapshot.groups import GroupSnapshotReconciler

NAME: Final = "volume-snapshot-controller"
_BY_CLAIM: Final = "claim"


class VolumeSnapshotReconciler(
    SnapshotReconciler[VolumeSnapshot, VolumeSnapshotContent, VolumeSnapshotClass]
):
    """Reconciles VolumeSnapshots and their contents, and also groups if ``with_groups`` is set.

    An instance runs once and has its own informers, because the CRDs can be removed.
    """

    reference_field = "volumeSnapshotRef"
    class_resource = SNAPSHOT_CLASSES
    class_field = "volumeSnapshotClassName"

    def __init__(self, context: ControllerContext, *, with_groups: bool = False) -> None:
        self._informer_factory = SharedInformerFactory(context.client, context.clock)
        self._snapshot_class_informer: Informer[VolumeSnapshotClass] = self._informer_factory.informer(
            SNAPSHOT_CLASSES
        )
        self._pvc_informer: Informer[v1.PersistentVolumeClaim] = context.informers.informer(
            PERSISTENT_VOLUME_CLAIMS
        )
        self._pv_informer: Informer[v1.PersistentVolume] = context.informers.informer(PERSISTENT_VOLUMES)
        self._node_informer: Informer[v1.Node] = context.informers.informer(NODES)
        store = Store(
            context,
            {SNAPSHOT_CLASSES: self._snapshot_class_informer, PERSISTENT_VOLUME_CLAIMS: self._pvc_informer},
        )
        super().__init__(
            context,
            NAME,
            store,
            self._informer_factory.informer(SNAPSHOTS),
            self._informer_factory.informer(SNAPSHOT_CONTENTS),
        )
        self._snapshot_informer.add_index(_BY_CLAIM, _index_by_source_pvc)
        self._snapshot_informer.on_change(self._on_snapshot_event)
        self._group_reconciler: GroupSnapshotReconciler | None = None
        if with_groups:
            self._group_reconciler = GroupSnapshotReconciler(
                context, self._informer_factory, self._store, self._controller.enqueue
            )

    def _on_snapshot_event(self, snapshot: VolumeSnapshot) -> None:
        self._controller.enqueue(key_of(snapshot))
        self._controller.enqueue(
            ObjectKey("", rules.bound_content_name(snapshot) or rules.content_name(snapshot))
        )

    def enqueue_snapshots_for_pvc(self, claim: v1.PersistentVolumeClaim) -> None:
        """Enqueues the snapshots of a changed PVC and the snapshot that it is restored from."""
        for snapshot in self._snapshot_informer.lister.by_index(_BY_CLAIM, str(key_of(claim))):
            self._controller.enqueue(key_of(snapshot))
        source = data_sources.data_source_of(claim)
        if source is not None and source.is_snapshot:
            self._controller.enqueue(ObjectKey(namespace_of(claim), source.name))

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._informer_factory.run(), name="snapshot-informers")
            for informer in (
                *(self._snapshot_informer, self._content_informer, self._snapshot_class_informer),
                *(self._pvc_informer, self._pv_informer, self._node_informer),
            ):
                await informer.wait_for_sync()
            if self._group_reconciler is not None:
                group.create_task(self._group_reconciler.run(), name="group-snapshots")
            await self._controller.run()

    # ---- contents

    async def _sync_content(self, content: VolumeSnapshotContent) -> None:
        reference = content["spec"]["volumeSnapshotRef"]
        if not reference.get("uid"):
            return
        finalizers = rules.finalizers(content)
        if CONTENT_BOUND_FINALIZER not in finalizers and not is_deleting(content):
            await self._store.patch_meta(
                SNAPSHOT_CONTENTS, content, finalizers=[*finalizers, CONTENT_BOUND_FINALIZER]
            )
            return
        key = ObjectKey(str(reference.get("namespace")), str(reference.get("name")))
        snapshot = self._snapshot_informer.lister.get_by_key(key)
        # A content without a snapshot is never deleted, since it may have been copied from another cluster.
        if (
            snapshot is not None
            and uid_of(snapshot) == reference["uid"]
            and rules.is_deletion_candidate(snapshot)
        ):
            await self._mark_content_being_deleted(content)

    async def _mark_content_being_deleted(self, content: VolumeSnapshotContent) -> None:
        """Annotates the content to allow the driver to delete the data."""
        if rules.BEING_DELETED_ANNOTATION not in annotations_of(content):
            await self._store.patch_meta(
                SNAPSHOT_CONTENTS, content, annotations={rules.BEING_DELETED_ANNOTATION: "yes"}
            )

    # ---- snapshots

    async def _sync_snapshot(self, snapshot: VolumeSnapshot) -> None:
        """Creates or binds the snapshot's content and updates its status.

        Raises: SnapshotError.
        """
        rules.check_source(snapshot)
        if rules.owning_group_name(snapshot) and "persistentVolumeClaimName" in snapshot["spec"]["source"]:
            await self._sync_group_member(snapshot)
            return
        snapshot_class: VolumeSnapshotClass = {}
        if rules.source_pvc_name(snapshot):
            snapshot, snapshot_class = await self._resolve_snapshot_class(snapshot)
        content: VolumeSnapshotContent | None = await self._store.find(
            SNAPSHOT_CONTENTS, rules.content_name(snapshot)
        )
        if content is not None:
            rules.check_content(snapshot, content)
        if missing_finalizers := rules.missing_finalizers(snapshot, content):
            finalizers = [*rules.finalizers(snapshot), *missing_finalizers]
            snapshot = await self._store.patch_meta(SNAPSHOTS, snapshot, finalizers=finalizers)
        if content is None:
            # Never recreate the content of a bound snapshot, because it would hold different data.
            if not rules.source_pvc_name(snapshot) or rules.bound_content_name(snapshot):
                raise rules.SnapshotError("SnapshotContentMissing", "VolumeSnapshotContent is missing")
            content = await self._create_content(snapshot, snapshot_class)
        elif not content["spec"]["volumeSnapshotRef"].get("uid"):
            content = await self._bind_content(snapshot, content)
        await self._write_status(snapshot, content)
        await self._remove_pvc_finalizer(snapshot)

    async def _sync_group_member(self, snapshot: VolumeSnapshot) -> None:
        """Updates a group member, whose content the group's reconciler creates and binds.

        Raises: SnapshotError.
        """
        name = rules.bound_content_name(snapshot)
        content: VolumeSnapshotContent | None = (
            await self._store.find(SNAPSHOT_CONTENTS, name) if name else None
        )
        if content is None:
            if rules.is_ready(snapshot):
                raise rules.SnapshotError("SnapshotContentMissing", "VolumeSnapshotContent is missing")
            return
        if not data_sources.is_content_bound_to(content, snapshot):
            return
        if missing_finalizers := rules.missing_finalizers(snapshot, content):
            finalizers = [*rules.finalizers(snapshot), *missing_finalizers]
            snapshot = await self._store.patch_meta(SNAPSHOTS, snapshot, finalizers=finalizers)
        await self._write_status(snapshot, content)
        await self._remove_pvc_finalizer(snapshot)

    def _class_not_found_error(self, name: str) -> rules.SnapshotError:
        message = (
            "Failed to get snapshot class with error "
            f'volumesnapshotclass.snapshot.storage.k8s.io "{name}" not found'
        )
        return rules.SnapshotError("GetSnapshotClassFailed", message, unready=False)

    def _default_snapshot_class(self, snapshot: VolumeSnapshot) -> VolumeSnapshotClass:
        try:
            volume = self._source_volume(snapshot)
        except ValueError as error:
            message = f"Failed to set default snapshot class with error {error}"
            raise rules.SnapshotError("SetDefaultSnapshotClassFailed", message, unready=False) from error
        return rules.default_class(
            self._snapshot_class_informer.lister.list(), volume["spec"]["csi"]["driver"]
        )

    def _source_volume(self, snapshot: VolumeSnapshot) -> v1.PersistentVolume:
        """Returns the PV of the snapshot's source PVC.

        Raises: ValueError.
        """
        name = rules.source_pvc_name(snapshot)
        claim = self._pvc_informer.lister.get(name, namespace_of(snapshot))
        if claim is None:
            detail = f'persistentvolumeclaim "{name}" not found'
            raise ValueError(f"failed to retrieve PVC {name} from the lister: {detail}")
        if (claim.get("status") or {}).get("phase") != "Bound":
            message = f"the PVC {name} is not yet bound to a PV, will not attempt to take a snapshot"
            raise ValueError(message)
        volume = self._pv_informer.lister.get(str(claim["spec"]["volumeName"]))
        if volume is None or (volume["spec"].get("claimRef") or {}).get("uid") != uid_of(claim):
            raise ValueError("claim in dataSource not bound or invalid")
        if not volume["spec"].get("csi"):
            message = f"snapshotting non-CSI volumes is not supported, snapshot:{key_of(snapshot)}"
            raise ValueError(message)
        return volume

    async def _create_content(
        self, snapshot: VolumeSnapshot, snapshot_class: VolumeSnapshotClass
    ) -> VolumeSnapshotContent:
        """Protects the source PVC and creates the VolumeSnapshotContent.

        Raises: SnapshotError.
        """
        try:
            volume = self._source_volume(snapshot)
            node = rules.node_for_volume(volume, self._node_informer.lister.list())
            desired_content = rules.build_content(snapshot, snapshot_class, volume, node)
        except ValueError as error:
            message = (
                "Failed to create snapshot content with error failed to get input parameters to create "
                f'snapshot {name_of(snapshot)}: "{error}"'
            )
            raise rules.SnapshotError("SnapshotContentCreationFailed", message) from error
        await self._add_pvc_finalizer(snapshot)
        created_content = await self._store.get_or_create(SNAPSHOT_CONTENTS, desired_content)
        message = f"Waiting for a snapshot {key_of(snapshot)} to be created by the CSI driver."
        self._recorder.event(snapshot, "Normal", "CreatingSnapshot", message)
        return created_content

    async def _write_status(self, snapshot: VolumeSnapshot, content: VolumeSnapshotContent) -> None:
        """Copies the content's state to the snapshot's status and records Events.

        Raises: SnapshotError.
        """
        group = (
            self._group_reconciler.group_of_content(content) if self._group_reconciler is not None else None
        )
        status = rules.status_from_content(snapshot, content, name_of(group) if group else "")
        if not is_equivalent(status, snapshot.get("status") or {}):
            for reason, message in rules.progress_events(snapshot, status, str(key_of(snapshot))):
                self._recorder.event(snapshot, "Normal", reason, message)
            snapshot = await self._store.write_status(SNAPSHOTS, snapshot, status)
        if group is not None and self._group_reconciler is not None and status["readyToUse"]:
            await self._group_reconciler.adopt_member(snapshot, group)

    # ---- source PVC protection

    async def _add_pvc_finalizer(self, snapshot: VolumeSnapshot) -> None:
        """Adds the finalizer that protects the source PVC while the snapshot is taken.

        Raises: SnapshotError.
        """
        claim = self._pvc_informer.lister.get(rules.source_pvc_name(snapshot), namespace_of(snapshot))
        if claim is None or rules.PVC_AS_SOURCE_FINALIZER in rules.finalizers(claim):
            return
        if is_deleting(claim):
            message = (
                "Failed to create snapshot content with error snapshot controller failed to update "
                f"{name_of(claim)} on API server: cannot add finalizer on claim because it is being deleted"
            )
            raise rules.SnapshotError("SnapshotContentCreationFailed", message)
        finalizers = [*rules.finalizers(claim), rules.PVC_AS_SOURCE_FINALIZER]
        await self._store.patch_meta(PERSISTENT_VOLUME_CLAIMS, claim, finalizers=finalizers)

    async def _remove_pvc_finalizer(self, snapshot: VolumeSnapshot, *, ignore_self: bool = False) -> None:
        """Removes the PVC's finalizer once all its snapshots are ready. ``ignore_self`` ignores this one."""
        name = rules.source_pvc_name(snapshot)
        claim = self._pvc_informer.lister.get(name, namespace_of(snapshot)) if name else None
        if claim is None or rules.PVC_AS_SOURCE_FINALIZER not in rules.finalizers(claim):
            return
        for sibling in self._snapshot_informer.lister.by_index(_BY_CLAIM, str(key_of(claim))):
            if not rules.is_ready(sibling) and not (ignore_self and uid_of(sibling) == uid_of(snapshot)):
                return
        finalizers = [
            finalizer for finalizer in rules.finalizers(claim) if finalizer != rules.PVC_AS_SOURCE_FINALIZER
        ]
        await self._store.patch_meta(PERSISTENT_VOLUME_CLAIMS, claim, finalizers=finalizers)

    # ---- deletion

    async def _finalize_deletion(self, snapshot: VolumeSnapshot) -> float | None:
        if not rules.is_deletion_candidate(snapshot):
            await self._remove_pvc_finalizer(snapshot, ignore_self=True)
            return None
        content: VolumeSnapshotContent | None = await self._store.find(
            SNAPSHOT_CONTENTS, rules.bound_content_name(snapshot) or rules.content_name(snapshot)
        )
        if content is not None and not data_sources.is_content_bound_to(content, snapshot):
            content = None
        claims = self._pvc_informer.lister.list(namespace_of(snapshot))
        if content is not None and rules.is_being_restored(snapshot, claims):
            message = "Snapshot is being used to restore a PVC"
            self._recorder.event(snapshot, "Warning", "SnapshotDeletePending", message)
            return RETRY_SECONDS
        if self._group_reconciler is not None and (
            reason := self._group_reconciler.deletion_blocked_reason(snapshot)
        ):
            self._recorder.event(snapshot, "Warning", "SnapshotDeletePending", reason)
            return RETRY_SECONDS
        deletes_content = content is not None and content["spec"]["deletionPolicy"] == "Delete"
        if content is not None:
            await self._mark_content_being_deleted(content)
            if deletes_content:
                await self._store.delete(SNAPSHOT_CONTENTS, content)
        await self._remove_pvc_finalizer(snapshot, ignore_self=True)
        # With the Delete policy, the bound finalizer stays until the driver has deleted the content.
        removable_finalizers = (
            {AS_SOURCE_FINALIZER, rules.IN_GROUP_FINALIZER}
            if deletes_content
            else {AS_SOURCE_FINALIZER, rules.IN_GROUP_FINALIZER, rules.BOUND_FINALIZER}
        )
        remaining_finalizers = [
            finalizer for finalizer in rules.finalizers(snapshot) if finalizer not in removable_finalizers
        ]
        if remaining_finalizers != rules.finalizers(snapshot):
            await self._store.patch_meta(SNAPSHOTS, snapshot, finalizers=remaining_finalizers)
        return None


def _index_by_source_pvc(snapshot: VolumeSnapshot) -> tuple[str, ...]:
    name = rules.source_pvc_name(snapshot)
    return (str(ObjectKey(namespace_of(snapshot), name)),) if name else ()
