"""Converts objects between equivalent resources for admission webhooks and policies.

Resources are equivalent when they share one storage: ``events`` of two groups, the versions of an autoscaler,
the versions of a custom resource. Implements ``admission.matching.Versions``.

Source: k8s.io/apimachinery/pkg/runtime/mapper.go (EquivalentResourceRegistry).
"""

from __future__ import annotations

from collections.abc import Sequence

from control_plane.api import codec, conversion, scheme
from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.api.structured import schema as structured
from control_plane.apiserver.admission.matching import MatchedResource
from control_plane.apiserver.registry.catalog import Catalog

Key = tuple[str, str, str, str]


class Versions:
    """Finds equivalent resources in the catalog, and converts, checks and defaults their objects."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._generation = 0
        self._found: dict[Key, tuple[MatchedResource, ...]] = {}

    def equivalents(
        self, group: str, version: str, resource: str, subresource: str
    ) -> Sequence[MatchedResource]:
        if self._generation != self._catalog.generation:
            self._generation = self._catalog.generation
            self._found.clear()
        key = (group, version, resource, subresource)
        found = self._found.get(key)
        if found is None:
            found = self._found[key] = self._equivalents(*key)
        return found

    def _equivalents(
        self, group: str, version: str, resource: str, subresource: str
    ) -> tuple[MatchedResource, ...]:
        own = self._catalog.resource(group, version, resource)
        if own is None or not own.stored:
            return ()
        result = []
        for other_group, other_version in self._catalog.group_versions():
            for other in self._catalog.in_group_version(other_group, other_version):
                if other is own or other.storage_prefix != own.storage_prefix:
                    continue
                kind = other.gvk
                if subresource:
                    entry = other.subresource(subresource)
                    if entry is None:
                        continue
                    kind = entry.kind
                result.append(MatchedResource(other.group, other.version, other.resource, subresource, kind))
        return tuple(result)

    async def convert(self, obj: Object, source: MatchedResource, target: MatchedResource) -> Object:
        if source.kind == target.kind:
            return obj
        before = self._resource(source)
        after = self._resource(target)
        if self._catalog.served(source.group, source.version, source.resource) is not None:
            registry = self._catalog.lookup(source.group, source.version, source.resource)
            found = registry and await registry.in_version(obj, target.kind.api_version)
            if not found:
                raise _unknown(target.kind)
            return found[0]
        return conversion.from_storage(conversion.to_storage(obj, before), after)

    def _resource(self, matched: MatchedResource) -> scheme.Resource:
        found = self._catalog.resource(matched.group, matched.version, matched.resource)
        if found is None:
            raise _unknown(matched.kind)
        return found

    def check(self, obj: Object, matched: MatchedResource) -> Object:
        registry = self._catalog.lookup(matched.group, matched.version, matched.resource, matched.subresource)
        if registry is None:
            # Connect options have no registry.
            return codec.check(obj, matched.kind).obj
        return registry.check(obj).obj

    def default(self, obj: Object, matched: MatchedResource) -> None:
        registry = self._catalog.lookup(matched.group, matched.version, matched.resource, matched.subresource)
        if registry is not None:
            registry.default(obj)

    # -- for admission policies

    def of_kind(self, group: str, version: str, kind: str) -> scheme.Resource | None:
        return self._catalog.for_kind(group, version, kind)

    async def presented(self, obj: Object, resource: scheme.Resource) -> Object:
        """A stored object in the version of a resource."""
        if obj.get("apiVersion") == resource.api_version:
            return obj
        if self._catalog.served(resource.group, resource.version, resource.resource) is None:
            return conversion.from_storage(obj, resource)
        registry = self._catalog.lookup(resource.group, resource.version, resource.resource)
        found = registry and await registry.in_version(obj, resource.api_version)
        if not found:
            raise _unknown(resource.gvk)
        return found[0]

    def field_type(self, matched: MatchedResource) -> structured.Type | None:
        """How the fields of such objects are merged; None where that is not known."""
        registry = self._catalog.lookup(matched.group, matched.version, matched.resource, matched.subresource)
        return structured.builtin(matched.kind) if registry is None else registry.field_type


def _unknown(kind: GroupVersionKind) -> StatusError:
    return StatusError(500, "InternalError", f"unable to convert to {kind.api_version}: unknown kind")
