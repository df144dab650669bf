"""Relays between the channels of a client's WebSocket and the SPDY streams of a kubelet connection.

Source: k8s.io/apiserver/pkg/util/proxy (streamtranslator.go), k8s.io/streaming/pkg/httpstream/wsstream.
"""

import asyncio
import base64
import contextlib
from collections.abc import Callable, Mapping
from typing import Protocol

from control_plane.apiserver import http
from control_plane.apiserver.endpoints.connect import spdy, upstream, websocket
from control_plane.lib import tasks

CONNECTION_LOST_MESSAGE = "the connection to the kubelet was lost"
#: How long the container runtime may take to accept the streams.
ACCEPT_SECONDS = 30.0
#: How long a command may read its input after the client has left. Runtimes can kill it when we disconnect.
LINGER_SECONDS = 10.0
#: A message on this channel closes the channel that its one byte names.
CLOSE_CHANNEL = 255
_CHUNK = 1 << 20


class Translator(Protocol):
    """Translates between WebSocket channels and SPDY streams, with one task for each direction."""

    async def forward_from_kubelet(self) -> None: ...

    async def forward_from_client(self) -> None: ...


class ChannelTranslator:
    """Gives each WebSocket channel its own SPDY stream. Subclasses open the streams.

    The base64 protocols use text messages that consist of a channel digit and encoded data.
    """

    def __init__(self, socket: websocket.WebSocket, source: upstream.Upstream, protocol: str) -> None:
        self._uses_base64 = "base64." in protocol
        self._socket = socket
        self._kubelet_connection = source
        self._spdy_session = spdy.Session()
        self._channel_by_stream: dict[int, int] = {}
        #: The streams that the client can still write to, by channel.
        self._inputs: dict[int, int] = {}
        #: The channels that the kubelet can still write to, and those that it has reset instead of closing.
        self._outputs: set[int] = set()
        self._reset_outputs: set[int] = set()
        self._unaccepted_streams: set[int] = set()
        self._are_streams_accepted = asyncio.Event()
        self._last_input_time: float | None = None
        self._is_client_gone = False
        socket.on_ping = self._ping_kubelet

    def _open_stream(
        self, channel: int, headers: Mapping[str, str], *, has_input: bool, has_output: bool
    ) -> int:
        stream, frame = self._spdy_session.open_stream(headers)
        self._kubelet_connection.put(frame)
        self._channel_by_stream[stream] = channel
        self._unaccepted_streams.add(stream)
        if has_input:
            self._inputs[channel] = stream
        if has_output:
            self._outputs.add(channel)
        return stream

    def _ping_kubelet(self) -> None:
        """A client that keeps its connection alive also keeps the kubelet's from its idle timeout."""
        self._kubelet_connection.try_write(self._spdy_session.ping_frame())

    async def forward_from_client(self) -> None:
        """Forwards the client's messages, and returns a while after the client has left."""
        await self._wait_for_streams()
        while (message := await self._socket.receive()) is not None:
            if not message:
                continue
            channel, data = message[0], message[1:]
            if self._uses_base64:
                channel, data = websocket.decode_base64_message(channel, data)
            if channel == CLOSE_CHANNEL and data:
                await self._close_input(data[0])
            elif channel in self._inputs:  # Clients send terminal sizes also without a terminal.
                await self._write_input(self._inputs[channel], data)
        self._is_client_gone = True
        self._socket.drop()
        if self._last_input_time is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LINGER_SECONDS):
                    for channel in list(self._inputs):
                        await self._close_input(channel)
                    await asyncio.Future()

    async def _wait_for_streams(self) -> None:
        """The runtimes drop the data of a stream that they have not accepted."""
        try:
            async with asyncio.timeout(ACCEPT_SECONDS):
                await self._are_streams_accepted.wait()
        except TimeoutError:
            raise spdy.ProtocolError("the container runtime did not accept the streams") from None

    async def _write_input(self, stream: int, data: bytes) -> None:
        self._last_input_time = asyncio.get_running_loop().time()
        for start in range(0, len(data), _CHUNK):
            frame = self._spdy_session.data_frame(stream, data[start : start + _CHUNK])
            await self._kubelet_connection.write_if_open(frame)

    async def _close_input(self, channel: int) -> None:
        if (stream := self._inputs.pop(channel, None)) is not None:
            await self._kubelet_connection.write_if_open(self._spdy_session.data_frame(stream, b"", fin=True))

    async def _forward_output(self) -> None:
        """Forwards the kubelet's data until it has closed its streams or the connection."""
        while self._outputs and not self._is_abandoned() and (data := await self._kubelet_connection.read()):
            for event in self._spdy_session.receive(data):
                if isinstance(event, spdy.Pinged):
                    self._kubelet_connection.try_write(event.answer)
                elif isinstance(event, spdy.Data | spdy.Reply | spdy.Reset):
                    await self._handle_stream_event(event)

    def _is_abandoned(self) -> bool:
        """Whether the client has left input behind that the command does not read."""
        if not self._is_client_gone or self._last_input_time is None:
            return False
        return asyncio.get_running_loop().time() > self._last_input_time + 2 * LINGER_SECONDS

    async def _handle_stream_event(self, event: spdy.Data | spdy.Reply | spdy.Reset) -> None:
        self._unaccepted_streams.discard(event.stream)
        if not self._unaccepted_streams:
            self._are_streams_accepted.set()
        channel = self._channel_by_stream.get(event.stream)
        if channel not in self._outputs:
            return
        if isinstance(event, spdy.Data) and event.data:
            await self._handle_output(channel, event.data)
        if isinstance(event, spdy.Reset):
            self._reset_outputs.add(channel)
        if isinstance(event, spdy.Reset) or event.fin:
            self._outputs.remove(channel)

    async def _handle_output(self, channel: int, payload: bytes) -> None:
        await self._send_on_channel(channel, payload)

    async def _send_on_channel(self, channel: int, payload: bytes) -> None:
        """Drops the output for a client that has left, because its last input may still be unread."""
        if self._is_client_gone:
            return
        try:
            if self._uses_base64:
                await self._socket.send(bytes((ord("0") + channel,)) + base64.b64encode(payload), text=True)
            else:
                await self._socket.send(bytes((channel,)) + payload)
        except http.Disconnected:
            self._is_client_gone = True


async def close(socket: websocket.WebSocket, source: upstream.Upstream) -> None:
    """Closes the WebSocket, with an error code if the kubelet's data is incomplete."""
    if source.is_broken:
        await socket.close(websocket.INTERNAL_ERROR, CONNECTION_LOST_MESSAGE)
    else:
        await socket.close()


async def run_translator(
    socket: websocket.WebSocket, source: upstream.Upstream, begin: Callable[[], Translator]
) -> None:
    """Runs the translator, then closes both sides and reports any protocol error to the client.

    ``begin`` opens the kubelet's streams, and fails if the kubelet has already disconnected.
    """
    # Clients take a normal close for success, so a shutdown or a bug must not send one.
    code, reason = websocket.INTERNAL_ERROR, "the API server ended the session"
    try:
        translator = begin()
        with contextlib.suppress(OSError):
            await tasks.first(translator.forward_from_kubelet(), translator.forward_from_client())
            code, reason = websocket.NORMAL, ""
    except websocket.ProtocolError as error:
        code, reason = error.code, str(error)
    except spdy.ProtocolError as error:
        code, reason = websocket.INTERNAL_ERROR, str(error)
    finally:
        source.close()
        await socket.close(code, reason)
        socket.drop()
