"""The nodes of the garbage collector's graph: an object's identity, owners and deletion state.

Source: k8s.io/kubernetes/pkg/controller/garbagecollector/graph.go.
"""

import msgspec

from control_plane.api import scheme, v1
from control_plane.api.meta import Object, ObjectKey, metadata
from control_plane.api.resources import GroupVersionResource

FOREGROUND = "foregroundDeletion"
ORPHAN = "orphan"

#: Events are never collected, because they are numerous and short-lived.
IGNORED = frozenset({("", "events"), ("events.k8s.io", "events")})


_BUILT_IN_BY_LOWERCASE_KIND = {
    (item.group, item.version, item.kind.lower()): item for item in scheme.RESOURCES
}


def names_kind(reference: v1.OwnerReference, kind: str) -> bool:
    """Upstream's REST mapper knows each kind in lowercase too, which handwritten references rely on."""
    return reference["kind"] == kind or reference["kind"] == kind.lower()


def built_in_owner_resource(group: str, version: str, kind: str) -> scheme.Resource | None:
    """Returns the resource that an owner reference names, whose kind may be in lowercase."""
    return scheme.resource_for_kind(group, version, kind) or _BUILT_IN_BY_LOWERCASE_KIND.get(
        (group, version, kind)
    )


class Node(msgspec.Struct):
    """One object in the graph."""

    uid: str
    resource: GroupVersionResource
    key: ObjectKey
    owners: list[v1.OwnerReference]
    deleting: bool = False
    finalizers: tuple[str, ...] = ()

    def matches_owner_reference(self, reference: v1.OwnerReference) -> bool:
        """Returns whether a reference with this object's UID also has its group, kind and name."""
        group = reference["apiVersion"].rpartition("/")[0]
        return (group, reference["name"]) == (self.resource.group, self.key.name) and names_kind(
            reference, self.resource.kind
        )

    @property
    def identity(self) -> tuple[str, str, str]:
        return self.resource.group, self.resource.kind, self.key.name

    @property
    def is_deleting_dependents(self) -> bool:
        return self.deleting and FOREGROUND in self.finalizers

    @property
    def is_orphaning_dependents(self) -> bool:
        return self.deleting and ORPHAN in self.finalizers


def collected_resources() -> tuple[GroupVersionResource, ...]:
    """Every stored resource that can be listed, watched and deleted, each by one of its versions."""
    resources: dict[str, GroupVersionResource] = {}
    for item in scheme.RESOURCES:
        if {"list", "watch", "delete"} <= set(item.verbs) and (item.group, item.resource) not in IGNORED:
            resources.setdefault(
                item.storage_prefix,
                GroupVersionResource(item.group, item.version, item.resource, item.kind, item.namespaced),
            )
    return tuple(resources.values())


def metadata_only(obj: Object) -> Object:
    """Reduces an object to the metadata that the graph needs."""
    meta = metadata(obj)
    fields = {
        name: meta[name]
        for name in (
            "name",
            "namespace",
            "uid",
            "resourceVersion",
            "ownerReferences",
            "deletionTimestamp",
            "finalizers",
        )
        if name in meta
    }
    return {"metadata": fields}
