"""A Kubernetes API client that works with plain JSON objects.

API errors raise ``StatusError``, and connection errors ``Unavailable``. Like client-go, it retries 429
responses after ``Retry-After``. It does not request compression, because server CPU is scarcer than bandwidth
in a cluster. A name that cannot be part of a URL raises ``url_paths.InvalidPath``, a ``StatusError``.

Source: k8s.io/client-go/rest.
"""

import asyncio
import contextlib
import random
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextvars import ContextVar
from typing import Any, Literal, Protocol, cast
from urllib.parse import quote, urlencode, urlsplit

import msgspec

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, ObjectKey, key_of, name_of, namespace_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client import limits, responses, streams
from control_plane.client.config import ClientConfig
from control_plane.client.responses import ObjectList as ObjectList
from control_plane.client.responses import Unavailable as Unavailable
from control_plane.client.responses import WatchEvent as WatchEvent
from control_plane.client.responses import error_from_response as error_from_response
from control_plane.lib.http.client import Connection, Dial, Pool
from control_plane.lib.tls import resumption as tls_resumption

type PatchType = Literal[
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/json-patch+json",
    "application/apply-patch+yaml",
]
MERGE: PatchType = "application/merge-patch+json"
STRATEGIC: PatchType = "application/strategic-merge-patch+json"
APPLY: PatchType = "application/apply-patch+yaml"
JSON: PatchType = "application/json-patch+json"

_RETRIES_429 = 10
#: A request that is told to wait longer fails instead. The response may be a kubelet's, through a proxy.
_RETRY_AFTER_SECONDS = frozenset(map(str, range(61)))
_REQUEST_TIMEOUT = 34.0
#: The timeout restarts after this many bytes of a response, so that a large list on a slow link completes.
_MIN_PROGRESS_BYTES = 1 << 20
_METADATA_LIST = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"
#: The idle timeout of a watch in seconds, twice the bookmark interval. A reloaded load balancer may keep
#: connections to a dead server open, and TCP keepalive reaches only the load balancer.
WATCH_SILENCE = 150.0
#: The characters that need no escaping in a path (RFC 3986), including existing escapes.
_URL_SAFE_CHARS = "/:@!$&'()*+,;=~%"

type Parameters = Mapping[str, str]
type Observer = Callable[[str, str, str, float | None], None]
"""Takes the host, method, status or ``<error>``, and seconds (None for failures and watches)."""

observers: list[Observer] = []
"""Called after each request. Components register their metrics here, and the CLI does not."""

write_observer: ContextVar[Callable[[responses.Write], None] | None] = ContextVar("writes", default=None)
"""Called after each successful write of the current task. See ``own_writes``."""


class TokenSource(Protocol):
    """Provides expiring bearer tokens. ``get`` returns a cached one while it is valid."""

    async def get(self) -> str: ...

    def invalidate_token(self, token: str) -> None:
        """Discards a token that the server rejected, so that ``get`` fetches a new one."""


class Client:
    """A connection pool for one API server address. Use ``async with`` or call ``close``.

    ``dial`` connects to an in-process server, which identifies the caller by that connection.
    """

    def __init__(
        self, config: ClientConfig, user_agent: str = "kubeforge", *, dial: Dial | None = None
    ) -> None:
        self._config, self._address = config, urlsplit(config.server)
        self._dial = dial
        self._user_agent = user_agent
        self._pool: Pool | None = None
        self._h2_streams: streams.Streams | None = None
        self._anonymous_client: Client | None = None
        self._encode_json = msgspec.json.Encoder().encode
        #: Returns why no write to a path may be sent now, or an empty string. Leader election sets it.
        self.write_block_reason: Callable[[str], str] = lambda _: ""

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def config(self) -> ClientConfig:
        return self._config

    def _get_pool(self) -> Pool:
        if self._pool is None:
            address = self._address
            tls = self._config.ssl_context() if self._dial is None else None
            if tls is not None:
                tls_resumption.enable_session_resumption(tls)
            port = address.port or (80 if tls is None else 443)
            self._pool = Pool(address.hostname or "", port, tls, self._config.server_name, self._dial)
        return self._pool

    def _get_streams(self) -> streams.Streams | None:
        if self._h2_streams is None and self._dial is None and (tls := self._config.ssl_context()):
            self._h2_streams = streams.Streams(self._get_pool(), tls)
        return self._h2_streams

    async def reload(self, config: ClientConfig) -> None:
        """Uses new credentials for new requests; requests under way on the old connections are cut."""
        self._config, self._address = config, urlsplit(config.server)
        self._close_connections()

    async def close(self) -> None:
        anonymous_client, self._anonymous_client = self._anonymous_client, None
        if anonymous_client is not None:
            await anonymous_client.close()
        self._close_connections()

    def _close_connections(self) -> None:
        pool, self._pool = self._pool, None
        h2_streams, self._h2_streams = self._h2_streams, None
        if h2_streams is not None:
            h2_streams.close()
        if pool is not None:
            pool.close()

    @contextlib.asynccontextmanager
    async def stream(
        self, path: str, params: Parameters | None = None
    ) -> AsyncIterator[Connection | streams.StreamResponse]:
        """Starts a streaming GET, over HTTP/2 if possible. The request timeout covers only the headers.

        Raises: OSError.
        """
        async with contextlib.AsyncExitStack() as stack:
            async with asyncio.timeout(_REQUEST_TIMEOUT):
                target, headers = (
                    self._request_target(path, params),
                    self._build_headers(None, await self._bearer_token()),
                )
                response = await stack.enter_async_context(self._open_watch_request(target, headers))
            yield response

    @contextlib.asynccontextmanager
    async def _open_watch_request(
        self, target: str, headers: Sequence[tuple[str, str]]
    ) -> AsyncIterator[Connection | streams.StreamResponse]:
        h2_streams = self._get_streams()
        response = await h2_streams.get(target, headers) if h2_streams is not None else None
        if response is None:
            async with self._get_pool().exchange("GET", target, headers) as connection:
                yield connection
            return
        try:
            yield response
        finally:
            response.cancel()

    def with_token_source(self, tokens: TokenSource, user_agent: str) -> Client:
        """Returns a client with another identity. All such clients share a pool that this one closes."""
        if self._anonymous_client is None:
            tokenless_config = msgspec.structs.replace(
                self._config,
                certificate=b"",
                key=b"",
                certificate_file="",
                key_file="",
                token="",
                token_file="",
            )
            if self._dial is not None:
                raise ValueError(
                    "a client within the server's process has the identity that it was made with"
                )
            self._anonymous_client = Client(tokenless_config, self._user_agent)
        client = _TokenClient(self._anonymous_client, tokens, user_agent)
        client.write_block_reason = lambda path: self.write_block_reason(path)
        return client

    async def _bearer_token(self) -> str:
        return self._config.bearer_token()

    def _discard_rejected_token(self, token: str) -> bool:
        """Reports a rejected token and returns whether a new one is available."""
        return False

    def _notify_observers(self, method: str, code: str, seconds: float | None = None) -> None:
        for observer in observers:
            observer(self._address.netloc, method, code, seconds)

    def _build_headers(
        self, content_type: str | None, token: str, accept_header: str = ""
    ) -> list[tuple[str, str]]:
        headers = [("User-Agent", self._user_agent), ("Accept", accept_header or "application/json")]
        if content_type:
            headers.append(("Content-Type", content_type))
        if token:
            headers.append(("Authorization", f"Bearer {token}"))
        return headers

    def _request_target(self, path: str, params: Parameters | None) -> str:
        target = quote(self._address.path.rstrip("/") + path, safe=_URL_SAFE_CHARS)
        return f"{target}?{urlencode(params)}" if params else target

    async def raw(
        self,
        method: str,
        path: str,
        *,
        params: Parameters | None = None,
        body: bytes | None = None,
        content_type: str | None = None,
        timeout: float | None = None,
        beside_watches: bool = False,
        accept: str = "",
        max_bytes: int = limits.DOCUMENT_RESPONSE_BYTES,
    ) -> bytes:
        """Sends a request and returns the body. With ``beside_watches``, a GET uses the watch connection.

        Build ``path`` with ``url_paths`` or a resource's ``path``. A query belongs in ``params``.

        Raises: StatusError for an error response, or Unavailable for a connection failure or a body of more
        than ``max_bytes``.
        """
        target = self._request_target(path, params)
        for attempt in range(_RETRIES_429 + 1):
            try:
                token = await self._bearer_token()
                if method != "GET" and (reason := self.write_block_reason(path)):
                    raise Unavailable(f"{method} {path}: {reason}")
                headers = self._build_headers(content_type, token, accept)
                start_time = time.perf_counter()
                exchange = (
                    self._open_watch_request(target, headers)
                    if beside_watches
                    else self._get_pool().exchange(method, target, headers, body)
                )
                async with asyncio.timeout(timeout or _REQUEST_TIMEOUT) as deadline, exchange as response:
                    status = response.status
                    retry_after = response.retry_after if status == 429 else ""
                    limit = max_bytes if status < 300 else min(max_bytes, limits.OBJECT_RESPONSE_BYTES)
                    data = await _read_body(response, limit, None if timeout else deadline)
            except OSError as error:
                self._notify_observers(method, "<error>")
                raise Unavailable(f"{method} {path}: {type(error).__name__}: {error}") from error
            self._notify_observers(method, str(status), time.perf_counter() - start_time)
            if status < 300:
                return data
            if status == 429 and retry_after in _RETRY_AFTER_SECONDS and attempt < _RETRIES_429:
                await asyncio.sleep(int(retry_after))
                continue
            if status == 401 and attempt == 0 and self._discard_rejected_token(token):
                continue
            raise error_from_response(status, data)
        raise Unavailable(f"{method} {path}: too many requests")

    async def _request_json[ObjectT: Mapping[str, Any] = Object](
        self,
        method: str,
        path: str,
        params: Parameters | None = None,
        body: object | None = None,
        content_type: str = "application/json",
    ) -> ObjectT:
        data = await self.raw(
            method,
            path,
            params=params,
            body=None if body is None else self._encode_json(body),
            content_type=None if body is None else content_type,
            max_bytes=limits.OBJECT_RESPONSE_BYTES,
        )
        return cast(ObjectT, responses.decode_body(responses.OBJECT, data, f"{method} {path}"))

    async def get[ObjectT: Mapping[str, Any] = Object](
        self, resource: GroupVersionResource, name: str, namespace: str = "", *, subresource: str = ""
    ) -> ObjectT:
        return await self._request_json("GET", resource.object_path(namespace, name, subresource))

    async def list(
        self,
        resource: GroupVersionResource,
        namespace: str = "",
        *,
        label_selector: str = "",
        field_selector: str = "",
        resource_version: str | None = None,
        limit: int = 0,
        continue_token: str = "",
        beside_watches: bool = False,
        metadata_only: bool = False,
        decode_item: responses.ItemDecoder | None = None,
    ) -> ObjectList:
        params: dict[str, str] = {}
        if label_selector:
            params["labelSelector"] = label_selector
        if field_selector:
            params["fieldSelector"] = field_selector
        if resource_version is not None:
            params["resourceVersion"] = resource_version
        if limit:
            params["limit"] = str(limit)
        if continue_token:
            params["continue"] = continue_token
        path = resource.path(namespace)
        accept_header = _METADATA_LIST if metadata_only else ""
        data = await self.raw(
            "GET",
            path,
            params=params,
            beside_watches=beside_watches,
            accept=accept_header,
            max_bytes=limits.LIST_RESPONSE_BYTES,
        )
        decoded_body = responses.decode_list(data, f"GET {path}", decode_item)
        items, meta = decoded_body.items or [], decoded_body.metadata or {}
        for item in items:
            item.setdefault("apiVersion", resource.api_version)
            item.setdefault("kind", resource.kind)
        return ObjectList(items, str(meta.get("resourceVersion") or ""), str(meta.get("continue") or ""))

    async def create[ObjectT: Mapping[str, Any] = Object](
        self,
        resource: GroupVersionResource,
        obj: Mapping[str, Any],
        namespace: str = "",
        *,
        name: str = "",
        subresource: str = "",
        params: Parameters | None = None,
    ) -> ObjectT:
        """Creates an object, or posts to a subresource such as ``pods/<name>/binding``."""
        path = resource.path(namespace or namespace_of(obj), name, subresource)
        if not subresource:  # Custom resources require apiVersion and kind.
            obj = {"apiVersion": resource.api_version, "kind": resource.kind, **obj}
        response: ObjectT = await self._request_json("POST", path, params, obj)
        if not subresource:
            _report_write(resource, response, params)
        return response

    async def update[ObjectT: Mapping[str, Any] = Object](
        self,
        resource: GroupVersionResource,
        obj: Mapping[str, Any],
        *,
        subresource: str = "",
        namespace: str = "",
        params: Parameters | None = None,
    ) -> ObjectT:
        path = resource.object_path(namespace or namespace_of(obj), name_of(obj), subresource)
        response: ObjectT = await self._request_json("PUT", path, params, obj)
        _report_write(resource, response, params)
        return response

    async def update_status[ObjectT: Mapping[str, Any] = Object](
        self, resource: GroupVersionResource, obj: Mapping[str, Any]
    ) -> ObjectT:
        return await self.update(resource, obj, subresource="status")

    async def patch[ObjectT: Mapping[str, Any] = Object](
        self,
        resource: GroupVersionResource,
        name: str,
        patch: object,
        namespace: str = "",
        *,
        patch_type: PatchType = MERGE,
        subresource: str = "",
        field_manager: str = "",
        force: bool = False,
    ) -> ObjectT:
        """Raises: StatusError, with code 409 if the patch has the UID of an object that has been replaced."""
        params: dict[str, str] = {}
        if field_manager:
            params["fieldManager"] = field_manager
        if force:
            params["force"] = "true"
        path = resource.object_path(namespace, name, subresource)
        try:
            response: ObjectT = await self._request_json("PATCH", path, params, patch, patch_type)
        except StatusError as error:
            # Updates and deletions report another UID as a conflict, but patches as an invalid change.
            causes = error.details.get("causes") or ()
            if error.code == 422 and any(cause.get("field") == "metadata.uid" for cause in causes):
                raise StatusError(409, "Conflict", error.message) from error
            raise
        _report_write(resource, response)
        return response

    async def delete(
        self,
        resource: GroupVersionResource,
        name: str,
        namespace: str = "",
        *,
        propagation_policy: str = "",
        grace_period_seconds: int | None = None,
        uid: str = "",
        resource_version: str = "",
    ) -> Object:
        options: Object = {"apiVersion": "v1", "kind": "DeleteOptions"}
        if propagation_policy:
            options["propagationPolicy"] = propagation_policy
        if grace_period_seconds is not None:
            options["gracePeriodSeconds"] = grace_period_seconds
        preconditions = {
            key: value for key, value in (("uid", uid), ("resourceVersion", resource_version)) if value
        }
        if preconditions:
            options["preconditions"] = preconditions
        path = resource.object_path(namespace, name)
        response: Object = await self._request_json("DELETE", path, None, options)
        if observe := write_observer.get():
            key = ObjectKey(namespace if resource.namespaced else "", name)
            observe(responses.write_from_response(resource, key, response, is_deletion=True))
        return response

    async def delete_collection(
        self,
        resource: GroupVersionResource,
        namespace: str = "",
        *,
        label_selector: str = "",
        field_selector: str = "",
        propagation_policy: str = "",
    ) -> None:
        """Deletes all matching objects, without decoding the response that lists them."""
        params = {
            key: value
            for key, value in (("labelSelector", label_selector), ("fieldSelector", field_selector))
            if value
        }
        options: Object = {"apiVersion": "v1", "kind": "DeleteOptions"}
        if propagation_policy:
            options["propagationPolicy"] = propagation_policy
        path, body = resource.path(namespace), self._encode_json(options)
        await self.raw(
            "DELETE",
            path,
            params=params,
            body=body,
            content_type="application/json",
            accept=_METADATA_LIST,
            max_bytes=limits.LIST_RESPONSE_BYTES,
        )

    async def watch(
        self,
        resource: GroupVersionResource,
        namespace: str = "",
        *,
        resource_version: str,
        label_selector: str = "",
        field_selector: str = "",
        timeout_seconds: int = 0,
        skip_routine: bool = False,
    ) -> AsyncIterator[WatchEvent]:
        """Yields the changes after ``resource_version`` until the server's timeout.

        With ``skip_routine``, our server omits Node updates that change only heartbeats, images or volumes.

        Raises: StatusError for an error response or ERROR event (410 if the version is too old), or
        Unavailable.
        """
        params = {
            "watch": "1",
            "allowWatchBookmarks": "true",
            "resourceVersion": resource_version,
            "timeoutSeconds": str(timeout_seconds or random.randint(300, 600)),
        }
        if label_selector:
            params["labelSelector"] = label_selector
        if field_selector:
            params["fieldSelector"] = field_selector
        if skip_routine:
            params["skipRoutineUpdates"] = "true"
        path, limit = resource.path(namespace), limits.OBJECT_RESPONSE_BYTES
        try:
            async with self.stream(path, params) as response:
                self._notify_observers("GET", str(response.status))
                if response.status >= 300:
                    async with asyncio.timeout(_REQUEST_TIMEOUT):
                        raise error_from_response(response.status, await _read_body(response, limit))
                buffer = bytearray()
                async for chunk in _with_idle_timeout(response.chunks(), WATCH_SILENCE):
                    *lines, partial_line = chunk.split(b"\n")
                    if lines and buffer:
                        lines[0] = b"".join((buffer, lines[0]))
                        buffer.clear()
                    buffer += partial_line
                    for line in lines:
                        if not line:
                            continue
                        event = responses.EVENT.decode(line)
                        if event.type == "ERROR":
                            raise StatusError.from_status(500, event.object)
                        yield event
                    if len(buffer) > limit:
                        raise ConnectionError(f"an event is larger than {limit} bytes")
        except (OSError, msgspec.DecodeError) as error:
            raise Unavailable(f"watch {path}: {type(error).__name__}: {error}") from error


def _report_write(
    resource: GroupVersionResource, response: Mapping[str, Any], params: Parameters | None = None
) -> None:
    if (observe := write_observer.get()) and "dryRun" not in (params or ()):
        observe(responses.write_from_response(resource, key_of(response), dict(response)))


async def _read_body(
    response: Connection | streams.StreamResponse, max_bytes: int, deadline: asyncio.Timeout | None = None
) -> bytes:
    """The whole body. The deadline moves for as long as it arrives at a useful rate."""
    if isinstance(response, Connection) and (body := response.take_complete_body(max_bytes)) is not None:
        return body
    parts, size, next_progress = [], 0, _MIN_PROGRESS_BYTES
    async for chunk in response.chunks():
        parts.append(chunk)
        size += len(chunk)
        if size > max_bytes:
            raise ConnectionError(f"the response is larger than {max_bytes} bytes")
        if size >= next_progress and deadline is not None and not deadline.expired():
            next_progress = size + _MIN_PROGRESS_BYTES
            deadline.reschedule(asyncio.get_running_loop().time() + _REQUEST_TIMEOUT)
    return b"".join(parts)


async def _with_idle_timeout(chunks: AsyncIterator[bytes], idle_seconds: float) -> AsyncIterator[bytes]:
    """The chunks; TimeoutError when the next one takes longer than ``idle_seconds`` seconds."""
    while True:
        async with asyncio.timeout(idle_seconds):
            chunk = await anext(chunks, None)
        if chunk is None:
            return
        yield chunk


class _TokenClient(Client):
    """Another identity over a shared connection pool."""

    def __init__(self, shared: Client, tokens: TokenSource, user_agent: str) -> None:
        super().__init__(shared.config, user_agent)
        self._shared_client = shared
        self._token_source = tokens

    def _get_pool(self) -> Pool:
        return self._shared_client._get_pool()

    def _get_streams(self) -> streams.Streams | None:
        return self._shared_client._get_streams()

    async def _bearer_token(self) -> str:
        return await self._token_source.get()

    def _discard_rejected_token(self, token: str) -> bool:
        self._token_source.invalidate_token(token)
        return True
