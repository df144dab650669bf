"""gzip for responses. ISA-L is about ten times as fast as zlib's fastest level, with a similar ratio.

``kubeforge-dev`` does not depend on ISA-L, so zlib is the fallback.
"""

import importlib
import zlib
from typing import Any, Final, Protocol

_LEVEL: Final = 1
_GZIP: Final = zlib.MAX_WBITS | 16

try:
    _library: Any = importlib.import_module("isal.isal_zlib")
except ImportError:
    _library = zlib


class Compressor(Protocol):
    """The streaming compression interface that zlib and ISA-L share."""

    def compress(self, data: bytes, /) -> bytes: ...

    def flush(self) -> bytes: ...


def new_compressor() -> Compressor:
    stream: Compressor = _library.compressobj(_LEVEL, zlib.DEFLATED, _GZIP)
    return stream


def compress(data: bytes) -> bytes:
    compressed_data: bytes = _library.compress(data, _LEVEL, _GZIP)
    return compressed_data


def decompress(packed: bytes) -> bytes:
    """Only for data that this server has compressed: there is no limit on the size."""
    data: bytes = _library.decompress(packed, _GZIP)
    return data
