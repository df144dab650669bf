"""An in-process connection between two asyncio protocols, without sockets or TLS.

As with a socket, data is delivered in a later loop iteration, so neither side is re-entered.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

_HIGH: Final = 1 << 16


class _End(asyncio.Transport):
    """The transport of one protocol. ``_far`` is the other end."""

    _far: _End

    def __init__(self, protocol: asyncio.Protocol, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__({"peername": ("127.0.0.1", 0)})
        self._protocol = protocol
        self._loop = loop
        self._parts: list[bytes] = []
        self._size = 0
        self._high = _HIGH
        self._scheduled = False
        self._blocked = False
        self._reading = True
        self._closing = False
        self._over = False

    # -- writing

    def write(self, data: Any) -> None:
        if self._closing or not data:
            return
        self._parts.append(bytes(data))
        self._size += len(data)
        if self._size > self._high and not self._blocked:
            self._blocked = True
            self._protocol.pause_writing()
        self._schedule()

    def writelines(self, list_of_data: Any) -> None:
        self.write(b"".join(list_of_data))

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._deliver)

    def _deliver(self) -> None:
        self._scheduled = False
        far = self._far
        if self._over or not far._reading:
            return
        if self._parts:
            data = self._parts[0] if len(self._parts) == 1 else b"".join(self._parts)
            self._parts.clear()
            self._size = 0
            far._protocol.data_received(data)
            if self._blocked:
                self._blocked = False
                self._protocol.resume_writing()
        if self._closing and not self._parts:
            self._end()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high = _HIGH if high is None else high

    def get_write_buffer_size(self) -> int:
        return self._size

    # -- reading

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True
        self._far._schedule()

    def is_reading(self) -> bool:
        return self._reading

    # -- life

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.Protocol)
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        """Closes the connection after delivering buffered data."""
        if not self._closing:
            self._closing = True
            self._schedule()

    def abort(self) -> None:
        self._closing = True
        self._loop.call_soon(self._end)

    def _end(self) -> None:
        """Calls ``connection_lost`` once on each protocol."""
        for end in (self, self._far):
            if not end._over:
                end._over = end._closing = True
                end._parts.clear()
                end._protocol.connection_lost(None)


def connect(one: asyncio.Protocol, other: asyncio.Protocol) -> None:
    """Makes both protocols each other's peer."""
    loop = asyncio.get_running_loop()
    near, far = _End(one, loop), _End(other, loop)
    near._far, far._far = far, near
    other.connection_made(far)
    one.connection_made(near)
