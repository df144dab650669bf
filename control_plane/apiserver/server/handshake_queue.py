"""Whose TLS handshake is next, when thousands have come at once: the clients of a server that was lost.

A handshake costs as much as a dozen requests. A few are begun in each turn of the loop, so that those who are
there already are served in between. The newest come first: who has waited long is about to give up, and what
is begun for them is lost.
"""

from __future__ import annotations

import asyncio

_A_TURN = 8
#: As a client's first message names HTTP/2 among the protocols that it offers (RFC 7301, section 3.1).
_HTTP2 = b"\x02h2"


class Turns:
    """Clients without HTTP/2 go before the others: a load balancer's checks and the leases of our nodes,
    which are taken for dead when they wait. Watches, which come over HTTP/2, only fall behind."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._plain: dict[asyncio.Future[None], None] = {}
        self._http2: dict[asyncio.Future[None], None] = {}
        self._giving = False

    async def wait(self, hello: bytes) -> None:
        """``hello``: what the client has sent."""
        waiting = self._http2 if _HTTP2 in hello else self._plain
        turn = self._loop.create_future()
        waiting[turn] = None
        if not self._giving:
            self._giving = True
            self._loop.call_soon(self._give)
        try:
            await turn
        finally:
            waiting.pop(turn, None)

    def _give(self) -> None:
        for _ in range(_A_TURN):
            waiting = self._plain or self._http2
            if not waiting:
                self._giving = False
                return
            turn = waiting.popitem()[0]
            if not turn.cancelled():
                turn.set_result(None)
        self._loop.call_soon(self._give)
