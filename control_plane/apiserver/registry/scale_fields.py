"""Maps ownership of the replica count between an object and its scale subresource.

Source: k8s.io/apimachinery/pkg/util/managedfields/scalehandler.go.
"""

from collections.abc import Hashable, Mapping
from typing import Final

from control_plane.api.meta import Object
from control_plane.api.structured import fieldset
from control_plane.api.structured.fieldset import FieldSet, Path
from control_plane.api.structured.update import VersionedFieldSet
from control_plane.apiserver.registry import managed_entries
from control_plane.apiserver.registry.managed_entries import ManagedFields

SCALE_VERSION: Final = "autoscaling/v1"
_REPLICAS: Final[Path] = ("f:spec", "f:replicas")
_SCALE_FIELDS: Final[FieldSet] = fieldset.from_path(_REPLICAS)

#: Where each version of an object keeps its replicas; None for one without scale.
type Paths = Mapping[str, Path | None]


def replicas_path(json_path: str) -> Path:
    """Converts a simple JSON path, such as ``.spec.replicas``, to a field set path."""
    return tuple(f"f:{name}" for name in json_path.split(".") if name)


def to_scale_managed_fields(entries: list[Object], paths: Paths) -> list[Object]:
    """Derives a Scale's managed fields from its parent's."""
    parent = managed_entries.decode(entries, trusted=True)
    scale = ManagedFields({}, {}, {})
    for identity, ownership in parent.owners.items():
        path = paths.get(ownership.version)
        if path and fieldset.has_path(ownership.fields, path):
            scale.owners[identity] = VersionedFieldSet(_SCALE_FIELDS, SCALE_VERSION, ownership.applied)
            if identity in parent.times:
                scale.times[identity] = parent.times[identity]
    return managed_entries.encode(scale)


def to_parent_managed_fields(
    entries: list[Object], scale: list[Object], version: str, paths: Paths
) -> list[Object]:
    """Applies changes in a Scale's managed fields to its parent's.

    Managers that lost the Scale's replicas lose the parent's, and new ones own them in ``version``.
    """
    parent = managed_entries.decode(entries, trusted=True)
    scale_owners: dict[Hashable, VersionedFieldSet] = managed_entries.decode(scale, trusted=True).owners
    result = ManagedFields({}, {}, parent.entries)
    for identity, ownership in parent.owners.items():
        if ownership.version not in paths:
            continue
        path = paths[ownership.version]
        if path and fieldset.has_path(ownership.fields, path):
            if identity in scale_owners:
                del scale_owners[identity]
            else:
                remaining_fields = fieldset.difference(ownership.fields, fieldset.from_path(path))
                if not remaining_fields:
                    continue
                ownership = VersionedFieldSet(remaining_fields, ownership.version, ownership.applied)
        result.owners[identity] = ownership
        if identity in parent.times:
            result.times[identity] = parent.times[identity]
    version_path = paths.get(version)
    for identity, ownership in scale_owners.items():
        if version_path and fieldset.has_path(ownership.fields, _REPLICAS):
            result.owners[identity] = VersionedFieldSet(
                fieldset.from_path(version_path), version, ownership.applied
            )
            if identity in parent.times:
                result.times[identity] = parent.times[identity]
    return managed_entries.encode(result)
