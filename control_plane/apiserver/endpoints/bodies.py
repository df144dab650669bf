"""Reads the body of a write, decides whether the request is heavy, and applies the nesting limits."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, ParamSpec, TypeVar

from control_plane.api import codec, limits, nesting
from control_plane.api.meta import Object
from control_plane.apiserver import http, offloading
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry import managed_fields
from control_plane.apiserver.request import RequestContext

P = ParamSpec("P")
T = TypeVar("T")

#: Bytes and items of an object that take at most a few dozen milliseconds to process on the event loop.
_LIGHT_BYTES: Final = 32 * 1024
_LIGHT_ITEMS: Final = 1000
#: Objects in lists, such as containers, cost the most to default and validate.
_LIGHT_LISTED_OBJECTS: Final = 200
#: Objects of these groups can hold CEL expressions, which take 10 µs for each byte to compile.
_CEL_GROUPS: Final = frozenset(("resource.k8s.io", "admissionregistration.k8s.io", "apiextensions.k8s.io"))
_LIGHT_CEL_BYTES: Final = 2048
#: YAML and protobuf are decoded in Python, at up to 2 µs for each byte.
LIGHT_YAML_BYTES: Final = 8 * 1024
_LIGHT_PROTOBUF_BYTES: Final = 16 * 1024
_NON_STRUCTURAL_BYTES: Final = bytes(set(range(256)) - set(b"{[:,"))
#: The operation and the list around a value in a JSON patch.
_PATCH_LEVELS: Final = 2


async def read(request: http.Request, context: RequestContext, target: Target) -> bytes:
    """Reads the body. The request becomes heavy if the body or the stored object is large.

    Raises: StatusError 413.
    """
    data = await request.read(limits.BODY_BYTES)
    context.body_size = len(data)
    stored_entry = target.cached_entry(context)
    if stored_entry is not None and len(stored_entry.data) > _LIGHT_BYTES:
        await offloading.admit_large_body(context.user.name, max(len(data), len(stored_entry.data)))
    elif (len(data) > _LIGHT_CEL_BYTES and context.info.group in _CEL_GROUPS) or _is_large_body(
        data, request.headers.get("content-type", "")
    ):
        await offloading.admit_large_body(context.user.name, len(data))
    elif (
        stored_entry is not None
        and len(stored_entry.data) > _LIGHT_BYTES // 2
        and _has_many_items(stored_entry.data)
    ):
        offloading.mark_request_heavy(context.user.name)
    return data


def _is_large_body(data: bytes, media_type: str) -> bool:
    media_type = media_type.lower()
    if "protobuf" in media_type:
        return len(data) > _LIGHT_PROTOBUF_BYTES
    # Clients send server-side apply as JSON under the YAML media type.
    if "yaml" in media_type and not data.startswith(b'{"'):
        return len(data) > LIGHT_YAML_BYTES
    return len(data) > _LIGHT_BYTES or _has_many_items(data)


def _has_many_items(text: bytes) -> bool:
    if len(text) <= 3 * _LIGHT_LISTED_OBJECTS:
        return False
    structural_bytes = text.translate(None, _NON_STRUCTURAL_BYTES)
    if len(structural_bytes) <= 2 * _LIGHT_LISTED_OBJECTS:
        return False
    return (
        structural_bytes.count(b",") > _LIGHT_ITEMS
        or structural_bytes.count(b"{") - structural_bytes.count(b":{") > _LIGHT_LISTED_OBJECTS
    )


async def mark_heavy_if_expanded(context: RequestContext, data: bytes, decoded: Object) -> None:
    """Makes the request heavy if a small body in protobuf became a large object."""
    # An empty message has two bytes, one of them zero. Any other message has at least four.
    if offloading.is_request_heavy() or (len(data) < 4 * _LIGHT_ITEMS and data.count(0) < _LIGHT_ITEMS // 2):
        return
    text = codec.encode(decoded)
    if len(text) > _LIGHT_BYTES or _has_many_items(text):
        await offloading.admit_large_body(context.user.name, len(text))


async def mark_heavy_if_yaml_aliases(context: RequestContext, data: bytes) -> None:
    """Makes the request heavy if its YAML may have aliases, which expand to any size up to the limits."""
    if not offloading.is_request_heavy() and b"&" in data and b"*" in data:
        await offloading.admit_large_body(context.user.name, limits.YAML_ALIAS_BYTES)


async def decode(
    context: RequestContext, target: Target, function: Callable[P, T], *arguments: P.args, **kwargs: P.kwargs
) -> T:
    """Calls a decoder. A body may exceed the nesting limits if the stored object does, so that an object
    which an earlier release accepted can still be updated.

    Raises: nesting.Exceeded, and what the decoder raises.
    """
    try:
        return await offloading.run(function, *arguments, **kwargs)
    except nesting.Exceeded:
        stored_entry = target.cached_entry(context) if context.info.verb in ("update", "patch") else None
        if stored_entry is None:
            raise
    offloading.mark_request_heavy(context.user.name)
    depth, containers = await offloading.run(nesting.measure_shape, stored_entry.data)
    depth += _PATCH_LEVELS if context.info.verb == "patch" and depth > limits.NESTING_DEPTH else 0
    context.may_deepen = True
    with nesting.with_increased_limits(
        nesting.Shape(depth, limits.BODY_BYTES if containers > limits.CONTAINERS else 0)
    ):
        return await offloading.run(function, *arguments, **kwargs)


def check_depth(new: Object, old: Object | None) -> None:
    """Rejects an update whose result is deeper than both the limit and the stored object.

    Managed fields mirror an object a few levels further down. The rest is compared without them, or every
    update could add those levels.

    Raises: nesting.Exceeded.
    """
    for select_fields in (dict, _without_managed_fields):
        depth = nesting.measure_shape(codec.encode(select_fields(new))).depth
        old_depth = (
            nesting.measure_shape(codec.encode(select_fields(old or {}))).depth
            if depth > limits.NESTING_DEPTH
            else 0
        )
        if depth > max(limits.NESTING_DEPTH, old_depth):
            raise nesting.too_deep_error()


def _without_managed_fields(obj: Object) -> Object:
    """Strips the managed fields. A patch result is not type-checked yet, so its metadata can be anything."""
    return managed_fields.without_managed_fields(obj) if isinstance(obj.get("metadata"), dict) else obj
