"""A connection of HTTP/2: many requests at once, each a stream with windows of its own.

A Go client keeps one such connection where HTTP/1.1 needs one for each watch. What many streams write in one
turn of the loop goes out in one piece: on TLS the write is the dearer part.

Source: RFC 9113; limits as k8s.io/apiserver/pkg/server/secure_serving.go and net/http's HTTP/2 server.
"""

from __future__ import annotations

import asyncio
import struct
from typing import TYPE_CHECKING

from control_plane.apiserver.http.carrier import Server
from control_plane.apiserver.http.http2_head import read_fields, read_head
from control_plane.apiserver.http.http2_stream import Http2Stream
from control_plane.apiserver.http.messages import READ_AHEAD, Pairs
from control_plane.apiserver.http.outlet import LARGEST_PIECE, Outlet
from control_plane.apiserver.http.request import Request
from control_plane.rpc import frames, hpack

if TYPE_CHECKING:
    from control_plane.apiserver.http.connection import HttpConnection

#: Bytes of a request's headers. Reading them is our own work here, so it is less than HTTP/1.1's.
HEAD_LIMIT = 1 << 18
#: Handlers that may still run, as a multiple of the streams that may be open: a client that begins requests
#: and gives them up at once makes work without ever having many.
RUNNING_FACTOR = 4
#: Answers to a client's frames (PING, SETTINGS, streams refused) while it reads nothing.
UNREAD_LIMIT = 1000
_STREAM = (1 << 31) - 1


class Broken(Exception):
    """The client does not speak HTTP/2 as agreed; ``code`` is the error that it is told."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code
        self.reason = reason


def take_over(first: HttpConnection, transport: asyncio.Transport) -> None:
    """The client has chosen HTTP/2 in the TLS handshake of a connection that has just been accepted."""
    connection = Http2Connection(first, transport)
    transport.set_protocol(connection)
    connection.greet()


class Http2Connection(asyncio.Protocol):
    #: Its streams have requests, it has none.
    current: Request | None = None
    task: asyncio.Task[None] | None = None

    def __init__(self, first: HttpConnection, transport: asyncio.Transport) -> None:
        self.server: Server = first.server
        self.certificate = first.certificate
        self.remote_address = first.remote_address
        self.phase = first.phase
        self.paused = False
        self.lost = False
        self.head_since = self.server.clock()
        self._transport = transport
        self._outlet = Outlet(transport, self.server)
        self._idle_since = self.head_since
        self._streams: dict[int, Http2Stream] = {}
        self._blocked: dict[int, Http2Stream] = {}
        self._last = 0
        self._running = 0
        self._leaving = False
        self._greeted = False
        self._decoder = hpack.Decoder(limit=HEAD_LIMIT)
        self._received = b""
        #: The last request's headers, as they came and as they were read.
        self._usual: tuple[hpack.Headers, dict[str, str], dict[str, list[str]]] = ((), {}, {})
        #: Stream, flags and block of a head that goes on in further frames.
        self._head: tuple[int, int, bytes] | None = None
        self._out: list[bytes | memoryview] = []
        self._out_size = 0
        self._owed = 0
        self._unread = 0
        self._window = frames.DEFAULT_WINDOW
        self._stream_window = frames.DEFAULT_WINDOW
        self._frame_size = frames.DEFAULT_FRAME_SIZE

    def greet(self) -> None:
        limit = self.server.stream_limit
        self.server.connections.add(self)
        self.write(
            frames.settings(
                (frames.MAX_CONCURRENT_STREAMS, limit),
                (frames.INITIAL_WINDOW_SIZE, READ_AHEAD),
                (frames.MAX_FRAME_SIZE, READ_AHEAD),
                (frames.MAX_HEADER_LIST_SIZE, HEAD_LIMIT),
            )
            + frames.frame(
                frames.WINDOW_UPDATE, 0, 0, frames.U32.pack(READ_AHEAD * limit - frames.DEFAULT_WINDOW)
            )
        )

    # -- for the server

    @property
    def idle_since(self) -> float:
        return self.server.clock() if self._streams else self._idle_since

    @property
    def unsent(self) -> int:
        return 0 if self.lost else self._outlet.unsent

    def close(self) -> None:
        """No stream begins any more; those that are open end first."""
        if self.lost:
            return
        if not self._leaving:
            self._go_away(frames.NO_ERROR)
        if not self._streams:
            self._flush()
            self._outlet.close()

    def abort(self) -> None:
        self._transport.abort()

    def _go_away(self, code: int, reason: str = "") -> None:
        self._leaving = True
        payload = struct.pack(">LL", self._last, code) + reason.encode()
        self.write(frames.frame(frames.GOAWAY, 0, 0, payload))

    # -- transport

    def pause_writing(self) -> None:
        self._outlet.stop()

    def resume_writing(self) -> None:
        self._unread = 0
        was_paused, self.paused = self.paused, self._outlet.go_on()
        if self.paused or not was_paused:
            return
        self._pump()
        for stream in list(self._streams.values()):
            stream.wake()

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        self.server.connections.discard(self)
        streams, self._streams = self._streams, {}
        self._blocked.clear()
        for stream in streams.values():
            self.server.connections.discard(stream)
            stream.gone()

    def write(self, data: bytes | memoryview) -> None:
        self._out.append(data)
        self._out_size += len(data)
        if self._out_size >= LARGEST_PIECE:
            self._flush()
        elif len(self._out) == 1:
            asyncio.get_running_loop().call_soon(self._flush)

    def _demanded(self) -> None:
        """A frame of the client's needs an answer: one that never reads would fill the memory with them."""
        self._unread += self._outlet.stopped
        if self._unread > UNREAD_LIMIT:
            raise Broken(frames.ENHANCE_YOUR_CALM, "answers are not read")

    def _flush(self) -> None:
        out, self._out, self._out_size = self._out, [], 0
        if out and not self.lost:
            self.paused = self._outlet.write(b"".join(out))

    # -- answers

    def head(self, number: int, fields: Pairs, *, end: bool) -> None:
        block = hpack.encode(fields)
        flags = frames.END_STREAM if end else 0
        if len(block) <= self._frame_size:
            self.write(frames.frame(frames.HEADERS, flags | frames.END_HEADERS, number, block))
            return
        kind = frames.HEADERS
        while block:
            piece, block = block[: self._frame_size], block[self._frame_size :]
            self.write(frames.frame(kind, flags | (0 if block else frames.END_HEADERS), number, piece))
            kind, flags = frames.CONTINUATION, 0

    def send_now(self, stream: Http2Stream, parts: list[bytes], size: int, *, end: bool) -> bool:
        """Whether the windows took all of it."""
        if size and size > min(self._frame_size, self._window, stream.window):
            return False
        self._window -= size
        stream.window -= size
        flags = frames.END_STREAM if end else 0
        self.write(b"".join((frames.head(frames.DATA, flags, stream.number, size), *parts)))
        return True

    def send_later(self, stream: Http2Stream) -> None:
        self._blocked[stream.number] = stream
        self._pump()

    def _pump(self) -> None:
        """Sends what the windows allow, a frame of each stream in turn."""
        while self._blocked and not self.paused:
            moved = False
            for number, stream in list(self._blocked.items()):
                data = stream.pending[0]
                size = max(0, min(len(data), self._frame_size, self._window, stream.window))
                if not size and data:
                    continue
                moved = True
                self._window -= size
                stream.window -= size
                if size == len(data):
                    stream.pending.popleft()
                else:
                    stream.pending[0] = data[size:]
                last = stream.ending and not stream.pending
                self.write(frames.head(frames.DATA, frames.END_STREAM if last else 0, number, size))
                self.write(data[:size])
                stream.sent(size)
                if not stream.pending:
                    self._blocked.pop(number, None)
                    if last and stream.current is None:
                        self.over(stream)
            if not moved:
                return

    def answered(self, stream: Http2Stream, request: Request) -> None:
        """The handler has ended, though its answer may still wait for the client."""
        if not stream.ending:
            self.reset(stream, frames.INTERNAL_ERROR)
        elif not stream.pending:
            self.over(stream)
        if not request.keep_alive and not self._leaving:
            self.close()

    def over(self, stream: Http2Stream) -> None:
        """All of the answer has gone out. What is left of the body is not wanted (RFC 9113, 8.1)."""
        if stream.complete:
            self._forget(stream)
        else:
            self.reset(stream, frames.NO_ERROR)

    def reset(self, stream: Http2Stream, code: int) -> None:
        self.write(frames.frame(frames.RST_STREAM, 0, stream.number, frames.U32.pack(code)))
        self._forget(stream)
        stream.gone()

    def _forget(self, stream: Http2Stream) -> None:
        self._blocked.pop(stream.number, None)
        self.server.connections.discard(stream)
        if self._streams.pop(stream.number, None) is not None and not self._streams:
            self._idle_since = self.server.clock()
            if self._leaving and not self.lost:
                self.close()

    # -- frames

    def data_received(self, data: bytes) -> None:
        data = self._received + data if self._received else data
        at, size = 0, len(data)
        try:
            if not self._greeted:
                if not data.startswith(frames.PREFACE[:size]):
                    raise Broken(frames.PROTOCOL_ERROR, "the connection preface is wrong")
                if size < len(frames.PREFACE):
                    self._received = data
                    return
                self._greeted = True
                self.head_since = 0.0
                at = len(frames.PREFACE)
            while size - at >= 9:
                high, low, kind, flags, number = frames.HEAD.unpack_from(data, at)
                length = high << 8 | low
                if length > READ_AHEAD:
                    raise Broken(frames.FRAME_SIZE_ERROR, "a frame is too large")
                if size - at - 9 < length:
                    break
                self._frame(kind, flags, number & _STREAM, data[at + 9 : at + 9 + length])
                at += 9 + length
        except Broken as broken:
            self._break(broken.code, broken.reason)
        except hpack.DecodeError as error:
            self._break(frames.COMPRESSION_ERROR, str(error))
        except (ValueError, struct.error, IndexError):
            self._break(frames.PROTOCOL_ERROR, "a frame is malformed")
        else:
            self._received = data[at:]

    def _break(self, code: int, reason: str) -> None:
        if self.lost or self._transport.is_closing():
            return
        self._received = b""
        self._go_away(code, reason)
        self._flush()
        self._outlet.close()

    def _frame(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        if self._head is not None and (kind != frames.CONTINUATION or number != self._head[0]):
            raise Broken(frames.PROTOCOL_ERROR, "a header block was interrupted")
        if kind == frames.HEADERS:
            payload = frames.unpadded(flags, payload)
            self._on_head(number, flags, payload[5:] if flags & frames.PRIORITY else payload)
        elif kind == frames.DATA:
            self._on_data(number, flags, payload)
        elif kind == frames.WINDOW_UPDATE:
            self._on_window(number, frames.U32.unpack(payload)[0] & _STREAM)
        elif kind == frames.SETTINGS:
            if not flags & frames.ACK:
                self._on_settings(payload)
        elif kind == frames.PING:
            if not flags & frames.ACK:
                self._demanded()
                self.write(frames.frame(frames.PING, frames.ACK, 0, payload))
        elif kind == frames.RST_STREAM:
            stream = self._streams.get(number)
            if stream is not None:
                self._forget(stream)
                stream.gone()
        elif kind == frames.CONTINUATION:
            if self._head is None:
                raise Broken(frames.PROTOCOL_ERROR, "a continuation of nothing")
            _, first, begun = self._head
            self._head = None
            self._on_head(number, first | flags & frames.END_HEADERS, begun + payload)
        elif kind == frames.PUSH_PROMISE:
            raise Broken(frames.PROTOCOL_ERROR, "clients do not push")

    def _on_head(self, number: int, flags: int, block: bytes) -> None:
        if len(block) > HEAD_LIMIT:
            raise Broken(frames.ENHANCE_YOUR_CALM, "the headers are too large")
        if not flags & frames.END_HEADERS:
            self._head = (number, flags, block)
            self.head_since = self.head_since or self.server.clock()
            return
        self.head_since = 0.0
        headers = self._decoder.decode(block)
        stream = self._streams.get(number)
        if stream is not None:  # trailers
            if not flags & frames.END_STREAM:
                raise Broken(frames.PROTOCOL_ERROR, "trailers that do not end the stream")
            self._body_ended(stream)
        elif number > self._last:
            if not number % 2:
                raise Broken(frames.PROTOCOL_ERROR, "a stream of a client has an even number")
            if not self._leaving:
                self._last = number
                self._begin(number, flags, headers)

    def _begin(self, number: int, flags: int, headers: hpack.Headers) -> None:
        self._demanded()
        limit = self.server.stream_limit
        if self._running >= RUNNING_FACTOR * limit:
            raise Broken(frames.ENHANCE_YOUR_CALM, "too many requests are given up")
        stream = Http2Stream(self, number, self._stream_window)
        if len(self._streams) >= limit:
            self.reset(stream, frames.REFUSED_STREAM)
            return
        request = self._request(stream, headers)
        if request is None or (
            flags & frames.END_STREAM and request.headers.get("content-length", "0") != "0"
        ):
            self.reset(stream, frames.PROTOCOL_ERROR)
            return
        request.keep_alive = not self.server.draining
        request.complete = stream.complete = bool(flags & frames.END_STREAM)
        self._streams[number] = stream
        self.server.connections.add(stream)
        stream.begin(request)
        self._running += 1
        if stream.task is not None:
            stream.task.add_done_callback(self._ran)

    def _request(self, stream: Http2Stream, headers: hpack.Headers) -> Request | None:
        """What clients always send is read once. None: it is malformed."""
        head = read_head(headers)
        if head is None:
            return None
        method, target, authority, rest = head
        if rest != self._usual[0]:
            read = read_fields(rest)
            if read is None:
                return None
            self._usual = (rest, *read)
        _, fields, repeated = self._usual
        request = Request(stream, method, target.encode("latin-1"))
        # Stages take out what others must not see.
        request.headers = fields.copy()
        request.repeated = {name: list(values) for name, values in repeated.items()}
        if authority is not None:
            request.headers["host"] = authority
        request.expects_continue = fields.get("expect", "").lower() == "100-continue"
        return request

    def _ran(self, task: asyncio.Task[None]) -> None:
        self._running -= 1

    def _on_data(self, number: int, flags: int, payload: bytes) -> None:
        size = len(payload)
        self._owed += size
        if self._owed >= READ_AHEAD:
            self.write(frames.frame(frames.WINDOW_UPDATE, 0, 0, frames.U32.pack(self._owed)))
            self._owed = 0
        stream = self._streams.get(number)
        if stream is None:
            if not number or (number > self._last and not self._leaving):
                raise Broken(frames.PROTOCOL_ERROR, "data of no stream")
            return
        data = frames.unpadded(flags, payload)
        if stream.is_too_much(data):
            self.reset(stream, frames.PROTOCOL_ERROR)
        elif not stream.feed(data, size):
            self.reset(stream, frames.FLOW_CONTROL_ERROR)
        elif flags & frames.END_STREAM:
            self._body_ended(stream)

    def _body_ended(self, stream: Http2Stream) -> None:
        stream.complete = True
        request = stream.current
        if request is None:
            return
        length = request.headers.get("content-length")
        if length is not None and length != str(stream.received):
            self.reset(stream, frames.PROTOCOL_ERROR)
            return
        request.complete = True
        request.wake()

    def _on_window(self, number: int, size: int) -> None:
        if number == 0:
            self._window += size
            if self._window > frames.MAX_WINDOW:
                raise Broken(frames.FLOW_CONTROL_ERROR, "the window is too large")
        else:
            stream = self._streams.get(number)
            if stream is None:
                return
            stream.window += size
            if stream.window > frames.MAX_WINDOW:
                self.reset(stream, frames.FLOW_CONTROL_ERROR)
        if self._blocked:
            self._pump()

    def _on_settings(self, payload: bytes) -> None:
        for key, value in struct.iter_unpack(">HL", payload):
            if key == frames.INITIAL_WINDOW_SIZE:
                if value > frames.MAX_WINDOW:
                    raise Broken(frames.FLOW_CONTROL_ERROR, "the window is too large")
                for stream in self._streams.values():
                    stream.window += value - self._stream_window
                self._stream_window = value
            elif key == frames.MAX_FRAME_SIZE:
                if not frames.DEFAULT_FRAME_SIZE <= value < 1 << 24:
                    raise Broken(frames.PROTOCOL_ERROR, "the frame size is out of range")
                self._frame_size = min(value, READ_AHEAD)
        self._demanded()
        self.write(frames.frame(frames.SETTINGS, frames.ACK, 0))
        if self._blocked:
            self._pump()
