"""Finds the namespace whose objects have filled a service's memory, if that can be measured. Pure.

Nothing is guessed from the stack or from the largest object, because whatever happens to be there when the
memory runs out may belong to a bystander.
"""

import sys
from collections import Counter
from collections.abc import Iterable
from typing import Any, NamedTuple

from control_plane.api.meta import Object, key_of

#: The decoder shares keys up to this length between objects.
_SHARED_KEY_LENGTH = 32
#: Those from its parent, a variable and the call. Memory is short, so we remember no other parts' IDs.
_UNSHARED_REFERENCES = 3
#: Objects of this share of the memory explain most of it, with what a service derives from them.
_MEMORY_SHARE = 1 / 3
_NEVER_PAUSED = ("", "kube-system", "kube-public", "kube-node-lease")


class Suspect(NamedTuple):
    #: Empty if no namespace is to blame.
    namespace: str
    #: Completes the sentence "It ran out of memory ...".
    reason: str


def find_suspect(cached: Iterable[tuple[str, Object]], available: int, spared: Iterable[str] = ()) -> Suspect:
    """Blames a namespace only if its objects outweigh all others together, and explain the use of memory.

    ``cached`` has each object with its resource. ``available`` is the number of bytes by which the service
    could grow. System namespaces and ``spared`` are never blamed.
    """
    sizes: Counter[str] = Counter()
    largest: dict[str, tuple[int, str]] = {}
    counted: set[int] = set()
    for resource, obj in cached:
        key, size = key_of(obj), decoded_size(obj, counted if resource == "pods" else None)
        sizes[key.namespace] += size
        largest[key.namespace] = max(largest.get(key.namespace, (0, "")), (size, f"{resource} {key}"))
    for namespace, size in sizes.most_common(1):
        if size > max(sizes.total() / 2, _MEMORY_SHARE * available) and namespace not in (
            *_NEVER_PAUSED,
            *spared,
        ):
            return Suspect(
                namespace,
                f"with {size >> 20} MiB of objects from the namespace {namespace}, "
                f"of which {largest[namespace][1]} is the largest",
            )
    ranking = ", ".join(f"{name or 'cluster-scoped'} {size >> 20} MiB" for name, size in sizes.most_common(3))
    return Suspect("", f"and found no namespace to be the cause (most objects: {ranking or 'none'})")


def decoded_size(obj: Object, counted: set[int] | None = None) -> int:
    """Returns the bytes of the object's dicts, lists and strings, without those that Python shares.

    ``counted`` collects the IDs of the parts that pods share, so that each of them counts only once. The
    objects must stay alive meanwhile.
    """
    size = 0
    pending: list[Any] = [obj]
    while pending:
        value = pending.pop()
        if counted is not None and sys.getrefcount(value) > _UNSHARED_REFERENCES and not _is_tiny(value):
            if id(value) in counted:
                continue
            counted.add(id(value))
        if isinstance(value, dict):
            pending += value.values()
            pending += (key for key in value if isinstance(key, str) and len(key) > _SHARED_KEY_LENGTH)
        elif isinstance(value, list):
            pending += value
        elif not isinstance(value, str) or not value:
            continue
        size += sys.getsizeof(value)
    return size


def _is_tiny(value: object) -> bool:
    """Whether remembering the value's ID would take more memory than the value itself."""
    return isinstance(value, str) and len(value) < _SHARED_KEY_LENGTH
