"""What a connection writes, handed to TLS in pieces and no faster than the socket takes them.

OpenSSL's buffer grows to the most that it was ever given at once, and stays so as long as the connection:
a client that has listed once and watches ever after would cost the size of that list. Small pieces take more
CPU, so that they are the smaller the more clients there are.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING

from control_plane.apiserver.http.messages import WRITE_HIGH_WATER

if TYPE_CHECKING:
    from control_plane.apiserver.http.request import Server

#: Bytes: a piece is one client's share of ``_FOR_ALL``, within these bounds.
SMALLEST_PIECE = 1 << 15
LARGEST_PIECE = 1 << 18
_FOR_ALL = 1 << 24
_LOW_WATER = WRITE_HIGH_WATER // 4


class Outlet:
    """The protocol passes ``pause_writing`` on to ``stop``, and ``resume_writing`` to ``go_on``."""

    __slots__ = ("_full", "_server", "_size", "_transport", "_waiting", "stopped")

    def __init__(self, transport: asyncio.Transport, server: Server) -> None:
        # A client within this process has no TLS, and takes what there is once in each turn of the loop.
        has_tls = transport.get_extra_info("ssl_object") is not None
        transport.set_write_buffer_limits(high=SMALLEST_PIECE // 2 if has_tls else WRITE_HIGH_WATER)
        self._transport = transport
        self._server = server
        self._waiting: deque[bytes | memoryview] | None = None
        self._size = 0
        self._full = False
        #: The socket takes no more.
        self.stopped = False

    @property
    def unsent(self) -> int:
        return self._size + self._transport.get_write_buffer_size()

    def write(self, data: bytes) -> bool:
        """Takes all of it; True: so much waits that the writer should."""
        if self._waiting is None:
            if not self.stopped and (len(data) <= SMALLEST_PIECE or len(data) <= self._piece_size()):
                self._transport.write(data)
                return False
            self._waiting = deque()
        self._waiting.append(data)
        self._size += len(data)
        return self._pass_on()

    def stop(self) -> None:
        self.stopped = True

    def go_on(self) -> bool:
        """Answers as ``write``."""
        self.stopped = False
        return self._pass_on()

    def close(self) -> None:
        """The transport gets what waits, and ends when it has sent it."""
        waiting, self._waiting, self._size = self._waiting, None, 0
        if waiting:
            self._transport.write(b"".join(waiting))
        self._transport.close()

    def _piece_size(self) -> int:
        clients = len(self._server.connections) + len(self._server.endless)
        return max(SMALLEST_PIECE, min(_FOR_ALL // (clients + 1), LARGEST_PIECE))

    def _pass_on(self) -> bool:
        while self._waiting and not self.stopped:
            self._transport.write(self._next_piece(self._waiting))
        if not self._waiting:
            self._waiting = None
        self._full = self._size > (_LOW_WATER if self._full else WRITE_HIGH_WATER)
        return self._full

    def _next_piece(self, waiting: deque[bytes | memoryview]) -> bytes | memoryview:
        parts, room = [], self._piece_size()
        while waiting and room:
            part = waiting.popleft()
            if len(part) > room:
                whole = memoryview(part)
                waiting.appendleft(whole[room:])
                part = whole[:room]
            parts.append(part)
            room -= len(part)
            self._size -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)
