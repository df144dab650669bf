"""What an API server answers, as values and errors."""

from __future__ import annotations

import contextlib
from typing import Any, Final, TypeVar

import msgspec

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object

T = TypeVar("T")


class Unavailable(Exception):
    """The API server could not be reached or broke off. Whether a write took effect is unknown."""


class ObjectList(msgspec.Struct, frozen=True):
    """Items of a list; apiVersion and kind are filled in on each."""

    items: list[Object]
    resource_version: str
    continue_token: str = ""


class WatchEvent(msgspec.Struct, frozen=True):
    """``type``: ADDED, MODIFIED, DELETED, BOOKMARK (ERROR is raised as StatusError)."""

    type: str
    object: Object


class _List(msgspec.Struct, frozen=True):
    #: Must be there: what is no list, taken for an empty one, would be the end of all that is.
    items: list[Object] | None
    metadata: Object | None = None


OBJECT: Final = msgspec.json.Decoder(dict[str, Any])
LIST: Final = msgspec.json.Decoder(_List)
EVENT: Final = msgspec.json.Decoder(WatchEvent)


def decoded(decoder: msgspec.json.Decoder[T], data: bytes, request: str) -> T:
    """Raises: Unavailable."""
    try:
        return decoder.decode(data)
    except msgspec.DecodeError as error:
        raise Unavailable(f"{request}: the response is not from a Kubernetes API server: {error}") from error


def error_of(code: int, data: bytes) -> StatusError:
    """The StatusError in an answer's body, or one made of its text."""
    with contextlib.suppress(msgspec.DecodeError):
        status = msgspec.json.decode(data)
        if isinstance(status, dict) and status.get("kind") == "Status":
            return StatusError.from_status(code, status)
    text = data.decode(errors="replace").strip() or f"the server responded with the status code {code}"
    return StatusError(code, "", text[:2000])
