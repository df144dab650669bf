"""Reads the body of a write, marks the request as paced or heavy, and applies the nesting limits."""

from collections.abc import Callable
from typing import Final, NamedTuple

from control_plane.api import codec, limits, nesting
from control_plane.api.meta import Object
from control_plane.apiserver import http, offloading
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry import managed_fields
from control_plane.apiserver.request import RequestContext


class _Size(NamedTuple):
    """The size of a JSON text. Objects in lists, such as containers, cost the most to validate."""

    length: int
    items: int = 0
    listed_objects: int = 0

    def exceeds(self, limit: _Size) -> bool:
        return (
            self.length > limit.length
            or self.items > limit.items
            or self.listed_objects > limit.listed_objects
        )


#: An object of this size takes at most a few dozen milliseconds to process on the event loop.
_LIGHT: Final = _Size(32 * 1024, 1000, 200)
#: For a custom resource of this size, that is true of each step. The request pauses between them.
_MEDIUM_CUSTOM: Final = _Size(128 * 1024, 4000, 500)
#: The same for the built-in resources that are often large and cost little for each item, unlike a pod.
_MEDIUM_BUILT_IN: Final = _Size(128 * 1024, 1500, 200)
_CHEAP_RESOURCES: Final = frozenset(("endpointslices", "endpoints", "configmaps", "secrets"))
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
    """Reads the body. The request becomes paced or heavy if the body or the stored object is large.

    Raises: StatusError 413.
    """
    data = await request.read(limits.BODY_BYTES)
    context.body_size = len(data)
    stored_entry = target.cached_entry(context)
    stored_data = b"" if stored_entry is None else stored_entry.data
    size = _measure(stored_data) if len(stored_data) > _LIGHT.length // 2 else _Size(0)
    media_type = request.headers.get("content-type", "").lower()
    if "protobuf" in media_type:
        is_slow = len(data) > _LIGHT_PROTOBUF_BYTES
    # Clients send server-side apply as JSON under the YAML media type.
    elif "yaml" in media_type and not data.startswith(b'{"'):
        is_slow = len(data) > LIGHT_YAML_BYTES
    else:
        is_slow, size = False, _Size(*map(max, size, _measure(data)))
    if is_slow or (len(data) > _LIGHT_CEL_BYTES and context.info.group in _CEL_GROUPS):
        await offloading.admit_large_body(context.user.name, max(len(data), len(stored_data)))
    elif size.exceeds(_LIGHT):
        await _admit(context, size, is_custom=target.custom)
    return data


def _measure(text: bytes) -> _Size:
    """Items are not counted where the length alone decides."""
    if not 3 * _LIGHT.listed_objects < len(text) <= _MEDIUM_CUSTOM.length:
        return _Size(len(text))
    structure = text.translate(None, _NON_STRUCTURAL_BYTES)
    return _Size(len(text), structure.count(b","), structure.count(b"{") - structure.count(b":{"))


async def _admit(context: RequestContext, size: _Size, *, is_custom: bool) -> None:
    """Makes a request that is not light either paced or heavy."""
    built_in_limit = _MEDIUM_BUILT_IN if context.info.resource in _CHEAP_RESOURCES else _LIGHT
    is_large = size.exceeds(_MEDIUM_CUSTOM if is_custom else built_in_limit)
    admit = offloading.admit_large_body if is_large else offloading.admit_medium_body
    await admit(context.user.name, size.length)


async def mark_heavy_if_expanded(context: RequestContext, data: bytes, decoded: Object) -> None:
    """Makes the request paced or heavy if a small body in protobuf became a large object."""
    # An empty message has two bytes, one of them zero. Any other message has at least four.
    if offloading.is_request_heavy() or (len(data) < 4 * _LIGHT.items and data.count(0) < _LIGHT.items // 2):
        return
    size = _measure(codec.encode(decoded))
    if size.exceeds(_LIGHT):
        await _admit(context, size, is_custom=False)


async def mark_heavy_if_yaml_aliases(context: RequestContext, data: bytes) -> None:
    """Makes the request heavy if its YAML may have aliases, which expand to any size up to the limits."""
    if not offloading.is_request_heavy() and b"&" in data and b"*" in data:
        await offloading.admit_large_body(context.user.name, limits.YAML_ALIAS_BYTES)


async def decode[**P, T](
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
