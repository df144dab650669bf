"""Converts objects between equivalent resources for admission webhooks and policies.

Resources are equivalent when they share one storage: ``events`` of two groups, the versions of an autoscaler,
the versions of a custom resource. Implements ``admission.matching.Versions``.

Source: k8s.io/apimachinery/pkg/runtime/mapper.go (EquivalentResourceRegistry).
"""

from collections.abc import Sequence

from control_plane.api import codec, conversion, scheme
from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.api.structured import schema as structured
from control_plane.apiserver.admission.matching import MatchedResource
from control_plane.apiserver.registry.catalog import Catalog, ServedResource
from control_plane.apiserver.registry.interface import Registry

type Key = tuple[str, str, str, str]


class Versions:
    """Finds equivalent resources in the catalog, and converts, checks and defaults their objects."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._catalog_generation = 0
        self._equivalents_cache: dict[Key, tuple[MatchedResource, ...]] = {}

    def equivalents(
        self, group: str, version: str, resource: str, subresource: str
    ) -> Sequence[MatchedResource]:
        if self._catalog_generation != self._catalog.change_counter:
            self._catalog_generation = self._catalog.change_counter
            self._equivalents_cache.clear()
        key = (group, version, resource, subresource)
        cached_resources = self._equivalents_cache.get(key)
        if cached_resources is None:
            cached_resources = self._equivalents_cache[key] = self._find_equivalent_resources(*key)
        return cached_resources

    def _find_equivalent_resources(
        self, group: str, version: str, resource: str, subresource: str
    ) -> tuple[MatchedResource, ...]:
        requested_resource = self._catalog.find_resource(group, version, resource)
        if requested_resource is None or not requested_resource.is_stored:
            return ()
        candidates = [
            candidate
            for other_group, other_version in self._catalog.group_versions()
            for candidate in self._catalog.resources_in_group_version(other_group, other_version)
            if candidate is not requested_resource
            and candidate.storage_prefix == requested_resource.storage_prefix
        ]
        if custom_entry := self._catalog.custom_resource_entry(group, version, resource):
            candidates += (item.resource for item in custom_entry.unserved)
        result = []
        for candidate in candidates:
            kind = candidate.gvk
            if subresource:
                entry = candidate.subresource(subresource)
                if entry is None:
                    continue
                kind = entry.kind
            result.append(
                MatchedResource(candidate.group, candidate.version, candidate.resource, subresource, kind)
            )
        return tuple(result)

    def _custom_entry(self, matched: MatchedResource) -> ServedResource | None:
        """Returns that version of a custom resource, even if it is not served."""
        if entry := self._catalog.custom_resource_entry(matched.group, matched.version, matched.resource):
            return entry
        for version in self._catalog.served_versions(matched.group):
            if entry := self._catalog.custom_resource_entry(matched.group, version, matched.resource):
                return next(
                    (item for item in entry.unserved if item.resource.version == matched.version), None
                )
        return None

    def _registry(self, matched: MatchedResource) -> Registry | None:
        registry = self._catalog.lookup_registry(
            matched.group, matched.version, matched.resource, matched.subresource
        )
        if registry is None and (entry := self._custom_entry(matched)):
            return entry.registries.get(matched.subresource)
        return registry

    async def convert(self, obj: Object, source: MatchedResource, target: MatchedResource) -> Object:
        if source.kind == target.kind:
            return obj
        if entry := self._custom_entry(source):
            converted_obj = await entry.registries[""].convert_to_version(obj, target.kind.api_version)
            if not converted_obj:
                raise _unknown_kind_error(target.kind)
            return converted_obj[0]
        return conversion.from_storage_version(
            conversion.to_storage_version(obj, self._lookup_resource(source)), self._lookup_resource(target)
        )

    def _lookup_resource(self, matched_resource: MatchedResource) -> scheme.Resource:
        resource = self._catalog.find_resource(
            matched_resource.group, matched_resource.version, matched_resource.resource
        )
        if resource is None:
            raise _unknown_kind_error(matched_resource.kind)
        return resource

    def check(self, obj: Object, matched: MatchedResource) -> Object:
        registry = self._registry(matched)
        if registry is None:
            # Connect options have no registry.
            return codec.check(obj, matched.kind).obj
        return registry.check(obj).obj

    def default(self, obj: Object, matched: MatchedResource) -> None:
        registry = self._registry(matched)
        if registry is not None:
            registry.apply_defaults(obj)

    # -- for admission policies

    def resource_for_kind(self, group: str, version: str, kind: str) -> scheme.Resource | None:
        return self._catalog.resource_for_kind(group, version, kind)

    async def to_served_version(self, obj: Object, resource: scheme.Resource) -> Object:
        """A stored object in the version of a resource."""
        if obj.get("apiVersion") == resource.api_version:
            return obj
        if self._catalog.custom_resource_entry(resource.group, resource.version, resource.resource) is None:
            return conversion.from_storage_version(obj, resource)
        registry = self._catalog.lookup_registry(resource.group, resource.version, resource.resource)
        converted_obj = registry and await registry.convert_to_version(obj, resource.api_version)
        if not converted_obj:
            raise _unknown_kind_error(resource.gvk)
        return converted_obj[0]

    def field_manager_type(self, matched: MatchedResource) -> structured.Type | None:
        """How the fields of such objects are merged; None where that is not known."""
        registry = self._registry(matched)
        return structured.builtin_type(matched.kind) if registry is None else registry.field_type


def _unknown_kind_error(kind: GroupVersionKind) -> StatusError:
    return StatusError(500, "InternalError", f"unable to convert to {kind.api_version}: unknown kind")
