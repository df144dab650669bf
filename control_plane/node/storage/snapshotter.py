"""Takes and deletes snapshots of this node's volumes, like the csi-snapshotter sidecar.

It reconciles the VolumeSnapshotContents that are labelled for this node. If the CRD is missing, it polls
until it appears.

Source: github.com/kubernetes-csi/external-snapshotter/pkg/sidecar-controller (``--node-deployment``).
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Final, Literal

from control_plane.api import errors, meta
from control_plane.api.data_sources import CONTENT_BOUND_FINALIZER, MANAGED_BY, SNAPSHOT_CONTENTS
from control_plane.api.node_storage import DRIVER
from control_plane.client import events, informer, rest
from control_plane.client.controller import Controller
from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.node.storage import copies, directories

log = logging.getLogger(__name__)

BEING_CREATED: Final = "snapshot.storage.kubernetes.io/volumesnapshot-being-created"
BEING_DELETED: Final = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted"
_POLL_SECONDS: Final = 60.0
_RETRY_SECONDS: Final = 30.0
_STATUS_FIELDS: Final = ("snapshotHandle", "readyToUse", "creationTime", "restoreSize")

type Step = Literal["", "take", "look", "delete", "let go"]
"""The next action. ``look`` checks that a pre-provisioned snapshot exists."""


def next_snapshot_step(content: meta.Object) -> Step:
    spec, status = content["spec"], content.get("status") or {}
    if spec.get("driver") != DRIVER:
        return ""
    annotations = meta.annotations_of(content)
    has_handle = bool(spec["source"].get("snapshotHandle"))
    is_free = has_handle and not spec["volumeSnapshotRef"].get("uid")
    can_delete = BEING_CREATED not in annotations and (BEING_DELETED in annotations or is_free)
    if meta.is_deleting(content) and can_delete:
        if spec["deletionPolicy"] == "Delete" and status.get("snapshotHandle"):
            return "delete"
        return "let go" if CONTENT_BOUND_FINALIZER in (meta.metadata(content).get("finalizers") or ()) else ""
    if status.get("readyToUse") and BEING_CREATED not in annotations:
        return ""
    return "look" if has_handle else "take"


def ready_status_patch(name: str, snapshot: copies.Snapshot) -> meta.Object:
    """Builds the status of a ready snapshot as a merge patch that clears ``error``."""
    return {
        "snapshotHandle": name,
        "creationTime": snapshot.created,
        "restoreSize": snapshot.size,
        "readyToUse": True,
        "error": None,
    }


class Snapshotter:
    """The controller for this node's VolumeSnapshotContents.

    ``sizes`` returns the volume sizes by name. ``on_change`` is called when the available capacity changes.
    """

    def __init__(
        self,
        client: rest.Client,
        disk: directories.VolumeDirectories,
        copied: copies.Copies,
        recorder: events.EventRecorder,
        node: str,
        clock: Clock,
        sizes: Callable[[], Mapping[str, int]],
        on_change: Callable[[], None],
    ) -> None:
        self._client = client
        self._volume_directories = disk
        self._copy_manager = copied
        self._recorder = recorder
        self._node_name = node
        self._clock = clock
        self._get_volume_sizes = sizes
        self._on_change = on_change
        self._next_attempt_at: dict[str, float] = {}
        self._controller: Controller[str] = Controller("snapshots", self.reconcile, workers=2, clock=clock)
        self._content_informer = informer.Informer(
            client, SNAPSHOT_CONTENTS, label_selector=f"{MANAGED_BY}={node}", clock=clock
        )
        self._content_informer.on_change(lambda content: self._controller.enqueue(meta.name_of(content)))

    async def run(self) -> None:
        """Waits for the CRD, then reconciles until cancelled."""
        while not await self._is_crd_served():
            await self._clock.sleep(_POLL_SECONDS)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._content_informer.run(), name="contents")
            group.create_task(self._controller.run(), name="snapshots")

    async def _is_crd_served(self) -> bool:
        try:
            await self._client.list(SNAPSHOT_CONTENTS, limit=1)
        except errors.StatusError as error:
            if not errors.is_not_found(error):
                log.warning("snapshots: %s", error)
            return False
        except rest.Unavailable:
            return False
        return True

    async def reconcile(self, name: str) -> float | None:
        content = self._content_informer.lister.get(name)
        step = next_snapshot_step(content) if content else ""
        if content is None or not step:
            self._next_attempt_at.pop(name, None)
            return None
        # Reporting a failure changes the content, which must not freeze the pods again at once.
        if step == "take" and (seconds := self._next_attempt_at.get(name, 0) - self._clock.monotonic()) > 0:
            return seconds
        try:
            if step == "take":
                await self._take_snapshot(content)
            elif step == "look":
                handle = str(content["spec"]["source"]["snapshotHandle"])
                if handle not in self._copy_manager.snapshots:
                    raise FileNotFoundError(f"{self._node_name} has no snapshot {handle}")
                await self._patch_status(
                    content, ready_status_patch(handle, self._copy_manager.snapshots[handle])
                )
            elif step == "delete":
                await self._delete_snapshot(content)
            else:
                finalizers = meta.metadata(content).get("finalizers") or ()
                await self._patch_metadata(
                    content,
                    {
                        "finalizers": [
                            finalizer for finalizer in finalizers if finalizer != CONTENT_BOUND_FINALIZER
                        ]
                    },
                )
        except (OSError, subprocesses.CommandError, directories.VolumeInUse) as error:
            seconds = copies.seconds_until_retry(error, _RETRY_SECONDS)
            await self._report_failure(content, step, str(error))
            self._next_attempt_at[name] = self._clock.monotonic() + seconds
            return seconds
        return None

    async def _take_snapshot(self, content: meta.Object) -> None:
        """Takes the snapshot and records it in the status.

        Raises: OSError, CommandError.
        """
        name = f"{copies.SNAPSHOT}{content['spec']['volumeSnapshotRef']['uid']}"
        volume = str(content["spec"]["source"]["volumeHandle"])
        # This annotation blocks deletion of the content, which would leak the snapshot.
        if BEING_CREATED not in meta.annotations_of(content):
            content = await self._patch_metadata(content, {"annotations": {BEING_CREATED: "yes"}})
        sizes = self._get_volume_sizes()
        now = int(self._clock.now().timestamp() * 10**9)
        snapshot = await self._copy_manager.create_snapshot(
            name, volume, sizes.get(volume, 0), now, self._volume_directories.available_bytes(sizes)
        )
        content = await self._patch_status(content, ready_status_patch(name, snapshot))
        await self._patch_metadata(content, {"annotations": {BEING_CREATED: None}})
        self._on_change()

    async def _delete_snapshot(self, content: meta.Object) -> None:
        """Deletes the snapshot and clears it from the status.

        Raises: OSError, CommandError, InUse.
        """
        handle = str(content["status"]["snapshotHandle"])
        await self._copy_manager.remove(handle)
        log.info("removed %s", handle)
        await self._patch_status(content, dict.fromkeys(_STATUS_FIELDS))
        self._on_change()

    async def _report_failure(self, content: meta.Object, step: Step, detail: str) -> None:
        if step == "delete":
            text = f"Failed to delete snapshot: {detail}"
            self._recorder.event(content, "Warning", "SnapshotDeleteError", text)
            return
        reason, text = "SnapshotCreationFailed", f"Failed to create snapshot: {self._node_name}: {detail}"
        if step == "look":
            reason, text = (
                "SnapshotContentCheckandUpdateFailed",
                f"Failed to check and update snapshot content: {detail}",
            )
        current_content = self._content_informer.lister.latest(content)
        if ((current_content.get("status") or {}).get("error") or {}).get("message") != text:
            self._recorder.event(current_content, "Warning", reason, text)
            status_error = {"time": meta.format_time(self._clock.now()), "message": text}
            current_content = await self._patch_status(
                current_content, {"readyToUse": False, "error": status_error}
            )
        if BEING_CREATED in meta.annotations_of(current_content):
            await self._patch_metadata(current_content, {"annotations": {BEING_CREATED: None}})

    async def _patch_status(self, content: meta.Object, status: meta.Object) -> meta.Object:
        # The status subresource of a custom resource ignores the UID, so only a version protects a successor.
        version = meta.resource_version_of(self._content_informer.lister.latest(content))
        body = {"metadata": {"resourceVersion": version}, "status": status}
        return self._cache_content(
            await self._client.patch(SNAPSHOT_CONTENTS, meta.name_of(content), body, subresource="status")
        )

    async def _patch_metadata(self, content: meta.Object, fields: meta.Object) -> meta.Object:
        body = {"metadata": {**fields, "resourceVersion": meta.resource_version_of(content)}}
        return self._cache_content(await self._client.patch(SNAPSHOT_CONTENTS, meta.name_of(content), body))

    def _cache_content(self, content: meta.Object) -> meta.Object:
        self._content_informer.cache_own_write(content)
        return content
