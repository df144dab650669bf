"""Port forwarding for WebSocket clients that do not tunnel SPDY.

Each port has a data and an error channel, which start with the port as two little-endian bytes. They map to a
pair of SPDY streams to the kubelet.

Source: kubernetes/kubernetes pkg/kubelet portforward/websocket.go, k8s.io/apimachinery
pkg/util/httpstream/wsstream; k8s.io/client-go/tools/portforward.
"""

from __future__ import annotations

import base64
import struct
from collections.abc import Iterable

from control_plane.api import errors
from control_plane.apiserver import http
from control_plane.apiserver.endpoints.connect import relay, spdy, upstream, websocket

PROTOCOLS = ("v4.channel.k8s.io", "v4.base64.channel.k8s.io")
_CHUNK = 1 << 20


def parse_ports(requested: Iterable[str]) -> tuple[int, ...]:
    """Parses the requested ports.

    Raises: StatusError 400.
    """
    port_strings = [text for value in requested for text in value.split(",") if text]
    if not port_strings:
        raise errors.bad_request('query parameter "port" is required')
    for text in port_strings:
        if not (text.isascii() and text.isdigit() and len(text) <= 5 and 0 < int(text) < 1 << 16):
            raise errors.bad_request(f'unable to parse "{text}" as a port')
    return tuple(map(int, port_strings))


class _Forwarder:
    def __init__(
        self, socket: websocket.WebSocket, source: upstream.Upstream, ports: tuple[int, ...], protocol: str
    ) -> None:
        self._uses_base64 = "base64." in protocol
        self._socket = socket
        self._kubelet_connection = source
        self._spdy_session = spdy.Session()
        self._ports = ports
        self._stream_by_channel: dict[int, int] = {}
        self._channel_by_stream: dict[int, int] = {}
        for index, port in enumerate(ports):
            for stream_type in ("error", "data"):
                headers = {"streamtype": stream_type, "port": str(port), "requestid": str(index)}
                stream, frame = self._spdy_session.open_stream(headers)
                source.put(frame)
                if stream_type == "error":
                    # The kubelet waits for our side of the error stream to close.
                    source.put(self._spdy_session.data_frame(stream, b"", fin=True))
                channel = 2 * index + (stream_type == "error")
                self._stream_by_channel[channel], self._channel_by_stream[stream] = stream, channel
        self._open_streams = {
            stream for stream, channel in self._channel_by_stream.items() if channel % 2 == 0
        }

    async def _send_port_headers(self) -> None:
        for index, port in enumerate(self._ports):
            for channel in (2 * index, 2 * index + 1):
                await self._send_on_channel(channel, struct.pack("<H", port))

    async def forward_from_client(self) -> None:
        """Forwards client messages until the client closes."""
        while (message := await self._socket.receive()) is not None:
            if not message:
                continue
            channel, data = message[0], message[1:]
            if self._uses_base64:
                channel, data = websocket.decode_base64_message(channel, data)
            if channel % 2 or channel not in self._stream_by_channel:
                raise websocket.ProtocolError(f"channel {channel} cannot be written to")
            for start in range(0, len(data), _CHUNK):
                chunk = data[start : start + _CHUNK]
                await self._kubelet_connection.write_if_open(
                    self._spdy_session.data_frame(self._stream_by_channel[channel], chunk)
                )

    async def forward_from_kubelet(self) -> None:
        """Forwards kubelet data until all streams or the connection close."""
        await self._send_port_headers()
        while self._open_streams and (data := await self._kubelet_connection.read()):
            for event in self._spdy_session.receive(data):
                match event:
                    case spdy.Data(stream, payload, fin) if stream in self._channel_by_stream:
                        if payload:
                            await self._send_on_channel(self._channel_by_stream[stream], payload)
                        if fin:
                            self._open_streams.discard(stream)
                    case spdy.Reset(stream, _):
                        self._open_streams.discard(stream)
                    case spdy.Pinged(pong):
                        await self._kubelet_connection.write_if_open(pong)
                    case spdy.Closed(_):
                        return
        if self._open_streams:
            raise spdy.ProtocolError(relay.CONNECTION_LOST_MESSAGE)

    async def _send_on_channel(self, channel: int, payload: bytes) -> None:
        if self._uses_base64:
            await self._socket.send(b"%d%b" % (channel, base64.b64encode(payload)), text=True)
        else:
            await self._socket.send(bytes((channel,)) + payload)


async def serve(
    request: http.Request, source: upstream.Upstream, ports: tuple[int, ...], protocol: str
) -> None:
    """Relays a port-forward over the upgraded kubelet connection ``source``, then closes it."""
    socket = websocket.accept(request, protocol)
    await relay.run_translator(socket, source, lambda: _Forwarder(socket, source, ports, protocol))
