"""The route table: every path and method that serves a built-in or custom resource.

Routes are derived from the catalog. They are looked up by the RequestInfo that was authorized and never by
the path, so a handler runs only for the authorized verb, resource and scope. In particular, a cluster-scoped
resource has no route below a namespace, where a RoleBinding would authorize it.

Source: k8s.io/apiserver/pkg/endpoints/installer.go, kubernetes/pkg/registry/core/pod/rest.
"""

from collections.abc import Callable, Collection, Iterator

import msgspec

from control_plane.api import scheme
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry.catalog import Catalog, Key
from control_plane.apiserver.registry.interface import Registry
from control_plane.apiserver.request import (
    COLLECTION,
    IN_EMPTY_NAMESPACE,
    IN_NAMESPACE,
    LEGACY_WATCH,
    OBJECT,
    SUBPATH,
    SUBRESOURCE,
    RequestInfo,
)

#: A path template, an HTTP method, and the verb that a request for them is authorized with.
type Pattern = tuple[str, str, str]

_METHODS = {
    "get": "GET",
    "list": "GET",
    "watch": "GET",
    "create": "POST",
    "update": "PUT",
    "patch": "PATCH",
    "delete": "DELETE",
    "deletecollection": "DELETE",
}
_COLLECTION_VERBS = frozenset(("list", "watch", "create", "deletecollection"))
#: The subresources that connect to a kubelet or a backend instead of a registry.
_STREAMS = frozenset(("exec", "attach", "portforward"))
_CONNECT_SUBRESOURCES = _STREAMS | {"log", "proxy"}


class Route(msgspec.Struct, frozen=True):
    """What serves a request. ``target`` is None for a subresource that connects to a kubelet or backend.

    ``also_requires`` is a verb that the user needs in addition to ``verb``.
    """

    verb: str
    resource: scheme.Resource
    target: Target | None
    also_requires: str = ""


def route_patterns(resource: scheme.Resource, subresource: str, verbs: Collection[str]) -> Iterator[Pattern]:
    """Yields the patterns of a resource or subresource that supports ``verbs``."""
    scope = IN_NAMESPACE if resource.namespaced else ""
    # /namespaces/NAME is authorized in the namespace NAME, which is only right for the Namespace itself.
    has_objects = bool(scope) or resource.resource != "namespaces" or not resource.group
    for verb in verbs:
        method = _METHODS[verb]
        if not subresource and verb in _COLLECTION_VERBS:
            yield scope + COLLECTION, method, verb
        elif has_objects:
            yield scope + (SUBRESOURCE if subresource else OBJECT), method, verb
        if scope and verb in ("list", "watch"):
            # Both are authorized for all namespaces.
            yield COLLECTION, method, verb
            yield IN_EMPTY_NAMESPACE + COLLECTION, method, verb
        if verb == "watch":
            yield LEGACY_WATCH + COLLECTION, method, verb
            if scope:
                yield LEGACY_WATCH + scope + COLLECTION, method, verb
                yield LEGACY_WATCH + IN_EMPTY_NAMESPACE + COLLECTION, method, verb
            if has_objects:
                yield LEGACY_WATCH + scope + OBJECT, method, verb
    if subresource == "proxy":
        yield from ((scope + SUBPATH, _METHODS[verb], verb) for verb in verbs)
        for template in (SUBRESOURCE, SUBPATH):
            yield scope + template, "HEAD", "get"
            yield scope + template, "OPTIONS", ""


class RouteTable:
    """Matches requests. A resource's routes are built on first use, and again after the catalog changes."""

    def __init__(
        self, catalog: Catalog, build_target: Callable[[scheme.Resource, str, Registry], Target]
    ) -> None:
        self._catalog = catalog
        self._build_target = build_target
        self._routes: dict[Key, dict[Pattern, Route]] = {}
        catalog.subscribe(self._routes.clear)

    def match(self, method: str, info: RequestInfo) -> Route | None:
        key = (info.group, info.version, info.resource, info.subresource)
        routes = self._routes.get(key) or self._build_routes(key)
        return routes.get((info.template, method, info.verb))

    def has_path(self, info: RequestInfo) -> bool:
        """Whether some method has a route for the request's path."""
        key = (info.group, info.version, info.resource, info.subresource)
        routes = self._routes.get(key) or self._build_routes(key)
        return any(template == info.template for template, _, _ in routes)

    def _build_routes(self, key: Key) -> dict[Pattern, Route]:
        """Builds the routes of a resource or subresource. Unknown keys are not stored: clients pick them."""
        resource, subresource = self._catalog.find_resource(*key[:3]), key[3]
        if resource is None:
            return {}
        verbs: Collection[str]
        if registry := self._catalog.lookup_registry(*key):
            verbs, target = registry.verbs, self._build_target(resource, subresource, registry)
        elif subresource in _CONNECT_SUBRESOURCES and (
            declared_subresource := resource.subresource(subresource)
        ):
            verbs, target = declared_subresource.verbs, None
        else:
            return {}
        routes = self._routes[key] = {}
        for template, method, verb in route_patterns(resource, subresource, verbs):
            # A GET can open a stream too, but the permission to read must not let anyone run commands.
            extra_verb = "create" if subresource in _STREAMS and verb != "create" else ""
            routes[template, method, verb] = Route(verb, resource, target, extra_verb)
        return routes
