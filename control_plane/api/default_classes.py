"""Decides which StorageClass or IngressClass is the default when several are marked as such.

Source: kubernetes pkg/volume/util/storageclass.go.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from control_plane.api import meta
from control_plane.api.meta import Object

_DEFAULT_CLASS_ANNOTATIONS: Final = (
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
)


def newest_object[ObjectT: Mapping[str, Any] = Object](candidates: Iterable[ObjectT]) -> ObjectT | None:
    """Returns the most recently created object. Ties are broken by name."""
    sorted_objects = sorted(candidates, key=meta.name_of)
    sorted_objects.sort(key=lambda obj: str(meta.metadata(obj).get("creationTimestamp") or ""), reverse=True)
    return sorted_objects[0] if sorted_objects else None


def default_storage_class_name(classes: Iterable[Mapping[str, Any]]) -> str:
    """Returns the name of the default StorageClass, or an empty string if there is none."""
    default = newest_object(filter(_is_default, classes))
    return "" if default is None else meta.name_of(default)


def _is_default(storage_class: Mapping[str, Any]) -> bool:
    annotations = meta.annotations_of(storage_class)
    return any(annotations.get(key) == "true" for key in _DEFAULT_CLASS_ANNOTATIONS)
