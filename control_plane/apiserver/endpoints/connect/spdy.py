"""SPDY/3.1 framing, as far as container streams use it: this end opens streams, both ends send data.

Pure: ``Session`` turns calls into bytes and bytes into events, without I/O. Flow control is left out on
purpose, as moby/spdystream (what container runtimes speak) neither sends nor obeys window updates.

Source: SPDY Protocol Draft 3.1, sections 2.2 to 2.6.
"""

import struct
import zlib
from collections.abc import Iterable, Mapping

import msgspec

from control_plane.api import limits

VERSION = 3
SYN_STREAM, SYN_REPLY, RST_STREAM, SETTINGS, PING, GOAWAY, HEADERS, WINDOW_UPDATE = 1, 2, 3, 4, 6, 7, 8, 9
FLAG_FIN = 0x01
#: The draft's initial zlib dictionary: names with their lengths, then text.
_DICTIONARY_NAMES = tuple(
    name
    for line in (
        "options head post put delete trace accept accept-charset accept-encoding accept-language",
        "accept-ranges age allow authorization cache-control connection content-base content-encoding",
        "content-language content-length content-location content-md5 content-range content-type date",
        "etag expect expires from host if-match if-modified-since if-none-match if-range",
        "if-unmodified-since last-modified location max-forwards pragma proxy-authenticate",
        "proxy-authorization range referer retry-after server te trailer transfer-encoding upgrade",
        "user-agent vary via warning www-authenticate method get status",
    )
    for name in line.split()
)
_DICTIONARY_EXTRA_NAMES = (
    "200 OK",
    "version",
    "HTTP/1.1",
    "url",
    "public",
    "set-cookie",
    "keep-alive",
    "origin",
)
_DICTIONARY_TEXT = (
    "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505"
    "203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized"
    "403 Forbidden404 Not Found500 Internal Server Error501 Not Implemented503 Service Unavailable"
    "Jan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMT"
    "chunked,text/html,image/png,image/jpg,image/gif,application/xml,application/xhtml+xml,text/plain,"
    "text/javascript,publicprivatemax-age=gzip,deflate,sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0."
)
DICTIONARY = (
    b"".join(
        struct.pack(">I", len(name)) + name.encode()
        for name in (*_DICTIONARY_NAMES, *_DICTIONARY_EXTRA_NAMES)
    )
    + _DICTIONARY_TEXT.encode()
)
#: Names and values in one header block.
_MAX_HEADERS = 100


class Data(msgspec.Struct, frozen=True):
    """Data arrived on a stream."""

    stream: int
    data: bytes
    fin: bool


class Reset(msgspec.Struct, frozen=True):
    """The peer reset a stream."""

    stream: int
    status: int


class Reply(msgspec.Struct, frozen=True):
    """The peer accepted a stream."""

    stream: int
    fin: bool


class Opened(msgspec.Struct, frozen=True):
    """The other end has opened a stream."""

    stream: int
    headers: Mapping[str, str]
    fin: bool


class Pinged(msgspec.Struct, frozen=True):
    """The peer sent a ping, and ``answer`` is the frame to send back."""

    answer: bytes


class Closed(msgspec.Struct, frozen=True):
    """The peer sent GOAWAY."""

    status: int


type FrameEvent = Data | Reset | Reply | Opened | Pinged | Closed


class ProtocolError(Exception):
    """The peer does not speak SPDY/3.1."""


class Session:
    """One end of a SPDY connection; ``first_stream`` is 1 for a client, 2 for a server."""

    def __init__(self, first_stream: int = 1) -> None:
        self._next_stream_id = first_stream
        self._own_id_parity = first_stream % 2
        self._header_compressor = zlib.compressobj(
            zlib.Z_DEFAULT_COMPRESSION, zlib.DEFLATED, zdict=DICTIONARY
        )
        self._header_decompressor = zlib.decompressobj(zdict=DICTIONARY)
        self._buffer = bytearray()

    def open_stream(self, headers: Mapping[str, str], *, fin: bool = False) -> tuple[int, bytes]:
        """A new stream's number, and the frame that opens it."""
        stream, self._next_stream_id = self._next_stream_id, self._next_stream_id + 2
        body = struct.pack(">IIBB", stream, 0, 0, 0) + self._encode_header_block(headers)
        return stream, _control_frame(SYN_STREAM, FLAG_FIN if fin else 0, body)

    def reply_frame(self, stream: int, headers: Mapping[str, str] | None = None) -> bytes:
        return _control_frame(
            SYN_REPLY, 0, struct.pack(">I", stream) + self._encode_header_block(headers or {})
        )

    @staticmethod
    def data_frame(stream: int, data: bytes, *, fin: bool = False) -> bytes:
        flags = FLAG_FIN if fin else 0
        return struct.pack(">II", stream, flags << 24 | len(data)) + data

    @staticmethod
    def reset_frame(stream: int, status: int) -> bytes:
        return _control_frame(RST_STREAM, 0, struct.pack(">II", stream, status))

    def ping_frame(self) -> bytes:
        return _control_frame(PING, 0, struct.pack(">I", 2 - self._own_id_parity))

    @staticmethod
    def goaway_frame(last_stream: int = 0, status: int = 0) -> bytes:
        return _control_frame(GOAWAY, 0, struct.pack(">II", last_stream, status))

    def _encode_header_block(self, headers: Mapping[str, str]) -> bytes:
        parts = [struct.pack(">I", len(headers))]
        for name, value in headers.items():
            for text in (name.lower().encode(), value.encode()):
                parts += (struct.pack(">I", len(text)), text)
        return self._header_compressor.compress(b"".join(parts)) + self._header_compressor.flush(
            zlib.Z_SYNC_FLUSH
        )

    def receive(self, data: bytes) -> Iterable[FrameEvent]:
        """Parses received data into events and buffers an incomplete frame.

        Raises: ``ProtocolError``.
        """
        self._buffer += data
        events: list[FrameEvent] = []
        position = 0
        buffer = self._buffer
        while len(buffer) - position >= 8:
            first_word, flags_and_length = struct.unpack_from(">II", buffer, position)
            size = flags_and_length & 0xFFFFFF
            if len(buffer) - position - 8 < size:
                break
            body = bytes(buffer[position + 8 : position + 8 + size])
            position += 8 + size
            flags = flags_and_length >> 24
            if first_word >> 31:
                event = self._parse_control_frame(first_word >> 16 & 0x7FFF, first_word & 0xFFFF, flags, body)
                if event is not None:
                    events.append(event)
            else:
                events.append(Data(first_word, body, bool(flags & FLAG_FIN)))
        del buffer[:position]
        return events

    def _parse_control_frame(
        self, version: int, frame_type: int, flags: int, body: bytes
    ) -> FrameEvent | None:
        if version != VERSION:
            raise ProtocolError(f"SPDY version {version} is not supported")
        try:
            match frame_type:
                case 1:
                    (stream,) = struct.unpack_from(">I", body)
                    return Opened(
                        stream & 0x7FFFFFFF, self._decode_header_block(body[10:]), bool(flags & FLAG_FIN)
                    )
                case 2:
                    (stream,) = struct.unpack_from(">I", body)
                    self._decode_header_block(body[4:])
                    return Reply(stream & 0x7FFFFFFF, bool(flags & FLAG_FIN))
                case 3:
                    stream, status = struct.unpack_from(">II", body)
                    return Reset(stream & 0x7FFFFFFF, status)
                case 6:
                    (ping_id,) = struct.unpack_from(">I", body)
                    # A ping with our own parity is the answer to one of ours.
                    return (
                        None
                        if ping_id % 2 == self._own_id_parity
                        else Pinged(_control_frame(PING, 0, body[:4]))
                    )
                case 7:
                    return Closed(struct.unpack_from(">II", body)[1])
                case 8:
                    self._decode_header_block(body[4:])
        except (struct.error, zlib.error, UnicodeDecodeError) as error:
            raise ProtocolError(f"malformed SPDY frame of type {frame_type}: {error}") from error
        return None

    def _decode_header_block(self, block: bytes) -> dict[str, str]:
        decompressed_block = self._header_decompressor.decompress(block, limits.SPDY_HEADER_BYTES + 1)
        if len(decompressed_block) > limits.SPDY_HEADER_BYTES or self._header_decompressor.unused_data:
            raise ProtocolError("a SPDY header block is too large or has trailing data")
        if not decompressed_block:
            return {}
        (count,) = struct.unpack_from(">I", decompressed_block)
        if count > _MAX_HEADERS:
            raise ProtocolError("a SPDY header block has too many headers")
        position = 4
        headers: dict[str, str] = {}
        for _ in range(count):
            names_and_values = []
            for _ in range(2):
                (size,) = struct.unpack_from(">I", decompressed_block, position)
                position += 4
                names_and_values.append(decompressed_block[position : position + size].decode())
                position += size
            headers[names_and_values[0]] = names_and_values[1]
        return headers


def _control_frame(frame_type: int, flags: int, body: bytes) -> bytes:
    return struct.pack(">HHI", 0x8000 | VERSION, frame_type, flags << 24 | len(body)) + body
