"""Decodes API server responses into values and errors."""

import contextlib
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, ObjectKey, is_deleting, metadata, resource_version_of, uid_of
from control_plane.api.resources import GroupVersionResource


class Unavailable(Exception):
    """The API server could not be reached or broke off. Whether a write took effect is unknown."""


class ObjectList(msgspec.Struct, frozen=True):
    """Items of a list; apiVersion and kind are filled in on each."""

    items: list[Object]
    resource_version: str
    continue_token: str = ""


class WatchEvent(msgspec.Struct, frozen=True):
    """An ADDED, MODIFIED, DELETED or BOOKMARK event. ERROR events are raised as StatusError."""

    type: str
    object: Object


class Write(NamedTuple):
    """A successful write. One that removes its object has ``removed_uid``, and may lack its own version."""

    resource: GroupVersionResource
    key: ObjectKey
    resource_version: str
    removed_uid: str = ""


def write_from_response(
    resource: GroupVersionResource, key: ObjectKey, response: Object, *, is_deletion: bool = False
) -> Write:
    """Describes a write by its response, which for a deletion is the object or a Status."""
    if response.get("kind") == "Status":
        return Write(resource, key, "", str((response.get("details") or {}).get("uid") or ""))
    is_removed = is_deletion
    if is_deleting(response):
        meta = metadata(response)
        finalizers = meta.get("finalizers") or (
            resource.kind == "Namespace" and (response.get("spec") or {}).get("finalizers")
        )
        is_removed = not finalizers and not meta.get("deletionGracePeriodSeconds")
    return Write(resource, key, resource_version_of(response), uid_of(response) if is_removed else "")


class _List(msgspec.Struct, frozen=True):
    #: Required, because mistaking another response for an empty list would look as if all objects were
    #: deleted.
    items: list[Object] | None
    metadata: Object | None = None


class _RawList(msgspec.Struct, frozen=True):
    items: list[msgspec.Raw] | None
    metadata: Object | None = None


#: Decodes the JSON of one item of a list, or returns None to leave it out.
type ItemDecoder = Callable[[msgspec.Raw], Object | None]

_RAW_LIST: Final = msgspec.json.Decoder(_RawList)
OBJECT: Final = msgspec.json.Decoder(dict[str, Any])
LIST: Final = msgspec.json.Decoder(_List)
EVENT: Final = msgspec.json.Decoder(WatchEvent)


def decode_body[T](decoder: msgspec.json.Decoder[T], data: bytes, request: str) -> T:
    """Decodes a response body. Raises: Unavailable if it is not a Kubernetes response."""
    try:
        return decoder.decode(data)
    except msgspec.DecodeError as error:
        raise Unavailable(f"{request}: the response is not from a Kubernetes API server: {error}") from error


def decode_list(data: bytes, request: str, decode_item: ItemDecoder | None) -> _List:
    """Decodes a list. Raises: Unavailable if it is not a Kubernetes response."""
    if decode_item is None:
        return decode_body(LIST, data, request)
    raw = decode_body(_RAW_LIST, data, request)
    try:
        items = [item for item in map(decode_item, raw.items or ()) if item is not None]
    except msgspec.DecodeError as error:
        raise Unavailable(f"{request}: an item of the response is malformed: {error}") from error
    return _List(items, raw.metadata)


def error_from_response(code: int, data: bytes) -> StatusError:
    """Builds a StatusError from a response's Status object, or else from its text."""
    with contextlib.suppress(msgspec.DecodeError):
        status = msgspec.json.decode(data)
        if isinstance(status, dict) and status.get("kind") == "Status":
            return StatusError.from_status(code, status)
    text = data.decode(errors="replace").strip() or f"the server responded with the status code {code}"
    return StatusError(code, "", text[:2000])
