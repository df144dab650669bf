"""Maps ownership of the replica count between an object and its scale subresource.

Source: k8s.io/apimachinery/pkg/util/managedfields/scalehandler.go.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Final

from control_plane.api.meta import Object
from control_plane.api.structured import fieldset
from control_plane.api.structured.fieldset import FieldSet, Path
from control_plane.api.structured.update import Owned
from control_plane.apiserver.registry import managed_entries
from control_plane.apiserver.registry.managed_entries import Managed

SCALE_VERSION: Final = "autoscaling/v1"
_REPLICAS: Final[Path] = ("f:spec", "f:replicas")
_SCALE_FIELDS: Final[FieldSet] = fieldset.of_path(_REPLICAS)

#: Where each version of an object keeps its replicas; None for one without scale.
Paths = Mapping[str, Path | None]


def replicas_path(json_path: str) -> Path:
    """Converts a simple JSON path, such as ``.spec.replicas``, to a field set path."""
    return tuple(f"f:{name}" for name in json_path.split(".") if name)


def of_scale(entries: list[Object], paths: Paths) -> list[Object]:
    """Derives a Scale's managed fields from its parent's."""
    parent = managed_entries.decode(entries, trusted=True)
    scale = Managed({}, {}, {})
    for identity, owned in parent.owners.items():
        path = paths.get(owned.version)
        if path and fieldset.has(owned.fields, path):
            scale.owners[identity] = Owned(_SCALE_FIELDS, SCALE_VERSION, owned.applied)
            if identity in parent.times:
                scale.times[identity] = parent.times[identity]
    return managed_entries.encode(scale)


def of_parent(entries: list[Object], scale: list[Object], version: str, paths: Paths) -> list[Object]:
    """Applies changes in a Scale's managed fields to its parent's.

    Managers that lost the Scale's replicas lose the parent's, and new ones own them in ``version``.
    """
    parent = managed_entries.decode(entries, trusted=True)
    others: dict[Hashable, Owned] = managed_entries.decode(scale, trusted=True).owners
    result = Managed({}, {}, parent.entries)
    for identity, owned in parent.owners.items():
        if owned.version not in paths:
            continue
        path = paths[owned.version]
        if path and fieldset.has(owned.fields, path):
            if identity in others:
                del others[identity]
            else:
                left = fieldset.difference(owned.fields, fieldset.of_path(path))
                if not left:
                    continue
                owned = Owned(left, owned.version, owned.applied)
        result.owners[identity] = owned
        if identity in parent.times:
            result.times[identity] = parent.times[identity]
    own_path = paths.get(version)
    for identity, owned in others.items():
        if own_path and fieldset.has(owned.fields, _REPLICAS):
            result.owners[identity] = Owned(fieldset.of_path(own_path), version, owned.applied)
            if identity in parent.times:
                result.times[identity] = parent.times[identity]
    return managed_entries.encode(result)
