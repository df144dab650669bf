"""Posts JSON to a webhook over pooled TLS connections, with a deadline.

Source: k8s.io/apiserver/pkg/util/webhook/client.go.
"""

import asyncio
import math
import posixpath
import time
from collections import OrderedDict
from typing import Any
from urllib.parse import quote, urlsplit

import msgspec

from control_plane import GIT_VERSION
from control_plane.api import jsontext, limits
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.webhook import connection, credentials, error_messages
from control_plane.apiserver.webhook.error_messages import CallFailed
from control_plane.apiserver.webhook.resolver import ServiceResolver
from control_plane.lib.metrics import rest_client

#: The response size limit. A patch can hold a 3 MiB object twice, in base64.
RESPONSE_LIMIT = limits.WEBHOOK_RESPONSE_BYTES
DEFAULT_TIMEOUT = 30.0
#: How often ``Retry-After`` is followed, as in upstream's client.
_MAX_RETRIES = 10
_CACHE_SIZE = 200
_USER_AGENT = f"kube-apiserver/{GIT_VERSION} (linux)"


class ServiceReference(msgspec.Struct, frozen=True):
    """The Service, port and path of an in-cluster webhook."""

    namespace: str
    name: str
    path: str = ""
    port: int = 443

    @property
    def server_name(self) -> str:
        return f"{self.name}.{self.namespace}.svc"


class ClientConfig(msgspec.Struct, frozen=True, kw_only=True):
    """A webhook's URL or Service, and its PEM CA bundle. An empty bundle selects the system CAs."""

    url: str = ""
    service: ServiceReference | None = None
    ca_bundle: bytes = b""


class WebhookClient:
    """The client of one webhook. ``timeout`` covers all retries, and Services need a ``resolver``.

    Raises:
        ValueError: the address or the certificates cannot be used.
    """

    def __init__(
        self,
        config: ClientConfig,
        *,
        resolver: ServiceResolver | None = None,
        timeout: float = DEFAULT_TIMEOUT,
        who: credentials.Credentials = credentials.NO_CREDENTIALS,
        server_name: str = "",
        insecure: bool = False,
    ) -> None:
        self._service_resolver = resolver
        self._service = config.service
        self._timeout_seconds = timeout
        self._client_credentials = who
        if config.service is not None:
            service = config.service
            self._host, self._port = service.server_name, service.port
            self._netloc = f"{service.server_name}:{service.port}"
            path = service.path
            use_tls = True
        else:
            parts = urlsplit(config.url)
            use_tls = parts.scheme == "https"
            if parts.scheme not in ("https", "http") or not parts.hostname:
                raise ValueError("webhook configuration must have either service or URL")
            self._host, self._port = parts.hostname, parts.port or (443 if use_tls else 80)
            self._netloc = parts.netloc.rpartition("@")[2]
            path = parts.path
        # Servers redirect unclean paths, which would turn the POST into a GET.
        self._path = "/" + posixpath.normpath("/" + path).lstrip("/")
        self._scheme = "https" if use_tls else "http"
        context = credentials.tls_context(config.ca_bundle, who, insecure=insecure) if use_tls else None
        self._pool = connection.Pool(context, server_name or self._host)

    @property
    def url(self) -> str:
        return f"{self._scheme}://{self._netloc}{self._path}"

    async def post(self, body: Object, timeout: float | None = None, *, deadline: float = 0.0) -> Object:
        """Posts an object and returns the response object.

        ``deadline`` is the monotonic time at which the caller cancels the call. It only shortens the
        ``timeout`` parameter, so that an expired request is not mistaken for a webhook that failed open.

        Raises: CallFailed for a timeout, an error status or a response that is not a JSON object.
        """
        seconds = self._timeout_seconds if timeout is None else timeout
        timeout_seconds = min(seconds, deadline - time.monotonic()) if deadline else seconds
        data = await self.call(
            msgspec.json.encode(body), seconds, query=f"timeout={_format_go_duration(timeout_seconds)}"
        )
        return decode_object(data)

    def connection_refused_error(self, timeout: float) -> CallFailed:
        """Returns the error of a refused connection, for fault injection."""
        url = f"{self.url}?timeout={quote(_format_go_duration(timeout))}"
        try:
            host, port = self._resolve_address()
        except StatusError as error:
            return CallFailed(f'Post "{url}": {error.message}')
        return error_messages.from_transport_error(
            "Post", url, error_messages.from_dial_error(host, port, ConnectionRefusedError())
        )

    async def call(
        self,
        data: bytes,
        timeout: float | None = None,
        *,
        query: str | None = None,
        content_type: str = "application/json",
    ) -> bytes:
        """Posts bytes and returns the response body. ``query`` replaces the default ``timeout=...``.

        Raises: CallFailed.
        """
        seconds = self._timeout_seconds if timeout is None else timeout
        if query is None:
            query = "timeout=" + quote(_format_go_duration(seconds))
        target = self._path + (f"?{query}" if query else "")
        url = f"{self._scheme}://{self._netloc}{target}"
        try:
            async with asyncio.timeout(seconds):
                return await self._post_with_retries(target, url, data, content_type)
        except TimeoutError as error:
            raise error_messages.from_transport_error("Post", url, error) from error

    async def _post_with_retries(self, target: str, url: str, data: bytes, content_type: str) -> bytes:
        for attempt in range(_MAX_RETRIES + 1):
            started_at, code = time.monotonic(), "<error>"
            try:
                response = await self._post_once(target, url, data, content_type)
                code = str(response.status)
            finally:
                rest_client.observe_request(self._netloc, "POST", code, time.monotonic() - started_at)
            if 200 <= response.status < 300:
                return response.body
            status_error = error_messages.from_error_response(
                response.status, response.body, response.headers.get("retry-after", "")
            )
            retryable = status_error.retry_after is not None and (
                response.status == 429 or response.status >= 500
            )
            if not retryable or attempt == _MAX_RETRIES:
                raise status_error
            await asyncio.sleep(status_error.retry_after or 0)
        raise AssertionError("the loop ends by itself")

    async def _post_once(self, target: str, url: str, data: bytes, content_type: str) -> connection.Response:
        try:
            host, port = self._resolve_address()
            request_head = connection.encode_request_head(
                "POST",
                target,
                self._netloc,
                len(data),
                (
                    ("User-Agent", _USER_AGENT),
                    ("Accept", "application/json, */*"),
                    ("Content-Type", content_type),
                    *self._client_credentials.headers(),
                ),
            )
            return await self._pool.exchange(host, port, request_head, data, RESPONSE_LIMIT)
        except StatusError as error:
            raise CallFailed(f'Post "{url}": {error.message}', code=503) from error
        except connection.ResponseTooLarge as error:
            raise CallFailed(str(error), code=500) from error
        except TimeoutError:
            raise
        except (OSError, ValueError) as error:
            raise error_messages.from_transport_error("Post", url, error) from error

    def _resolve_address(self) -> tuple[str, int]:
        """Returns the host and port to connect to.

        Raises: StatusError, ValueError.
        """
        if self._service is None:
            return self._host, self._port
        if self._service_resolver is None:
            raise ValueError("there is no way to find services")
        return self._service_resolver.resolve(self._service.namespace, self._service.name, self._service.port)

    def close(self) -> None:
        self._pool.close()


def decode_object(data: bytes) -> Object:
    """Decodes a response that must be a JSON object.

    Raises: CallFailed.
    """
    try:
        try:
            decoded_body: Any = msgspec.json.decode(data)
        except msgspec.DecodeError, UnicodeDecodeError:
            decoded_body = msgspec.json.decode(jsontext.repair_unicode(data))
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise CallFailed(f"couldn't get version/kind; json parse error: {error}", code=500) from error
    if not isinstance(decoded_body, dict):
        json_type = {list: "array", str: "string", bool: "bool"}.get(type(decoded_body), "number")
        raise CallFailed(
            "couldn't get version/kind; json parse error: json: "
            f"cannot unmarshal {json_type} into Go value of "
            "type struct",
            code=500,
        )
    return decoded_body


def _format_go_duration(seconds: float) -> str:
    """Whole seconds, rounded up, as Go prints them: ``10s``, ``1m30s``."""
    total = max(1, math.ceil(seconds - 1e-9))
    minutes, remainder = divmod(total, 60)
    return f"{minutes}m{remainder}s" if minutes else f"{remainder}s"


class ClientManager:
    """Caches clients by configuration, so that changing one webhook keeps the others' connections."""

    def __init__(self, resolver: ServiceResolver, authenticator: credentials.Authenticator) -> None:
        self._service_resolver = resolver
        self._authenticator = authenticator
        self._clients: OrderedDict[ClientConfig, WebhookClient] = OrderedDict()

    def get_client(self, config: ClientConfig) -> WebhookClient:
        """Returns the cached client for a configuration, or creates it.

        Raises: ValueError.
        """
        cached_client = self._clients.get(config)
        if cached_client is None:
            cached_client = self._create_client(config)
            self._clients[config] = cached_client
            if len(self._clients) > _CACHE_SIZE:
                self._clients.popitem(last=False)[1].close()
        else:
            self._clients.move_to_end(config)
        return cached_client

    def _create_client(self, config: ClientConfig) -> WebhookClient:
        if config.service is not None:
            host, port = config.service.server_name, config.service.port
        else:
            parts = urlsplit(config.url)
            host, port = parts.hostname or "", parts.port or 443
        client_credentials = self._authenticator.credentials(host, port)
        return WebhookClient(config, resolver=self._service_resolver, who=client_credentials)
