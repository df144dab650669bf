"""A CSI driver's GroupController service and the csi-snapshotter that calls it, in one process.

It uses csi-snapshotter's annotations, finalizers and statuses, and the class's Secret.
"""

import asyncio
import base64
import logging
from typing import Any, NamedTuple

from control_plane.api.data_sources import CONTENT_BOUND_FINALIZER, SNAPSHOT_CONTENTS
from control_plane.api.meta import Object, annotations_of, is_deleting, metadata, name_of
from control_plane.api.resources import SECRETS, GroupVersionResource
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.controller_manager.snapshot import group_rules, rules
from control_plane.controller_manager.snapshot.group_rules import GROUP_CONTENTS

_LOG = logging.getLogger("csi-snapshotter")
_AGAIN_SECONDS = 0.3
_SECRET = "groupsnapshot.storage.kubernetes.io/deletion-secret-"
_TAKEN = 1_700_000_000_000_000_000
_GIB = 1 << 30


class DriverError(Exception):
    """The driver cannot complete the call now."""


class Call(NamedTuple):
    """``secrets`` are the secrets passed with the call."""

    method: str
    group: str
    names: tuple[str, ...]
    secrets: dict[str, str]


class GroupController:
    """With ``full``, the driver is out of capacity."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.groups: dict[str, list[str]] = {}
        self.full = False

    def create(self, name: str, volumes: list[str], secrets: dict[str, str]) -> list[Object]:
        """Raises: Refused."""
        self.calls.append(Call("CreateVolumeGroupSnapshot", name, tuple(volumes), secrets))
        if self.full:
            raise DriverError("the disks are full")
        self.groups[name] = [f"{name}-{volume}" for volume in volumes]
        return [
            {
                "volumeHandle": volume,
                "snapshotHandle": f"{name}-{volume}",
                "creationTime": _TAKEN,
                "readyToUse": True,
                "restoreSize": _GIB,
            }
            for volume in volumes
        ]

    def delete(self, group: str, snapshots: list[str], secrets: dict[str, str]) -> None:
        self.calls.append(Call("DeleteVolumeGroupSnapshot", group, tuple(snapshots), secrets))
        self.groups.pop(group, None)


class Snapshotter:
    def __init__(self, client: Client, driver: str, controller: GroupController) -> None:
        self._client = client
        self._driver = driver
        self._controller = controller

    async def run(self) -> None:
        """Runs until cancelled."""
        informers = SharedInformerFactory(self._client)
        steps = {
            informers.informer(GROUP_CONTENTS): self._sync_group_content,
            informers.informer(SNAPSHOT_CONTENTS): self._sync_member_content,
        }
        changed = asyncio.Event()
        for informer in steps:
            informer.on_change(lambda _: changed.set())
        async with asyncio.TaskGroup() as group:
            group.create_task(informers.run())
            while True:
                await changed.wait()
                changed.clear()
                for informer, step in steps.items():
                    for content in informer.lister.list():
                        if content["spec"]["driver"] != self._driver:
                            continue
                        try:
                            await step(content)
                        except Exception as error:
                            # It has changed meanwhile, or the driver refuses.
                            _LOG.warning("%s: %r; again in a moment", name_of(content), error)
                            asyncio.get_running_loop().call_later(_AGAIN_SECONDS, changed.set)

    async def _sync_group_content(self, content: Object) -> None:
        status = content.get("status") or {}
        handles = [entry["snapshotHandle"] for entry in status.get("volumeSnapshotInfoList") or ()]
        if is_deleting(content):
            if group_rules.BEING_DELETED_ANNOTATION not in annotations_of(content):
                return
            handle = status.get("volumeGroupSnapshotHandle")
            if handle and content["spec"]["deletionPolicy"] == "Delete":
                self._controller.delete(handle, handles, await self._read_secrets(content))
                content = await self._patch_status(
                    content, {"volumeGroupSnapshotHandle": None, "readyToUse": None}
                )
            await self._remove_finalizer(GROUP_CONTENTS, content, group_rules.CONTENT_BOUND_FINALIZER)
            return
        volumes = content["spec"]["source"].get("volumeHandles")
        if not volumes or status.get("readyToUse"):
            return
        name = f"groupsnapshot-{content['spec']['volumeGroupSnapshotRef']['uid']}"
        try:
            snapshots = self._controller.create(name, volumes, await self._read_secrets(content))
        except DriverError as error:
            message = f"Failed to create group snapshot: {error}"
            if (status.get("error") or {}).get("message") != message:
                await self._patch_status(content, {"readyToUse": False, "error": {"message": message}})
            raise
        ready_status = {"creationTime": "2023-11-14T22:13:20Z", "readyToUse": True, "error": None}
        await self._patch_status(
            content, {**ready_status, "volumeGroupSnapshotHandle": name, "volumeSnapshotInfoList": snapshots}
        )

    async def _sync_member_content(self, content: Object) -> None:
        """A member snapshot's data is created and deleted with the group's."""
        assert group_rules.GROUP_HANDLE_ANNOTATION in annotations_of(content)
        if is_deleting(content) and rules.BEING_DELETED_ANNOTATION in annotations_of(content):
            await self._remove_finalizer(SNAPSHOT_CONTENTS, content, CONTENT_BOUND_FINALIZER)

    async def _read_secrets(self, content: Object) -> dict[str, str]:
        name, namespace = (annotations_of(content).get(f"{_SECRET}{part}") for part in ("name", "namespace"))
        if not name or not namespace:
            return {}
        secret = await self._client.get(SECRETS, name, namespace)
        return {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}

    async def _patch_status(self, content: Object, status: dict[str, Any]) -> Object:
        return await self._client.patch(
            GROUP_CONTENTS, name_of(content), {"status": status}, subresource="status"
        )

    async def _remove_finalizer(
        self, resource: GroupVersionResource, content: Object, finalizer: str
    ) -> None:
        finalizers = metadata(content).get("finalizers") or ()
        if finalizer in finalizers:
            remaining = [entry for entry in finalizers if entry != finalizer]
            await self._client.patch(resource, name_of(content), {"metadata": {"finalizers": remaining}})
