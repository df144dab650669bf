"""Proxies exec, attach and port-forward connections to the runtime's streaming server.

The kubelet parses neither SPDY nor WebSocket. It authorizes the request, gets a URL from the runtime and
forwards the request. It copies bytes only after a 101 response, because until then the runtime would read
them as further, unauthorized requests.

Upgrades are detected ahead of the HTTP server, which handles only complete requests.

Source: kubernetes pkg/kubelet/server/server.go (getExec, getAttach, getPortForward),
k8s.io/kubelet/pkg/cri/streaming.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Awaitable, Callable
from typing import Any, Final, cast
from urllib.parse import parse_qs, unquote, urlsplit

import msgspec

from control_plane.api.errors import StatusError, bad_request
from control_plane.lib import sockets
from control_plane.lib.http.server import CONNECTIONS, HEAD_LIMIT, REQUEST_TIMEOUT
from control_plane.node.kubelet import limits

log = logging.getLogger(__name__)

_CHUNK: Final = 256 << 10
_CONNECT_SECONDS: Final = 10.0
_KEEP_ALIVE_SECONDS: Final = 15
_DROPPED: Final = frozenset({"host", "authorization", "content-length", "transfer-encoding", "expect"})


class Head(msgspec.Struct, frozen=True):
    """A request head. ``headers`` has lowercase names, and ``lines`` holds the original lines."""

    method: str
    target: str
    headers: dict[str, str]
    lines: tuple[str, ...]

    @property
    def path(self) -> str:
        return unquote(self.target.partition("?")[0])

    @property
    def query(self) -> dict[str, list[str]]:
        return parse_qs(self.target.partition("?")[2], keep_blank_values=True)

    @property
    def is_upgrade(self) -> bool:
        return "upgrade" in self.headers.get("connection", "").lower() and "upgrade" in self.headers


def parse_head(data: bytes) -> Head | None:
    """Parses a request head. Returns None if it is incomplete, too large or malformed."""
    end = data.find(b"\r\n\r\n")
    if not 0 <= end <= HEAD_LIMIT:
        return None
    first, *lines = data[:end].decode("latin-1").split("\r\n")
    parts = first.split(" ")
    # The runtime would treat a bare line feed as a line ending.
    if len(parts) != 3 or any("\n" in line or "\r" in line for line in (first, *lines)):
        return None
    headers = {}
    for line in lines:
        name, _, value = line.partition(":")
        headers[name.strip().lower()] = value.strip()
    return Head(parts[0], parts[1], headers, tuple(lines))


Open = Callable[[Head, ssl.SSLObject | None], Awaitable[str]]
"""Authorizes the request and gives the runtime's URL for it; raises StatusError."""


class Switch(asyncio.Protocol):
    """Routes a new connection: an upgrade request to ``tunnel``, and anything else to ``plain``.

    The first request head has a short deadline. ``pending`` holds a port's undecided connections, so that
    their number can be limited.
    """

    def __init__(
        self,
        plain: Callable[[], asyncio.Protocol],
        tunnel: Callable[[Head, bytes, asyncio.Transport], None],
        pending: dict[Switch, asyncio.Transport] | None = None,
    ) -> None:
        self._pending = {} if pending is None else pending
        self._plain = plain
        self._tunnel = tunnel
        self._buffer = b""
        self._transport: asyncio.Transport | None = None
        self._deadline: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = self._pending[self] = cast(asyncio.Transport, transport)
        if len(self._pending) > CONNECTIONS:
            self._pending.pop(next(iter(self._pending))).abort()
        raw = transport.get_extra_info("socket")
        if raw is not None:
            # Detect clients that vanish while following an idle log.
            sockets.keep_alive(raw, idle=_KEEP_ALIVE_SECONDS, interval=_KEEP_ALIVE_SECONDS)
        self._deadline = asyncio.get_running_loop().call_later(REQUEST_TIMEOUT, self._transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        self._pending.pop(self, None)
        if self._deadline is not None:
            self._deadline.cancel()

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head = parse_head(self._buffer)
        if head is None and b"\r\n\r\n" not in self._buffer and len(self._buffer) <= HEAD_LIMIT:
            return
        transport, buffer = self._transport, self._buffer
        assert transport is not None and self._deadline is not None
        self._deadline.cancel()
        self._pending.pop(self, None)
        self._buffer = b""
        if head is not None and head.is_upgrade:
            sockets.keep_tls_tail(transport)  # the tunnel's StreamReader pauses it
            self._tunnel(head, buffer[buffer.index(b"\r\n\r\n") + 4 :], transport)
            return
        handler = self._plain()
        transport.set_protocol(handler)
        handler.connection_made(transport)
        handler.data_received(buffer)


async def run(
    head: Head, rest: bytes, transport: asyncio.Transport, open_stream: Open, idle_seconds: float
) -> None:
    """Runs a tunnel until it closes."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=_CHUNK)
    protocol = asyncio.StreamReaderProtocol(reader)
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    writer = asyncio.StreamWriter(transport, protocol, reader, loop)
    if rest:
        reader.feed_data(rest)
    upstream: asyncio.StreamWriter | None = None
    try:
        url = await open_stream(head, transport.get_extra_info("ssl_object"))
        answers, upstream = await _connect(url)
        upstream.write(request_for(head, url))
        response = await _response_head(answers)
        writer.write(response)
        if response.split(None, 2)[1:2] == [b"101"]:
            await _both_ways(reader, writer, answers, upstream, idle_seconds)
        else:
            await _relay_refusal(answers, upstream, writer)
    except StatusError as error:
        writer.write(refusal(error))
    except (OSError, TimeoutError) as error:
        log.info("streaming %s ended: %s", head.path, error)
    finally:
        for end in (writer, upstream):
            if end is not None:
                with contextlib.suppress(OSError):
                    end.close()


async def _connect(url: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connects to the runtime's streaming server.

    Raises: StatusError.
    """
    target = urlsplit(url)
    tls = _tls() if target.scheme == "https" else None
    try:
        async with asyncio.timeout(_CONNECT_SECONDS):
            return await asyncio.open_connection(
                target.hostname, target.port, ssl=tls, limit=limits.STREAM_RESPONSE_BYTES
            )
    except OSError as error:
        reason = str(error) or "timed out"
        raise StatusError(500, "InternalError", f"error dialing the container runtime: {reason}") from error


async def _response_head(answers: asyncio.StreamReader) -> bytes:
    """Reads the head of the runtime's response.

    Raises: StatusError.
    """
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT):
            return await answers.readuntil(b"\r\n\r\n")
    except (OSError, EOFError, asyncio.LimitOverrunError) as error:
        raise StatusError(500, "InternalError", "the container runtime sent no valid response") from error


async def _relay_refusal(
    answers: asyncio.StreamReader, upstream: asyncio.StreamWriter, writer: asyncio.StreamWriter
) -> None:
    """Passes on the body of a response other than 101. Nothing goes in the other direction."""
    if upstream.can_write_eof():
        upstream.write_eof()  # so that the runtime closes the connection after its response
    left = limits.STREAM_RESPONSE_BYTES
    async with asyncio.timeout(_CONNECT_SECONDS):
        while data := await answers.read(left):
            writer.write(data)
            left -= len(data)


def request_for(head: Head, url: str) -> bytes:
    """The request as the runtime's streaming server gets it."""
    target = urlsplit(url)
    path = target.path or "/"
    lines = [
        f"{head.method} {path}{'?' + target.query if target.query else ''} HTTP/1.1",
        f"Host: {target.netloc}",
    ]
    lines += [line for line in head.lines if line.partition(":")[0].strip().lower() not in _DROPPED]
    return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")


def _tls() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def refusal(error: StatusError) -> bytes:
    # Clients print this text after "unable to upgrade connection: ".
    body = str(error).encode()
    head = (
        f"HTTP/1.1 {error.code} Error\r\nContent-Type: text/plain; charset=utf-8\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    )
    return head.encode() + body


async def _both_ways(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    answers: asyncio.StreamReader,
    upstream: asyncio.StreamWriter,
    idle_seconds: float,
) -> None:
    moved = asyncio.get_running_loop().time

    last = moved()

    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        nonlocal last
        while True:
            data = await source.read(_CHUNK)
            if not data:
                return
            last = moved()
            sink.write(data)
            await sink.drain()

    async def idle() -> None:
        left = idle_seconds
        while left > 0:
            await asyncio.sleep(max(1.0, left))
            left = idle_seconds - (moved() - last)

    tasks = [
        asyncio.ensure_future(copy(reader, upstream)),
        asyncio.ensure_future(copy(answers, writer)),
        asyncio.ensure_future(idle()),
    ]
    try:
        # Neither protocol half-closes, so the first EOF closes the tunnel.
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        with contextlib.suppress(OSError):
            async with asyncio.timeout(idle_seconds):
                await writer.drain()
        for task in done:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def exec_options(query: dict[str, list[str]]) -> dict[str, Any]:
    """Parses the stdin, stdout, stderr and tty parameters, in either spelling.

    Raises: StatusError 400.
    """

    def flag(*names: str) -> bool:
        return any(value in ("1", "true") for name in names for value in query.get(name, ()))

    options = {
        "stdin": flag("input", "stdin"),
        "stdout": flag("output", "stdout"),
        "stderr": flag("error", "stderr"),
        "tty": flag("tty"),
    }
    if options["tty"]:
        options["stderr"] = False
    if not (options["stdin"] or options["stdout"] or options["stderr"]):
        raise bad_request("you must specify at least 1 of stdin, stdout, stderr")
    return options
