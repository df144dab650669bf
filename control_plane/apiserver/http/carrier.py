"""What carries a request: a connection of HTTP/1.1, or a stream of HTTP/2; and how each runs one.

The server sweeps over both alike: whoever has no request is idle, whoever has one may be out of time.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Protocol

from control_plane.apiserver.authentication.interface import PeerCertificate
from control_plane.apiserver.http.messages import Disconnected, Pairs, Response

if TYPE_CHECKING:
    from control_plane.apiserver.http.request import Request
    from control_plane.apiserver.http.streams import RawStream, Stream


class Server(Protocol):
    """What a connection needs of the server that accepted it."""

    connections: set[Swept]
    #: In their place, streams of HTTP/2 while they answer without a deadline: a sweep has nothing to see.
    endless: set[Swept]
    draining: bool
    large_heads: int
    #: Requests that one connection of HTTP/2 may have at once.
    stream_limit: int

    def clock(self) -> float: ...

    def certificate(self, ssl_object: ssl.SSLObject) -> PeerCertificate | None: ...

    def failed(self, request: Request, error: BaseException) -> Response: ...

    @property
    def handler(self) -> Callable[[Request], Awaitable[Response | None]]: ...


class Swept(Protocol):
    """What the server looks at once a second. ``current`` is the request that is being answered.

    ``head_since``: when the first byte of a head that is not complete came; 0: there is none.
    """

    current: Request | None
    task: asyncio.Task[None] | None

    @property
    def idle_since(self) -> float: ...

    @property
    def head_since(self) -> float: ...

    @property
    def unsent(self) -> int:
        """Bytes of answers that the client has not taken yet."""

    def close(self) -> None:
        """In good order: what was written still goes out."""

    def abort(self) -> None:
        """At once, so that the client sees that something is missing."""


class Carrier(Swept, Protocol):
    server: Server
    certificate: PeerCertificate | None
    remote_address: str
    lost: bool

    @property
    def phase(self) -> float:
        """By chance between 0 and 1, the same for all requests of a connection."""

    @property
    def paused(self) -> bool:
        """Whether the client takes less than it is sent."""

    def ask_for_body(self) -> None:
        """``100 Continue``."""

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def write(self, data: bytes) -> None: ...

    async def drain(self) -> None: ...

    def start_stream(self, request: Request, status: int, content_type: str, headers: Pairs) -> Stream: ...

    def hijack(self, request: Request, head: bytes) -> RawStream: ...

    def send(self, request: Request, response: Response) -> None:
        """Writes a whole answer."""

    def finish(self, request: Request) -> None:
        """The handler is done with the request."""


async def run(carrier: Carrier, request: Request) -> None:
    """A request's life, from its head to its answer."""
    try:
        response = await carrier.server.handler(request)
    except asyncio.CancelledError:
        carrier.close()
        carrier.current = None
        raise
    except Disconnected:
        response = None
    except Exception as error:  # the last line of defence: a request never takes the server down
        response = None if request.status else carrier.server.failed(request, error)
        if response is None:
            carrier.abort()
    if response is not None:
        carrier.send(request, response)
    carrier.finish(request)


def began(request: Request) -> None:
    """The head of a streamed answer or of an upgrade goes out."""
    callbacks, request.start_callbacks = request.start_callbacks, None
    for callback in callbacks or ():
        callback()
