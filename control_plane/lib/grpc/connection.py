"""An HTTP/2 client connection for gRPC calls.

Frames from one loop iteration are batched, because TLS writes are expensive. Flow control works in both
directions. A stream's window reopens only as its reader consumes messages, so a slow reader does not use
unbounded memory.

Source: RFC 9113; github.com/grpc/grpc doc/PROTOCOL-HTTP2.md.
"""

import asyncio
import struct
from collections import deque
from collections.abc import Callable
from typing import cast
from urllib.parse import unquote

from control_plane.lib.grpc import frames, hpack
from control_plane.lib.grpc.status import (
    Code,
    MessageTooLarge,
    RpcError,
    code_for_http_status,
    code_for_reset,
    parse_code,
)

#: The maximum number of retries after REFUSED_STREAM.
_MAX_REFUSED_RETRIES = 10
#: Seconds before the first retry. The delay doubles each time.
_INITIAL_RETRY_DELAY = 0.001
#: Seconds until a ping is answered.
_PING_ACK_DELAY = 0.1
#: Our receive windows for a stream and for the connection.
WINDOW = 1 << 24
_CONNECTION_WINDOW = (1 << 31) - 1
#: The largest frame that we accept.
FRAME_LIMIT = 1 << 20
_HEADER_BLOCK_LIMIT = 1 << 16
_UNLIMITED_SIZE = 1 << 32
_MAX_STREAM_ID = (1 << 31) - 1


class Call:
    """Receives the events of one stream. ``stream_id`` is the stream ID, or 0 before it starts."""

    __slots__ = ("connection", "max_message_bytes", "refusal_count", "stream_id")

    def __init__(self) -> None:
        self.connection: Connection | None = None
        self.stream_id = 0
        self.refusal_count = 0
        #: A larger message ends the call with ``MessageTooLarge`` before it is read.
        self.max_message_bytes = _UNLIMITED_SIZE

    @property
    def is_buffer_full(self) -> bool:
        """Whether the receive buffer is full, so that the server must wait."""
        return False

    def on_message(self, data: bytes) -> None:
        raise NotImplementedError

    def on_end(self, error: RpcError | None) -> None:
        """Called once when the call finishes, with None on success."""
        raise NotImplementedError


class Stream:
    """The buffers and flow control state of an open HTTP/2 stream."""

    __slots__ = (
        "buffer",
        "bytes_needed",
        "call",
        "headers",
        "request",
        "send_window",
        "unacked_bytes",
        "unsent_data",
    )

    def __init__(self, call: Call, window: int, request: tuple[bytes, bytes, bool]) -> None:
        self.call = call
        #: The headers, first message and end flag, kept for retries. None after a second message.
        self.request: tuple[bytes, bytes, bool] | None = request
        self.send_window = window
        self.unacked_bytes = 0
        #: The start of an incomplete message, and the size that it must reach before it is parsed again.
        self.buffer = bytearray()
        self.bytes_needed = 0
        self.headers: hpack.Headers = ()
        #: The data that waits for the send window, and whether it ends the stream.
        self.unsent_data: tuple[bytes | memoryview, bool] = (b"", False)


_CLIENT_PREFACE = (
    frames.PREFACE
    + frames.settings_frame(
        (frames.HEADER_TABLE_SIZE, 0),
        (frames.ENABLE_PUSH, 0),
        (frames.INITIAL_WINDOW_SIZE, WINDOW),
        (frames.MAX_FRAME_SIZE, FRAME_LIMIT),
    )
    + frames.encode_frame(
        frames.WINDOW_UPDATE, 0, 0, frames.U32.pack(_CONNECTION_WINDOW - frames.DEFAULT_WINDOW)
    )
)


type CloseCallback = Callable[["Connection"], None]


class Connection(asyncio.Protocol):
    """Multiplexes calls.

    ``accepts_new_calls`` says whether new ones can start; ``gone`` is called on close.
    """

    def __init__(self, gone: CloseCallback) -> None:
        self.accepts_new_calls = True
        self._on_closed = gone
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._streams: dict[int, Stream] = {}
        self._queued_calls: deque[tuple[bytes, bytes, bool, Call]] = deque()
        self._next_stream_id = 1
        self._write_queue: list[bytes] = []
        #: The start of an incomplete frame, and the size that it must reach before it is parsed again.
        self._read_buffer = bytearray()
        self._bytes_needed = 0
        self._partial_header_block: tuple[int, int, bytes] | None = None
        self._send_window = frames.DEFAULT_WINDOW
        self._unacked_bytes = 0
        self._initial_stream_window = frames.DEFAULT_WINDOW
        self._peer_max_frame_size = 16_384
        self._peer_max_streams = 1 << 31
        self._blocked_streams: dict[int, Stream] = {}
        #: New streams are delayed briefly after the server refuses one.
        self._new_calls_paused = False

    # -- transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's TLS transport has the methods, but is no subclass.
        self._transport = cast(asyncio.Transport, transport)
        self._transport.write(_CLIENT_PREFACE)

    def connection_lost(self, exc: Exception | None) -> None:
        self.accepts_new_calls = False
        self._on_closed(self)
        error = RpcError(Code.UNAVAILABLE, str(exc) if exc else "the server closed the connection")
        streams, self._streams = self._streams, {}
        queued_calls, self._queued_calls = self._queued_calls, deque()
        self._blocked_streams.clear()
        for stream in streams.values():
            stream.call.on_end(error)
        for entry in queued_calls:
            entry[3].on_end(error)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _write(self, data: bytes) -> None:
        if not self._write_queue:
            self._loop.call_soon(self._flush)
        self._write_queue.append(data)

    def _acknowledge_ping(self, payload: bytes) -> None:
        """Acknowledges a ping after a delay.

        Go servers send a new bandwidth probe with the next request after each acknowledgement, which would
        double the writes on a busy connection.
        """
        self._loop.call_later(
            _PING_ACK_DELAY, self._write, frames.encode_frame(frames.PING, frames.ACK, 0, payload)
        )

    def _flush(self) -> None:
        pending_writes, self._write_queue = self._write_queue, []
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(pending_writes[0] if len(pending_writes) == 1 else b"".join(pending_writes))

    # -- calls

    def start_call(self, headers: bytes, message: bytes, end: bool, call: Call) -> None:
        """Sends a request with its first message, or queues it until a stream is available."""
        call.connection = self
        if self._new_calls_paused or len(self._streams) >= self._peer_max_streams:
            self._queued_calls.append((headers, message, end, call))
            return
        stream_id = call.stream_id = self._next_stream_id
        self._next_stream_id += 2
        if self._next_stream_id > _MAX_STREAM_ID:
            self.accepts_new_calls = False
        stream = self._streams[stream_id] = Stream(call, self._initial_stream_window, (headers, message, end))
        self._send_request(stream_id, stream, headers, message, end)

    def _send_request(
        self, stream_id: int, stream: Stream, headers: bytes, message: bytes, end_stream: bool
    ) -> None:
        self._write(frames.encode_frame(frames.HEADERS, frames.END_HEADERS, stream_id, headers))
        self._send_data(stream_id, stream, _with_length_prefix(message), end_stream)

    def send(self, call: Call, message: bytes) -> None:
        """One more message on a stream that has begun."""
        stream = self._streams.get(call.stream_id)
        if stream is not None:
            stream.request = None
            self._send_data(call.stream_id, stream, _with_length_prefix(message), False)

    def cancel(self, call: Call) -> None:
        """Resets the call's stream. No further events are delivered."""
        if not call.stream_id:
            self._queued_calls = deque(entry for entry in self._queued_calls if entry[3] is not call)
        elif self._streams.pop(call.stream_id, None) is not None:
            self._blocked_streams.pop(call.stream_id, None)
            self._write(
                frames.encode_frame(frames.RST_STREAM, 0, call.stream_id, frames.U32.pack(frames.CANCEL))
            )
            self._start_queued_calls()

    def on_messages_consumed(self, call: Call) -> None:
        """Reopens the stream's window after its reader has consumed messages."""
        stream = self._streams.get(call.stream_id)
        if stream is not None:
            self._replenish_window(call.stream_id, stream)

    def _send_data(self, stream_id: int, stream: Stream, data: bytes, end_stream: bool) -> None:
        unsent_data = stream.unsent_data[0]
        if not unsent_data and len(data) <= min(
            self._peer_max_frame_size, self._send_window, stream.send_window
        ):
            self._send_window -= len(data)
            stream.send_window -= len(data)
            self._write(
                frames.encode_frame(frames.DATA, frames.END_STREAM if end_stream else 0, stream_id, data)
            )
            return
        stream.unsent_data = (memoryview(bytes(unsent_data) + data), end_stream)
        self._blocked_streams[stream_id] = stream
        self._send_blocked_data()

    def _send_blocked_data(self) -> None:
        """Sends what the windows allow."""
        for stream_id, stream in list(self._blocked_streams.items()):
            data, end = stream.unsent_data
            sent_bytes = 0
            while sent_bytes < len(data):
                size = min(
                    self._peer_max_frame_size, self._send_window, stream.send_window, len(data) - sent_bytes
                )
                if size <= 0:
                    break
                is_last_frame = end and sent_bytes + size == len(data)
                self._write(
                    frames.encode_frame(
                        frames.DATA,
                        frames.END_STREAM if is_last_frame else 0,
                        stream_id,
                        bytes(data[sent_bytes : sent_bytes + size]),
                    )
                )
                sent_bytes += size
                self._send_window -= size
                stream.send_window -= size
            stream.unsent_data = (data[sent_bytes:], end)
            if sent_bytes == len(data):
                del self._blocked_streams[stream_id]

    def _start_queued_calls(self) -> None:
        while (
            self._queued_calls and not self._new_calls_paused and len(self._streams) < self._peer_max_streams
        ):
            self.start_call(*self._queued_calls.popleft())

    def _replenish_window(self, stream_id: int, stream: Stream) -> None:
        if stream.unacked_bytes >= WINDOW // 2 and not stream.call.is_buffer_full:
            self._write(
                frames.encode_frame(frames.WINDOW_UPDATE, 0, stream_id, frames.U32.pack(stream.unacked_bytes))
            )
            stream.unacked_bytes = 0

    # -- frames

    def data_received(self, data: bytes) -> None:
        if self._read_buffer:
            self._read_buffer += data
            if len(self._read_buffer) < self._bytes_needed:
                return
            data = bytes(self._read_buffer)
            self._read_buffer.clear()
        offset, size, self._bytes_needed = 0, len(data), 0
        try:
            while size - offset >= 9:
                length_high, length_low, frame_type, flags, stream_id = frames.FRAME_HEADER.unpack_from(
                    data, offset
                )
                length = length_high << 8 | length_low
                if length > FRAME_LIMIT:
                    raise hpack.DecodeError("a frame is too large")
                if size - offset - 9 < length:
                    self._bytes_needed = 9 + length
                    break
                self._handle_frame(
                    frame_type, flags, stream_id & _MAX_STREAM_ID, data[offset + 9 : offset + 9 + length]
                )
                offset += 9 + length
        except (hpack.DecodeError, struct.error, IndexError) as error:
            self._fail_all_streams(f"malformed HTTP/2: {error}")
            return
        if offset < size:
            self._read_buffer += data[offset:]

    def _handle_frame(self, frame_type: int, flags: int, stream_id: int, payload: bytes) -> None:
        if self._partial_header_block is not None and frame_type != frames.CONTINUATION:
            raise hpack.DecodeError("a header block was interrupted")
        if frame_type == frames.DATA:
            self._on_data(flags, stream_id, payload)
        elif frame_type == frames.HEADERS:
            self._on_headers(flags, stream_id, payload)
        elif frame_type == frames.WINDOW_UPDATE:
            self._on_window_update(stream_id, frames.U32.unpack(payload)[0] & _MAX_STREAM_ID)
        elif frame_type == frames.SETTINGS:
            if not flags & frames.ACK:
                self._on_settings(payload)
        elif frame_type == frames.PING:
            if not flags & frames.ACK:
                self._acknowledge_ping(payload)
        elif frame_type == frames.RST_STREAM:
            self._on_reset(stream_id, frames.U32.unpack(payload)[0])
        elif frame_type == frames.GOAWAY:
            self._on_goaway(payload)
        elif frame_type == frames.CONTINUATION:
            self._on_continuation(flags, stream_id, payload)

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        self._unacked_bytes += len(payload)
        if self._unacked_bytes >= _CONNECTION_WINDOW // 2:
            self._write(frames.encode_frame(frames.WINDOW_UPDATE, 0, 0, frames.U32.pack(self._unacked_bytes)))
            self._unacked_bytes = 0
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        stream.unacked_bytes += len(payload)
        if flags & frames.PADDED:
            payload = payload[1 : len(payload) - payload[0]]
        self._read_messages(stream, payload)
        self._replenish_window(stream_id, stream)
        if flags & frames.END_STREAM:
            self._end_stream(stream_id, self._missing_trailers_error())

    def _read_messages(self, stream: Stream, payload: bytes) -> None:
        data = payload
        if stream.buffer:
            stream.buffer += payload
            if len(stream.buffer) < stream.bytes_needed:
                return
            data = bytes(stream.buffer)
            stream.buffer.clear()
        offset, size, call, stream.bytes_needed = 0, len(data), stream.call, 0
        while size - offset >= 5:
            length = frames.U32.unpack_from(data, offset + 1)[0]
            if data[offset] or length > call.max_message_bytes:
                self.cancel(call)
                compression_error = RpcError(
                    Code.INTERNAL, "the message is compressed, but compression was not requested"
                )
                call.on_end(
                    compression_error if data[offset] else MessageTooLarge(length, call.max_message_bytes)
                )
                return
            end = offset + 5 + length
            if end > size:
                stream.bytes_needed = 5 + length
                break
            call.on_message(data[offset + 5 : end])
            offset = end
        if offset < size:
            stream.buffer += data[offset:]

    def _missing_trailers_error(self) -> RpcError | None:
        """Returns the error for a stream that ended without gRPC's status trailers."""
        return RpcError(Code.INTERNAL, "the response has no status")

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if flags & frames.PADDED:
            payload = payload[1 : len(payload) - payload[0]]
        if flags & frames.PRIORITY:
            payload = payload[5:]
        if flags & frames.END_HEADERS:
            self._on_header_block(stream_id, flags, payload)
        else:
            self._partial_header_block = (stream_id, flags, payload)

    def _on_continuation(self, flags: int, stream_id: int, payload: bytes) -> None:
        if self._partial_header_block is None or self._partial_header_block[0] != stream_id:
            raise hpack.DecodeError("unexpected CONTINUATION frame")
        _, first_flags, partial_block = self._partial_header_block
        self._partial_header_block = (stream_id, first_flags, partial_block + payload)
        if len(self._partial_header_block[2]) > _HEADER_BLOCK_LIMIT:
            raise hpack.DecodeError("a header block is too large")
        if flags & frames.END_HEADERS:
            block, self._partial_header_block = self._partial_header_block[2], None
            self._on_header_block(stream_id, first_flags, block)

    def _on_header_block(self, stream_id: int, flags: int, block: bytes) -> None:
        headers = hpack.decode(block)
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        if not flags & frames.END_STREAM:
            stream.headers = headers
            return
        fields = dict(stream.headers + headers)
        if "grpc-status" not in fields:
            status = fields.get(":status", "")
            code = code_for_http_status(int(status)) if status.isdigit() else Code.UNKNOWN
            self._end_stream(stream_id, RpcError(code, f"the response is not gRPC (HTTP status {status})"))
            return
        code = parse_code(fields["grpc-status"])
        details = unquote(fields.get("grpc-message", ""))
        self._end_stream(stream_id, None if code is Code.OK else RpcError(code, details))

    def _on_reset(self, stream_id: int, error: int) -> None:
        """Handles RST_STREAM, and retries a refused stream, which was not processed (RFC 9113, 8.7).

        A server at its stream limit may count a finished stream slightly longer than we do.
        """
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        call = stream.call
        if (
            error == frames.REFUSED_STREAM
            and stream.request
            and self.accepts_new_calls
            and call.refusal_count < _MAX_REFUSED_RETRIES
        ):
            del self._streams[stream_id]
            self._blocked_streams.pop(stream_id, None)
            call.stream_id = 0
            self._queued_calls.appendleft((*stream.request, call))
            if not self._new_calls_paused:
                self._new_calls_paused = True
                self._loop.call_later(_INITIAL_RETRY_DELAY * 2**call.refusal_count, self._resume_queued_calls)
            call.refusal_count += 1
            return
        self._end_stream(
            stream_id, RpcError(code_for_reset(error), f"the server reset the stream (error {error})")
        )

    def _resume_queued_calls(self) -> None:
        self._new_calls_paused = False
        self._start_queued_calls()

    def _on_window_update(self, stream_id: int, size: int) -> None:
        if stream_id == 0:
            self._send_window += size
        else:
            stream = self._streams.get(stream_id)
            if stream is None:
                return
            stream.send_window += size
        if self._blocked_streams:
            self._send_blocked_data()

    def _on_settings(self, payload: bytes) -> None:
        for key, value in struct.iter_unpack(">HL", payload):
            if key == frames.INITIAL_WINDOW_SIZE:
                for stream in self._streams.values():
                    stream.send_window += value - self._initial_stream_window
                self._initial_stream_window = value
            elif key == frames.MAX_FRAME_SIZE:
                self._peer_max_frame_size = value
            elif key == frames.MAX_CONCURRENT_STREAMS:
                self._peer_max_streams = value
        self._write(frames.encode_frame(frames.SETTINGS, frames.ACK, 0, b""))
        if self._blocked_streams:
            self._send_blocked_data()
        self._start_queued_calls()

    def _on_goaway(self, payload: bytes) -> None:
        """Handles GOAWAY. Unprocessed calls fail with UNAVAILABLE, and the others may finish."""
        self.accepts_new_calls = False
        last_stream_id = frames.U32.unpack_from(payload)[0] & _MAX_STREAM_ID
        error = RpcError(Code.UNAVAILABLE, "the server is going away")
        for stream_id in [stream_id for stream_id in self._streams if stream_id > last_stream_id]:
            self._end_stream(stream_id, error)
        queued_calls, self._queued_calls = self._queued_calls, deque()
        for entry in queued_calls:
            entry[3].on_end(error)
        if not self._streams:
            self.abort()

    def _end_stream(self, stream_id: int, error: RpcError | None) -> None:
        stream = self._streams.pop(stream_id, None)
        if stream is None:
            return
        self._blocked_streams.pop(stream_id, None)
        stream.call.on_end(error)
        if self._queued_calls:
            self._start_queued_calls()
        elif not self.accepts_new_calls and not self._streams:
            self.abort()

    def _fail_all_streams(self, reason: str) -> None:
        streams, self._streams = self._streams, {}
        self.accepts_new_calls = False
        self._blocked_streams.clear()
        for stream in streams.values():
            stream.call.on_end(RpcError(Code.INTERNAL, reason))
        self.abort()


def _with_length_prefix(message: bytes) -> bytes:
    return b"\0" + frames.U32.pack(len(message)) + message
