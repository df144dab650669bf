"""Turns the bytes of an HTTP/2 connection into valid frames and decoded header blocks.

All of this happens before authentication, so the work is bounded: after a few milliseconds the reader lets
the event loop serve other connections, and it rejects floods of frames that carry no request.

Source: RFC 9113, sections 3.4, 4 and 6.
"""

import asyncio
import re
import struct
from collections import Counter
from collections.abc import Generator
from typing import Protocol

from control_plane.api import limits
from control_plane.lib import sockets
from control_plane.lib.grpc import frames, hpack
from control_plane.lib.http.core.request import Server

#: Work after which other connections get their turn. A small frame is one unit, about two microseconds.
MAX_WORK_PER_ITERATION = 2048
#: A header block also starts a request.
_REQUEST_WORK = 24
_PRIORITY_BYTES = 5
_SETTING_BYTES = 6
_FIXED_SIZES = {
    frames.PRIORITY_FRAME: _PRIORITY_BYTES,
    frames.RST_STREAM: 4,
    frames.PING: 8,
    frames.WINDOW_UPDATE: 4,
}
_NEED_STREAM = frozenset((frames.DATA, frames.HEADERS, frames.PRIORITY_FRAME, frames.RST_STREAM))
_NEED_NO_STREAM = frozenset((frames.SETTINGS, frames.PING, frames.GOAWAY))
_ZERO_INCREMENTS = (b"\0\0\0\0", b"\x80\0\0\0")
#: A valid WINDOW_UPDATE frame for the stream %b. It adds less than 1 MiB, so the sum of a run is valid too.
_SMALL_UPDATE = rb"\0\0\x04\x08\0%b\0(?!\0\0\0)[\0-\x0f].."
#: Consecutive updates for one stream and for the connection.
_WINDOW_UPDATE_RUN = re.compile(
    rb"%b(?:%b){3,511}" % (_SMALL_UPDATE % rb"([\0-\x7f]...)", _SMALL_UPDATE % rb"(?:\0\0\0\0|\1)"), re.DOTALL
)
_STREAM_AND_INCREMENT = struct.Struct(">5xLL")


class Http2ConnectionError(Exception):
    """A connection error. ``code`` and ``reason`` are sent to the client in GOAWAY."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code
        self.reason = reason


class Receiver(Protocol):
    """Receives parsed frames. All methods except ``on_error`` may raise ``Http2ConnectionError``."""

    def on_data(self, number: int, flags: int, payload: bytes) -> None: ...

    def on_frame(self, kind: int, flags: int, number: int, payload: bytes) -> None: ...

    def on_headers(self, number: int, flags: int, headers: hpack.Headers, size: int) -> None: ...

    def on_error(self, code: int, reason: str) -> None: ...


class _Block:
    """A header block that is still arriving or being decoded."""

    def __init__(self, number: int, flags: int) -> None:
        self.stream_id = number
        self.flags = flags
        self.data = bytearray()
        self.frame_count = 0
        self.is_large = False
        self.decode_steps: Generator[None] | None = None
        self.fields: list[tuple[str, str]] = []


class FrameReader:
    """Parses frames incrementally and yields to the event loop after a bounded amount of work."""

    def __init__(self, server: Server, transport: asyncio.Transport, receiver: Receiver) -> None:
        self._server = server
        self._transport = transport
        self._receiver: Receiver | None = receiver
        #: Since when the preface or a header block has been incomplete; 0 if neither is.
        self.headers_started_at = server.clock()
        #: Work since the last turn ended. The receiver adds its own.
        self.work_this_iteration = 0
        self._buffer = bytearray()
        self._bytes_needed = 0
        self._has_preface = self._has_settings = False
        self._parsing_deferred = self._reading_paused = False
        self._hpack_decoder = hpack.Decoder(limit=limits.HTTP2_HEADER_BYTES)
        self._partial_header_block: _Block | None = None
        self._overhead_frames = 0
        self._overhead_window_start = 0.0

    def feed(self, data: bytes) -> None:
        if self._receiver is None:
            return
        if self._buffer or self._parsing_deferred:
            self._buffer += data
            if self._parsing_deferred and not self._reading_paused:
                self._reading_paused = True
                sockets.pause_reading(self._transport)
            if self._parsing_deferred or len(self._buffer) < self._bytes_needed:
                return
            data = bytes(self._buffer)
            self._buffer.clear()
        self._parse_frames(self._receiver, data)

    def stop(self) -> None:
        """Discards what is buffered and everything that arrives later."""
        self._receiver = None
        self._buffer.clear()
        self._end_header_block()

    def count_overhead_frame(self) -> None:
        """Counts a frame that leads to no response. Raises: Http2ConnectionError."""
        now = self._server.clock()
        if now - self._overhead_window_start >= 1:
            self._overhead_frames, self._overhead_window_start = 0, now
        self._overhead_frames += 1
        if self._overhead_frames > limits.HTTP2_OVERHEAD_FRAMES + self._server.stream_limit:
            raise Http2ConnectionError(
                frames.ENHANCE_YOUR_CALM, "too many control frames, empty frames or reset streams"
            )

    def _resume_parsing(self) -> None:
        self._parsing_deferred, self.work_this_iteration = False, 0
        if self._receiver is not None:
            data = bytes(self._buffer)
            self._buffer.clear()
            self._parse_frames(self._receiver, data)
        if self._reading_paused and not self._parsing_deferred and not self._transport.is_closing():
            self._reading_paused = False
            self._transport.resume_reading()

    def _parse_frames(self, receiver: Receiver, data: bytes) -> None:
        offset, size = 0, len(data)
        self._bytes_needed = 0
        try:
            if not self._has_preface:
                offset = self._consume_preface(data)
            elif (
                self._partial_header_block is not None and self._partial_header_block.decode_steps is not None
            ):
                self._continue_decoding(receiver, self._partial_header_block)
            while (
                size - offset >= 9 and self._has_preface and self.work_this_iteration < MAX_WORK_PER_ITERATION
            ):
                length_high, length_low, frame_type, flags, stream_id = frames.FRAME_HEADER.unpack_from(
                    data, offset
                )
                length = length_high << 8 | length_low
                if length > limits.HTTP2_FRAME_BYTES:
                    raise Http2ConnectionError(frames.FRAME_SIZE_ERROR, "a frame is too large")
                if size - offset - 9 < length:
                    self._bytes_needed = 9 + length
                    break
                offset += 9 + length
                self.work_this_iteration += 1
                stream_id, payload = stream_id & frames.MAX_STREAM, data[offset - length : offset]
                # Go's client sends two updates for every few kilobytes that it reads.
                if (
                    frame_type == frames.WINDOW_UPDATE
                    and length == 4
                    and payload not in _ZERO_INCREMENTS
                    and self._has_settings
                    and self._partial_header_block is None
                ):
                    if run := _WINDOW_UPDATE_RUN.match(data, offset - 9 - length):
                        offset = run.end()
                        self._merge_window_updates(receiver, run[0])
                    else:
                        receiver.on_frame(frame_type, flags, stream_id, payload)
                else:
                    self._handle_frame(receiver, frame_type, flags, stream_id, payload)
        except Http2ConnectionError as protocol_error:
            receiver.on_error(protocol_error.code, protocol_error.reason)
        except hpack.DecodeError as error:
            receiver.on_error(frames.COMPRESSION_ERROR, str(error))
        else:
            if offset < size:
                self._buffer += memoryview(data)[offset:]
            if self.work_this_iteration >= MAX_WORK_PER_ITERATION:
                self._parsing_deferred = True
                asyncio.get_running_loop().call_soon(self._resume_parsing)

    def _merge_window_updates(self, receiver: Receiver, run: bytes) -> None:
        """Delivers one update for each stream, so that a blocked response continues in full frames."""
        totals: dict[int, int] = {}
        for (stream_id, increment), count in Counter(_STREAM_AND_INCREMENT.iter_unpack(run)).items():
            totals[stream_id] = totals.get(stream_id, 0) + increment * count
            self.work_this_iteration += count
        for stream_id, total in totals.items():
            receiver.on_frame(frames.WINDOW_UPDATE, 0, stream_id, frames.U32.pack(total))

    def _consume_preface(self, data: bytes) -> int:
        """Checks the connection preface and returns the number of bytes consumed."""
        if not data.startswith(frames.PREFACE[: len(data)]):
            raise Http2ConnectionError(frames.PROTOCOL_ERROR, "the connection preface is wrong")
        self._has_preface = len(data) >= len(frames.PREFACE)
        return len(frames.PREFACE) if self._has_preface else 0

    def _handle_frame(
        self, receiver: Receiver, frame_type: int, flags: int, stream_id: int, payload: bytes
    ) -> None:
        if not self._has_settings:
            if frame_type != frames.SETTINGS:
                raise Http2ConnectionError(frames.PROTOCOL_ERROR, "the first frame must be SETTINGS")
            self._has_settings, self.headers_started_at = True, 0.0
        if self._partial_header_block is not None:
            if frame_type != frames.CONTINUATION or stream_id != self._partial_header_block.stream_id:
                raise Http2ConnectionError(frames.PROTOCOL_ERROR, "a header block was interrupted")
            self._add_fragment(receiver, self._partial_header_block, flags, payload)
        elif frame_type == frames.DATA and stream_id:
            receiver.on_data(stream_id, flags, payload)
        elif frame_type == frames.HEADERS and stream_id:
            if flags & (frames.PADDED | frames.PRIORITY):
                payload = _header_block_fragment(flags, stream_id, payload)
            if flags & frames.END_HEADERS and len(payload) <= hpack.STEP_BYTES:
                self.work_this_iteration += len(payload) >> 2
                self._deliver_headers(receiver, stream_id, flags, self._hpack_decoder.decode(payload))
            else:
                self._partial_header_block, self.headers_started_at = (
                    _Block(stream_id, flags),
                    self._server.clock(),
                )
                self._add_fragment(receiver, self._partial_header_block, flags, payload)
        else:
            _validate_frame(frame_type, flags, stream_id, payload)
            receiver.on_frame(frame_type, flags, stream_id, payload)

    def _add_fragment(self, receiver: Receiver, block: _Block, flags: int, fragment: bytes) -> None:
        block.data += fragment
        block.frame_count += 1
        if len(block.data) > limits.HTTP2_HEADER_BYTES or block.frame_count > limits.HTTP2_HEADER_FRAMES:
            raise Http2ConnectionError(
                frames.ENHANCE_YOUR_CALM, "a header block is too large or has too many frames"
            )
        if len(block.data) > limits.LARGE_HEADER_BYTES and not block.is_large:
            block.is_large = True
            self._server.large_header_count += 1
            if self._server.large_header_count > limits.LARGE_HEADERS:
                raise Http2ConnectionError(
                    frames.ENHANCE_YOUR_CALM, "too many clients are sending large headers"
                )
        if flags & frames.END_HEADERS:
            block.decode_steps = self._hpack_decoder.decode_incrementally(bytes(block.data), block.fields)
            block.data.clear()
            self._continue_decoding(receiver, block)

    def _continue_decoding(self, receiver: Receiver, block: _Block) -> None:
        assert block.decode_steps is not None
        self.work_this_iteration = MAX_WORK_PER_ITERATION
        try:
            next(block.decode_steps)
        except StopIteration:
            self._end_header_block()
            self._deliver_headers(receiver, block.stream_id, block.flags, tuple(block.fields))

    def _end_header_block(self) -> None:
        if self._partial_header_block is not None:
            self._server.large_header_count -= self._partial_header_block.is_large
        self._partial_header_block, self.headers_started_at = None, 0.0

    def _deliver_headers(
        self, receiver: Receiver, stream_id: int, flags: int, headers: hpack.Headers
    ) -> None:
        size = self._hpack_decoder.decoded_size
        self.work_this_iteration += _REQUEST_WORK + (size >> 6)
        receiver.on_headers(stream_id, flags, headers, size)


def strip_padding(flags: int, payload: bytes) -> bytes:
    """Strips a frame's padding.

    Raises: Http2ConnectionError.
    """
    try:
        return frames.strip_padding(flags, payload)
    except ValueError, IndexError:
        raise Http2ConnectionError(frames.PROTOCOL_ERROR, "a frame has more padding than payload") from None


def _header_block_fragment(flags: int, stream_id: int, payload: bytes) -> bytes:
    """The payload of HEADERS without padding and priority."""
    payload = strip_padding(flags, payload)
    if not flags & frames.PRIORITY:
        return payload
    _validate_frame(frames.PRIORITY_FRAME, 0, stream_id, payload[:_PRIORITY_BYTES])
    return payload[_PRIORITY_BYTES:]


def _validate_frame(frame_type: int, flags: int, stream_id: int, payload: bytes) -> None:
    """The rules for a frame that do not depend on the state of its stream. Raises: Http2ConnectionError."""
    size = len(payload)
    if frame_type in (_NEED_NO_STREAM if stream_id else _NEED_STREAM):
        raise Http2ConnectionError(
            frames.PROTOCOL_ERROR, f"a frame of type {frame_type} is not allowed on stream {stream_id}"
        )
    if (
        size != _FIXED_SIZES.get(frame_type, size)
        or (frame_type == frames.GOAWAY and size < 8)
        or (frame_type == frames.SETTINGS and (size if flags & frames.ACK else size % _SETTING_BYTES))
    ):
        raise Http2ConnectionError(
            frames.FRAME_SIZE_ERROR, f"a frame of type {frame_type} cannot have {size} bytes"
        )
    if frame_type == frames.WINDOW_UPDATE:
        if not frames.U32.unpack(payload)[0] & frames.MAX_WINDOW:
            raise Http2ConnectionError(frames.PROTOCOL_ERROR, "a window increment is zero")
    elif frame_type == frames.SETTINGS:
        if size > limits.HTTP2_SETTINGS * _SETTING_BYTES:
            raise Http2ConnectionError(frames.PROTOCOL_ERROR, "too many settings in one frame")
    elif frame_type == frames.PRIORITY_FRAME:
        if frames.U32.unpack_from(payload)[0] & frames.MAX_STREAM == stream_id:
            raise Http2ConnectionError(frames.PROTOCOL_ERROR, "a stream depends on itself")
    elif frame_type in (frames.CONTINUATION, frames.PUSH_PROMISE):
        raise Http2ConnectionError(frames.PROTOCOL_ERROR, f"unexpected frame of type {frame_type}")
