"""What carries a request: a connection of HTTP/1.1, or a stream of HTTP/2; and how each runs one.

The server sweeps over both alike: whoever has no request is idle, whoever has one may be out of time.
"""

from __future__ import annotations

import asyncio

from control_plane.apiserver.http.messages import Disconnected
from control_plane.apiserver.http.request import Carrier, Request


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
