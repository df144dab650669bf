"""The server side of an HTTP/2 connection.

A Go client multiplexes all its watches on one connection. Writes from one event loop iteration are coalesced,
because each TLS write is expensive.

Source: RFC 9113; limits as k8s.io/apiserver/pkg/server/secure_serving.go and net/http's HTTP/2 server.
"""

import asyncio
import struct
from collections.abc import Sequence

from control_plane.api import limits
from control_plane.lib.grpc import frames, hpack
from control_plane.lib.http.core.http2_head import parse_header_fields, parse_pseudo_headers
from control_plane.lib.http.core.http2_reader import FrameReader, Http2ConnectionError, strip_padding
from control_plane.lib.http.core.http2_stream import Http2Stream
from control_plane.lib.http.core.messages import READ_AHEAD, Pairs
from control_plane.lib.http.core.request import Carrier, Request, Server
from control_plane.lib.http.core.unsent_output import UNNAMED
from control_plane.lib.http.core.write_buffer import MAX_PIECE_BYTES, WriteBuffer

HEAD_LIMIT = limits.HTTP2_HEADER_BYTES
HANDLERS_PER_STREAM = limits.HTTP2_HANDLERS_PER_STREAM
UNREAD_LIMIT = limits.HTTP2_UNREAD_REPLIES
#: Seconds in which a client may finish a request that already has its response.
LINGER = 0.5
#: So many streams that the server reset are remembered, to ignore their frames that were already on the way.
_RECENT_RESETS = 256


def switch_to_http2(first: Carrier, transport: asyncio.Transport) -> None:
    """Switches a new connection to HTTP/2 after ALPN selected it."""
    connection = Http2Connection(first, transport)
    transport.set_protocol(connection)
    connection.send_server_preface()


class Http2Connection(asyncio.Protocol):
    """Multiplexes streams and manages their flow control windows."""

    #: Requests belong to the streams.
    current_request: Request | None = None
    handler_task: asyncio.Task[None] | None = None

    def __init__(self, first: Carrier, transport: asyncio.Transport) -> None:
        self.server: Server = first.server
        self.certificate = first.certificate
        self.remote_address = first.remote_address
        self.jitter_fraction = first.jitter_fraction
        self.loop = asyncio.get_running_loop()
        self.paused = False
        self.lost = False
        #: The client of the latest response, and when the socket last accepted data.
        self.client = UNNAMED
        self.read_at = 0.0
        self._frame_reader = FrameReader(self.server, transport, self)
        self._transport = transport
        self._write_buffer = WriteBuffer(transport, self.server)
        self._idle_since = self.headers_started_at
        self._streams: dict[int, Http2Stream] = {}
        self._blocked_streams: dict[int, Http2Stream] = {}
        self._last_stream_id = 0
        #: The stream numbers that the client skipped most recently.
        self._skipped_stream_ids = range(0)
        self._recent_resets: dict[int, None] = {}
        self._running_handlers = 0
        #: Running handlers with large headers, and what each counts towards HTTP2_OPEN_HEADER_BYTES.
        self._large_header_handlers: dict[asyncio.Task[None], int] = {}
        self._goaway_sent = self._is_aborted = False
        #: The last request's headers, raw and parsed.
        self._header_cache: tuple[hpack.Headers, dict[str, str], dict[str, list[str]]] = ((), {}, {})
        self._write_queue: list[bytes | memoryview] = []
        self._queued_bytes = 0
        self._unacked_bytes = 0
        self._unread_replies = 0
        self._send_window = frames.DEFAULT_WINDOW
        self._initial_stream_window = frames.DEFAULT_WINDOW
        self._peer_max_frame_size = frames.DEFAULT_FRAME_SIZE

    def send_server_preface(self) -> None:
        limit = self.server.stream_limit
        window = min(2 * READ_AHEAD * limit, frames.MAX_WINDOW)
        self.server.connections.add(self)
        self.write(
            frames.settings_frame(
                (frames.MAX_CONCURRENT_STREAMS, limit),
                (frames.INITIAL_WINDOW_SIZE, limits.HTTP2_EARLY_BODY_BYTES),
                (frames.MAX_FRAME_SIZE, limits.HTTP2_FRAME_BYTES),
                (frames.MAX_HEADER_LIST_SIZE, HEAD_LIMIT),
            )
            + frames.encode_frame(frames.WINDOW_UPDATE, 0, 0, frames.U32.pack(window - frames.DEFAULT_WINDOW))
        )

    # -- for the server

    @property
    def idle_since(self) -> float:
        return self.server.clock() if self._streams else self._idle_since

    @property
    def headers_started_at(self) -> float:
        return self._frame_reader.headers_started_at

    @property
    def unsent_bytes(self) -> int:
        return 0 if self.lost else self._write_buffer.unsent_bytes

    held_bytes = unsent_bytes

    def close(self) -> None:
        """Stops accepting streams, and closes once the open ones finish."""
        if self.lost:
            return
        if self.headers_started_at and self.server.clock() - self.headers_started_at > limits.HEADER_SECONDS:
            self.on_error(frames.ENHANCE_YOUR_CALM, "the headers did not arrive in time")
            return
        if not self._goaway_sent:
            self._send_goaway(frames.NO_ERROR)
        if not self._streams:
            self._flush()
            self._write_buffer.close()

    def abort(self) -> None:
        if not self._is_aborted and not self.lost:
            self._is_aborted = self.paused = True
            self._transport.abort()

    def _send_goaway(self, code: int, reason: str = "") -> None:
        self._goaway_sent = True
        payload = struct.pack(">LL", self._last_stream_id, code) + reason.encode()
        self.write(frames.encode_frame(frames.GOAWAY, 0, 0, payload))

    # -- transport

    def pause_writing(self) -> None:
        self._write_buffer.stop()

    def resume_writing(self) -> None:
        self._unread_replies = 0
        self.read_at = self.server.clock()
        was_paused, self.paused = self.paused, self._write_buffer.resume()
        if self.paused or not was_paused:
            return
        self._send_blocked_data()
        for stream in list(self._streams.values()):
            stream.wake_drain_waiters()

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        self.server.connections.discard(self)
        self._drop_streams()

    def _drop_streams(self) -> None:
        self._frame_reader.stop()
        self._idle_since = self.idle_since
        streams, self._streams = self._streams, {}
        self._blocked_streams.clear()
        for stream in streams.values():
            self.server.connections.discard(stream)
            stream.on_closed()

    def write(self, data: bytes | memoryview, payload: Sequence[bytes] = (), payload_size: int = 0) -> None:
        """Queues a frame. A payload in parts is copied only when the whole queue is joined."""
        was_empty = not self._write_queue
        self._write_queue.append(data)
        self._write_queue += payload
        self._queued_bytes += len(data) + payload_size
        if self._queued_bytes >= MAX_PIECE_BYTES:
            self._flush()
        elif was_empty:
            self.loop.call_soon(self._flush)

    def _count_control_frame(self) -> None:
        """Counts a frame that needs a reply. Replies would pile up for a client that never reads."""
        if not self._write_buffer.is_socket_full:
            return
        self._unread_replies += 1
        if self._unread_replies > UNREAD_LIMIT or self.unsent_bytes > limits.HTTP2_UNREAD_BYTES:
            raise Http2ConnectionError(frames.ENHANCE_YOUR_CALM, "responses are not being read")

    def _flush(self) -> None:
        pending_writes, self._write_queue, self._queued_bytes = self._write_queue, [], 0
        if pending_writes and not self.lost and not self._is_aborted:
            data = b"".join(pending_writes)
            self.paused = self._write_buffer.write(data)
            if self._write_buffer.is_socket_full:
                # Not at once: it can reset streams, and the caller may be in the middle of a frame.
                self.loop.call_soon(self.server.unsent_output.record, self, self.client, len(data))

    # -- responses

    def send_headers(self, number: int, fields: Pairs, *, end: bool) -> None:
        block = hpack.encode(fields)
        flags = frames.END_STREAM if end else 0
        if len(block) <= self._peer_max_frame_size:
            self.write(frames.encode_frame(frames.HEADERS, flags | frames.END_HEADERS, number, block))
            return
        frame_type = frames.HEADERS
        while block:
            chunk, block = block[: self._peer_max_frame_size], block[self._peer_max_frame_size :]
            self.write(
                frames.encode_frame(frame_type, flags | (0 if block else frames.END_HEADERS), number, chunk)
            )
            frame_type, flags = frames.CONTINUATION, 0

    def try_send_data(self, stream: Http2Stream, parts: list[bytes], size: int, *, end: bool) -> bool:
        """Sends the data if all of it fits the flow control windows, and returns whether it did."""
        if size and (
            self.paused or size > min(self._peer_max_frame_size, self._send_window, stream.send_window)
        ):
            return False
        self._send_window -= size
        stream.send_window -= size
        flags = frames.END_STREAM if end else 0
        self.write(frames.encode_frame_header(frames.DATA, flags, stream.stream_id, size), parts, size)
        return True

    def queue_blocked_stream(self, stream: Http2Stream) -> None:
        self._blocked_streams[stream.stream_id] = stream
        self._send_blocked_data()

    def _send_blocked_data(self) -> None:
        """Sends what the windows allow, a frame of each stream in turn, or several of the only one."""
        while self._blocked_streams and not self.paused:
            made_progress = False
            turn_bytes = MAX_PIECE_BYTES if len(self._blocked_streams) == 1 else self._peer_max_frame_size
            for stream_id, stream in list(self._blocked_streams.items()):
                data = stream.pending_chunks[0]
                size = max(0, min(len(data), turn_bytes, self._send_window, stream.send_window))
                if self.paused:
                    return
                if not size and data:
                    continue
                made_progress = True
                self._send_window -= size
                stream.send_window -= size
                if size == len(data):
                    stream.pending_chunks.popleft()
                else:
                    stream.pending_chunks[0] = data[size:]
                is_last_frame = stream.response_ended and not stream.pending_chunks
                self._write_data_frames(stream_id, data[:size], frames.END_STREAM if is_last_frame else 0)
                stream.on_bytes_sent(size)
                if not stream.pending_chunks:
                    self._blocked_streams.pop(stream_id, None)
                    if is_last_frame and stream.current_request is None:
                        self.on_response_sent(stream)
                elif self._blocked_streams.pop(stream_id, None):
                    self._blocked_streams[stream_id] = stream  # After a pause, the other streams go first.
            if not made_progress:
                return

    def _write_data_frames(self, stream_id: int, data: memoryview, last_flags: int) -> None:
        step = self._peer_max_frame_size
        last_start = max(len(data) - 1, 0) // step * step
        if last_start:
            if self._queued_bytes + len(data) > MAX_PIECE_BYTES:
                self._flush()  # Otherwise the write buffer would split the data again.
            if not self._write_queue:
                self.loop.call_soon(self._flush)
            header = frames.encode_frame_header(frames.DATA, 0, stream_id, step)
            for start in range(0, last_start, step):
                self._write_queue += header, data[start : start + step]
            self._queued_bytes += last_start + last_start // step * len(header)
        self.write(frames.encode_frame_header(frames.DATA, last_flags, stream_id, len(data) - last_start))
        self.write(data[last_start:])

    def on_handler_done(self, stream: Http2Stream, request: Request) -> None:
        """Handles the end of a handler, whose response may still be buffered."""
        if not stream.response_ended:
            self.reset_stream(stream, frames.INTERNAL_ERROR)
        elif not stream.pending_chunks:
            self.on_response_sent(stream)
        if not request.keep_alive and not self._goaway_sent:
            self.close()

    def on_response_sent(self, stream: Http2Stream) -> None:
        """The whole response is sent. The rest of the request is discarded (RFC 9113, 8.1)."""
        if stream.body_complete:
            self._remove_stream(stream)
        elif self._goaway_sent or not stream.receive_window:
            self.reset_stream(stream, frames.NO_ERROR)
        else:
            self.loop.call_later(LINGER, self._stop_lingering, stream.stream_id)

    def _stop_lingering(self, stream_id: int) -> None:
        if stream_id in self._streams:
            self.reset_stream(self._streams[stream_id], frames.NO_ERROR)

    def reset_stream(self, stream: Http2Stream, code: int) -> None:
        self._write_reset(stream.stream_id, code)
        self._remove_stream(stream)
        stream.on_closed()

    def _write_reset(self, stream_id: int, code: int) -> None:
        self.write(frames.encode_frame(frames.RST_STREAM, 0, stream_id, frames.U32.pack(code)))
        self._recent_resets[stream_id] = None
        if len(self._recent_resets) > _RECENT_RESETS:
            del self._recent_resets[next(iter(self._recent_resets))]

    def _reject_stream(self, stream_id: int, code: int) -> None:
        """A stream error that the client caused. Raises: Http2ConnectionError if there are too many."""
        self._count_control_frame()
        self._frame_reader.count_overhead_frame()
        if stream_id in self._streams:
            self.reset_stream(self._streams[stream_id], code)
        else:
            self._write_reset(stream_id, code)

    def _remove_stream(self, stream: Http2Stream) -> None:
        self._blocked_streams.pop(stream.stream_id, None)
        self.server.connections.discard(stream)
        if self._streams.pop(stream.stream_id, None) is not None and not self._streams:
            self._idle_since = self.server.clock()
            if self._goaway_sent and not self.lost:
                self.close()

    # -- frames

    def data_received(self, data: bytes) -> None:
        self._frame_reader.feed(data)

    def on_error(self, code: int, reason: str) -> None:
        self._drop_streams()
        if not self.lost and not self._transport.is_closing():
            self._send_goaway(code, reason)
            self._flush()
            self._write_buffer.close()

    def on_frame(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        if kind == frames.WINDOW_UPDATE:
            self._on_window_update(number, frames.U32.unpack(payload)[0] & frames.MAX_WINDOW)
        elif kind == frames.RST_STREAM:
            self._on_reset(number)
        else:
            self._frame_reader.count_overhead_frame()
            if kind == frames.SETTINGS and not flags & frames.ACK:
                self._on_settings(payload)
            elif kind == frames.PING and not flags & frames.ACK:
                self._count_control_frame()
                self.write(frames.encode_frame(frames.PING, frames.ACK, 0, payload))

    def _get_stream(self, stream_id: int) -> Http2Stream | None:
        """Returns None if the stream is closed. Raises: Http2ConnectionError if it was never opened."""
        stream = self._streams.get(stream_id)
        if stream is None and (
            not stream_id % 2 or (stream_id > self._last_stream_id and not self._goaway_sent)
        ):
            raise Http2ConnectionError(frames.PROTOCOL_ERROR, f"stream {stream_id} is idle")
        return stream

    def _on_reset(self, stream_id: int) -> None:
        stream = self._get_stream(stream_id)
        if stream is None or (stream.current_request is not None and not stream.current_request.status):
            self._frame_reader.count_overhead_frame()
        if stream is not None:
            self._remove_stream(stream)
            stream.on_closed()

    def on_headers(self, number: int, flags: int, headers: hpack.Headers, size: int) -> None:
        if not number % 2:
            raise Http2ConnectionError(frames.PROTOCOL_ERROR, "a client's stream must have an odd number")
        if number > self._last_stream_id and not self._goaway_sent:
            if number > self._last_stream_id + 2:
                self._skipped_stream_ids = range(self._last_stream_id + 1, number)
            self._last_stream_id = number
            self._open_stream(number, flags, headers, size)
        elif (stream := self._streams.get(number)) is not None:
            if stream.body_complete:
                self._reject_stream(number, frames.STREAM_CLOSED)
            elif not flags & frames.END_STREAM or parse_header_fields(headers) is None:
                self._reject_stream(number, frames.PROTOCOL_ERROR)
            else:  # valid trailers
                self._on_body_end(stream)
        elif number > self._last_stream_id or number in self._recent_resets:
            self._frame_reader.count_overhead_frame()
        elif number in self._skipped_stream_ids:
            raise Http2ConnectionError(frames.PROTOCOL_ERROR, "stream numbers must increase")
        else:
            raise Http2ConnectionError(frames.STREAM_CLOSED, f"stream {number} is closed")

    def _open_stream(self, stream_id: int, flags: int, headers: hpack.Headers, size: int) -> None:
        self._count_control_frame()
        limit = self.server.stream_limit
        if self._running_handlers >= HANDLERS_PER_STREAM * limit:
            raise Http2ConnectionError(frames.ENHANCE_YOUR_CALM, "too many requests were reset")
        excess_bytes = size - limits.HTTP2_FREE_HEADER_BYTES
        if len(self._streams) >= limit or (
            excess_bytes > 0 and self._open_header_bytes() + excess_bytes > limits.HTTP2_OPEN_HEADER_BYTES
        ):
            self._reject_stream(stream_id, frames.REFUSED_STREAM)
            return
        stream = Http2Stream(self, stream_id, self._initial_stream_window)
        request = self._build_request(stream, headers)
        if excess_bytes > 0:
            self._header_cache = ((), {}, {})
        if request is None or (flags & frames.END_STREAM and stream.content_length):
            self._reject_stream(stream_id, frames.PROTOCOL_ERROR)
            return
        request.keep_alive = not self.server.is_draining
        request.body_complete = stream.body_complete = bool(flags & frames.END_STREAM)
        self._streams[stream_id] = stream
        self.server.connections.add(stream)
        stream.start_request(request)
        self._running_handlers += 1
        if stream.handler_task is not None:
            stream.handler_task.add_done_callback(self._on_task_done)
            if excess_bytes > 0:
                stream.header_bytes = self._large_header_handlers[stream.handler_task] = excess_bytes

    def _open_header_bytes(self) -> int:
        """Large headers count until their response is sent, because an error message can repeat them."""
        unsent_sizes = (
            stream.header_bytes for stream in self._streams.values() if stream.handler_task is None
        )
        return sum(self._large_header_handlers.values()) + sum(unsent_sizes)

    def _build_request(self, stream: Http2Stream, headers: hpack.Headers) -> Request | None:
        """Builds the request, reusing parsed headers if they repeat. Returns None if it is malformed."""
        pseudo_headers = parse_pseudo_headers(headers)
        if pseudo_headers is None:
            return None
        method, target, authority_header, regular_headers = pseudo_headers
        if regular_headers != self._header_cache[0]:
            parsed_fields = parse_header_fields(regular_headers)
            if parsed_fields is None:
                return None
            self._header_cache = (regular_headers, *parsed_fields)
        _, fields, repeated_fields = self._header_cache
        request = Request(stream, method, target.encode("latin-1"))
        # Copied because filters remove credentials from the request.
        request.headers = fields.copy()
        if repeated_fields:
            request.repeated = {name: list(values) for name, values in repeated_fields.items()}
        if authority_header is not None:
            request.headers["host"] = authority_header
        if "content-length" in fields:
            stream.content_length = int(fields["content-length"])
        request.expects_continue = fields.get("expect", "").lower() == "100-continue"
        return request

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._running_handlers -= 1
        self._large_header_handlers.pop(task, None)

    def on_data(self, number: int, flags: int, payload: bytes) -> None:
        size = len(payload)
        self._unacked_bytes += size
        if self._unacked_bytes >= READ_AHEAD:
            self._count_control_frame()
            self.write(frames.encode_frame(frames.WINDOW_UPDATE, 0, 0, frames.U32.pack(self._unacked_bytes)))
            self._unacked_bytes = 0
        stream = self._streams.get(number) or self._get_stream(number)
        data = strip_padding(flags, payload) if flags & frames.PADDED else payload
        if not data and (stream is None or not flags & frames.END_STREAM):
            self._frame_reader.count_overhead_frame()
        if stream is None:
            if number <= self._last_stream_id and number not in self._recent_resets:
                self._reject_stream(number, frames.STREAM_CLOSED)
        elif stream.body_complete:
            self._reject_stream(number, frames.STREAM_CLOSED)
        elif stream.exceeds_content_length(data):
            self._reject_stream(number, frames.PROTOCOL_ERROR)
        elif not stream.feed(data, size):
            self._reject_stream(number, frames.FLOW_CONTROL_ERROR)
        elif flags & frames.END_STREAM:
            self._on_body_end(stream)
        elif not stream.receive_window and stream.current_request is None and not stream.pending_chunks:
            self.on_response_sent(stream)

    def _on_body_end(self, stream: Http2Stream) -> None:
        stream.body_complete = True
        if stream.content_length not in (None, stream.received_bytes):
            self._reject_stream(stream.stream_id, frames.PROTOCOL_ERROR)
        elif stream.current_request is not None:
            stream.current_request.body_complete = True
            stream.current_request.wake_reader()
        elif not stream.pending_chunks:
            self.on_response_sent(stream)

    def _on_window_update(self, stream_id: int, size: int) -> None:
        if stream_id == 0:
            self._send_window += size
            if self._send_window > frames.MAX_WINDOW:
                raise Http2ConnectionError(frames.FLOW_CONTROL_ERROR, "the window is too large")
        elif (stream := self._get_stream(stream_id)) is not None:
            stream.send_window += size
            if stream.send_window > frames.MAX_WINDOW:
                self._reject_stream(stream_id, frames.FLOW_CONTROL_ERROR)
        if self._blocked_streams:
            self._frame_reader.work_this_iteration += len(self._blocked_streams)
            self._send_blocked_data()

    def _on_settings(self, payload: bytes) -> None:
        old_window = self._initial_stream_window
        for key, value in struct.iter_unpack(">HL", payload):
            if key == frames.INITIAL_WINDOW_SIZE:
                if value > frames.MAX_WINDOW:
                    raise Http2ConnectionError(frames.FLOW_CONTROL_ERROR, "the window is too large")
                self._initial_stream_window = value
            elif key == frames.MAX_FRAME_SIZE:
                if not frames.DEFAULT_FRAME_SIZE <= value < 1 << 24:
                    raise Http2ConnectionError(frames.PROTOCOL_ERROR, "the frame size is out of range")
                self._peer_max_frame_size = min(value, READ_AHEAD)
            elif key == frames.ENABLE_PUSH and value > 1:
                raise Http2ConnectionError(frames.PROTOCOL_ERROR, "SETTINGS_ENABLE_PUSH must be 0 or 1")
        for stream in self._streams.values():
            stream.send_window += self._initial_stream_window - old_window
            if stream.send_window > frames.MAX_WINDOW:
                raise Http2ConnectionError(frames.FLOW_CONTROL_ERROR, "the window is too large")
        self._frame_reader.work_this_iteration += len(self._streams) + len(payload) // 32
        self._count_control_frame()
        self.write(frames.encode_frame(frames.SETTINGS, frames.ACK, 0))
        if self._blocked_streams:
            self._send_blocked_data()
