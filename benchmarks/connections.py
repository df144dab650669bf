"""A keep-alive connection with little overhead for the load generator."""

import asyncio
from collections.abc import Callable

import httptools


class Connection(asyncio.Protocol):
    """One keep-alive connection with one request at a time; `on_watch_data` gets a watch's bytes."""

    def __init__(self) -> None:
        self.on_watch_data: Callable[[bytes], None] | None = None
        self.transport: asyncio.Transport
        self.body = b""
        self._body_chunks: list[bytes] = []
        self._response_status: asyncio.Future[int] | None = None
        self._parser = httptools.HttpResponseParser(self)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]

    def connection_lost(self, exc: Exception | None) -> None:
        if self._response_status is not None and not self._response_status.done():
            self._response_status.set_exception(
                ConnectionError(str(exc or "the server closed the connection"))
            )

    def data_received(self, data: bytes) -> None:
        self._parser.feed_data(data)

    def on_headers_complete(self) -> None:
        if self.on_watch_data is not None and self._response_status is not None:
            self._response_status.set_result(self._parser.get_status_code())
            self._response_status = None

    def on_body(self, data: bytes) -> None:
        if self.on_watch_data is not None:
            self.on_watch_data(data)
        else:
            self._body_chunks.append(data)

    def on_message_complete(self) -> None:
        self.body = b"".join(self._body_chunks)
        self._body_chunks = []
        if self._response_status is not None:
            self._response_status.set_result(self._parser.get_status_code())
            self._response_status = None

    async def send(self, request: bytes) -> int:
        """Send a request and return the response status. The response body is then in `body`."""
        self._response_status = asyncio.get_running_loop().create_future()
        self.transport.write(request)
        return await self._response_status
