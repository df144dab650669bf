"""Orders pending TLS handshakes during a reconnect storm.

A handshake costs as much as a dozen requests, so only a few start in each loop iteration. The newest go
first, because clients that have waited long are about to time out.
"""

import asyncio

_BATCH_SIZE = 8
#: The ALPN entry for HTTP/2 in a ClientHello (RFC 7301, section 3.1).
_HTTP2 = b"\x02h2"


class HandshakeQueue:
    """A handshake queue that prefers HTTP/1.1 clients.

    Delayed health checks and node Leases cause failures, whereas delayed HTTP/2 watches only lag.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._http1_waiters: dict[asyncio.Future[None], None] = {}
        self._http2_waiters: dict[asyncio.Future[None], None] = {}
        self._release_scheduled = False

    async def wait_for_turn(self, hello: bytes) -> None:
        """Waits until the client that sent ``hello`` may start its handshake."""
        waiters = self._http2_waiters if _HTTP2 in hello else self._http1_waiters
        waiter = self._loop.create_future()
        waiters[waiter] = None
        if not self._release_scheduled:
            self._release_scheduled = True
            self._loop.call_soon(self._release_batch)
        try:
            await waiter
        finally:
            waiters.pop(waiter, None)

    def _release_batch(self) -> None:
        for _ in range(_BATCH_SIZE):
            waiters = self._http1_waiters or self._http2_waiters
            if not waiters:
                self._release_scheduled = False
                return
            waiter = waiters.popitem()[0]
            if not waiter.cancelled():
                waiter.set_result(None)
        self._loop.call_soon(self._release_batch)
