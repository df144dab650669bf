"""A gRPC channel, which connects to one server on demand.

If the server is unreachable, a call fails with UNAVAILABLE and is not retried. Cancelling a call's future
cancels it on the server.
"""

import asyncio
import functools
import math
import socket
import ssl
from collections import deque
from collections.abc import Callable
from urllib.parse import urlsplit

from control_plane.lib import sockets, tasks
from control_plane.lib.grpc import hpack
from control_plane.lib.grpc.connection import WINDOW, Call, Connection
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.lib.tls import openssl as tls_openssl
from control_plane.lib.tls import trust as tls_trust

CONNECT_TIMEOUT = 5.0
#: TCP closes the connection if sent data stays unacknowledged for this long.
_DEAD_PEER_MS = 15_000

type Metadata = tuple[tuple[str, str], ...]


def client_context(ca: bytes | None, certificate_file: str = "", key_file: str = "") -> ssl.SSLContext:
    """Returns a TLS context for gRPC. ``ca`` is PEM, or None for the system CAs.

    Raises: OSError.
    """
    context = tls_trust.client_context(cadata=ca.decode() if ca else None)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    tls_openssl.speed_up_handshakes(context)
    context.set_alpn_protocols(["h2"])
    if certificate_file:
        context.load_cert_chain(certificate_file, key_file or None)
    return context


class _UnaryCall(Call):
    __slots__ = ("deadline", "future", "response", "timeout")

    def __init__(self, future: asyncio.Future[bytes], timeout: float, deadline: float) -> None:
        super().__init__()
        self.future, self.timeout, self.deadline = future, timeout, deadline
        self.response: bytes | None = None

    def on_message(self, data: bytes) -> None:
        self.response = data

    def on_end(self, error: RpcError | None) -> None:
        if self.future.done():
            return
        if error is None and self.response is None:
            error = RpcError(Code.INTERNAL, "the response has no message")
        if error is not None:
            self.future.set_exception(error)
        else:
            self.future.set_result(self.response or b"")


class Stream(Call):
    """A bidirectional streaming call."""

    __slots__ = ("_buffered_bytes", "_channel", "_error", "_finished", "_messages", "_read_waiter")

    def __init__(self, channel: Channel) -> None:
        super().__init__()
        self._channel = channel
        self._messages: deque[bytes] = deque()
        self._buffered_bytes = 0
        self._finished = False
        self._error: RpcError | None = None
        self._read_waiter: asyncio.Future[None] | None = None

    @property
    def is_buffer_full(self) -> bool:
        return self._buffered_bytes > WINDOW

    def on_message(self, data: bytes) -> None:
        self._messages.append(data)
        self._buffered_bytes += len(data)
        self._wake_reader()

    def on_end(self, error: RpcError | None) -> None:
        self._finished, self._error = True, error
        self._wake_reader()

    def _wake_reader(self) -> None:
        waiter, self._read_waiter = self._read_waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def send(self, message: bytes) -> None:
        if self.connection is not None:
            self.connection.send(self, message)

    async def read(self) -> bytes | None:
        """The next message; None at the end. Raises RpcError (CANCELLED after ``cancel``)."""
        while not self._messages:
            if self._error is not None:
                raise self._error
            if self._finished:
                return None
            self._read_waiter = asyncio.get_running_loop().create_future()
            await self._read_waiter
        data = self._messages.popleft()
        self._buffered_bytes -= len(data)
        if self.connection is not None:
            self.connection.on_messages_consumed(self)
        return data

    def cancel(self) -> None:
        """Ends the call; a reader that waits gets CANCELLED."""
        if not self._finished:
            self._channel.cancel_call(self)
            self.on_end(RpcError(Code.CANCELLED, "the call was cancelled"))


class _LimitedConnection(Connection):
    """Fails its calls once the server has sent more than ``limit`` bytes, in frames of whatever kind."""

    def __init__(self, on_closed: Callable[[Connection], None], limit: int) -> None:
        super().__init__(on_closed)
        self._max_received_bytes, self._received_bytes = limit, 0

    def data_received(self, data: bytes) -> None:
        self._received_bytes += len(data)
        if self._received_bytes > self._max_received_bytes:
            self._fail_all_streams(f"the response is larger than {self._max_received_bytes} bytes")
        else:
            super().data_received(data)


class Channel:
    """Sends calls to one gRPC server.

    ``target`` is ``http://host:port``, ``https://host:port`` (with ``tls``), ``unix:///path``, or
    ``unix:///@name`` for an abstract socket. ``receive_limit`` caps the bytes per connection from an
    untrusted server; 0 means no limit.

    Raises: ValueError for an invalid target.
    """

    def __init__(
        self,
        target: str,
        tls: ssl.SSLContext | None = None,
        *,
        user_agent: str = "kubeforge",
        receive_limit: int = 0,
    ) -> None:
        parts = urlsplit(target)
        path = parts.path if parts.scheme == "unix" else ""
        self._socket_path = f"\0{path[2:]}" if path.startswith("/@") else path
        try:
            self._host, self._port = parts.hostname or "", parts.port or 0
        except ValueError:
            self._host = ""
        if not (self._socket_path or (self._host and self._port and parts.scheme in ("http", "https"))):
            raise ValueError(f"{target!r} is not of the form https://host:port or http://host:port")
        self._user_agent = user_agent
        self._max_receive_bytes = receive_limit
        self._tls_context = tls if parts.scheme == "https" else None
        self._scheme = "https" if parts.scheme == "https" else "http"
        self._http_authority = "localhost" if self._socket_path else parts.netloc
        self._header_block_cache: dict[tuple[str, Metadata], bytes] = {}
        self._connection: Connection | None = None
        #: This includes draining connections.
        self._open_connections: set[Connection] = set()
        self._connect_task: asyncio.Task[None] | None = None
        self._queued_calls: list[tuple[bytes, bytes, bool, Call]] = []
        self._pending_calls: dict[asyncio.Future[bytes], _UnaryCall] = {}
        self._deadline_timer: asyncio.TimerHandle | None = None
        self._next_deadline = math.inf
        self._closed = False
        self._connection_count = 0

    @property
    def has_first_connection(self) -> bool:
        """Whether the next call reaches the same server process as all earlier ones."""
        connection = self._connection
        return self._connection_count == 1 and connection is not None and connection.accepts_new_calls

    def unary(
        self, method: str, message: bytes, timeout: float, metadata: Metadata = (), *, max_size: int = 0
    ) -> asyncio.Future[bytes]:
        """Calls ``method`` (``/package.Service/Method``) with ``metadata`` for this call only.

        The future raises RpcError, or MessageTooLarge for a response over ``max_size`` bytes (0: no limit).
        """
        loop = self._loop
        future: asyncio.Future[bytes] = loop.create_future()
        deadline = loop.time() + timeout
        call = self._pending_calls[future] = _UnaryCall(future, timeout, deadline)
        if max_size:
            call.max_message_bytes = max_size
        future.add_done_callback(self._on_unary_done)
        if deadline < self._next_deadline:
            self._set_deadline_timer(deadline)
        self._start_call(method, message, (), True, call, hpack.encode(metadata) if metadata else b"")
        return future

    @functools.cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def _on_unary_done(self, future: asyncio.Future[bytes]) -> None:
        call = self._pending_calls.pop(future)
        if future.cancelled():
            self.cancel_call(call)

    def _set_deadline_timer(self, deadline: float) -> None:
        """Sets the shared deadline timer. Few calls time out, and a timer each would double their cost."""
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        self._next_deadline = deadline
        self._deadline_timer = (
            self._loop.call_at(deadline, self._expire_calls) if deadline < math.inf else None
        )

    def _expire_calls(self) -> None:
        now, earliest_deadline = max(self._loop.time(), self._next_deadline), math.inf
        for call in self._pending_calls.values():
            if call.deadline > now:
                earliest_deadline = min(earliest_deadline, call.deadline)
            elif not call.future.done():
                self.cancel_call(call)
                call.on_end(RpcError(Code.DEADLINE_EXCEEDED, f"no response within {call.timeout:g} s"))
        self._set_deadline_timer(earliest_deadline)

    def start_stream(
        self, method: str, message: bytes, metadata: Metadata = (), *, end: bool = False
    ) -> Stream:
        """Starts a streaming call with its first message. ``end`` closes the sending side."""
        stream = Stream(self)
        self._start_call(method, message, metadata, end, stream)
        return stream

    def _start_call(
        self,
        method: str,
        message: bytes,
        metadata: Metadata,
        end_stream: bool,
        call: Call,
        extra_headers: bytes = b"",
    ) -> None:
        """Starts a call. Its encoded headers are cached, except for the per-call ``extra_headers``."""
        block = self._header_block_cache.get((method, metadata))
        if block is None:
            block = self._header_block_cache[method, metadata] = self._encode_headers(method, metadata)
        block += extra_headers
        connection = self._connection
        if connection is not None and connection.accepts_new_calls:
            connection.start_call(block, message, end_stream, call)
            return
        if self._closed:
            call.on_end(RpcError(Code.CANCELLED, "the channel is closed"))
            return
        self._queued_calls.append((block, message, end_stream, call))
        if self._connect_task is None:
            self._connect_task = tasks.start_job("rpc-connect", self._connect())

    def _encode_headers(self, method: str, metadata: Metadata) -> bytes:
        return hpack.encode(
            (
                (":method", "POST"),
                (":scheme", self._scheme),
                (":path", method),
                (":authority", self._http_authority),
                ("te", "trailers"),
                ("content-type", "application/grpc"),
                ("user-agent", self._user_agent),
                *metadata,
            )
        )

    async def _connect(self) -> None:
        error = RpcError(Code.CANCELLED, "the channel is closed")
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                self._connection = await self._open_connection()
                self._open_connections.add(self._connection)
                self._connection_count += 1
        except (OSError, ssl.SSLError) as problem:
            reason = str(problem) or type(problem).__name__
            error = RpcError(Code.UNAVAILABLE, f"cannot connect to {self._http_authority}: {reason}")
        finally:
            self._connect_task = None
            queued_calls, self._queued_calls = self._queued_calls, []
            for entry in queued_calls:
                if self._connection is not None and self._connection.accepts_new_calls:
                    self._connection.start_call(*entry)
                else:
                    entry[3].on_end(error)

    async def _open_connection(self) -> Connection:
        loop = asyncio.get_running_loop()
        factory: Callable[[], Connection] = lambda: Connection(self._on_connection_closed)  # noqa: E731 - typed
        if self._max_receive_bytes:
            factory = functools.partial(
                _LimitedConnection, self._on_connection_closed, self._max_receive_bytes
            )
        if self._socket_path:
            _, connection = await loop.create_unix_connection(factory, self._socket_path)
            return connection
        problem = OSError(f"no address for {self._host}")
        addresses = await sockets.resolve(self._host, self._port)
        for family, address in addresses:
            raw = socket.socket(family, socket.SOCK_STREAM)
            try:
                raw.setblocking(False)
                raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if hasattr(socket, "TCP_USER_TIMEOUT"):
                    raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _DEAD_PEER_MS)
                await loop.sock_connect(raw, address)
                name = self._host if self._tls_context is not None else None
                connection = await sockets.connect(
                    factory, sock=raw, ssl=self._tls_context, server_hostname=name
                )
            except OSError as error:
                raw.close()
                problem = error
                continue
            except BaseException:
                raw.close()
                raise
            return connection
        raise problem

    def _on_connection_closed(self, connection: Connection) -> None:
        self._open_connections.discard(connection)
        if self._connection is connection:
            self._connection = None

    def cancel_call(self, call: Call) -> None:
        """Cancels a call, whether it is queued or in flight."""
        if call.connection is not None:
            call.connection.cancel(call)
        else:
            self._queued_calls = [entry for entry in self._queued_calls if entry[3] is not call]

    async def close(self) -> None:
        self._closed = True
        if not self._pending_calls:
            self._set_deadline_timer(math.inf)
        connect_task = self._connect_task
        if connect_task is not None:
            connect_task.cancel()
            await asyncio.gather(connect_task, return_exceptions=True)
        for connection in list(self._open_connections):
            connection.abort()
