"""gzip for responses. ISA-L is about ten times as fast as zlib's fastest level, with a similar ratio.

``kubeforge-dev`` does not depend on ISA-L, so zlib is the fallback.
"""

import importlib
import struct
import zlib
from typing import Any, Final

_LEVEL: Final = 1
_GZIP: Final = zlib.MAX_WBITS | 16
#: RFC 1952: deflate, without flags or a time. The trailer has the CRC-32 and the size.
_HEADER: Final = b"\x1f\x8b\x08\0\0\0\0\0\0\xff"
_TRAILER: Final = struct.Struct("<II")
_TINY_WINDOW_BITS: Final = 9
#: More than a chunk of small objects has, so that ordinary lists are not sampled.
_MIN_SAMPLED_BYTES: Final = 128 << 10
_SAMPLE_BYTES: Final = 16 << 10
#: Huffman coding alone gives 0.75 for base64, and 0.71 for the base64 text of that.
_HUFFMAN_RATIO: Final = 0.7

try:
    _library: Any = importlib.import_module("isal.isal_zlib")
except ImportError:
    _library = zlib


class Compressor:
    """Writes one gzip stream, with a tiny window for large pieces that have nothing to gain from a large one.

    Most large objects hold the base64 text of a compressed file, as Helm's Secrets do. Only Huffman coding
    shrinks that, and the search for repetitions would take a third of the time.
    """

    def __init__(self) -> None:
        self._checksum = self._size = self._window_bits = 0
        self._deflate: Any = None

    def compress(self, data: bytes) -> bytes:
        is_dense = len(data) >= _MIN_SAMPLED_BYTES and _lacks_repetitions(data)
        prefix = self._use_window(_TINY_WINDOW_BITS if is_dense else zlib.MAX_WBITS)
        self._checksum = _library.crc32(data, self._checksum)
        self._size += len(data)
        output: bytes = self._deflate.compress(data)
        return prefix + output

    def flush(self) -> bytes:
        """Ends the stream."""
        prefix = self._use_window(self._window_bits or zlib.MAX_WBITS)
        output: bytes = self._deflate.flush()
        return prefix + output + _TRAILER.pack(self._checksum, self._size & 0xFFFFFFFF)

    def _use_window(self, bits: int) -> bytes:
        """Returns what must precede the next block: the header, or the rest of the blocks so far."""
        if bits == self._window_bits:
            return b""
        prefix: bytes = self._deflate.flush(zlib.Z_SYNC_FLUSH) if self._deflate else _HEADER
        self._window_bits, self._deflate = bits, _library.compressobj(_LEVEL, zlib.DEFLATED, -bits)
        return prefix


def _lacks_repetitions(data: bytes) -> bool:
    sample = memoryview(data)[len(data) // 2 :][:_SAMPLE_BYTES]
    return len(_library.compress(sample, _LEVEL, _GZIP)) > _HUFFMAN_RATIO * _SAMPLE_BYTES


def compress(data: bytes) -> bytes:
    compressed_data: bytes = _library.compress(data, _LEVEL, _GZIP)
    return compressed_data


def decompress(packed: bytes) -> bytes:
    """Only for data that this server has compressed: there is no limit on the size."""
    data: bytes = _library.decompress(packed, _GZIP)
    return data
