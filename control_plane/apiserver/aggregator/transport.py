"""Connections to aggregated API servers, with this server's front-proxy certificate.

Source: k8s.io/kube-aggregator/pkg/apiserver/handler_proxy.go, k8s.io/client-go/transport (round_trippers.go).
"""

import asyncio
import os
import socket
import ssl
from collections import OrderedDict, deque
from collections.abc import Iterable, Mapping

import msgspec

from control_plane.api import errors
from control_plane.api.errors import StatusError
from control_plane.apiserver.aggregator.services import Remote
from control_plane.apiserver.endpoints.connect import upstream
from control_plane.apiserver.request import MASTERS_GROUP, UserInfo
from control_plane.apiserver.webhook import credentials, error_messages
from control_plane.apiserver.webhook.resolver import ServiceResolver
from control_plane.lib import sockets

CONNECT_TIMEOUT = 30.0
#: Longer than any request deadline. Watches send their headers immediately.
HEAD_TIMEOUT = 600.0
_IDLE_TIMEOUT = 60.0
_MAX_IDLE = 16
_MAX_TLS_CONTEXTS = 256
#: The identity for this server's own requests.
AGGREGATOR_USER = UserInfo("system:kube-aggregator", groups=(MASTERS_GROUP,))
_HEADER_BYTES = frozenset(b"!#$&'*+-.^_`|~0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz")


class Unreachable(Exception):
    """The connection failed. The message is worded like Go's."""


class NoService(Exception):
    """The APIService's Service cannot be resolved to an address."""


class Response(msgspec.Struct, frozen=True):
    """A fully read response, with lower-case header names."""

    status: int
    headers: dict[str, str]
    body: bytes


def identity_headers(user: UserInfo) -> list[tuple[str, str]]:
    """The headers that identify the user to an aggregated API server.

    Raises StatusError 400 for a value that the server would read differently: HTTP strips the whitespace
    around header values, which would turn the group " system:masters" into "system:masters".
    """
    headers = [("X-Remote-User", user.name)]
    if user.uid:
        headers.append(("X-Remote-Uid", user.uid))
    headers += [("X-Remote-Group", group) for group in user.groups]
    for name, value in headers:
        if value != value.strip(" \t"):
            raise errors.bad_request(f'cannot send "{value}" as {name}: it begins or ends with whitespace')
    for key, values in user.extra.items():
        headers += [(f"X-Remote-Extra-{escape_header_key(key)}", value) for value in values]
    # Headers are written as Latin-1, and the server reads UTF-8.
    return [(name, value.encode(errors="replace").decode("latin-1")) for name, value in headers]


def escape_header_key(key: str) -> str:
    """Percent-encodes the characters that are not allowed in a header name."""
    return "".join(chr(byte) if byte in _HEADER_BYTES else f"%{byte:02X}" for byte in key.encode())


class Connection(upstream.Upstream):
    """A reusable backend connection with TCP keep-alive."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        _enable_keepalive(transport)


def _enable_keepalive(transport: asyncio.BaseTransport) -> None:
    """Enables TCP keep-alive, which is the only way to detect a dead peer during an idle watch."""
    sock = transport.get_extra_info("socket")
    if sock is None:
        return
    # The event loop's own socket object does not let its options be set.
    with socket.socket(fileno=os.dup(sock.fileno())) as raw:
        sockets.enable_keepalive(raw, idle=15, interval=15, count=3)


class Transport:
    """A connection pool that authenticates with ``--proxy-client-cert-file`` and its key."""

    def __init__(self, resolver: ServiceResolver, certificate: str, key: str) -> None:
        self._service_resolver = resolver
        self._client_cert_files = (certificate, key)
        self._client_cert_file_stamp: tuple[int, ...] = ()
        self._client_credentials = credentials.NO_CREDENTIALS
        self._tls_contexts: OrderedDict[tuple[bytes, bool], ssl.SSLContext] = OrderedDict()
        self._idle_connections: dict[tuple[str, int, str, bytes, bool], deque[Connection]] = {}
        self._reload_client_certificate()

    def _reload_client_certificate(self) -> None:
        """Reads the certificate when its files have changed. Raises ValueError, OSError."""
        certificate, key = self._client_cert_files
        if not certificate:
            return
        file_stamps = (os.stat(certificate).st_mtime_ns, os.stat(key).st_mtime_ns)
        if file_stamps == self._client_cert_file_stamp:
            return
        with open(certificate, "rb") as file, open(key, "rb") as key_file:
            new_credentials = credentials.Credentials(certificate=file.read(), key=key_file.read())
        credentials.tls_context(b"", new_credentials, insecure=True)
        self._client_credentials, self._client_cert_file_stamp = new_credentials, file_stamps
        self._tls_contexts.clear()
        self._close_idle_connections()

    def _close_idle_connections(self) -> None:
        for connections in self._idle_connections.values():
            for connection in connections:
                connection.close()
        self._idle_connections.clear()

    def _tls_context(self, remote_server: Remote) -> ssl.SSLContext:
        try:
            self._reload_client_certificate()
        except (OSError, ValueError) as error:
            if not self._client_cert_file_stamp:
                raise Unreachable(str(error)) from error
        key = (remote_server.ca_bundle, remote_server.insecure)
        context = self._tls_contexts.get(key)
        if context is None:
            try:
                context = credentials.tls_context(
                    remote_server.ca_bundle, self._client_credentials, insecure=remote_server.insecure
                )
            except ValueError as error:
                raise Unreachable(str(error)) from error
            self._tls_contexts[key] = context
            if len(self._tls_contexts) > _MAX_TLS_CONTEXTS:
                self._tls_contexts.popitem(last=False)
        return context

    def has_route_override(self, remote: Remote) -> bool:
        """Whether the address is overridden, so that the Service need not exist."""
        return self._service_resolver.has_route_override(remote.namespace, remote.service)

    def resolve(self, remote: Remote) -> tuple[str, int]:
        """Returns the server's host and port.

        Raises: NoService.
        """
        try:
            return self._service_resolver.resolve(remote.namespace, remote.service, remote.port)
        except StatusError as error:
            raise NoService(error.message) from error

    async def open_request(
        self,
        remote: Remote,
        method: str,
        target: str,
        headers: Iterable[tuple[str, str]],
        *,
        fresh: bool,
    ) -> Connection:
        """Sends the request headers, and on a reused connection also waits for the response headers.

        ``fresh`` forces a new connection for requests that cannot be retried.

        Raises: NoService, Unreachable.
        """
        host, port = self.resolve(remote)
        context = self._tls_context(remote)
        all_headers = list(headers)
        key = (host, port, remote.server_name, remote.ca_bundle, remote.insecure)
        while not fresh:
            pooled_connection = self._pop_idle_connection(key)
            if pooled_connection is None:
                break
            try:
                upstream.send_request_head(pooled_connection, host, port, method, target, all_headers)
                await pooled_connection.wait_for_headers(HEAD_TIMEOUT)
            except BaseException as error:
                pooled_connection.close()
                if isinstance(error, TimeoutError):
                    raise Unreachable(error_messages.describe_transport_error(error)) from error
                if isinstance(error, OSError):
                    # The idle connection was closed, so try another.
                    continue
                raise
            return pooled_connection
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                connection = await self._connect(host, port, context, remote.server_name)
        except (OSError, TimeoutError) as error:
            raise Unreachable(error_messages.describe_transport_error(error)) from error
        try:
            upstream.send_request_head(connection, host, port, method, target, all_headers)
        except BaseException:
            connection.close()
            raise
        return connection

    @staticmethod
    async def _connect(host: str, port: int, context: ssl.SSLContext, server_name: str) -> Connection:
        try:
            return await sockets.connect(
                Connection, host=host, port=port, ssl=context, server_hostname=server_name
            )
        except OSError as error:
            raise error_messages.from_dial_error(host, port, error) from error

    def _pop_idle_connection(self, key: tuple[str, int, str, bytes, bool]) -> Connection | None:
        now = asyncio.get_running_loop().time()
        connections = self._idle_connections.get(key)
        while connections:
            connection = connections.pop()
            if connection.is_finished and now - connection.idle_since < _IDLE_TIMEOUT:
                connection.begin_response()
                return connection
            connection.close()
        return None

    def _close_expired_connections(self, now: float) -> None:
        """Closes expired idle connections, including those to a Service's former address."""
        for key, connections in list(self._idle_connections.items()):
            while connections and now - connections[0].idle_since >= _IDLE_TIMEOUT:
                connections.popleft().close()
            if not connections:
                del self._idle_connections[key]

    def release(self, remote: Remote, connection: Connection) -> None:
        """Returns a connection to the pool, or closes it if it cannot be reused."""
        try:
            address = self.resolve(remote) if connection.is_finished else None
        except NoService:
            address = None
        if address is None:
            connection.close()
            return
        key = (*address, remote.server_name, remote.ca_bundle, remote.insecure)
        now = connection.idle_since = asyncio.get_running_loop().time()
        self._close_expired_connections(now)
        connections = self._idle_connections.setdefault(key, deque())
        connections.append(connection)
        if len(connections) > _MAX_IDLE:
            connections.popleft().close()

    async def get(
        self, remote: Remote, target: str, headers: Mapping[str, str], *, timeout: float, limit: int
    ) -> Response:
        """Sends a GET request as the aggregator and reads the whole response.

        Raises: NoService, Unreachable, TimeoutError, or OSError if the connection breaks.
        """
        all_headers = [
            ("User-Agent", "kube-aggregator"),
            *headers.items(),
            *identity_headers(AGGREGATOR_USER),
        ]
        async with asyncio.timeout(timeout):
            connection = await self.open_request(remote, "GET", target, all_headers, fresh=False)
            try:
                await connection.wait_for_headers(timeout)
                body = await connection.read_all(limit + 1)
                if len(body) > limit:
                    connection.reusable = False
                    raise ConnectionError(f"the response body is larger than {limit} bytes")
                if connection.is_broken:
                    raise ConnectionError("unexpected EOF")
                response_headers = {name.lower(): value for name, value in connection.headers}
                return Response(connection.status, response_headers, body)
            finally:
                self.release(remote, connection)
