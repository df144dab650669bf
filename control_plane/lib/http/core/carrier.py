"""Runs a request on its carrier, which is an HTTP/1.1 connection or an HTTP/2 stream."""

import asyncio

from control_plane.lib.http.core.messages import Disconnected
from control_plane.lib.http.core.request import Carrier, Request


async def run(carrier: Carrier, request: Request) -> None:
    """Calls the handler and sends its response."""
    try:
        response = await carrier.server.handler(request)
    except asyncio.CancelledError:
        carrier.close()
        # The task keeps this error, whose traceback would lead back to it.
        carrier.current_request = carrier.handler_task = None
        raise
    except Disconnected:
        response = None
    except Exception as error:  # A request must never stop the server.
        response = None if request.status else carrier.server.build_error_response(request, error)
        if response is None:
            carrier.abort()
    if response is not None:
        carrier.send(request, response)
    carrier.finish(request)


def run_start_callbacks(request: Request) -> None:
    """Runs the callbacks for the start of a streamed response or an upgrade."""
    callbacks, request.start_callbacks = request.start_callbacks, None
    for callback in callbacks or ():
        callback()
