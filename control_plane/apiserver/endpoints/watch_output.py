"""Writes watch events to a chunked response or a WebSocket.

Both drop a client that does not read: it would hold its backlog in memory.

Source: k8s.io/apiserver/pkg/endpoints/handlers/watch.go (HandleHTTP, HandleWS).
"""

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Sequence
from typing import Protocol

from control_plane.api import limits
from control_plane.apiserver import http
from control_plane.apiserver.endpoints import negotiation, representations
from control_plane.apiserver.endpoints.connect import websocket

SLOW_CLIENT_SECONDS: float = limits.UNREAD_SECONDS
_TOKEN_PROTOCOL = "base64url.bearer.authorization.k8s.io."
#: The length prefix of a protobuf event, which WebSocket messages omit.
_LENGTH = 4


class SlowClientError(http.Disconnected):
    """The client did not read for ``SLOW_CLIENT_SECONDS`` seconds."""


class Output(Protocol):
    """The transport of a watch."""

    async def send(self, frames: Sequence[representations.Frame]) -> None:
        """Sends frames to the client.

        Raises: TooSlow, or Disconnected.
        """

    def end(self, last: Sequence[representations.Frame] = ()) -> None:
        """Ends the watch cleanly, and sends ``last`` if possible."""

    async def run(self, pump: Awaitable[None]) -> None:
        """Runs the sender until it finishes or the client disconnects."""


class ChunkedOutput:
    """Sends events in a streamed HTTP response."""

    def __init__(self, request: http.Request, form: negotiation.ResponseFormat) -> None:
        # JSON watches have always been sent as plain JSON.
        media_type = form.media if form.media == negotiation.JSON else form.media + negotiation.STREAM
        self._stream = request.start(200, media_type)

    async def send(self, frames: Sequence[representations.Frame]) -> None:
        if self._stream.is_over_budget:
            await self._stream.wait_for_budget()
        self._stream.put(list(itertools.chain.from_iterable(frames)))
        if self._stream.is_congested:
            try:
                async with asyncio.timeout(SLOW_CLIENT_SECONDS):
                    await self._stream.drain()
            except TimeoutError as error:
                self._stream.abort()
                raise SlowClientError("the client does not read its watch") from error

    def end(self, last: Sequence[representations.Frame] = ()) -> None:
        with contextlib.suppress(http.Disconnected):
            self._stream.put(list(itertools.chain.from_iterable(last)))
        self._stream.end()

    async def run(self, pump: Awaitable[None]) -> None:
        await pump


class WebSocketOutput:
    """Sends JSON as text messages and protobuf as binary messages, and ignores client input."""

    def __init__(self, request: http.Request, form: negotiation.ResponseFormat) -> None:
        subprotocols = [
            name for name in websocket.offered_subprotocols(request) if not name.startswith(_TOKEN_PROTOCOL)
        ]
        self._socket = websocket.accept(request, subprotocols[0] if subprotocols else "")
        self._use_text_frames = form.media == negotiation.JSON

    async def send(self, frames: Sequence[representations.Frame]) -> None:
        try:
            async with asyncio.timeout(SLOW_CLIENT_SECONDS):
                for frame in frames:
                    data = b"".join(frame)
                    await self._socket.send(
                        data if self._use_text_frames else data[_LENGTH:], text=self._use_text_frames
                    )
        except TimeoutError as error:
            raise SlowClientError("the client does not read its watch") from error

    def end(self, last: Sequence[representations.Frame] = ()) -> None:
        """Does nothing, because ``run`` sends the close frame."""

    async def run(self, pump: Awaitable[None]) -> None:
        is_slow_client = False
        try:
            async with asyncio.TaskGroup() as group:
                send_task = group.create_task(_await_as_coroutine(pump), name="watch-send")
                receive_task = group.create_task(self._discard_client_messages(), name="watch-receive")
                await asyncio.wait((send_task, receive_task), return_when=asyncio.FIRST_COMPLETED)
                receive_task.cancel()
                send_task.cancel()
        except* SlowClientError:
            is_slow_client = True
        except* http.Disconnected:
            pass
        finally:
            await self._socket.close()
            self._socket.drop()
        if is_slow_client:
            raise SlowClientError("the client does not read its watch")

    async def _discard_client_messages(self) -> None:
        try:
            while await self._socket.receive() is not None:
                pass
        except websocket.ProtocolError as error:
            await self._socket.close(error.code, str(error))


async def _await_as_coroutine(send_events: Awaitable[None]) -> None:
    await send_events


def open_watch_output(
    request: http.Request, form: negotiation.ResponseFormat
) -> ChunkedOutput | WebSocketOutput:
    """Starts the response or accepts the WebSocket.

    Raises: StatusError 400 for WebSockets of another version.
    """
    return WebSocketOutput(request, form) if websocket.is_upgrade(request) else ChunkedOutput(request, form)
