"""The exec, attach and portforward subresources.

A SPDY client is connected through as it is, and so is a port-forward that tunnels SPDY in WebSocket
messages. exec and attach over WebSocket are translated: each channel of the WebSocket is a SPDY stream
towards the kubelet; ``port_forward`` does so for port-forwards of older clients.

Source: KEP-4006; k8s.io/apimachinery/pkg/util/remotecommand, k8s.io/apiserver/pkg/util/proxy
(streamtranslator.go, streamtunnel.go).
"""

import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from urllib.parse import quote, urlencode

import msgspec

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver import http
from control_plane.apiserver.endpoints import options
from control_plane.apiserver.endpoints.connect import (
    kubelet,
    pods,
    port_forward,
    relay,
    spdy,
    upstream,
    websocket,
)
from control_plane.lib import tasks

log = logging.getLogger(__name__)

CHANNEL_PROTOCOLS = (
    "v5.channel.k8s.io",
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "channel.k8s.io",
    "base64.channel.k8s.io",
)
TUNNEL_PROTOCOL = "SPDY/3.1+portforward.k8s.io"
STDIN, STDOUT, STDERR, ERROR, RESIZE, CLOSE = 0, 1, 2, 3, 4, relay.CLOSE_CHANNEL
_STREAM_TYPES = {STDIN: "stdin", STDOUT: "stdout", STDERR: "stderr", ERROR: "error", RESIZE: "resize"}
_UPGRADE = (("Connection", "Upgrade"), ("Upgrade", "SPDY/3.1"))
_ERROR_LIMIT = 50_000
_STATUS_LIMIT = 4 << 20
_SUCCESS = b'{"metadata":{},"status":"Success"}'


class Session(msgspec.Struct, frozen=True):
    """The kubelet path and the streams that a client requests. Only older clients set ``ports``."""

    path: str
    stdin: bool = False
    stdout: bool = False
    stderr: bool = False
    tty: bool = False
    ports: tuple[str, ...] = ()


def parse_session(subresource: str, pod: Object, query: options.Query) -> Session:
    """Builds the session from the request's query.

    Raises: StatusError 400.
    """
    metadata = pod["metadata"]
    pod_path = f"{quote(metadata['namespace'], safe='')}/{quote(metadata['name'], safe='')}"
    if subresource == "portforward":
        return Session(f"/portForward/{pod_path}", ports=tuple(query.get("ports", ())))
    container = pods.resolve_container_name(pod, options.first_query_value(query, "container"))
    stream_flags = {
        name: bool(options.bool_param(query, name)) for name in ("stdin", "stdout", "stderr", "tty")
    }
    if stream_flags["tty"]:
        stream_flags["stderr"] = False
    pairs = [
        (name, "1")
        for name, is_enabled in (
            ("input", stream_flags["stdin"]),
            ("output", stream_flags["stdout"]),
            ("error", stream_flags["stderr"]),
            ("tty", stream_flags["tty"]),
        )
        if is_enabled
    ]
    if not any((stream_flags["stdin"], stream_flags["stdout"], stream_flags["stderr"])):
        raise errors.bad_request("you must specify at least 1 of stdin, stdout, stderr")
    if subresource == "exec":
        command = query.get("command", [])
        if not command:
            raise errors.bad_request("you must specify at least one command for the container")
        pairs += [("command", argument) for argument in command]
    return Session(
        f"/{subresource}/{pod_path}/{quote(container, safe='')}?{urlencode(pairs)}",
        stdin=stream_flags["stdin"],
        stdout=stream_flags["stdout"],
        stderr=stream_flags["stderr"],
        tty=stream_flags["tty"],
    )


async def serve(
    request: http.Request, subresource: str, session: Session, node: str, kubelets: kubelet.Kubelets
) -> None:
    """Connects the client to the kubelet with the protocol that it offers.

    Raises: StatusError until the connection is upgraded.
    """
    # What the client sent before it closed the connection must still reach the kubelet.
    request.cancel_on_disconnect = False
    if websocket.is_upgrade(request):
        subprotocols = websocket.offered_subprotocols(request)
        if subresource == "portforward":
            if TUNNEL_PROTOCOL in subprotocols:
                await _tunnel_spdy_over_websocket(request, session, node, kubelets)
                return
            subprotocol = next((name for name in subprotocols if name in port_forward.PROTOCOLS), "")
            if subprotocols and not subprotocol:
                raise errors.bad_request(
                    f"the WebSocket must offer one of the protocols {TUNNEL_PROTOCOL}, "
                    f"{', '.join(port_forward.PROTOCOLS)}"
                )
            ports = port_forward.parse_ports(session.ports)
            port_forward.check_port_count(ports, subprotocol)
            source = await _dial_kubelet(session, node, kubelets, ("portforward.k8s.io",))
            await port_forward.serve(request, source, ports, subprotocol)
            return
        # Like upstream, this takes v5 if it is offered, and otherwise the client's first choice.
        supported = [name for name in subprotocols if name in CHANNEL_PROTOCOLS]
        subprotocol = min(supported, key=lambda name: name != CHANNEL_PROTOCOLS[0], default="")
        if subprotocols and not subprotocol:
            raise errors.bad_request(
                f"the WebSocket must offer one of the protocols {', '.join(CHANNEL_PROTOCOLS)}"
            )
        await _translate_websocket_to_spdy(request, session, node, kubelets, subprotocol)
        return
    if request.is_upgrade and request.headers.get("upgrade", "").lower() == "spdy/3.1":
        await _proxy_spdy(request, session, node, kubelets)
        return
    raise errors.bad_request("Upgrade request required")


async def _dial_kubelet(
    session: Session, node: str, kubelets: kubelet.Kubelets, versions: Sequence[str]
) -> upstream.Upstream:
    """Opens an upgraded connection to the kubelet.

    Raises: StatusError with the kubelet's message if it refuses.
    """
    location = kubelets.locate_kubelet(node)
    headers = [*_UPGRADE, *(("X-Stream-Protocol-Version", version) for version in versions)]
    source = await upstream.open_request(
        location.host,
        location.port,
        location.context,
        "POST",
        session.path,
        [*headers, ("Content-Length", "0")],
        connect_timeout=kubelets.settings.timeout,
    )
    try:
        await source.wait_for_headers()
        if source.status != 101:
            text = (await source.read_all(_ERROR_LIMIT)).decode(errors="replace").strip()
            if source.status == 400:
                raise errors.bad_request(text)
            if source.status == 404:
                raise errors.StatusError(404, "NotFound", text)
            raise errors.internal_error(f"unable to upgrade connection: {text}")
    except (OSError, TimeoutError) as error:
        source.close()
        raise errors.internal_error(f"error dialing backend: {error}") from error
    except BaseException:
        source.close()
        raise
    return source


async def _proxy_spdy(request: http.Request, session: Session, node: str, kubelets: kubelet.Kubelets) -> None:
    source = await _dial_kubelet(session, node, kubelets, request.values("x-stream-protocol-version"))
    subprotocol = source.header("x-stream-protocol-version")
    version = f"X-Stream-Protocol-Version: {subprotocol}\r\n" if subprotocol else ""
    extra_headers = "".join(f"{name}: {value}\r\n" for name, value in request.extra_headers)
    response_head = (
        "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n"
        f"{version}{extra_headers}\r\n"
    )
    raw = request.hijack(response_head.encode("latin-1"))
    await pipe_hijacked_connection(request, raw, source)


async def _tunnel_spdy_over_websocket(
    request: http.Request, session: Session, node: str, kubelets: kubelet.Kubelets
) -> None:
    source = await _dial_kubelet(session, node, kubelets, ("portforward.k8s.io",))
    socket = websocket.accept(request, TUNNEL_PROTOCOL)

    async def receive_client_message() -> bytes:
        while True:
            message = await socket.receive()
            if message is None:
                return b""
            if message:
                return message

    try:
        await pipe_both_ways(receive_client_message, socket.send, source, lambda: None)
    except websocket.ProtocolError as error:
        await socket.close(error.code, str(error))
    finally:
        await relay.close(socket, source)
        socket.drop()


async def pipe_hijacked_connection(
    request: http.Request, raw: http.RawStream, source: upstream.Upstream
) -> None:
    """Connects a hijacked client connection to an upgraded backend. A broken backend aborts it."""
    # What the client sent before it closed the connection must still reach the backend.
    request.cancel_on_disconnect = False
    raw.try_forward = source.try_write
    await pipe_both_ways(
        raw.read, raw.write, source, lambda: raw.abort() if source.is_broken else raw.close()
    )


async def pipe_both_ways(
    read: Callable[[], Awaitable[bytes]],
    write: Callable[[bytes], Awaitable[None]],
    source: upstream.Upstream,
    close: Callable[[], None],
) -> None:
    """Moves bytes both ways until either end closes; then both are closed."""

    async def copy_to_backend() -> None:
        while data := await read():
            await source.write_if_open(data)

    async def copy_to_client() -> None:
        while data := await source.read():
            with contextlib.suppress(http.Disconnected):  # ``outward`` ends once it has sent the rest
                await write(data)

    try:
        with contextlib.suppress(OSError):
            await tasks.first(copy_to_backend(), copy_to_client())
    finally:
        source.close()
        close()


class _Translator(relay.ChannelTranslator):
    """Translates an exec or attach session. Before v4, the error channel carries plain text."""

    def __init__(
        self, socket: websocket.WebSocket, source: upstream.Upstream, session: Session, protocol: str
    ) -> None:
        super().__init__(socket, source, protocol)
        self._uses_plain_text_errors = not protocol.startswith(("v4.", "v5."))
        self._status = b""
        # The kubelet waits for just these streams, the error stream first.
        requested_channels = (
            (ERROR, True),
            (STDIN, session.stdin),
            (STDOUT, session.stdout),
            (STDERR, session.stderr),
            (RESIZE, session.tty),
        )
        for channel, is_enabled in requested_channels:
            if is_enabled:
                has_input = channel in (STDIN, RESIZE)
                headers = {"streamtype": _STREAM_TYPES[channel]}
                self._open_stream(channel, headers, has_input=has_input, has_output=not has_input)

    async def forward_from_kubelet(self) -> None:
        """Forwards the output, and then the status, because clients stop reading when they get that."""
        # Some clients wait for this empty message before they write.
        await self._send_on_channel(min(self._outputs), b"")
        await self._forward_output()
        # Clients take a normal close without a status for success.
        if not self._status and ERROR in self._outputs | self._reset_outputs:
            failure = errors.internal_error(relay.CONNECTION_LOST_MESSAGE)
            await self._send_status(msgspec.json.encode(failure.status))
            raise spdy.ProtocolError(relay.CONNECTION_LOST_MESSAGE)
        await self._send_status(self._status or _SUCCESS)

    async def _handle_output(self, channel: int, payload: bytes) -> None:
        if channel != ERROR:
            await self._send_on_channel(channel, payload)
        elif len(self._status) + len(payload) <= _STATUS_LIMIT:
            self._status += payload
        else:
            raise spdy.ProtocolError("the command's status is too large")

    async def _send_status(self, status: bytes) -> None:
        if payload := _error_text(status) if self._uses_plain_text_errors else status:
            await self._send_on_channel(ERROR, payload)


def _error_text(payload: bytes) -> bytes:
    """Returns the message of a failure Status, or nothing on success."""
    try:
        status = msgspec.json.decode(payload, type=dict[str, object])
    except msgspec.DecodeError:
        return payload
    return b"" if status.get("status") == "Success" else str(status.get("message") or "").encode()


async def _translate_websocket_to_spdy(
    request: http.Request, session: Session, node: str, kubelets: kubelet.Kubelets, protocol: str
) -> None:
    source = await _dial_kubelet(session, node, kubelets, ("v4.channel.k8s.io",))
    socket = websocket.accept(request, protocol)
    await relay.run_translator(socket, source, lambda: _Translator(socket, source, session, protocol))
