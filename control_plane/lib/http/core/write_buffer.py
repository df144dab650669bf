"""Feeds response data to TLS in pieces, no faster than the socket accepts it.

OpenSSL's buffer keeps the size of the largest write for the life of the connection, so each watcher would
otherwise hold memory for its initial list. Small pieces cost more CPU, so they shrink only as clients
increase.
"""

import asyncio
from collections import deque

from control_plane.lib.http.core.messages import WRITE_HIGH_WATER
lazy from control_plane.lib.http.core.request import Server

#: Bytes: a piece is one client's share of ``_TOTAL_PIECE_BYTES``, within these bounds.
MIN_PIECE_BYTES = 1 << 15
MAX_PIECE_BYTES = 1 << 18
_TOTAL_PIECE_BYTES = 1 << 24
_LOW_WATER = WRITE_HIGH_WATER // 4


class WriteBuffer:
    """A connection's write buffer. Call ``stop`` on pause_writing and ``resume`` on resume_writing."""

    __slots__ = (
        "_buffered_bytes",
        "_is_above_high_water",
        "_pending_chunks",
        "_server",
        "_transport",
        "is_socket_full",
    )

    def __init__(self, transport: asyncio.Transport, server: Server) -> None:
        # An in-process client has no TLS and drains the buffer once per loop iteration.
        has_tls = transport.get_extra_info("ssl_object") is not None
        transport.set_write_buffer_limits(high=MIN_PIECE_BYTES // 2 if has_tls else WRITE_HIGH_WATER)
        self._transport = transport
        self._server = server
        self._pending_chunks: deque[bytes | memoryview] | None = None
        self._buffered_bytes = 0
        self._is_above_high_water = False
        #: Whether the socket's buffer is full.
        self.is_socket_full = False

    @property
    def unsent_bytes(self) -> int:
        return self._buffered_bytes + self._transport.get_write_buffer_size()

    def write(self, data: bytes) -> bool:
        """Buffers the data, and returns True if the writer should pause."""
        if self._pending_chunks is None:
            if not self.is_socket_full and (len(data) <= MIN_PIECE_BYTES or len(data) <= self._piece_size()):
                self._transport.write(data)
                return False
            self._pending_chunks = deque()
        self._pending_chunks.append(data)
        self._buffered_bytes += len(data)
        return self._flush_to_transport()

    def stop(self) -> None:
        self.is_socket_full = True

    def resume(self) -> bool:
        """Resumes sending, and returns True if the writer should stay paused."""
        self.is_socket_full = False
        return self._flush_to_transport()

    def close(self) -> None:
        """Flushes the buffer to the transport and closes it."""
        pending_chunks, self._pending_chunks, self._buffered_bytes = self._pending_chunks, None, 0
        if pending_chunks:
            self._transport.write(b"".join(pending_chunks))
        self._transport.close()

    def _piece_size(self) -> int:
        clients = len(self._server.connections) + len(self._server.endless)
        return max(MIN_PIECE_BYTES, min(_TOTAL_PIECE_BYTES // (clients + 1), MAX_PIECE_BYTES))

    def _flush_to_transport(self) -> bool:
        while self._pending_chunks and not self.is_socket_full:
            self._transport.write(self._next_piece(self._pending_chunks))
        if not self._pending_chunks:
            self._pending_chunks = None
        self._is_above_high_water = self._buffered_bytes > (
            _LOW_WATER if self._is_above_high_water else WRITE_HIGH_WATER
        )
        return self._is_above_high_water

    def _next_piece(self, pending_chunks: deque[bytes | memoryview]) -> bytes | memoryview:
        parts, remaining_bytes = [], self._piece_size()
        while pending_chunks and remaining_bytes:
            chunk = pending_chunks.popleft()
            if len(chunk) > remaining_bytes:
                view = memoryview(chunk)
                pending_chunks.appendleft(view[remaining_bytes:])
                chunk = view[:remaining_bytes]
            parts.append(chunk)
            remaining_bytes -= len(chunk)
            self._buffered_bytes -= len(chunk)
        return parts[0] if len(parts) == 1 else b"".join(parts)
