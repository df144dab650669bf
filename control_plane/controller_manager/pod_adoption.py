"""Adopts the orphans that match a controller's selector, and releases objects that no longer match.

Source: kubernetes pkg/controller/controller_ref_manager.go.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    GroupVersionKind,
    Object,
    controller_of,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    new_controller_reference,
    uid_of,
)
from control_plane.api.resources import GroupVersionResource
from control_plane.api.selectors import LabelSelector
from control_plane.client.rest import STRATEGIC, Client


def remove_owner_patch(uid: str) -> Object:
    """Returns the strategic merge patch entry that removes an owner reference."""
    return {"$patch": "delete", "uid": uid}


class RefManager:
    """Adopts matching orphans and releases controlled objects that no longer match.

    ``resource`` is that of the claimed objects. ``fresh_owner`` rereads the owner before an adoption, so that
    a deleted owner adopts nothing. For ``finalizer``, see ``Ownership``.
    """

    def __init__(
        self,
        client: Client,
        resource: GroupVersionResource,
        owner: v1.PartialObjectMetadata,
        kind: GroupVersionKind,
        selector: LabelSelector,
        fresh_owner: Callable[[], Awaitable[v1.PartialObjectMetadata]],
        finalizer: str = "",
    ) -> None:
        self._client = client
        self._resource = resource
        self._owner = owner
        self._owner_kind = kind
        self._selector = selector
        self._get_live_owner = fresh_owner
        self._finalizer = finalizer
        self._can_adopt: bool | None = None

    async def claim_objects[ObjectT: Mapping[str, Any] = Object](
        self, objects: Iterable[ObjectT], also: Callable[[ObjectT], bool] | None = None
    ) -> list[ObjectT]:
        """The objects that belong to the owner after adoption and release."""
        claimed_objects: list[ObjectT] = []
        for obj in objects:
            reference = controller_of(obj)
            matches = self._selector.matches(labels_of(obj)) and (also is None or also(obj))
            if reference is not None:
                if reference.get("uid") != uid_of(self._owner):
                    continue
                if matches:
                    claimed_objects.append(obj)
                elif not is_deleting(self._owner):
                    await self._release(obj)
                continue
            if is_deleting(self._owner) or not matches or is_deleting(obj):
                continue
            adopted_obj = await self._adopt(obj)
            if adopted_obj is not None:
                claimed_objects.append(adopted_obj)
        return claimed_objects

    async def _adopt[ObjectT: Mapping[str, Any] = Object](self, obj: ObjectT) -> ObjectT | None:
        """Adopts the object and returns it, or None if it has been deleted.

        Raises: StatusError 409 if the owner has been deleted, so that it does not replace the orphan either.
        """
        if self._can_adopt is None:
            live_owner = await self._get_live_owner()
            self._can_adopt = uid_of(live_owner) == uid_of(self._owner) and not is_deleting(live_owner)
        if not self._can_adopt:
            owner = f"{self._owner_kind.kind} {namespace_of(self._owner)}/{name_of(self._owner)}"
            raise StatusError(409, "Conflict", f"{owner} has just been deleted")
        meta: v1.ObjectMeta = {
            "uid": uid_of(obj),
            "ownerReferences": [new_controller_reference(self._owner, self._owner_kind)],
        }
        if self._finalizer:
            meta["finalizers"] = [self._finalizer]
        try:
            return await self._patch_metadata(obj, meta)
        except StatusError as error:
            if is_not_found(error):
                return None
            raise

    async def _release[ObjectT: Mapping[str, Any] = Object](self, obj: ObjectT) -> None:
        meta = {"uid": uid_of(obj), "ownerReferences": [remove_owner_patch(uid_of(self._owner))]}
        if self._finalizer:
            meta["$deleteFromPrimitiveList/finalizers"] = [self._finalizer]
        try:
            await self._patch_metadata(obj, meta)
        except StatusError as error:
            if error.code not in (404, 409, 422):
                raise

    async def _patch_metadata[ObjectT: Mapping[str, Any] = Object](
        self, obj: ObjectT, meta: Mapping[str, Any]
    ) -> ObjectT:
        """Patches metadata with a strategic merge, which preserves changes that the cache lacks."""
        return await self._client.patch(
            self._resource, name_of(obj), {"metadata": meta}, namespace_of(obj), patch_type=STRATEGIC
        )
