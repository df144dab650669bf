"""Serves the non-resource paths: discovery, OpenAPI, version, health, metrics, flags and OIDC.

Source: k8s.io/apiserver/pkg/server/routes, pkg/endpoints/discovery.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

import msgspec

from control_plane.api import memo
from control_plane.api.meta import Object
from control_plane.apiserver import gzip_codec, http
from control_plane.apiserver.endpoints import (
    discovery,
    health,
    negotiation,
    openapi,
    options,
    response_compression,
    responses,
    verb_dispatch,
)
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.request import RequestContext
from control_plane.component_base import zpages

#: Returns a document's content type and body.
type Document = Callable[[], Awaitable[tuple[str, bytes]]]
#: Handles paths under ``/debug/``.
type Debug = Callable[[http.Request, options.Query], Awaitable[http.Response | None]]
_READ_METHODS = ("GET", "HEAD")
#: Token verifiers may cache these for an hour.
_OPENID = ("/.well-known/openid-configuration", "/openid/v1/jwks")
_FIXED_PATHS = ("/debug", *(f"/{endpoint}" for endpoint in health.ENDPOINTS))
#: Paths whose 405 errors are Status objects, as upstream's router sends them.
_ROUTED_PREFIXES = ("/api", "/version", "/openid/", "/.well-known/")
_NOT_FOUND = "404 page not found\n"


class Router:
    """The handler behind the filters. ``documents`` holds fixed paths such as ``/metrics``."""

    def __init__(
        self,
        resources: verb_dispatch.Resources,
        checks: health.HealthChecks,
        documents: dict[str, Document],
        catalog: Catalog,
        debug: Debug | None = None,
        flags: Mapping[str, str] | None = None,
        server_address: str = "",
    ) -> None:
        self._server_address = server_address
        self._debug_handler = debug
        self._zpages = zpages.Pages("apiserver", flags or {}, (*_FIXED_PATHS, *documents))
        self._resource_handler = resources
        self._health_checks = checks
        self._documents_by_path = documents
        self._catalog = catalog
        self.openapi_documents = openapi.Documents(catalog)
        self._discovery_cache: dict[str, bytes] = {}
        self._aggregated_discovery_cache: dict[tuple[str, str], tuple[bytes, str]] = {}
        catalog.subscribe(self._clear_discovery_cache)

    def _clear_discovery_cache(self) -> None:
        self._discovery_cache.clear()
        self._aggregated_discovery_cache.clear()

    def __call__(
        self, request: http.Request, context: RequestContext, query: dict[str, list[str]]
    ) -> Awaitable[http.Response | None]:
        handler = (
            self._resource_handler.serve
            if context.info.is_resource_request
            else self._serve_non_resource_path
        )
        return handler(request, context, query)

    async def _serve_non_resource_path(
        self, request: http.Request, context: RequestContext, query: dict[str, list[str]]
    ) -> http.Response | None:
        path = request.path
        if path.startswith(("/healthz", "/livez", "/readyz")):
            response = await self._health_checks.serve(request, path, query)
            return response or http.text_response(404, _NOT_FOUND)
        if self._debug_handler is not None and path.startswith("/debug/"):
            return await self._debug_handler(request, query)
        if path in zpages.PATHS:
            page = self._zpages.render_page(path, request.headers.get("accept", ""))
            return http.Response(page.status, page.body, page.content_type, page.headers)
        document = self._documents_by_path.get("/version" if path == "/version/" else path)
        if document is None and not path.startswith(("/api", "/openapi/")) and path != "/":
            return http.text_response(404, _NOT_FOUND)
        if request.method not in _READ_METHODS and (document is not None or self._is_routed(path)):
            if path.startswith(_ROUTED_PREFIXES):
                raise verb_dispatch.method_not_allowed_error()
            return http.text_response(405, "Method Not Allowed\n", (("Allow", "GET"),))
        if document is not None:
            content_type, body = await document()
            if path in _OPENID:
                set_cache_control(request, "public, max-age=3600")
            return await responses.gzip_in_worker_if_large(
                request, context, http.Response(200, body, content_type)
            )
        if path == "/":
            return responses.response_from_object(
                request, {"paths": self.listed_paths()}, negotiation.ResponseFormat(pretty=True)
            )
        if path.startswith("/openapi/"):
            return await self._serve_openapi(request, path)
        return self._serve_discovery(request, path.rstrip("/"), query)

    def _is_routed(self, path: str) -> bool:
        """Whether upstream's router serves the path and so checks its method. Other paths accept any."""
        match path.rstrip("/").split("/")[1:]:
            case ["api"]:
                return True
            case ["api", version]:
                return ("", version) in self._catalog.group_versions()
            case ["apis", group, version]:
                return (group, version) in self._catalog.group_versions()
        return False

    def listed_paths(self) -> list[str]:
        """What ``/`` lists."""
        groups = [f"/apis/{group}" for group, _ in self._catalog.group_versions() if group]
        versions = [f"/apis/{group}/{version}" for group, version in self._catalog.group_versions() if group]
        health_paths = [f"/{endpoint}" for endpoint in health.ENDPOINTS]
        static_paths = ["/api", "/api/v1", "/apis", "/openapi/v2", "/openapi/v3"]
        return sorted(
            {*static_paths, *groups, *versions, *health_paths, *zpages.PATHS, *self._documents_by_path}
        )

    def _serve_discovery(self, request: http.Request, path: str, query: options.Query) -> http.Response:
        parts = path.split("/")[1:]
        if path in ("/api", "/apis"):
            version = requested_aggregated_discovery_version(request)
            if version is not None:
                prefix: discovery.Prefix = "/api" if path == "/api" else "/apis"
                cached_document = self._aggregated_discovery_cache.get((prefix, version))
                if cached_document is None:
                    cached_document = discovery.aggregated_discovery_document(self._catalog, prefix, version)
                    self._aggregated_discovery_cache[prefix, version] = cached_document
                body, etag = cached_document
                set_cache_control(request, "public")
                return response_with_etag(request, body, etag, discovery.aggregated_content_type(version))
        response_format = negotiation.negotiate_non_resource_format(request.headers, query)
        key = f"{path} {response_format.media} {response_format.pretty}"
        body = self._discovery_cache.get(key, b"")
        if not body:
            discovery_doc = self._discovery_document(parts)
            if discovery_doc is None:
                return verb_dispatch.not_found_response(parts[1] if parts[0] == "apis" else "")
            body = self._discovery_cache[key] = responses.encode(
                discovery_doc, response_format.media, response_format.pretty
            )
        return response_compression.gzip_if_accepted(request, http.Response(200, body, response_format.media))

    def _discovery_document(self, parts: list[str]) -> Object | None:
        catalog = self._catalog
        match parts:
            case ["api"]:
                return discovery.api_versions(catalog, self._server_address)
            case ["api", version]:
                return discovery.api_resource_list(catalog, "", version)
            case ["apis"]:
                return discovery.api_group_list(catalog)
            case ["apis", group]:
                return discovery.api_group(catalog, group)
            case ["apis", group, version]:
                return discovery.api_resource_list(catalog, group, version)
        return None

    async def _serve_openapi(self, request: http.Request, path: str) -> http.Response:
        accept_header = request.headers.get("accept", "")
        version_2 = path == "/openapi/v2"
        names = (openapi.V2_PROTOBUF, openapi.V2_PROTOBUF_VALID)
        protobuf = version_2 and any(name in accept_header for name in names)
        if (
            accept_header
            and not protobuf
            and not any(media_type in accept_header for media_type in ("json", "*/*", "application/*"))
        ):
            # The client does not accept JSON.
            return http.text_response(406, "only application/json is served here\n")
        media_type = openapi.V2_PROTOBUF_VALID if protobuf else negotiation.JSON
        if version_2:
            etag = self.openapi_documents.v2_etag()
            if request.headers.get("if-none-match") == etag:
                return response_with_etag(request, b"", etag, media_type)
            build_document = (
                self.openapi_documents.v2_protobuf_gzip if protobuf else self.openapi_documents.v2_gzip
            )
            gzip_body: bytes | None = await asyncio.to_thread(build_document)
        elif path.rstrip("/") == "/openapi/v3":
            return response_compression.gzip_if_accepted(
                request, http.Response(200, self.openapi_documents.v3_index())
            )
        else:
            name = path.removeprefix("/openapi/v3/")
            gzip_body = await asyncio.to_thread(self.openapi_documents.v3_gzip, name)
            etag = self.openapi_documents.v3_etag(name) if gzip_body is not None else ""
        if gzip_body is None:
            return http.text_response(404, _NOT_FOUND)
        if request.headers.get("if-none-match") == etag:
            return response_with_etag(request, b"", etag, media_type)
        headers = [("Etag", etag), ("Vary", "Accept")]
        if response_compression.accepts_gzip(request):
            return http.Response(200, gzip_body, media_type, [*headers, ("Content-Encoding", "gzip")])
        return http.Response(
            200, await asyncio.to_thread(gzip_codec.decompress, gzip_body), media_type, headers
        )


def requested_aggregated_discovery_version(request: http.Request) -> discovery.AggregatedVersion | None:
    """Which aggregated form of discovery the client asks for, if any."""
    return _parse_aggregated_discovery_version(request.headers.get("accept", ""))


@memo.bounded_cache(64)
def _parse_aggregated_discovery_version(accept: str) -> discovery.AggregatedVersion | None:
    for media_range in negotiation.media_ranges(accept):
        media_type, *parameters = (part.strip() for part in media_range.split(";"))
        if media_type == negotiation.JSON and {"g=apidiscovery.k8s.io", "as=APIGroupDiscoveryList"} <= {
            *parameters
        }:
            if "v=v2" in parameters:
                return "v2"
            if "v=v2beta1" in parameters:
                return "v2beta1"
    return None


def set_cache_control(request: http.Request, directive: str) -> None:
    """Overrides the default Cache-Control header, which forbids caching."""
    headers = [header for header in request.extra_headers if header[0] != "Cache-Control"]
    request.extra_headers = [*headers, ("Cache-Control", directive)]


def response_with_etag(request: http.Request, body: bytes, etag: str, content_type: str) -> http.Response:
    headers = [("Etag", etag), ("Vary", "Accept")]
    if request.headers.get("if-none-match") == etag:
        return http.Response(304, b"", "", headers)
    return response_compression.gzip_if_accepted(request, http.Response(200, body, content_type, headers))


def dynamic_document(content_type: str, generate: Callable[[], bytes]) -> Document:
    """Wraps a function that generates the document on each request."""

    async def render() -> tuple[str, bytes]:
        return content_type, generate()

    return render


def json_document(obj: Object) -> Document:
    """A document that never changes, indented as upstream serves its small ones."""
    body = msgspec.json.format(msgspec.json.encode(obj), indent=2)
    return dynamic_document(negotiation.JSON, lambda: body)


__all__ = ["Awaitable", "Document", "Router", "dynamic_document", "json_document"]
