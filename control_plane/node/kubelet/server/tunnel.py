"""Proxies exec, attach and port-forward connections to the runtime's streaming server.

The kubelet parses neither SPDY nor WebSocket. It authorizes the request, gets a URL from the runtime and
forwards the request. It copies bytes only after a 101 response, because until then the runtime would read
them as further, unauthorized requests.

Source: kubernetes pkg/kubelet/server/server.go (getExec, getAttach, getPortForward),
k8s.io/kubelet/pkg/cri/streaming.
"""

import asyncio
import contextlib
import logging
import ssl
from typing import Any, Final, Protocol
from urllib.parse import parse_qs, unquote, urlsplit

import msgspec

from control_plane.api.errors import StatusError, bad_request
from control_plane.lib import sockets, tasks
from control_plane.lib.http.core.streams import RawStream
from control_plane.lib.http.server import REQUEST_TIMEOUT, Request
from control_plane.node.kubelet import limits
from control_plane.node.kubelet.server.runtime_connection import RuntimeConnection

log = logging.getLogger(__name__)

_END_OF_HEAD: Final = b"\r\n\r\n"
_CONNECT_SECONDS: Final = 10.0
_DROPPED_HEADERS: Final = frozenset(
    {"host", "authorization", "content-length", "transfer-encoding", "expect"}
)


class Client(Protocol):
    """The client's side of an upgraded connection."""

    async def read(self) -> bytes: ...

    async def write(self, data: bytes) -> None: ...


class Head(msgspec.Struct, frozen=True):
    """A request head. ``headers`` has lowercase names, and ``lines`` has one entry for each header."""

    method: str
    target: str
    headers: dict[str, str]
    lines: tuple[str, ...]

    @classmethod
    def from_request(cls, request: Request) -> Head:
        lines = tuple(f"{name.title()}: {value}" for name, value in request.headers.items())
        headers = {name.lower(): value for name, value in request.headers.items()}
        return cls(request.method, request.target, headers, lines)

    @property
    def path(self) -> str:
        return unquote(self.target.partition("?")[0])

    @property
    def query(self) -> dict[str, list[str]]:
        return parse_qs(self.target.partition("?")[2], keep_blank_values=True)

    @property
    def is_upgrade(self) -> bool:
        return "upgrade" in self.headers.get("connection", "").lower() and "upgrade" in self.headers


async def proxy_stream(client: Client, head: Head, url: str, idle_seconds: float) -> None:
    """Forwards the request to the runtime's ``url``, and runs the tunnel until it closes."""
    try:
        try:
            with contextlib.closing(await _connect_streaming_server(url)) as runtime:
                runtime.write(build_runtime_request(head, url))
                response, body_start = await _read_response_head(runtime)
                await client.write(response)
                if response.split(None, 2)[1:2] == [b"101"]:
                    await _copy_bidirectionally(client, runtime, body_start, idle_seconds)
                else:
                    await _relay_error_response(runtime, body_start, client)
        except StatusError as error:
            await client.write(error_response_bytes(error))
    except (OSError, TimeoutError) as error:
        log.info("streaming %s ended: %s", head.path, error)


async def _connect_streaming_server(url: str) -> RuntimeConnection:
    """Connects to the runtime's streaming server.

    Raises: StatusError.
    """
    target = urlsplit(url)
    tls = _insecure_tls_context() if target.scheme == "https" else None
    try:
        async with asyncio.timeout(_CONNECT_SECONDS):
            return await sockets.connect(RuntimeConnection, host=target.hostname, port=target.port, ssl=tls)
    except OSError as error:
        reason = str(error) or "timed out"
        raise StatusError(500, "InternalError", f"error dialing the container runtime: {reason}") from error


async def _read_response_head(runtime: RuntimeConnection) -> tuple[bytes, bytes]:
    """Returns the head of the runtime's response, and the bytes that arrived behind it.

    Raises: StatusError.
    """
    received = b""
    with contextlib.suppress(OSError):  # This includes the timeout.
        async with asyncio.timeout(REQUEST_TIMEOUT):
            while len(received) < limits.STREAM_RESPONSE_BYTES and (data := await runtime.read()):
                received += data
                if (end := received.find(_END_OF_HEAD, 0, limits.STREAM_RESPONSE_BYTES)) >= 0:
                    end += len(_END_OF_HEAD)
                    return received[:end], received[end:]
    raise StatusError(500, "InternalError", "the container runtime sent no valid response")


async def _relay_error_response(runtime: RuntimeConnection, body_start: bytes, client: Client) -> None:
    """Passes on the body of a response other than 101. Nothing goes in the other direction."""
    if not runtime.lost and runtime.transport.can_write_eof():
        runtime.transport.write_eof()  # so that the runtime closes the connection after its response
    remaining_bytes = limits.STREAM_RESPONSE_BYTES
    async with asyncio.timeout(_CONNECT_SECONDS):
        while remaining_bytes > 0 and (data := body_start or await runtime.read()):
            await client.write(data[:remaining_bytes])
            body_start, remaining_bytes = b"", remaining_bytes - len(data)


def build_runtime_request(head: Head, url: str) -> bytes:
    """The request as the runtime's streaming server gets it."""
    target = urlsplit(url)
    path = target.path or "/"
    lines = [
        f"{head.method} {path}{'?' + target.query if target.query else ''} HTTP/1.1",
        f"Host: {target.netloc}",
    ]
    lines += [line for line in head.lines if line.partition(":")[0].strip().lower() not in _DROPPED_HEADERS]
    return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")


def _insecure_tls_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def error_response_bytes(error: StatusError) -> bytes:
    # Clients print this text after "unable to upgrade connection: ".
    body = str(error).encode()
    response_head = (
        f"HTTP/1.1 {error.code} Error\r\nContent-Type: text/plain; charset=utf-8\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    )
    return response_head.encode() + body


async def _copy_bidirectionally(
    client: Client, runtime: RuntimeConnection, first_output: bytes, idle_seconds: float
) -> None:
    now = asyncio.get_running_loop().time
    last_activity = now()

    def try_forward_input(data: bytes) -> bool:
        nonlocal last_activity
        last_activity = now()
        return runtime.try_write(data)

    async def copy_input() -> None:
        nonlocal last_activity
        while data := await client.read():
            last_activity = now()
            await runtime.stream.write(data)

    async def copy_output() -> None:
        nonlocal last_activity, first_output
        while data := first_output or await runtime.read():
            first_output, last_activity = b"", now()
            try:
                await client.write(data)
            except OSError:
                # The client is gone, but its last input may still be on the way to the runtime.
                await asyncio.wait([input_task])
                raise

    async def wait_for_idle_timeout() -> None:
        remaining_seconds = idle_seconds
        while remaining_seconds > 0:
            await asyncio.sleep(max(1.0, remaining_seconds))
            remaining_seconds = idle_seconds - (now() - last_activity)

    if isinstance(client, RawStream):
        client.try_forward = try_forward_input
    # Neither protocol half-closes, so the first EOF closes the tunnel.
    input_task = tasks.start_awaited("tunnel-input", copy_input())
    await tasks.first(input_task, copy_output(), wait_for_idle_timeout())


def parse_exec_options(query: dict[str, list[str]]) -> dict[str, Any]:
    """Parses the stdin, stdout, stderr and tty parameters, in either spelling.

    Raises: StatusError 400.
    """

    def bool_parameter(*names: str) -> bool:
        return any(value in ("1", "true") for name in names for value in query.get(name, ()))

    options = {
        "stdin": bool_parameter("input", "stdin"),
        "stdout": bool_parameter("output", "stdout"),
        "stderr": bool_parameter("error", "stderr"),
        "tty": bool_parameter("tty"),
    }
    if options["tty"]:
        options["stderr"] = False
    if not (options["stdin"] or options["stdout"] or options["stderr"]):
        raise bad_request("you must specify at least 1 of stdin, stdout, stderr")
    return options
