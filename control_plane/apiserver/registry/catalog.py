"""What is served right now: the built-in resources, and those that definitions of custom resources bring.

Everything that answers requests looks resources up here. Each *source* (a definition's name) publishes all
that it serves at once; what it published before is replaced in one synchronous step, so that no request sees
half of a change. ``generation`` counts the changes: documents made from the catalog (discovery, OpenAPI) are
made anew when it has moved on.

Invariant: a lookup is one dictionary access, however many custom resources there are.

Source: kubernetes/apiextensions-apiserver pkg/apiserver (customresource_handler.go,
customresource_discovery_controller.go), kubernetes/kubernetes
pkg/controlplane/controller/crdregistration (priorities).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

import msgspec

from control_plane.api import scheme
from control_plane.api.meta import Object
from control_plane.apiserver.registry.interface import Registry

_VERSION = re.compile(r"v([1-9][0-9]*)(?:(alpha|beta)([1-9][0-9]*))?")
_STABILITY = {"": 2, "beta": 1, "alpha": 0}

Key = tuple[str, str, str, str]


class Columns(msgspec.Struct, frozen=True):
    """How objects print in a Table: column definitions as they go over the wire, and an object's cells.

    ``reads`` has the dotted paths of all fields that ``cells`` uses, if they are known.
    """

    definitions: tuple[Object, ...]
    cells: Callable[[Object, datetime], list[Any]]
    reads: tuple[str, ...] | None = None


class Served(msgspec.Struct, frozen=True, kw_only=True):
    """One resource in one version. ``registries`` are by subresource, the resource itself under ``""``.

    ``definitions`` makes the OpenAPI v3 schemas by name when somebody asks for them; ``fingerprint`` changes
    when they do. ``deprecation`` is the warning that every request to this version gets.
    """

    resource: scheme.Resource
    registries: Mapping[str, Registry]
    columns: Columns | None = None
    definitions: Callable[[], Mapping[str, Object]] | None = None
    fingerprint: str = ""
    deprecation: str = ""


def version_priority(version: str) -> tuple[int, int, int, str]:
    """Sorts as Kubernetes orders versions when the smallest comes first: v2, v1, v1beta2, v1alpha1, foo."""
    match = _VERSION.fullmatch(version)
    if match is None:
        return (1, 0, 0, version)
    major, stability, minor = int(match[1]), _STABILITY[match[2] or ""], int(match[3] or 0)
    return (0, -stability, -(major << 32) - minor, version)


class Catalog:
    """Implements ``interface.Registries``. Not to be changed from other threads than the event loop's."""

    def __init__(
        self,
        builtin: Sequence[scheme.Resource] = scheme.RESOURCES,
        registries: Mapping[Key, Registry] | None = None,
    ) -> None:
        self._builtin = tuple(builtin)
        self._order = tuple(dict.fromkeys((r.group, r.version) for r in builtin))
        self._registries: dict[Key, Registry] = dict(registries or {})
        self._resources = {(r.group, r.version, r.resource): r for r in builtin}
        self._kinds = {(r.group, r.version, r.kind): r for r in builtin}
        self._sources: dict[str, tuple[Served, ...]] = {}
        self._custom: dict[tuple[str, str, str], Served] = {}
        self._callbacks: list[Callable[[], None]] = []
        self.generation = 1
        self._sorted: tuple[int, tuple[tuple[str, str], ...]] = (0, ())
        self._grouped: tuple[int, dict[tuple[str, str], list[scheme.Resource]]] = (0, {})

    # -- what is served

    def lookup(self, group: str, version: str, resource: str, subresource: str = "") -> Registry | None:
        return self._registries.get((group, version, resource, subresource))

    def resource(self, group: str, version: str, resource: str) -> scheme.Resource | None:
        """The resource with that plural name, or None if it is not served."""
        return self._resources.get((group, version, resource))

    def for_kind(self, group: str, version: str, kind: str) -> scheme.Resource | None:
        """The resource whose objects have that kind."""
        return self._kinds.get((group, version, kind))

    def served(self, group: str, version: str, resource: str) -> Served | None:
        """What a source published; None for built-in resources."""
        return self._custom.get((group, version, resource))

    def group_versions(self) -> tuple[tuple[str, str], ...]:
        """All served pairs, the most important first; a group's first one is its preferred version.

        Custom groups come after the built-in ones, by name."""
        generation, found = self._sorted
        if generation != self.generation:
            known = set(self._order)
            custom = {(group, version) for group, version, _ in self._custom} - known
            rank = {group: index for index, (group, _) in reversed(list(enumerate(self._order)))}
            last = len(rank) + len(self._order)
            added = sorted(custom, key=lambda gv: (rank.get(gv[0], last), gv[0], version_priority(gv[1])))
            # A custom version of a built-in group stands behind that group's own versions.
            merged = list(self._order)
            for group, version in added:
                own = [index for index, pair in enumerate(merged) if pair[0] == group]
                merged.insert(own[-1] + 1 if own else len(merged), (group, version))
            found = tuple(merged)
            self._sorted = (self.generation, found)
        return found

    def versions(self, group: str) -> tuple[str, ...]:
        """A group's served versions, the preferred one first."""
        return tuple(version for name, version in self.group_versions() if name == group)

    def in_group_version(self, group: str, version: str) -> tuple[scheme.Resource, ...]:
        """What one group and version serves, sorted by plural name."""
        generation, grouped = self._grouped
        if generation != self.generation:
            generation, grouped = self.generation, {}
            for resource in sorted(self._resources.values(), key=lambda r: r.resource):
                grouped.setdefault((resource.group, resource.version), []).append(resource)
            self._grouped = generation, grouped
        return tuple(grouped.get((group, version), ()))

    def custom_in_group_version(self, group: str, version: str) -> tuple[Served, ...]:
        """The published part of ``in_group_version``."""
        found = (self.served(group, version, r.resource) for r in self.in_group_version(group, version))
        return tuple(filter(None, found))

    def resources(self) -> tuple[scheme.Resource, ...]:
        """Every served resource, in no particular order."""
        return tuple(self._resources.values())

    def custom(self) -> tuple[Served, ...]:
        """All that sources have published."""
        return tuple(self._custom.values())

    # -- changing it

    def publish(self, source: str, served: Sequence[Served]) -> None:
        """Replaces all that ``source`` served. What is built in, or another source's, stays as it is."""
        old = self._sources.pop(source, ())
        if not old and not served:
            return
        self._drop(old)
        taken = tuple(
            item
            for item in served
            if (item.resource.group, item.resource.version, item.resource.resource) not in self._resources
        )
        for item in taken:
            resource = item.resource
            key = (resource.group, resource.version, resource.resource)
            self._custom[key] = item
            self._resources[key] = resource
            self._kinds.setdefault((resource.group, resource.version, resource.kind), resource)
            for subresource, registry in item.registries.items():
                self._registries[(*key, subresource)] = registry
        if taken:
            self._sources[source] = taken
        self._changed()

    def install(self, group: str, version: str, resource: str, registries: Mapping[str, Registry]) -> None:
        """Other registries, by subresource, for a resource that is built in."""
        for subresource, registry in registries.items():
            self._registries[group, version, resource, subresource] = registry
        self._changed()

    def withdraw(self, source: str) -> None:
        """Nothing of ``source`` is served any more."""
        self.publish(source, ())

    def _drop(self, old: Iterable[Served]) -> None:
        for item in old:
            resource = item.resource
            key = (resource.group, resource.version, resource.resource)
            del self._custom[key], self._resources[key]
            kind = (resource.group, resource.version, resource.kind)
            if self._kinds.get(kind) is resource:
                del self._kinds[kind]
            for subresource in item.registries:
                del self._registries[(*key, subresource)]

    def _changed(self) -> None:
        self.generation += 1
        for callback in tuple(self._callbacks):
            callback()

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        """``callback`` is called after each change. Returns what unsubscribes."""
        self._callbacks.append(callback)

        def unsubscribe() -> None:
            if callback in self._callbacks:
                self._callbacks.remove(callback)

        return unsubscribe
