"""The reconciliation loop that VolumeSnapshots and VolumeGroupSnapshots share."""

import abc
from collections.abc import Mapping
from typing import Any, Final

from control_plane.api.meta import Object, ObjectKey, is_deleting, key_of, name_of, uid_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client import paused_namespaces
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.snapshot import rules
from control_plane.controller_manager.snapshot.store import EVENT_SOURCE, Store

#: Seconds until a snapshot that has failed or cannot be deleted yet is retried, if no event comes first.
RETRY_SECONDS: Final = 15.0


class SnapshotReconciler[
    SnapshotT: Mapping[str, Any],
    ContentT: Mapping[str, Any],
    ClassT: Mapping[str, Any],
](abc.ABC):
    """Reconciles one kind of snapshot and its content objects from a single work queue.

    A key with a namespace is a snapshot, and a key without one is a content object.
    """

    #: The field in a content's spec that refers to its snapshot.
    reference_field: str
    #: The field in the spec of both kinds that names the snapshot class.
    class_field: str
    class_resource: GroupVersionResource

    def __init__(
        self,
        context: ControllerContext,
        name: str,
        store: Store,
        snapshots: Informer[SnapshotT],
        contents: Informer[ContentT],
    ) -> None:
        self._recorder = context.recorder(EVENT_SOURCE)
        self._controller: Controller[ObjectKey] = Controller(name, self.reconcile, clock=context.clock)
        self._store = store
        self._snapshot_informer = snapshots
        self._content_informer = contents
        store.add({snapshots.resource: snapshots, contents.resource: contents})
        contents.on_change(self._on_content)

    def _on_content(self, content: ContentT) -> None:
        self._controller.enqueue(key_of(content))
        reference = content["spec"][self.reference_field]
        self._controller.enqueue(ObjectKey(str(reference.get("namespace")), str(reference.get("name"))))

    async def reconcile(self, key: ObjectKey) -> float | None:
        if not key.namespace:
            if (content := self._content_informer.lister.get_by_key(key)) is not None:
                await self._sync_content(content)
            return None
        current_snapshot = self._snapshot_informer.lister.get_by_key(key)
        # The PVCs of a paused namespace are not cached, and one may be being restored from the snapshot.
        if current_snapshot is None or key.namespace in paused_namespaces.reasons:
            return None
        if is_deleting(current_snapshot):
            return await self._finalize_deletion(current_snapshot)
        try:
            await self._sync_snapshot(current_snapshot)
        except rules.SnapshotError as error:
            await self._store.report_error(self._snapshot_informer.resource, current_snapshot, error)
            return RETRY_SECONDS
        return None

    async def _bind_content(self, snapshot: SnapshotT, content: ContentT) -> ContentT:
        """Binds a pre-provisioned content object to the snapshot that it names."""
        spec: Object = {self.reference_field: {"uid": uid_of(snapshot)}}
        if name := snapshot["spec"].get(self.class_field):
            spec[self.class_field] = name
        return await self._store.patch(self._content_informer.resource, content, {"spec": spec})

    async def _resolve_snapshot_class(self, snapshot: SnapshotT) -> tuple[SnapshotT, ClassT]:
        """Returns the snapshot and its class, setting the default class if it has none."""
        if name := snapshot["spec"].get(self.class_field):
            snapshot_class: ClassT | None = await self._store.find(self.class_resource, name)
            if snapshot_class is None:
                raise self._class_not_found_error(name)
            return snapshot, snapshot_class
        default = self._default_snapshot_class(snapshot)
        patch = {"spec": {self.class_field: name_of(default)}}
        return await self._store.patch(self._snapshot_informer.resource, snapshot, patch), default

    @abc.abstractmethod
    def _class_not_found_error(self, name: str, /) -> rules.SnapshotError:
        """Returns upstream's error for a snapshot class that does not exist."""

    @abc.abstractmethod
    def _default_snapshot_class(self, snapshot: SnapshotT, /) -> ClassT:
        """Returns the default class of the source volume's driver, or raises the error to report."""

    @abc.abstractmethod
    async def _sync_content(self, content: ContentT, /) -> None:
        """Reconciles a content object."""

    @abc.abstractmethod
    async def _sync_snapshot(self, snapshot: SnapshotT, /) -> None:
        """Reconciles a snapshot that is not being deleted."""

    @abc.abstractmethod
    async def _finalize_deletion(self, snapshot: SnapshotT, /) -> float | None:
        """Cleans up a snapshot that is being deleted. Returns the seconds until a retry, if one is needed."""
