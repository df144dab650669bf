"""Routes a resource request to the handler for its verb.

Source: k8s.io/apiserver/pkg/endpoints/installer.go (which verb exists where).
"""

from __future__ import annotations

from typing import Protocol

from control_plane.api import errors, protobuf, scheme
from control_plane.apiserver import http
from control_plane.apiserver.admission.interface import Admission
from control_plane.apiserver.authorization.interface import Authorizer
from control_plane.apiserver.endpoints import negotiation, options, patch, read, watch, write
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry import managed_fields
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.registry.interface import Registry
from control_plane.apiserver.request import RequestContext, RequestInfo
from control_plane.apiserver.storage.interface import Store
from control_plane.lib.clock import Clock, RealClock

_NOT_FOUND = "404 page not found\n"
_CONNECT = frozenset(("exec", "attach", "portforward", "proxy", "log"))
_NEEDS_NAMESPACE = frozenset(("create", "deletecollection"))
_OF_ONE = frozenset(("update", "patch", "delete"))
_BUILT_IN_GROUPS = frozenset(group for group, _ in scheme.GROUP_VERSIONS)
#: Deprecated built-in resources and the warning for each request to them.
_DEPRECATED = {
    ("", "endpoints"): "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice",
}


#: The groups of reviews and token requests.
_REVIEW_GROUPS = ("authentication.k8s.io", "authorization.k8s.io")


class Connector(Protocol):
    """Serves the subresources that connect to a kubelet or a proxied backend."""

    async def serve(
        self,
        request: http.Request,
        context: RequestContext,
        query: options.Query,
        resource: scheme.Resource,
    ) -> http.Response | None: ...


class Resources:
    """Looks up a request's registry and dispatches it by verb."""

    def __init__(
        self,
        catalog: Catalog,
        admission: Admission,
        connector: Connector,
        watches: watch.WatchSettings,
        authorizer: Authorizer | None = None,
        clock: Clock | None = None,
        store: Store | None = None,
    ) -> None:
        self._store = store
        self._catalog = catalog
        self._admission = admission
        self._connector = connector
        self._watches = watches
        self._authorizer = authorizer
        self._clock: Clock = clock or RealClock()
        self._targets: dict[tuple[str, str, str, str], Target] = {}
        catalog.subscribe(self._targets.clear)

    def _target(self, info: RequestInfo) -> Target | None:
        key = (info.group, info.version, info.resource, info.subresource)
        known = self._targets.get(key)
        if known is not None:
            return known
        catalog = self._catalog
        resource = catalog.resource(info.group, info.version, info.resource)
        registry = catalog.lookup(*key)
        if resource is None or registry is None:
            return None
        served = catalog.served(info.group, info.version, info.resource)
        fields, authorizer = self._fields(resource, registry, info.subresource), self._authorizer
        if served is None:
            target = Target(
                registry,
                self._admission,
                resource,
                deprecation=_DEPRECATED.get((resource.group, resource.resource), ""),
                protobuf=protobuf.served(registry.kind),
                fields=fields,
                authorizer=authorizer,
                store=self._store,
            )
        else:
            target = Target(
                registry,
                self._admission,
                resource,
                served.columns,
                served.deprecation,
                fields=fields,
                authorizer=authorizer,
                custom=True,
                store=self._store,
            )
        self._targets[key] = target
        return target

    def _fields(
        self, resource: scheme.Resource, registry: Registry, subresource: str
    ) -> managed_fields.FieldManager | None:
        """Returns the field manager for stored objects, reviews and tokens, but not for actions."""
        kept = resource.stored and (not subresource or "update" in registry.verbs)
        if not kept and registry.kind.group not in _REVIEW_GROUPS:
            return None
        return managed_fields.of(registry, resource, subresource, self._clock)

    async def serve(
        self, request: http.Request, context: RequestContext, query: options.Query
    ) -> http.Response | None:
        info = context.info
        if info.subresource in _CONNECT or info.verb == "proxy":
            resource = self._catalog.resource(info.group, info.version, info.resource)
            if resource is not None and resource.subresource(info.subresource) is not None:
                return await self._connector.serve(request, context, query, resource)
            return self._not_found(info)
        target = self._target(info)
        if target is None or not _exists(info, target):
            return self._not_found(info)
        verb = info.verb
        if target.deprecation:
            context.warnings.append(target.deprecation)
        if not _allowed(info, target) or request.method == "HEAD":
            # HEAD is authorized like GET, but upstream has no routes for it.
            raise _not_allowed(info, target)
        accept = request.headers.get("accept", "")
        if accept and not target.custom:
            negotiation.check_representations(accept, verb in ("list", "watch"))
        match verb:
            case "get":
                return await read.get(request, context, query, target)
            case "list":
                return await read.list_(request, context, query, target)
            case "watch":
                await watch.watch(request, context, query, target, self._watches)
                return None
            case "create":
                return await write.create(request, context, query, target)
            case "update":
                return await write.update(request, context, query, target)
            case "patch":
                return await patch.serve(request, context, query, target)
            case "delete":
                return await write.delete(request, context, query, target)
            case "deletecollection":
                return await write.delete_collection(request, context, query, target)
        raise _not_allowed(info, target)

    def _not_found(self, info: RequestInfo) -> http.Response:
        if self._catalog.served(info.group, info.version, info.resource) is not None and info.subresource:
            raise errors.not_found(info.resource, info.name, info.group)
        return not_found(info.group)


def not_found(group: str) -> http.Response:
    """Returns a plain-text 404, or raises it as a Status for built-in groups.

    Raises: StatusError 404.
    """
    if group in _BUILT_IN_GROUPS:
        raise errors.generic_not_found()
    return http.text(404, _NOT_FOUND)


def method_not_allowed() -> errors.StatusError:
    message = "the server does not allow this method on the requested resource"
    return errors.StatusError(405, "MethodNotAllowed", message)


def _allowed(info: RequestInfo, target: Target) -> bool:
    """Whether the path supports the request's verb."""
    verb = info.verb
    if verb not in target.registry.verbs:
        return False
    if verb in _NEEDS_NAMESPACE and target.namespaced and not info.namespace:
        return False
    named = len(info.parts) > 1
    return info.subresource != "" or not (named if verb == "create" else verb in _OF_ONE and not named)


def _exists(info: RequestInfo, target: Target) -> bool:
    """Whether the path is valid for the resource's scope."""
    parts = info.parts
    if len(parts) > (3 if info.subresource else 2):
        return False
    named = len(parts) > 1
    if info.namespace and not target.namespaced and info.resource != "namespaces":
        return False
    return not (named and target.namespaced and not info.namespace)


def _not_allowed(info: RequestInfo, target: Target) -> errors.StatusError:
    if target.custom:
        return errors.method_not_supported(info.resource, info.verb, info.group)
    return method_not_allowed()
