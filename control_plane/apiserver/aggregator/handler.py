"""Routes requests to aggregated API servers or to the local endpoints.

Without aggregated servers, this costs one check of an empty table.

Source: k8s.io/kube-aggregator/pkg/apiserver/apiserver.go.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable

import msgspec

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver import gzip_codec, http
from control_plane.apiserver.aggregator import (
    availability,
    discovery,
    openapi,
    proxy,
    registration,
    services,
    transport,
)
from control_plane.apiserver.bootstrap import writer
from control_plane.apiserver.endpoints import discovery as local_discovery
from control_plane.apiserver.endpoints import negotiation, response_compression, responses, router
from control_plane.apiserver.endpoints import openapi as local_openapi
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.registry.interface import Registries
from control_plane.apiserver.request import RequestContext, UserInfo
from control_plane.apiserver.storage.interface import BackendUnavailable, Store
from control_plane.apiserver.webhook.resolver import ServiceResolver
from control_plane.lib.clock import Clock, RealClock

log = logging.getLogger(__name__)

_NOT_FOUND = "404 page not found\n"
_RETRY_SECONDS = 1.0
#: The user that fetches remote OpenAPI documents, which are the same for all clients.
_OPENAPI_USER = UserInfo("system:aggregator")


_POST_START_HOOKS = (
    "start-kube-aggregator-informers",
    "apiservice-registration-controller",
    "apiservice-status-local-available-controller",
    "apiservice-status-remote-available-controller",
    "apiservice-openapi-controller",
    "kube-apiserver-autoregistration",
)


class AggregatorOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The aggregation layer's flags. Each field is named after its flag."""

    proxy_client_cert_file: str = ""
    proxy_client_key_file: str = ""
    aggregator_reject_forwarding_redirects: bool = True


class Aggregator:
    """The handler behind the filter chain. Create it before the store starts.

    Raises: OSError, ValueError: the front-proxy certificate cannot be used.
    """

    def __init__(
        self,
        options: AggregatorOptions,
        endpoint: router.Router,
        store: Store,
        catalog: Catalog,
        registries: Registries,
        resolver: ServiceResolver,
        clock: Clock | None = None,
    ) -> None:
        if bool(options.proxy_client_cert_file) != bool(options.proxy_client_key_file):
            raise ValueError("proxy-client-cert-file and proxy-client-key-file must be specified together")
        clock = clock or RealClock()
        self._clock = clock
        self._local_handler = endpoint
        self._api_services = services.Services(store)
        self._transport = transport.Transport(
            resolver, options.proxy_client_cert_file, options.proxy_client_key_file
        )
        object_writer = writer.Writer(registries)
        self._proxy = proxy.Proxy(
            self._transport, reject_redirects=options.aggregator_reject_forwarding_redirects
        )
        self._registration_controller = registration.Registration(
            catalog, self._api_services, object_writer, clock
        )
        self._availability_controller = availability.Availability(
            self._api_services, object_writer, self._transport, clock
        )
        self._discovery = discovery.Discovery(catalog, self._api_services, self._transport, clock)
        self._openapi_documents = openapi.Documents(
            endpoint.openapi_documents, self._api_services, self._transport, clock
        )
        self._initial_sync_done = False

    # -- lifecycle

    async def run(self, *, first: bool) -> None:
        """Runs the controllers until cancelled. Only the ``first`` worker process writes."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._discovery.run(), name="apiservice-discovery-controller")
            group.create_task(self._openapi_documents.run(), name="apiservice-openapi-controller")
            if first:
                group.create_task(
                    self._availability_controller.run(), name="apiservice-status-available-controller"
                )
                await self._register_api_services()
                group.create_task(self._registration_controller.run(), name="kube-apiserver-autoregistration")

    async def _register_api_services(self) -> None:
        while True:
            try:
                await self._registration_controller.start()
                self._initial_sync_done = True
                return
            except (errors.StatusError, BackendUnavailable) as error:
                log.error("unable to register what this server serves, trying again: %s", error)
            await self._clock.sleep(_RETRY_SECONDS)

    def health_checks(self) -> dict[str, Callable[[], Awaitable[None]]]:
        """Returns the health checks of the registering process, under upstream's names."""

        async def check_registration_finished() -> None:
            if not self._initial_sync_done:
                raise RuntimeError("not finished")

        async def check_api_services_synced() -> None:
            unsynced_services = self._registration_controller.unsynced_api_services()
            if unsynced_services:
                raise RuntimeError(f"missing APIService: [{' '.join(unsynced_services)}]")

        return {
            **{f"poststarthook/{name}": check_registration_finished for name in _POST_START_HOOKS},
            "autoregister-completion": check_api_services_synced,
        }

    # -- requests

    def __call__(
        self, request: http.Request, context: RequestContext, query: dict[str, list[str]]
    ) -> Awaitable[http.Response | None]:
        """Dispatches a request. It is not a coroutine, because most requests only pass through."""
        remotes = self._api_services.remotes_by_gv
        if remotes:
            info = context.info
            if not info.is_resource_request:
                return self._serve_non_resource_request(request, context, query)
            backend = remotes.get((info.group, info.version))
            if backend is not None:
                return self._proxy.serve(request, context, backend)
        return self._local_handler(request, context, query)

    async def _serve_non_resource_request(
        self, request: http.Request, context: RequestContext, query: dict[str, list[str]]
    ) -> http.Response | None:
        is_handled, response = await self._try_serve_discovery_or_openapi(request, context, query)
        return response if is_handled else await self._local_handler(request, context, query)

    async def _try_serve_discovery_or_openapi(
        self, request: http.Request, context: RequestContext, query: dict[str, list[str]]
    ) -> tuple[bool, http.Response | None]:
        """Handles non-resource paths, and returns whether it did along with the response."""
        parts = request.path.rstrip("/").split("/")[1:]
        match parts:
            case ["apis", group, version, *_] if (group, version) in self._api_services.remotes_by_gv:
                api_service = self._api_services.remotes_by_gv[group, version]
                return True, await self._proxy.serve(request, context, api_service)
            case ["api", version, *_] if ("", version) in self._api_services.remotes_by_gv:
                api_service = self._api_services.remotes_by_gv["", version]
                return True, await self._proxy.serve(request, context, api_service)
        match parts:
            case ["apis"]:
                return True, self._serve_group_list(request, query)
            case ["apis", group]:
                document = self._discovery.group_document(group)
                if document is not None:
                    return True, self._serve_document(request, query, document)
            case ["openapi", "v2"]:
                return True, await self._serve_openapi_v2(request)
            case ["openapi", "v3"]:
                body = self._openapi_documents.v3_index()
                return True, response_compression.gzip_if_accepted(request, http.Response(200, body))
            case ["openapi", "v3", *path]:
                remote_server = self._openapi_documents.remote_for_path("/".join(path))
                if remote_server is not None:
                    converted_gzip = self._openapi_documents.converted_v3_gzip(remote_server)
                    if converted_gzip:
                        return True, _gzip_response(request, converted_gzip, negotiation.JSON, ())
                    return True, await self._proxy.serve(request, context, remote_server, _OPENAPI_USER)
            case [""] | []:
                return True, self._serve_root_paths(request)
        return False, None

    def _serve_group_list(self, request: http.Request, query: dict[str, list[str]]) -> http.Response:
        version = router.requested_aggregated_discovery_version(request)
        if version is None:
            return self._serve_document(request, query, self._discovery.group_list())
        body, etag = self._discovery.aggregated_document(version)
        router.set_cache_control(request, "public")
        return router.response_with_etag(
            request, body, etag, local_discovery.aggregated_content_type(version)
        )

    @staticmethod
    def _serve_document(
        request: http.Request, query: dict[str, list[str]], document: Object
    ) -> http.Response:
        response_format = negotiation.negotiate_resource_format(request.headers, dict(query))
        return responses.response_from_object(request, document, response_format)

    def _serve_root_paths(self, request: http.Request) -> http.Response:
        paths = set(self._local_handler.listed_paths())
        for remote_server in self._api_services.remotes_by_gv.values():
            if remote_server.group:
                paths |= {f"/apis/{remote_server.group}", remote_server.path_prefix}
        return responses.response_from_object(
            request, {"paths": sorted(paths)}, negotiation.ResponseFormat(pretty=True)
        )

    async def _serve_openapi_v2(self, request: http.Request) -> http.Response:
        accept_header = request.headers.get("accept", "")
        names = (local_openapi.V2_PROTOBUF, local_openapi.V2_PROTOBUF_VALID)
        wants_protobuf = any(name in accept_header for name in names)
        if (
            accept_header
            and not wants_protobuf
            and not any(media_type in accept_header for media_type in ("json", "*/*", "application/*"))
        ):
            return http.text_response(406, "only application/json is served here\n")
        media_type = local_openapi.V2_PROTOBUF_VALID if wants_protobuf else negotiation.JSON
        etag = self._openapi_documents.v2_etag()
        if request.headers.get("if-none-match") == etag:
            return router.response_with_etag(request, b"", etag, media_type)
        gzip_body = await asyncio.to_thread(self._openapi_documents.v2_gzip, protobuf=wants_protobuf)
        return _gzip_response(request, gzip_body, media_type, (("Etag", etag),))


def _gzip_response(
    request: http.Request, gzip_body: bytes, media_type: str, headers: Iterable[tuple[str, str]]
) -> http.Response:
    """Serves a gzipped document, and decompresses it if the client requires that."""
    all_headers = [*headers, ("Vary", "Accept")]
    if response_compression.accepts_gzip(request):
        return http.Response(200, gzip_body, media_type, [*all_headers, ("Content-Encoding", "gzip")])
    return http.Response(200, gzip_codec.decompress(gzip_body), media_type, all_headers)
