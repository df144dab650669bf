"""Finds the object that is most likely to have filled a service's memory. Pure.

Either one namespace's objects take much of the memory themselves, or one object is expanded to something
huge. In the second case it is usually on the stack.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from types import FrameType
from typing import NamedTuple

import msgspec

from control_plane.api.meta import Object, ObjectKey, key_of

#: Shares of the limit: from which a namespace's objects are to blame, and up to which all caches together are
#: too small to explain the use.
_HEAVY_NAMESPACE, _SMALL_CACHES = 0.1, 0.25
_LARGE_OBJECT_BYTES = 1 << 17


class Suspect(NamedTuple):
    namespace: str
    #: Completes the sentence "It ran out of memory ...".
    reason: str


class _Weighed(NamedTuple):
    size: int
    resource: str
    key: ObjectKey


def find_suspect(
    cached: Iterable[tuple[str, Object]],
    frames: Iterable[FrameType],
    limit: int,
    *,
    spared: Iterable[str] = (),
    is_listing: bool = False,
) -> Suspect | None:
    """``cached`` has each object with its resource, and ``frames`` start with the innermost.

    Returns None if the cluster as a whole is too large. System namespaces and ``spared`` are never suspected.
    """
    spared = {*spared, "", "kube-system", "kube-public", "kube-node-lease"}
    weighed = [_Weighed(_decoded_size(obj), resource, key_of(obj)) for resource, obj in cached]
    candidates = [item for item in weighed if item.key.namespace not in spared]
    sizes: Counter[str] = Counter()
    for item in candidates:
        sizes[item.key.namespace] += item.size
    for namespace, size in sizes.most_common(1):
        if size >= _HEAVY_NAMESPACE * limit:
            largest = max(item for item in candidates if item.key.namespace == namespace)
            return Suspect(
                namespace,
                f"with about {size >> 20} MiB of objects from the namespace {namespace}, "
                f"of which {largest.resource} {largest.key} is the largest",
            )
    if sum(item.size for item in weighed) > _SMALL_CACHES * limit:
        return None
    for key in _keys_on_stack(frames):
        if key.namespace not in spared:
            resources = sorted({item.resource for item in candidates if item.key == key})
            return Suspect(
                key.namespace, f"while it processed {' or '.join(resources) or 'the object'} {key}"
            )
    # During a list, the cause may be in a page that is not cached yet.
    if is_listing or not candidates or (largest := max(candidates)).size < _LARGE_OBJECT_BYTES:
        return None
    return Suspect(largest.key.namespace, f"and its largest object was {largest.resource} {largest.key}")


def _decoded_size(obj: Object) -> int:
    """Estimates the bytes of Python's dicts, lists and strings, without walking them in Python."""
    text = msgspec.json.encode(obj, enc_hook=lambda _: None)
    return len(text) + 180 * text.count(b"{") + 60 * text.count(b"[") + 15 * text.count(b'"')


def _keys_on_stack(frames: Iterable[FrameType]) -> Iterable[ObjectKey]:
    """The objects that functions were called with, directly or as the pod of a worker."""
    for frame in frames:
        for name in frame.f_code.co_varnames[: frame.f_code.co_argcount]:
            value = frame.f_locals.get(name)
            value = getattr(value, "__dict__", {}).get("pod", value)
            if isinstance(value, ObjectKey):
                yield value
            elif isinstance(value, dict) and isinstance(value.get("metadata"), dict):
                yield key_of(value)
