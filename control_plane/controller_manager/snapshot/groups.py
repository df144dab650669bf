"""Binds VolumeGroupSnapshots to their contents, creates their members and handles deletion.

Each driver's csi-snapshotter manages the data. Once created, member snapshots and their contents are
reconciled by ``snapshots``.

Source: github.com/kubernetes-csi/external-snapshotter/pkg/common-controller
(groupsnapshot_controller_helper.go, snapshot_controller.go).
"""

from collections.abc import Callable
from typing import Final

from control_plane.api import data_sources, selectors, v1
from control_plane.api.data_sources import SNAPSHOT_CONTENTS, SNAPSHOTS
from control_plane.api.meta import (
    ObjectKey,
    annotations_of,
    is_deleting,
    is_equivalent,
    key_of,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)
from control_plane.api.node_storage import DRIVER
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.snapshot import group_rules, rules
from control_plane.controller_manager.snapshot.crd_types import (
    VolumeGroupSnapshot,
    VolumeGroupSnapshotClass,
    VolumeGroupSnapshotContent,
    VolumeGroupSnapshotStatus,
    VolumeSnapshot,
    VolumeSnapshotContent,
    VolumeSnapshotInfo,
)
from control_plane.controller_manager.snapshot.group_rules import GROUP_CLASSES, GROUP_CONTENTS
from control_plane.controller_manager.snapshot.reconciler import RETRY_SECONDS, SnapshotReconciler
from control_plane.controller_manager.snapshot.rules import GROUP_SNAPSHOTS
from control_plane.controller_manager.snapshot.store import Store

_BY_GROUP: Final = "group"
_BY_HANDLE: Final = "handle"


class GroupSnapshotReconciler(
    SnapshotReconciler[VolumeGroupSnapshot, VolumeGroupSnapshotContent, VolumeGroupSnapshotClass]
):
    """Reconciles VolumeGroupSnapshots and their contents. ``look_at`` enqueues a member snapshot."""

    reference_field = "volumeGroupSnapshotRef"
    class_resource = GROUP_CLASSES
    class_field = "volumeGroupSnapshotClassName"

    def __init__(
        self,
        context: ControllerContext,
        informers: SharedInformerFactory,
        store: Store,
        look_at: Callable[[ObjectKey], None],
    ) -> None:
        self._group_informer: Informer[VolumeGroupSnapshot] = informers.informer(GROUP_SNAPSHOTS)
        super().__init__(
            context, "group-snapshots", store, self._group_informer, informers.informer(GROUP_CONTENTS)
        )
        self._enqueue_member = look_at
        self._class_informer: Informer[VolumeGroupSnapshotClass] = informers.informer(GROUP_CLASSES)
        self._member_informer: Informer[VolumeSnapshot] = informers.informer(SNAPSHOTS)
        self._member_content_informer: Informer[VolumeSnapshotContent] = informers.informer(SNAPSHOT_CONTENTS)
        self._pvc_informer: Informer[v1.PersistentVolumeClaim] = context.informers.informer(
            PERSISTENT_VOLUME_CLAIMS
        )
        self._pv_informer: Informer[v1.PersistentVolume] = context.informers.informer(PERSISTENT_VOLUMES)
        store.add({GROUP_CLASSES: self._class_informer})
        self._member_informer.add_index(_BY_GROUP, _index_by_group)
        self._content_informer.add_index(_BY_HANDLE, _index_by_group_handle)
        self._group_informer.on_change(self._on_group)

    def _on_group(self, group: VolumeGroupSnapshot) -> None:
        self._controller.enqueue(key_of(group))
        name = group_rules.bound_content_name(group) or group_rules.content_name(group)
        self._controller.enqueue(ObjectKey("", name))
        for member in self._member_informer.lister.by_index(_BY_GROUP, str(key_of(group))):
            self._enqueue_member(key_of(member))

    async def run(self) -> None:
        for informer in (self._group_informer, self._content_informer, self._class_informer):
            await informer.wait_for_sync()
        await self._controller.run()

    # ---- member snapshots

    def _list_members(self, group: VolumeGroupSnapshot) -> list[VolumeSnapshot]:
        candidates = self._member_informer.lister.by_index(_BY_GROUP, str(key_of(group)))
        return [snapshot for snapshot in candidates if self._is_member(snapshot, group)]

    def _is_member(self, snapshot: VolumeSnapshot, group: VolumeGroupSnapshot) -> bool:
        """Checks a snapshot that names the group, and may belong to an earlier group with that name."""
        if rules.owning_group_name(snapshot):
            return any(owner.get("uid") == uid_of(group) for owner in owner_references(snapshot))
        content = self._member_content_informer.lister.get(rules.bound_content_name(snapshot))
        group_contents = self._group_contents_of(content) if content is not None else []
        return any(group_rules.is_bound_to(group_content, group) for group_content in group_contents)

    def _group_contents_of(self, content: VolumeSnapshotContent) -> list[VolumeGroupSnapshotContent]:
        handle = (content.get("status") or {}).get("volumeGroupSnapshotHandle") or ""
        return self._content_informer.lister.by_index(_BY_HANDLE, f"{content['spec']['driver']}/{handle}")

    def group_of_content(self, content: VolumeSnapshotContent) -> VolumeGroupSnapshot | None:
        """Returns the group that a VolumeSnapshotContent belongs to, if any.

        Raises: SnapshotError.
        """
        if not (content.get("status") or {}).get("volumeGroupSnapshotHandle"):
            return None
        for group_content in self._group_contents_of(content):
            reference = group_content["spec"]["volumeGroupSnapshotRef"]
            group = self._group_informer.lister.get(
                str(reference.get("name")), str(reference.get("namespace"))
            )
            if group is not None and group_rules.is_bound_to(group_content, group):
                return group
        reference = content["spec"]["volumeSnapshotRef"]
        message = (
            "Snapshot status update failed, updateSnapshotStatus: cannot find the group snapshot for "
            f"VolumeSnapshot [{reference.get('namespace')}/{reference.get('name')}], "
            "will not update snapshot status"
        )
        raise rules.SnapshotError("SnapshotStatusUpdateFailed", message, unready=False)

    async def adopt_member(self, snapshot: VolumeSnapshot, group: VolumeGroupSnapshot) -> None:
        """Makes the group the owner of a pre-provisioned member, so that they are deleted together."""
        if not rules.owning_group_name(snapshot):
            owners = [*owner_references(snapshot), group_rules.owner_reference(group)]
            await self._store.patch_meta(SNAPSHOTS, snapshot, ownerReferences=owners)

    def deletion_blocked_reason(self, snapshot: VolumeSnapshot) -> str:
        """Returns why a member cannot be deleted yet, or an empty string."""
        name = rules.group_name(snapshot)
        group = self._group_informer.lister.get(name, namespace_of(snapshot)) if name else None
        if group is None or not self._is_member(snapshot, group):
            return ""
        return (
            f"deletion of the individual volume snapshot {key_of(snapshot)} is not allowed as it belongs to "
            f"group snapshot {key_of(group)}. Deleting the group snapshot will trigger the deletion of all "
            "the individual volume snapshots that are part of the group."
        )

    # ---- contents

    async def _sync_content(self, content: VolumeGroupSnapshotContent) -> None:
        if not group_rules.has_one_source(content):
            message = "Exactly one of GroupSnapshotHandles and VolumeHandles should be specified"
            self._recorder.event(content, "Warning", "GroupContentValidationError", message)
            return
        finalizers = rules.finalizers(content)
        is_bound = bool(content["spec"]["volumeGroupSnapshotRef"].get("uid"))
        if is_bound and group_rules.CONTENT_BOUND_FINALIZER not in finalizers and not is_deleting(content):
            await self._store.patch_meta(
                GROUP_CONTENTS, content, finalizers=[*finalizers, group_rules.CONTENT_BOUND_FINALIZER]
            )

    # ---- groups

    async def _sync_snapshot(self, group: VolumeGroupSnapshot) -> None:
        """Creates or binds the group's content, creates its members and updates its status.

        Raises: SnapshotError.
        """
        group_rules.check_source(group)
        is_new = group_rules.is_dynamically_provisioned(group)
        group_class: VolumeGroupSnapshotClass = {}
        if is_new or group["spec"].get("volumeGroupSnapshotClassName"):
            group, group_class = await self._resolve_snapshot_class(group)
        content: VolumeGroupSnapshotContent | None = await self._store.find(
            GROUP_CONTENTS, group_rules.content_name(group)
        )
        if content is not None:
            group_rules.check_content(group, content)
        elif not is_new or group_rules.bound_content_name(group):
            # Never recreate the content of a bound group, because it would hold different data.
            raise rules.SnapshotError("GroupSnapshotContentMissing", "VolumeGroupSnapshotContent is missing")
        desired_content: VolumeGroupSnapshotContent = (
            self._build_content(group, group_class) if content is None else {}
        )
        finalizers = rules.finalizers(group)
        if group_rules.BOUND_FINALIZER not in finalizers:
            group = await self._store.patch_meta(
                GROUP_SNAPSHOTS, group, finalizers=[*finalizers, group_rules.BOUND_FINALIZER]
            )
        if content is None:
            content = await self._store.get_or_create(GROUP_CONTENTS, desired_content)
            message = f"Waiting for a group snapshot {key_of(group)} to be created by the CSI driver."
            self._recorder.event(group, "Normal", "CreatingGroupSnapshot", message)
        elif not content["spec"]["volumeGroupSnapshotRef"].get("uid"):
            content = await self._bind_content(group, content)
        if is_new and not (group.get("status") or {}).get("readyToUse"):
            await self._create_members(group, content)
        await self._write_status(group, group_rules.status_from_content(group, content))

    def _class_not_found_error(self, name: str) -> rules.SnapshotError:
        message = (
            "failed to get group snapshot class with error "
            f'{GROUP_CLASSES.resource}.{GROUP_CLASSES.group} "{name}" not found'
        )
        return rules.SnapshotError("GetGroupSnapshotClassFailed", message, unready=False)

    def _default_snapshot_class(self, group: VolumeGroupSnapshot) -> VolumeGroupSnapshotClass:
        try:
            source = self._selected_volumes(group)[0]["spec"].get("csi")
            if not source:
                raise ValueError(
                    f"snapshotting non-CSI volumes is not supported, group snapshot:{key_of(group)}"
                )
            return group_rules.default_class(self._class_informer.lister.list(), source["driver"])
        except ValueError as error:
            message = f"Failed to set default group snapshot class with error {error}"
            raise rules.SnapshotError("SetDefaultGroupSnapshotClassFailed", message, unready=False) from error

    def _selected_volumes(self, group: VolumeGroupSnapshot) -> list[v1.PersistentVolume]:
        """Returns the PVs of the selected PVCs, sorted by PVC name. There is at least one.

        Raises: ValueError.
        """
        selector = selectors.from_label_selector(group["spec"]["source"]["selector"])
        claims = [
            pvc
            for pvc in self._pvc_informer.lister.list(namespace_of(group))
            if selector.matches((pvc["metadata"].get("labels")) or {})
        ]
        if not claims:
            raise ValueError(f"label selector {selector} for group snapshot not applied to any PVC")
        volumes = []
        for claim in sorted(claims, key=name_of):
            if (claim.get("status") or {}).get("phase") != "Bound":
                raise ValueError(
                    f"the PVC {name_of(claim)} is not yet bound to a PV, will not attempt to take a group "
                    "snapshot"
                )
            volume = self._pv_informer.lister.get(str(claim["spec"]["volumeName"]))
            if volume is None or (volume["spec"].get("claimRef") or {}).get("uid") != uid_of(claim):
                raise ValueError("claim in dataSource not bound or invalid")
            volumes.append(volume)
        return volumes

    def _build_content(
        self, group: VolumeGroupSnapshot, group_class: VolumeGroupSnapshotClass
    ) -> VolumeGroupSnapshotContent:
        """Builds the content object for a dynamically provisioned group.

        Raises: SnapshotError.
        """
        try:
            if group_class["driver"] == DRIVER:
                raise ValueError(
                    f"{DRIVER} takes snapshots of one volume at a time: the driver has no "
                    "GROUP_CONTROLLER_SERVICE"
                )
            return group_rules.build_group_content(group, group_class, self._selected_volumes(group))
        except ValueError as error:
            message = (
                "failed to create group snapshot content with error failed to get input parameters to create "
                f'group snapshot {name_of(group)}: "{error}"'
            )
            raise rules.SnapshotError("GroupSnapshotContentCreationFailed", message) from error

    async def _create_members(self, group: VolumeGroupSnapshot, content: VolumeGroupSnapshotContent) -> None:
        """Creates a member for each snapshot that the driver has reported."""
        by_handle = {
            str(snapshot_info["volumeHandle"]): snapshot_info
            for snapshot_info in group_rules.reported_snapshot_infos(content)
        }
        volumes = {}
        for volume in self._pv_informer.lister.list() if by_handle else ():
            source = volume["spec"].get("csi") or {}
            if source.get("driver") == content["spec"]["driver"] and source["volumeHandle"] in by_handle:
                volumes[str(source["volumeHandle"])] = volume
        for handle, snapshot_info in by_handle.items():
            await self._create_member(group, content, snapshot_info, volumes.get(handle))

    async def _create_member(
        self,
        group: VolumeGroupSnapshot,
        content: VolumeGroupSnapshotContent,
        snapshot_info: VolumeSnapshotInfo,
        volume: v1.PersistentVolume | None,
    ) -> None:
        """Creates a member and its content, and binds them before either becomes ready."""
        handle = str(snapshot_info["volumeHandle"])
        data = await self._store.get_or_create(
            SNAPSHOT_CONTENTS, group_rules.build_member_content(group, content, handle, volume)
        )
        member = await self._store.get_or_create(
            SNAPSHOTS, group_rules.build_member_snapshot(group, handle, volume)
        )
        if not data_sources.is_content_bound_to(data, member):
            reference = {"volumeSnapshotRef": {"uid": uid_of(member)}}
            data = await self._store.patch(SNAPSHOT_CONTENTS, data, {"spec": reference})
        if not rules.bound_content_name(member):
            status = {"boundVolumeSnapshotContentName": name_of(data)}
            await self._store.patch(SNAPSHOTS, member, {"status": status}, subresource="status")
        if not (data.get("status") or {}).get("snapshotHandle"):
            content_status = group_rules.build_member_content_status(content, snapshot_info)
            await self._store.patch(SNAPSHOT_CONTENTS, data, {"status": content_status}, subresource="status")

    async def _write_status(self, group: VolumeGroupSnapshot, status: VolumeGroupSnapshotStatus) -> None:
        if is_equivalent(status, group.get("status") or {}):
            return
        for reason, message in group_rules.progress_events(group, status, str(key_of(group))):
            self._recorder.event(group, "Normal", reason, message)
        await self._store.write_status(GROUP_SNAPSHOTS, group, status)

    # ---- deletion

    async def _finalize_deletion(self, group: VolumeGroupSnapshot) -> float | None:
        if group_rules.BOUND_FINALIZER not in rules.finalizers(group):
            return None
        name = group_rules.bound_content_name(group) or group_rules.content_name(group)
        content: VolumeGroupSnapshotContent | None = await self._store.find(GROUP_CONTENTS, name)
        if content is not None and not group_rules.is_bound_to(content, group):
            content = None
        members = self._list_members(group)
        claims = self._pvc_informer.lister.list(namespace_of(group))
        for member in members:
            if rules.is_being_restored(member, claims):
                message = (
                    f"Snapshot {key_of(member)} belonging to VolumeGroupSnapshot {key_of(group)} is being "
                    "used to restore a PVC"
                )
                self._recorder.event(group, "Warning", "SnapshotDeletePending", message)
                return RETRY_SECONDS
        deletes_content = content is not None and content["spec"]["deletionPolicy"] == "Delete"
        if content is not None:
            if group_rules.BEING_DELETED_ANNOTATION not in annotations_of(content):
                deletion_mark = {group_rules.BEING_DELETED_ANNOTATION: "yes"}
                content = await self._store.patch_meta(GROUP_CONTENTS, content, annotations=deletion_mark)
            if deletes_content:
                await self._store.delete(GROUP_CONTENTS, content)
        for member in members:
            await self._store.delete(SNAPSHOTS, member)
        if not deletes_content:
            # With the Delete policy, the finalizer stays until the driver has deleted the content.
            remaining_finalizers = [
                finalizer for finalizer in rules.finalizers(group) if finalizer != group_rules.BOUND_FINALIZER
            ]
            await self._store.patch_meta(GROUP_SNAPSHOTS, group, finalizers=remaining_finalizers)
        return None


def _index_by_group(snapshot: VolumeSnapshot) -> tuple[str, ...]:
    name = rules.group_name(snapshot)
    return (str(ObjectKey(namespace_of(snapshot), name)),) if name else ()


def _index_by_group_handle(content: VolumeGroupSnapshotContent) -> tuple[str, ...]:
    handle = (content.get("status") or {}).get("volumeGroupSnapshotHandle")
    return (f"{content['spec']['driver']}/{handle}",) if handle else ()
