"""The server side of a WebSocket on a hijacked connection.

The websockets library parses and serializes the frames. It is imported on first use, because it takes 1 MiB.

Source: RFC 6455.
"""

import asyncio
import base64
import contextlib
import hashlib
import struct
from collections.abc import Callable

lazy from websockets import exceptions, frames
lazy from websockets.streams import StreamReader

from control_plane.api import errors, go_base64, limits
from control_plane.apiserver import http

_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG = 0, 1, 2, 8, 9, 10
NORMAL, PROTOCOL_ERROR, TOO_BIG, INTERNAL_ERROR = 1000, 1002, 1009, 1011
MESSAGE_LIMIT = limits.WEBSOCKET_MESSAGE_BYTES
_CONTROL_BYTES = 125
#: After so many frames, other connections get a turn. One read can hold 40,000 empty frames.
_FRAMES_PER_YIELD = 256


def is_upgrade(request: http.Request) -> bool:
    return (
        request.is_upgrade
        and request.headers.get("upgrade", "").lower() == "websocket"
        and "sec-websocket-key" in request.headers
    )


def offered_subprotocols(request: http.Request) -> list[str]:
    """The subprotocols the client offers, in its order."""
    protocol_header = request.headers.get("sec-websocket-protocol", "")
    return [name.strip() for name in protocol_header.split(",") if name.strip()]


def accept(request: http.Request, protocol: str) -> WebSocket:
    """Completes the opening handshake.

    Raises: StatusError 400 for another version of WebSocket.
    """
    if request.headers.get("sec-websocket-version") != "13":
        raise errors.bad_request("only WebSocket version 13 is supported")
    key = request.headers["sec-websocket-key"]
    digest = base64.b64encode(hashlib.sha1((key + _GUID).encode()).digest()).decode()
    protocol_header = f"Sec-WebSocket-Protocol: {protocol}\r\n" if protocol else ""
    response_head = (
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        f"Sec-WebSocket-Accept: {digest}\r\n{protocol_header}\r\n"
    )
    return WebSocket(request.hijack(response_head.encode("latin-1")))


class ProtocolError(Exception):
    """The client violated the protocol. ``code`` is the close code to send."""

    def __init__(self, message: str, code: int = PROTOCOL_ERROR) -> None:
        super().__init__(message)
        self.code = code


class WebSocket:
    """Sends and receives messages, and handles fragmentation, pings and the closing handshake."""

    def __init__(self, raw: http.RawStream) -> None:
        self._raw_stream = raw
        self._reader = StreamReader()
        self._closed = False
        self._frames_received = 0
        self.on_ping: Callable[[], None] | None = None

    async def receive(self) -> bytes | None:
        """The next whole message (text or binary); ``None`` when the client has closed."""
        message = bytearray()
        in_message = False
        while True:
            self._frames_received += 1
            if not self._frames_received % _FRAMES_PER_YIELD:
                await asyncio.sleep(0)
            frame = await self._read_frame()
            if frame is None:
                return None
            is_final, opcode, data = frame
            if opcode == PING:
                with contextlib.suppress(http.Disconnected):  # Messages may follow that were sent before.
                    await self._send_frame(PONG, data)
                if self.on_ping is not None:
                    self.on_ping()
            elif opcode == CLOSE:
                await self.close(NORMAL)
                return None
            elif opcode in (TEXT, BINARY, CONTINUATION):
                if in_message != (opcode == CONTINUATION):
                    raise ProtocolError("the fragments of a message are out of order")
                in_message = True
                message += data
                if len(message) > MESSAGE_LIMIT:
                    raise ProtocolError("the message is too large", TOO_BIG)
                if is_final:
                    return bytes(message)

    async def _fill_buffer(self) -> bool:
        """Reads more data, and returns False at the end of the stream."""
        data = await self._raw_stream.read()
        self._reader.feed_data(data)
        return bool(data)

    async def _read_frame(self) -> tuple[bool, int, bytes] | None:
        if not self._reader.buffer and not await self._fill_buffer():
            return None
        is_control_frame = self._reader.buffer[0] & 0x08
        limit = _CONTROL_BYTES if is_control_frame else MESSAGE_LIMIT
        parser = frames.Frame.parse(self._reader.read_exact, mask=True, max_size=limit)
        try:
            while True:
                next(parser)  # The parser yields whenever it needs more data.
                if not await self._fill_buffer():
                    return None
        except StopIteration as parser_stop:
            return parser_stop.value.fin, parser_stop.value.opcode, bytes(parser_stop.value.data)
        except exceptions.PayloadTooBig as error:
            raise ProtocolError(
                "the frame is too large", PROTOCOL_ERROR if is_control_frame else TOO_BIG
            ) from error
        except exceptions.ProtocolError as error:
            raise ProtocolError(str(error)) from error

    async def send(self, data: bytes, *, text: bool = False) -> None:
        await self._send_frame(TEXT if text else BINARY, data)

    async def _send_frame(self, opcode: int, data: bytes) -> None:
        if not self._closed:
            await self._raw_stream.write(frames.Frame(frames.Opcode(opcode), data).serialize(mask=False))

    async def close(self, code: int = NORMAL, reason: str = "") -> None:
        """Sends a close frame once. The caller still has to close the connection."""
        if self._closed:
            return
        try:
            await self._send_frame(CLOSE, struct.pack(">H", code) + reason.encode()[:120])
        except http.Disconnected:
            pass
        finally:
            self._closed = True

    def drop(self) -> None:
        self.on_ping = None  # This breaks a reference cycle.
        self._raw_stream.close()


def decode_base64_message(digit: int, data: bytes) -> tuple[int, bytes]:
    """Decodes a message of the base64 protocols into its channel and payload.

    Raises: ProtocolError.
    """
    try:
        return (digit - ord("0")) % 256, go_base64.decode_standard(data)
    except ValueError as error:
        raise ProtocolError("a message is a channel's digit and base64") from error
