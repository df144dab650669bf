"""Keeps what was computed for one object away from a later object with the same name.

An update carries its resourceVersion, and a deletion takes ``uid``. A patch, a second read and a record in
memory know only the name, unless they use this module or ``Lister.latest``.
"""

from collections.abc import Mapping
from typing import Any

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, ObjectKey, key_of, name_of, namespace_of, uid_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client.rest import Client


def patch_for(obj: Mapping[str, Any], patch: Mapping[str, Any]) -> Object:
    """Returns a merge patch that fails with a conflict if ``obj`` has been recreated.

    The status subresource of a custom resource ignores this, and needs a resourceVersion.
    """
    if not uid_of(obj):
        return dict(patch)
    return {**patch, "metadata": {**patch.get("metadata", {}), "uid": uid_of(obj)}}


async def reread[ObjectT: Mapping[str, Any] = Object](
    client: Client, resource: GroupVersionResource, obj: ObjectT, *, subresource: str = ""
) -> ObjectT:
    """Returns the current state of the same object.

    Raises: StatusError, with code 404 if it has been deleted and 409 if it has been recreated. Unavailable.
    """
    options = {"subresource": subresource} if subresource else {}
    live_obj: ObjectT = await client.get(resource, name_of(obj), namespace_of(obj), **options)
    if uid_of(live_obj) != uid_of(obj):
        raise StatusError(
            409, "Conflict", f"{resource.kind} {key_of(obj)} has been deleted and created again"
        )
    return live_obj


class Records[T]:
    """A value for each object, which an object that is recreated does not inherit."""

    def __init__(self) -> None:
        self._entries: dict[ObjectKey, tuple[str, T]] = {}

    def get(self, obj: Mapping[str, Any]) -> T | None:
        entry = self._entries.get(key_of(obj))
        return entry[1] if entry is not None and entry[0] == uid_of(obj) else None

    def put(self, obj: Mapping[str, Any], value: T) -> None:
        self._entries[key_of(obj)] = uid_of(obj), value

    def setdefault(self, obj: Mapping[str, Any], initial: T) -> T:
        value = self.get(obj)
        if value is None:
            self.put(obj, value := initial)
        return value

    def forget(self, key: ObjectKey) -> None:
        self._entries.pop(key, None)
