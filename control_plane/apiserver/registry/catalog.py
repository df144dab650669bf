"""The catalog of currently served built-in and custom resources.

Each source, which is a CRD's name, replaces its resources in one synchronous step, so no request sees a
partial change. ``generation`` counts the changes and invalidates discovery and OpenAPI documents. A lookup is
a single dict access.

Source: kubernetes/apiextensions-apiserver pkg/apiserver (customresource_handler.go,
customresource_discovery_controller.go), kubernetes/kubernetes pkg/controlplane/controller/crdregistration
(priorities).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

import msgspec

from control_plane.api import scheme
from control_plane.api.meta import Object
from control_plane.apiserver.registry.interface import Registry
from control_plane.apiserver.registry.version_order import version_priority

type Key = tuple[str, str, str, str]


class Columns(msgspec.Struct, frozen=True):
    """A custom resource's Table column definitions and the function that computes its cells.

    ``reads`` has the dotted paths of all fields that ``cells`` uses, if they are known.
    """

    definitions: tuple[Object, ...]
    cells: Callable[[Object, datetime], list[Any]]
    reads: tuple[str, ...] | None = None


class ServedResource(msgspec.Struct, frozen=True, kw_only=True):
    """One served version of a resource. ``registries`` is keyed by subresource, or "" for the main one.

    ``definitions`` builds the OpenAPI v3 schemas on demand, and ``fingerprint`` changes with them.
    ``deprecation`` is the warning for each request. ``unserved`` has the CRD's versions that no request can
    reach, but for which admission webhooks and policies may still be registered.
    """

    resource: scheme.Resource
    registries: Mapping[str, Registry]
    columns: Columns | None = None
    definitions: Callable[[], Mapping[str, Object]] | None = None
    fingerprint: str = ""
    deprecation: str = ""
    unserved: tuple[ServedResource, ...] = ()


class Catalog:
    """Looks up resources and their registries. Only change it from the event loop's thread."""

    def __init__(
        self,
        builtin: Sequence[scheme.Resource] = scheme.RESOURCES,
        registries: Mapping[Key, Registry] | None = None,
    ) -> None:
        self._builtin_resources = tuple(builtin)
        self._builtin_group_versions = tuple(
            dict.fromkeys((resource.group, resource.version) for resource in builtin)
        )
        self._registries: dict[Key, Registry] = dict(registries or {})
        self._resources = {
            (resource.group, resource.version, resource.resource): resource for resource in builtin
        }
        self._resources_by_kind = {
            (resource.group, resource.version, resource.kind): resource for resource in builtin
        }
        self._resources_by_source: dict[str, tuple[ServedResource, ...]] = {}
        self._custom_resources: dict[tuple[str, str, str], ServedResource] = {}
        self._change_callbacks: list[Callable[[], None]] = []
        self.change_counter = 1
        self._group_versions_cache: tuple[int, tuple[tuple[str, str], ...]] = (0, ())
        self._resources_cache: tuple[int, dict[tuple[str, str], list[scheme.Resource]]] = (0, {})

    # -- what is served

    def lookup_registry(
        self, group: str, version: str, resource: str, subresource: str = ""
    ) -> Registry | None:
        return self._registries.get((group, version, resource, subresource))

    def find_resource(self, group: str, version: str, resource: str) -> scheme.Resource | None:
        """The resource with that plural name, or None if it is not served."""
        return self._resources.get((group, version, resource))

    def resource_for_kind(self, group: str, version: str, kind: str) -> scheme.Resource | None:
        """The resource whose objects have that kind."""
        return self._resources_by_kind.get((group, version, kind))

    def custom_resource_entry(self, group: str, version: str, resource: str) -> ServedResource | None:
        """Returns a custom resource's entry, or None for built-in resources."""
        return self._custom_resources.get((group, version, resource))

    def group_versions(self) -> tuple[tuple[str, str], ...]:
        """All served pairs, the most important first; a group's first one is its preferred version.

        Custom groups come after the built-in ones, by name."""
        generation, cached_versions = self._group_versions_cache
        if generation != self.change_counter:
            builtin_pairs = set(self._builtin_group_versions)
            custom_versions = {
                (group, version) for group, version, _ in self._custom_resources
            } - builtin_pairs
            rank = {
                group: index for index, (group, _) in reversed(list(enumerate(self._builtin_group_versions)))
            }
            last_rank = len(rank) + len(self._builtin_group_versions)
            added_versions = sorted(
                custom_versions, key=lambda gv: (rank.get(gv[0], last_rank), gv[0], version_priority(gv[1]))
            )
            # A custom version in a built-in group sorts after the built-in versions.
            merged_versions = list(self._builtin_group_versions)
            for group, version in added_versions:
                group_indexes = [index for index, pair in enumerate(merged_versions) if pair[0] == group]
                merged_versions.insert(
                    group_indexes[-1] + 1 if group_indexes else len(merged_versions), (group, version)
                )
            cached_versions = tuple(merged_versions)
            self._group_versions_cache = (self.change_counter, cached_versions)
        return cached_versions

    def served_versions(self, group: str) -> tuple[str, ...]:
        """A group's served versions, the preferred one first."""
        return tuple(version for name, version in self.group_versions() if name == group)

    def resources_in_group_version(self, group: str, version: str) -> tuple[scheme.Resource, ...]:
        """What one group and version serves, sorted by plural name."""
        generation, by_group_version = self._resources_cache
        if generation != self.change_counter:
            generation, by_group_version = self.change_counter, {}
            for resource in sorted(self._resources.values(), key=lambda r: r.resource):
                by_group_version.setdefault((resource.group, resource.version), []).append(resource)
            self._resources_cache = generation, by_group_version
        return tuple(by_group_version.get((group, version), ()))

    def custom_resources_in_group_version(self, group: str, version: str) -> tuple[ServedResource, ...]:
        """Returns the custom resources of a group version."""
        entries = (
            self.custom_resource_entry(group, version, resource.resource)
            for resource in self.resources_in_group_version(group, version)
        )
        return tuple(filter(None, entries))

    def served_resources(self) -> tuple[scheme.Resource, ...]:
        """Every served resource, in no particular order."""
        return tuple(self._resources.values())

    def custom_resource_entries(self) -> tuple[ServedResource, ...]:
        """Returns all custom resources."""
        return tuple(self._custom_resources.values())

    # -- changing it

    def publish_resources(self, source: str, served: Sequence[ServedResource]) -> None:
        """Replaces the resources of ``source``. It cannot override built-in or other sources' ones."""
        old_resources = self._resources_by_source.pop(source, ())
        if not old_resources and not served:
            return
        self._remove_entries(old_resources)
        accepted_resources = tuple(
            item
            for item in served
            if (item.resource.group, item.resource.version, item.resource.resource) not in self._resources
        )
        for item in accepted_resources:
            resource = item.resource
            key = (resource.group, resource.version, resource.resource)
            self._custom_resources[key] = item
            self._resources[key] = resource
            self._resources_by_kind.setdefault((resource.group, resource.version, resource.kind), resource)
            for subresource, registry in item.registries.items():
                self._registries[(*key, subresource)] = registry
        if accepted_resources:
            self._resources_by_source[source] = accepted_resources
        self._notify_changed()

    def install_registries(
        self, group: str, version: str, resource: str, registries: Mapping[str, Registry]
    ) -> None:
        """Replaces the registries of a built-in resource, by subresource."""
        for subresource, registry in registries.items():
            self._registries[group, version, resource, subresource] = registry
        self._notify_changed()

    def withdraw_resources(self, source: str) -> None:
        """Removes all resources of ``source``."""
        self.publish_resources(source, ())

    def _remove_entries(self, old: Iterable[ServedResource]) -> None:
        for item in old:
            resource = item.resource
            key = (resource.group, resource.version, resource.resource)
            del self._custom_resources[key], self._resources[key]
            kind = (resource.group, resource.version, resource.kind)
            if self._resources_by_kind.get(kind) is resource:
                del self._resources_by_kind[kind]
            for subresource in item.registries:
                del self._registries[(*key, subresource)]

    def _notify_changed(self) -> None:
        self.change_counter += 1
        for callback in tuple(self._change_callbacks):
            callback()

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Calls ``callback`` after each change, and returns a function that unsubscribes."""
        self._change_callbacks.append(callback)

        def unsubscribe() -> None:
            if callback in self._change_callbacks:
                self._change_callbacks.remove(callback)

        return unsubscribe
