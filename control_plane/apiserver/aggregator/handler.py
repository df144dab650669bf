"""Routes requests to aggregated API servers or to the local endpoints.

Without aggregated servers, this costs one check of an empty table.

Source: k8s.io/kube-aggregator/pkg/apiserver/apiserver.go.
"""

from __future__ import annotations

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
_RETRY = 1.0
#: The user that fetches remote OpenAPI documents, which are the same for all clients.
_OPENAPI_USER = UserInfo("system:aggregator")


_HOOKS = (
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
        self._endpoint = endpoint
        self._services = services.Services(store)
        self._transport = transport.Transport(
            resolver, options.proxy_client_cert_file, options.proxy_client_key_file
        )
        write = writer.Writer(registries)
        self._proxy = proxy.Proxy(
            self._transport, reject_redirects=options.aggregator_reject_forwarding_redirects
        )
        self._registration = registration.Registration(catalog, self._services, write, clock)
        self._availability = availability.Availability(self._services, write, self._transport, clock)
        self._discovery = discovery.Discovery(catalog, self._services, self._transport, clock)
        self._openapi = openapi.Documents(endpoint.openapi, self._services, self._transport, clock)
        self._registered = False

    # -- lifecycle

    async def run(self, *, first: bool) -> None:
        """Runs the controllers until cancelled. Only the ``first`` worker process writes."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._discovery.run(), name="apiservice-discovery-controller")
            group.create_task(self._openapi.run(), name="apiservice-openapi-controller")
            if first:
                group.create_task(self._availability.run(), name="apiservice-status-available-controller")
                await self._register()
                group.create_task(self._registration.run(), name="kube-apiserver-autoregistration")

    async def _register(self) -> None:
        while True:
            try:
                await self._registration.start()
                self._registered = True
                return
            except (errors.StatusError, BackendUnavailable) as error:
                log.error("unable to register what this server serves, trying again: %s", error)
            await self._clock.sleep(_RETRY)

    def checks(self) -> dict[str, Callable[[], Awaitable[None]]]:
        """Returns the health checks of the registering process, under upstream's names."""

        async def registered() -> None:
            if not self._registered:
                raise RuntimeError("not finished")

        async def complete() -> None:
            missing = self._registration.missing()
            if missing:
                raise RuntimeError(f"missing APIService: [{' '.join(missing)}]")

        return {
            **{f"poststarthook/{name}": registered for name in _HOOKS},
            "autoregister-completion": complete,
        }

    # -- requests

    def __call__(
        self, request: http.Request, context: RequestContext, query: dict[str, list[str]]
    ) -> Awaitable[http.Response | None]:
        """Dispatches a request. It is not a coroutine, because most requests only pass through."""
        remote = self._services.remote
        if remote:
            info = context.info
            if not info.is_resource_request:
                return self._other_path(request, context, query)
            found = remote.get((info.group, info.version))
            if found is not None:
                return self._proxy.serve(request, context, found)
        return self._endpoint(request, context, query)

    async def _other_path(
        self, request: http.Request, context: RequestContext, query: dict[str, list[str]]
    ) -> http.Response | None:
        answered, response = await self._special(request, context, query)
        return response if answered else await self._endpoint(request, context, query)

    async def _special(
        self, request: http.Request, context: RequestContext, query: dict[str, list[str]]
    ) -> tuple[bool, http.Response | None]:
        """Handles non-resource paths, and returns whether it did along with the response."""
        parts = request.path.rstrip("/").split("/")[1:]
        match parts:
            case ["apis", group, version, *_] if (group, version) in self._services.remote:
                remote = self._services.remote[group, version]
                return True, await self._proxy.serve(request, context, remote)
            case ["api", version, *_] if ("", version) in self._services.remote:
                remote = self._services.remote["", version]
                return True, await self._proxy.serve(request, context, remote)
        match parts:
            case ["apis"]:
                return True, self._groups(request, query)
            case ["apis", group]:
                found = self._discovery.group(group)
                if found is not None:
                    return True, self._object(request, query, found)
            case ["openapi", "v2"]:
                return True, await self._version_2(request)
            case ["openapi", "v3"]:
                body = self._openapi.v3_index()
                return True, response_compression.compressed(request, http.Response(200, body))
            case ["openapi", "v3", *path]:
                remote_server = self._openapi.remote_of("/".join(path))
                if remote_server is not None:
                    made = self._openapi.made(remote_server)
                    if made:
                        return True, _packed(request, made, negotiation.JSON, ())
                    return True, await self._proxy.serve(request, context, remote_server, _OPENAPI_USER)
            case [""] | []:
                return True, self._paths(request)
        return False, None

    def _groups(self, request: http.Request, query: dict[str, list[str]]) -> http.Response:
        version = router.aggregated_version(request)
        if version is None:
            return self._object(request, query, self._discovery.group_list())
        body, etag = self._discovery.aggregated(version)
        router.cacheable(request, "public")
        return router.with_etag(request, body, etag, local_discovery.content_type(version))

    @staticmethod
    def _object(request: http.Request, query: dict[str, list[str]], found: Object) -> http.Response:
        form = negotiation.form_of(request.headers, dict(query))
        return responses.from_object(request, found, form)

    def _paths(self, request: http.Request) -> http.Response:
        paths = set(self._endpoint.paths())
        for remote in self._services.remote.values():
            if remote.group:
                paths |= {f"/apis/{remote.group}", remote.root}
        return responses.from_object(request, {"paths": sorted(paths)}, negotiation.Form(pretty=True))

    async def _version_2(self, request: http.Request) -> http.Response:
        accept = request.headers.get("accept", "")
        names = (local_openapi.V2_PROTOBUF, local_openapi.V2_PROTOBUF_VALID)
        protobuf = any(name in accept for name in names)
        if accept and not protobuf and not any(kind in accept for kind in ("json", "*/*", "application/*")):
            return http.text(406, "only application/json is served here\n")
        media = local_openapi.V2_PROTOBUF_VALID if protobuf else negotiation.JSON
        etag = self._openapi.v2_etag()
        if request.headers.get("if-none-match") == etag:
            return router.with_etag(request, b"", etag, media)
        packed = await asyncio.to_thread(self._openapi.v2_gzip, protobuf=protobuf)
        return _packed(request, packed, media, (("Etag", etag),))


def _packed(
    request: http.Request, packed: bytes, media: str, headers: Iterable[tuple[str, str]]
) -> http.Response:
    """Serves a gzipped document, and decompresses it if the client requires that."""
    listed = [*headers, ("Vary", "Accept")]
    if response_compression.accepts_gzip(request):
        return http.Response(200, packed, media, [*listed, ("Content-Encoding", "gzip")])
    return http.Response(200, gzip_codec.decompress(packed), media, listed)
