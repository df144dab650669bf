"""Serves a resource request through its route. A request without a route never reaches a handler.

Source: k8s.io/apiserver/pkg/endpoints/installer.go, k8s.io/apiextensions-apiserver/pkg/apiserver
(customresource_handler.go).
"""

from typing import Protocol

import msgspec

from control_plane.api import errors, protobuf, scheme
from control_plane.apiserver import http
from control_plane.apiserver.admission.interface import Admission
from control_plane.apiserver.authorization.interface import Authorizer
from control_plane.apiserver.endpoints import (
    extra_permissions,
    negotiation,
    options,
    patch,
    read,
    routes,
    watch,
    write,
)
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry import managed_fields
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.registry.interface import Registry
from control_plane.apiserver.request import IN_EMPTY_NAMESPACE, IN_NAMESPACE, RequestContext, RequestInfo
from control_plane.apiserver.storage.interface import Store
from control_plane.lib.clock import Clock, RealClock

_NOT_FOUND = "404 page not found\n"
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
    """Matches a request against the route table, and calls the route's handler."""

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
        self._watch_settings = watches
        self._authorizer = authorizer
        self._clock: Clock = clock or RealClock()
        self._route_table = routes.RouteTable(catalog, self._build_target)

    def _build_target(self, resource: scheme.Resource, subresource: str, registry: Registry) -> Target:
        served_resource = self._catalog.custom_resource_entry(
            resource.group, resource.version, resource.resource
        )
        fields = self._build_field_manager(resource, registry, subresource)
        if served_resource is None:
            return Target(
                registry,
                self._admission,
                resource,
                deprecation=_DEPRECATED.get((resource.group, resource.resource), ""),
                protobuf=protobuf.supports_kind(registry.kind),
                fields=fields,
                authorizer=self._authorizer,
                store=self._store,
            )
        return Target(
            registry,
            self._admission,
            resource,
            served_resource.columns,
            served_resource.deprecation,
            fields=fields,
            authorizer=self._authorizer,
            custom=True,
            store=self._store,
        )

    def _build_field_manager(
        self, resource: scheme.Resource, registry: Registry, subresource: str
    ) -> managed_fields.FieldManager | None:
        """Returns the field manager for stored objects, reviews and tokens, but not for actions."""
        tracks_fields = resource.is_stored and (not subresource or "update" in registry.verbs)
        if not tracks_fields and registry.kind.group not in _REVIEW_GROUPS:
            return None
        return managed_fields.field_manager_for(registry, resource, subresource, self._clock)

    async def serve(
        self, request: http.Request, context: RequestContext, query: options.Query
    ) -> http.Response | None:
        route = self._route_table.match(request.method, context.info)
        if route is None:
            return self._reject_unrouted_request(request.method, context.info)
        target, verb = route.target, route.verb
        if target is None:
            if route.also_requires:
                await extra_permissions.require_verb(self._authorizer, context, route.also_requires)
            return await self._connector.serve(request, context, query, route.resource)
        if target.deprecation:
            context.warnings.append(target.deprecation)
        accept_header = request.headers.get("accept", "")
        if accept_header and not target.custom:
            negotiation.check_acceptable_media_types(accept_header, verb in ("list", "watch"))
        match verb:
            case "get":
                return await read.get(request, context, query, target)
            case "list":
                return await read.serve_list(request, context, query, target)
            case "watch":
                await watch.watch(request, context, query, target, self._watch_settings)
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
        raise AssertionError(f"the route table has the verb {verb!r}, which has no handler")

    def _reject_unrouted_request(self, method: str, info: RequestInfo) -> http.Response:
        """Returns or raises upstream's error for a request without a route."""
        custom_resource = self._catalog.custom_resource_entry(info.group, info.version, info.resource)
        if custom_resource is None:
            if IN_EMPTY_NAMESPACE in info.template:
                template = info.template.replace(IN_EMPTY_NAMESPACE, IN_NAMESPACE)
                info = msgspec.structs.replace(info, template=template)
                if self._route_table.match(method, info):
                    raise errors.bad_request("Namespace parameter required.")
            if self._route_table.has_path(info):
                raise method_not_allowed_error()
            return not_found_response(info.group)
        # For custom resources, upstream checks the scope, then the subresource, then the verb.
        if custom_resource.resource.namespaced:
            in_scope = IN_NAMESPACE in info.template or info.verb in ("list", "watch")
        else:
            in_scope = not info.namespace
        if not in_scope or not info.template:
            return not_found_response(info.group)
        if info.subresource not in custom_resource.registries:
            raise errors.not_found(info.resource, info.name, info.group)
        if info.verb in ("update", "patch") and not info.name:
            raise errors.bad_request("name must be provided")
        if info.verb not in custom_resource.registries[info.subresource].verbs or self._route_table.has_path(
            info
        ):
            raise errors.method_not_supported(info.resource, info.verb, info.group)
        return not_found_response(info.group)


def not_found_response(group: str) -> http.Response:
    """Returns a plain-text 404, or raises it as a Status for built-in groups.

    Raises: StatusError 404.
    """
    if group in _BUILT_IN_GROUPS:
        raise errors.generic_not_found()
    return http.text_response(404, _NOT_FOUND)


def method_not_allowed_error() -> errors.StatusError:
    message = "the server does not allow this method on the requested resource"
    return errors.StatusError(405, "MethodNotAllowed", message)
