"""Port forwarding for WebSocket clients that do not tunnel SPDY.

Each port has a data and an error channel, which start with the port as two little-endian bytes. They map to a
pair of SPDY streams to the kubelet.

Source: kubernetes/kubernetes pkg/kubelet portforward/websocket.go, k8s.io/apimachinery
pkg/util/httpstream/wsstream; k8s.io/client-go/tools/portforward.
"""

import struct
from collections.abc import Iterable

from control_plane.api import errors
from control_plane.apiserver import http
from control_plane.apiserver.endpoints.connect import relay, spdy, upstream, websocket

PROTOCOLS = ("v4.channel.k8s.io", "v4.base64.channel.k8s.io")
#: A channel is one byte, and in the base64 protocols one ASCII character from `0`.
_MAX_PORTS, _MAX_BASE64_PORTS = 127, 40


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


def check_port_count(ports: tuple[int, ...], protocol: str) -> None:
    """Raises: StatusError 400 if the protocol has too few channels."""
    limit = _MAX_BASE64_PORTS if "base64." in protocol else _MAX_PORTS
    if len(ports) > limit:
        raise errors.bad_request(f"one WebSocket can forward at most {limit} ports")


class _Forwarder(relay.ChannelTranslator):
    def __init__(
        self, socket: websocket.WebSocket, source: upstream.Upstream, ports: tuple[int, ...], protocol: str
    ) -> None:
        super().__init__(socket, source, protocol)
        self._ports = ports
        self._error_streams: list[int] = []
        for index, port in enumerate(ports):
            headers = {"port": str(port), "requestid": str(index)}
            error_headers, data_headers = headers | {"streamtype": "error"}, headers | {"streamtype": "data"}
            stream = self._open_stream(2 * index + 1, error_headers, has_input=False, has_output=True)
            self._error_streams.append(stream)
            self._open_stream(2 * index, data_headers, has_input=True, has_output=True)

    async def _wait_for_streams(self) -> None:
        await super()._wait_for_streams()
        for stream in self._error_streams:  # The kubelet waits for our side of these to close.
            await self._kubelet_connection.write_if_open(self._spdy_session.data_frame(stream, b"", fin=True))

    async def forward_from_kubelet(self) -> None:
        """Forwards the kubelet's data until the error streams are closed too, which can happen later."""
        for index, port in enumerate(self._ports):
            for channel in (2 * index, 2 * index + 1):
                await self._send_on_channel(channel, struct.pack("<H", port))
        await self._forward_output()
        if broken_channels := sorted(channel for channel in self._outputs if channel % 2 == 0):
            for channel in broken_channels:
                await self._send_on_channel(channel + 1, relay.CONNECTION_LOST_MESSAGE.encode())
            raise spdy.ProtocolError(relay.CONNECTION_LOST_MESSAGE)


async def serve(
    request: http.Request, source: upstream.Upstream, ports: tuple[int, ...], protocol: str
) -> None:
    """Relays a port-forward over the upgraded kubelet connection ``source``, then closes it."""
    socket = websocket.accept(request, protocol)
    await relay.run_translator(socket, source, lambda: _Forwarder(socket, source, ports, protocol))
