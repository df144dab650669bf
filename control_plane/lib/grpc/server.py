"""A gRPC server on a Unix socket, for unary and server-streaming calls.

Source: RFC 9113; github.com/grpc/grpc doc/PROTOCOL-HTTP2.md.
"""

import asyncio
import contextlib
import logging
import os
import struct
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Final, cast
from urllib.parse import quote

from control_plane.lib import tasks
from control_plane.lib.grpc import frames, hpack
from control_plane.lib.grpc.status import Code, RpcError

log = logging.getLogger(__name__)

type Method = Callable[[bytes], Awaitable[bytes]]
"""A unary handler. Exceptions other than RpcError are reported as UNKNOWN."""
type Stream = Callable[[bytes], AsyncGenerator[bytes]]
"""A server-streaming handler, which is closed when the client disconnects."""
_MESSAGE_LIMIT: Final = 4 << 20
_BLOCK_LIMIT: Final = 1 << 16
_MAX_CONCURRENT_STREAMS: Final = 100
_MESSAGE_PREFIX_BYTES: Final = 5
_HEADERS: Final = hpack.encode(((":status", "200"), ("content-type", "application/grpc")))


class Server:
    """Dispatches calls to ``methods`` and ``streams``, keyed by ``/package.Service/Method``."""

    def __init__(self, methods: Mapping[str, Method], streams: Mapping[str, Stream] | None = None) -> None:
        self.unary_handlers = methods
        self.stream_handlers = streams or {}
        self.connections: set[_Connection] = set()
        self._server: asyncio.Server | None = None

    async def start(self, path: str) -> None:
        """Listens on ``path``, replacing any existing file.

        Raises: OSError.
        """
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        self._server = await asyncio.get_running_loop().create_unix_server(lambda: _Connection(self), path)

    async def stop(self) -> None:
        if self._server is not None:
            self._server.close()
        for connection in tuple(self.connections):
            connection.abort()

    async def dispatch(self, path: str, body: bytes) -> AsyncGenerator[bytes]:
        """Runs a request's handler and yields the response messages.

        Raises: RpcError.
        """
        method, stream = self.unary_handlers.get(path), self.stream_handlers.get(path)
        if method is None and stream is None:
            raise RpcError(Code.UNIMPLEMENTED, f"unknown method {path}")
        if (
            len(body) < _MESSAGE_PREFIX_BYTES
            or frames.U32.unpack_from(body, 1)[0] != len(body) - _MESSAGE_PREFIX_BYTES
        ):
            raise RpcError(Code.INTERNAL, "the request is not exactly one complete message")
        if body[0]:
            raise RpcError(Code.UNIMPLEMENTED, "compressed messages are not supported")
        try:
            if method is not None:
                yield await method(body[_MESSAGE_PREFIX_BYTES:])
            if stream is not None:
                async with contextlib.aclosing(stream(body[_MESSAGE_PREFIX_BYTES:])) as messages:
                    async for message in messages:
                        yield message
        except RpcError:
            raise
        except Exception as error:
            log.exception("%s failed", path)
            raise RpcError(Code.UNKNOWN, str(error)) from error


class _Call:
    __slots__ = ("body", "handler_task", "path", "send_window")

    def __init__(self, path: str, window: int) -> None:
        self.path, self.send_window = path, window
        self.body = bytearray()
        self.handler_task: asyncio.Task[None] | None = None


class _Connection(asyncio.Protocol):
    def __init__(self, server: Server) -> None:
        self._server = server
        self._transport: asyncio.Transport
        self._read_buffer = b""
        self._has_preface = False
        self._hpack_decoder = hpack.Decoder(limit=_BLOCK_LIMIT)
        self._partial_header_block: tuple[int, int, bytes] | None = None
        self._calls: dict[int, _Call] = {}
        self._send_window = self._initial_stream_window = frames.DEFAULT_WINDOW
        self._peer_max_frame_size = frames.DEFAULT_FRAME_SIZE
        self._window_opened_event = asyncio.Event()
        self._is_socket_full = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._server.connections.add(self)
        self._transport.write(frames.settings_frame((frames.MAX_CONCURRENT_STREAMS, _MAX_CONCURRENT_STREAMS)))

    def connection_lost(self, exc: Exception | None) -> None:
        self._server.connections.discard(self)
        for call in self._calls.values():
            if call.handler_task is not None:
                call.handler_task.cancel()

    def pause_writing(self) -> None:
        """Also stops reading, so that replies do not pile up for a client that reads none."""
        self._is_socket_full = True
        self._transport.pause_reading()

    def resume_writing(self) -> None:
        self._is_socket_full = False
        self._transport.resume_reading()
        self._window_opened_event.set()

    def abort(self) -> None:
        self._transport.abort()

    # -- frames

    def data_received(self, data: bytes) -> None:
        data = self._read_buffer + data
        if not self._has_preface:
            if not frames.PREFACE.startswith(data[: len(frames.PREFACE)]):
                self.abort()
                return
            if len(data) < len(frames.PREFACE):
                self._read_buffer = data
                return
            self._has_preface, data = True, data[len(frames.PREFACE) :]
        offset = 0
        try:
            while len(data) - offset >= frames.FRAME_HEADER.size:
                length_high, length_low, frame_type, flags, stream_id = frames.FRAME_HEADER.unpack_from(
                    data, offset
                )
                start = offset + frames.FRAME_HEADER.size
                length = length_high << 8 | length_low
                if length > frames.DEFAULT_FRAME_SIZE:
                    raise ValueError("a frame is too large")
                if len(data) - start < length:
                    break
                self._handle_frame(
                    frame_type, flags, stream_id & frames.MAX_WINDOW, data[start : start + length]
                )
                offset = start + length
        except (ValueError, IndexError, struct.error) as error:
            log.info("a client of the socket does not use HTTP/2: %s", error)
            self.abort()
            return
        self._read_buffer = data[offset:]

    def _handle_frame(self, frame_type: int, flags: int, stream_id: int, payload: bytes) -> None:
        """Handles one frame from the client.

        Raises: ValueError, IndexError, struct.error.
        """
        if self._partial_header_block is not None and frame_type != frames.CONTINUATION:
            raise ValueError("a header block was interrupted")
        if frame_type == frames.HEADERS:
            payload = frames.strip_padding(flags, payload)
            self._on_header_block(
                stream_id, flags, payload[5:] if flags & frames.PRIORITY else payload, flags
            )
        elif frame_type == frames.CONTINUATION:
            if self._partial_header_block is None or self._partial_header_block[0] != stream_id:
                raise ValueError("unexpected CONTINUATION frame")
            _, first_flags, partial_block = self._partial_header_block
            self._on_header_block(stream_id, first_flags, partial_block + payload, flags)
        elif frame_type == frames.DATA:
            self._on_data(stream_id, flags, payload)
        elif frame_type == frames.WINDOW_UPDATE:
            self._on_window_update(stream_id, frames.U32.unpack(payload)[0] & frames.MAX_WINDOW)
        elif frame_type == frames.SETTINGS and not flags & frames.ACK:
            self._on_settings(payload)
        elif frame_type == frames.PING and not flags & frames.ACK:
            self._transport.write(frames.encode_frame(frames.PING, frames.ACK, 0, payload))
        elif frame_type == frames.RST_STREAM:
            call = self._calls.pop(stream_id, None)
            if call is not None and call.handler_task is not None:
                call.handler_task.cancel()

    def _on_header_block(self, stream_id: int, first_flags: int, block: bytes, flags: int) -> None:
        if len(block) > _BLOCK_LIMIT:
            raise ValueError("a header block is too large")
        if not flags & frames.END_HEADERS:
            self._partial_header_block = (stream_id, first_flags, block)
            return
        self._partial_header_block = None
        headers = dict(self._hpack_decoder.decode(block))
        if stream_id in self._calls:  # Client trailers are ignored.
            self._start_handler_if_complete(stream_id, first_flags)
        elif len(self._calls) >= _MAX_CONCURRENT_STREAMS:
            error_code = frames.U32.pack(frames.REFUSED_STREAM)
            self._transport.write(frames.encode_frame(frames.RST_STREAM, 0, stream_id, error_code))
        else:
            self._calls[stream_id] = _Call(headers.get(":path", ""), self._initial_stream_window)
            self._start_handler_if_complete(stream_id, first_flags)

    def _on_data(self, stream_id: int, flags: int, payload: bytes) -> None:
        window_increment = frames.U32.pack(len(payload))
        if payload:
            self._transport.write(frames.encode_frame(frames.WINDOW_UPDATE, 0, 0, window_increment))
        call = self._calls.get(stream_id)
        if call is None or call.handler_task is not None:
            return
        call.body += frames.strip_padding(flags, payload)
        if len(call.body) > _MESSAGE_LIMIT:
            error = RpcError(Code.RESOURCE_EXHAUSTED, f"a message must not exceed {_MESSAGE_LIMIT} bytes")
            self._send_trailers(stream_id, error)
            return
        if payload and not flags & frames.END_STREAM:
            self._transport.write(frames.encode_frame(frames.WINDOW_UPDATE, 0, stream_id, window_increment))
        self._start_handler_if_complete(stream_id, flags)

    def _start_handler_if_complete(self, stream_id: int, flags: int) -> None:
        """Starts the handler once the request is complete."""
        call = self._calls[stream_id]
        if flags & frames.END_STREAM and call.handler_task is None:
            call.handler_task = tasks.start_job(call.path, self._run_handler(stream_id, call))

    def _on_window_update(self, stream_id: int, size: int) -> None:
        if stream_id == 0:
            self._send_window += size
        elif stream_id in self._calls:
            self._calls[stream_id].send_window += size
        self._window_opened_event.set()

    def _on_settings(self, payload: bytes) -> None:
        for key, value in struct.iter_unpack(">HL", payload):
            if key == frames.INITIAL_WINDOW_SIZE:
                for call in self._calls.values():
                    call.send_window += value - self._initial_stream_window
                self._initial_stream_window = value
            elif key == frames.MAX_FRAME_SIZE:
                self._peer_max_frame_size = value
        self._transport.write(frames.encode_frame(frames.SETTINGS, frames.ACK, 0))
        self._window_opened_event.set()

    # -- answers

    async def _run_handler(self, stream_id: int, call: _Call) -> None:
        headers_sent, problem = False, None
        try:
            async with contextlib.aclosing(self._server.dispatch(call.path, bytes(call.body))) as messages:
                async for message in messages:
                    if not headers_sent:
                        headers_frame = frames.encode_frame(
                            frames.HEADERS, frames.END_HEADERS, stream_id, _HEADERS
                        )
                        self._transport.write(headers_frame)
                        headers_sent = True
                    await self._send_data(stream_id, call, b"\0" + frames.U32.pack(len(message)) + message)
        except RpcError as error:
            problem = error
        self._send_trailers(stream_id, problem, headers_sent=headers_sent)

    async def _send_data(self, stream_id: int, call: _Call, data: bytes) -> None:
        """Sends data as flow control permits."""
        while data:
            size = min(self._send_window, call.send_window, self._peer_max_frame_size, len(data))
            if size <= 0 or self._is_socket_full:
                self._window_opened_event.clear()
                await self._window_opened_event.wait()
                continue
            self._send_window -= size
            call.send_window -= size
            self._transport.write(frames.encode_frame(frames.DATA, 0, stream_id, data[:size]))
            data = data[size:]

    def _send_trailers(self, stream_id: int, error: RpcError | None, *, headers_sent: bool = False) -> None:
        """Sends the trailers, or a trailers-only response unless ``headers_sent`` is set."""
        fields = [] if headers_sent else [(":status", "200"), ("content-type", "application/grpc")]
        fields.append(("grpc-status", str(int(error.code if error else Code.OK))))
        if error is not None:
            fields.append(("grpc-message", quote(error.details, safe=" !#$&'()*+,/:;=?@[]~")))
        flags = frames.END_HEADERS | frames.END_STREAM
        self._transport.write(frames.encode_frame(frames.HEADERS, flags, stream_id, hpack.encode(fields)))
        self._calls.pop(stream_id, None)
