"""HTTP/2 frame types, flags, settings and encoding.

Source: RFC 9113 (sections 4, 6 and 7).
"""

import struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

DATA: Final = 0
HEADERS: Final = 1
PRIORITY_FRAME: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

END_STREAM: Final = 0x1
ACK: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
PRIORITY: Final = 0x20

HEADER_TABLE_SIZE: Final = 1
ENABLE_PUSH: Final = 2
MAX_CONCURRENT_STREAMS: Final = 3
INITIAL_WINDOW_SIZE: Final = 4
MAX_FRAME_SIZE: Final = 5
MAX_HEADER_LIST_SIZE: Final = 6

NO_ERROR: Final = 0x0
PROTOCOL_ERROR: Final = 0x1
INTERNAL_ERROR: Final = 0x2
FLOW_CONTROL_ERROR: Final = 0x3
STREAM_CLOSED: Final = 0x5
FRAME_SIZE_ERROR: Final = 0x6
REFUSED_STREAM: Final = 0x7
CANCEL: Final = 0x8
COMPRESSION_ERROR: Final = 0x9
ENHANCE_YOUR_CALM: Final = 0xB

#: The initial settings of both peers.
DEFAULT_WINDOW: Final = 65_535
DEFAULT_FRAME_SIZE: Final = 16_384
MAX_WINDOW: Final = (1 << 31) - 1
MAX_STREAM: Final = (1 << 31) - 1
#: The nine-byte frame header: length (in two parts), type, flags and stream ID.
FRAME_HEADER: Final = struct.Struct(">HBBBL")
U32: Final = struct.Struct(">L")


def encode_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return encode_frame_header(kind, flags, stream, len(payload)) + payload


def encode_frame_header(kind: int, flags: int, stream: int, size: int) -> bytes:
    """Encodes the header of a frame whose payload is written separately."""
    return FRAME_HEADER.pack(size >> 8, size & 0xFF, kind, flags, stream)


def settings_frame(*pairs: tuple[int, int]) -> bytes:
    return encode_frame(SETTINGS, 0, 0, b"".join(struct.pack(">HL", key, value) for key, value in pairs))


def strip_padding(flags: int, payload: bytes) -> bytes:
    """Strips the padding from a DATA or HEADERS payload.

    Raises: ValueError, IndexError.
    """
    if flags & PADDED:
        end = len(payload) - payload[0]
        if end < 1:
            raise ValueError("more padding than payload")
        payload = payload[1:end]
    return payload
