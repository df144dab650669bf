"""API access for the snapshot reconcilers."""

from collections.abc import Mapping
from typing import Any, Final

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_already_exists, is_not_found
from control_plane.api.meta import (
    Object,
    format_time,
    is_deleting,
    is_equivalent,
    name_of,
    namespace_of,
    resource_version_of,
    uid_of,
)
from control_plane.api.resources import GroupVersionResource
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.snapshot.rules import SnapshotError

EVENT_SOURCE: Final = "snapshot-controller"
"""The source component of Events, as in upstream."""


class Store:
    """Reads and writes snapshot objects, and updates the informer caches after each write."""

    def __init__(
        self, context: ControllerContext, informers: Mapping[GroupVersionResource, Informer[Any]]
    ) -> None:
        self._client = context.client
        self._clock = context.clock
        self._recorder = context.recorder(EVENT_SOURCE)
        self._informers_by_resource = dict(informers)

    def add(self, informers: Mapping[GroupVersionResource, Informer[Any]]) -> None:
        self._informers_by_resource.update(informers)

    async def find(self, resource: GroupVersionResource, name: str, namespace: str = "") -> Any:
        """Reads from the cache, then from the API server, since a missed object would never be deleted.

        Returns None if the object does not exist. Callers annotate the result with the resource's type.
        """
        cached_obj = self._informers_by_resource[resource].lister.get(name, namespace)
        if cached_obj is not None:
            return cached_obj
        try:
            return await self._client.get(resource, name, namespace)
        except StatusError as error:
            if is_not_found(error):
                return None
            raise

    async def get_or_create[ObjectT: Mapping[str, Any] = Object](
        self, resource: GroupVersionResource, obj: ObjectT
    ) -> ObjectT:
        """Creates the object, or returns the existing one with that name."""
        try:
            created_obj: ObjectT = await self._client.create(resource, obj, namespace_of(obj))
        except StatusError as error:
            if not is_already_exists(error):
                raise
            created_obj = await self._client.get(resource, name_of(obj), namespace_of(obj))
        self._informers_by_resource[resource].cache_own_write(created_obj)
        return created_obj

    async def delete(self, resource: GroupVersionResource, obj: v1.PartialObjectMetadata) -> None:
        """Deletes the object with this UID unless it is already terminating or gone."""
        if is_deleting(obj):
            return
        try:
            await self._client.delete(resource, name_of(obj), namespace_of(obj), uid=uid_of(obj))
        except StatusError as error:
            if not is_not_found(error):
                raise

    async def patch[ObjectT: Mapping[str, Any] = Object](
        self, resource: GroupVersionResource, obj: ObjectT, patch: Object, *, subresource: str = ""
    ) -> ObjectT:
        """Patches the object with its resourceVersion as a precondition."""
        metadata = {**patch.get("metadata", {}), "resourceVersion": resource_version_of(obj)}
        body = {**patch, "metadata": metadata}
        updated_obj: ObjectT = await self._client.patch(
            resource, name_of(obj), body, namespace_of(obj), subresource=subresource
        )
        self._informers_by_resource[resource].cache_own_write(updated_obj)
        return updated_obj

    async def patch_meta[ObjectT: Mapping[str, Any] = Object](
        self, resource: GroupVersionResource, obj: ObjectT, **fields: object
    ) -> ObjectT:
        return await self.patch(resource, obj, {"metadata": fields})

    async def write_status[ObjectT: Mapping[str, Any] = Object](
        self, resource: GroupVersionResource, obj: ObjectT, status: Mapping[str, Any]
    ) -> ObjectT:
        if is_equivalent(status, obj.get("status") or {}):
            return obj
        updated_obj: ObjectT = await self._client.update_status(resource, {**obj, "status": status})
        self._informers_by_resource[resource].cache_own_write(updated_obj)
        return updated_obj

    async def report_error(
        self, resource: GroupVersionResource, obj: Mapping[str, Any], error: SnapshotError
    ) -> None:
        """Reports an error in the status and as an Event, unless it is already in the status."""
        existing_obj = self._informers_by_resource[resource].lister.latest(obj)
        status = existing_obj.get("status") or {}
        if (status.get("error") or {}).get("message") == error.message:
            return
        self._recorder.event(existing_obj, "Warning", error.reason, error.message)
        status_error = {"time": format_time(self._clock.now()), "message": error.message}
        ready_status = {"readyToUse": False} if error.marks_not_ready else {}
        await self.write_status(resource, existing_obj, {**status, "error": status_error, **ready_status})
