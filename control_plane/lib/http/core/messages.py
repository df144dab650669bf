"""The response type and the size limits of the HTTP server."""

import time
from collections.abc import Iterable
from http import HTTPStatus

from control_plane.api import limits

HEADER_LIMIT = limits.HEADER_BYTES
HEADER_LINES_LIMIT = limits.HEADER_LINES
READ_AHEAD = 1 << 18
WRITE_HIGH_WATER = 1 << 20
PIPELINE_LIMIT = 16

type Pairs = Iterable[tuple[str, str]]
REASONS = {status.value: status.phrase for status in HTTPStatus}


class Response:
    """A complete response. The parts of ``body`` are only joined when they are written."""

    __slots__ = ("body", "content_type", "headers", "status")

    def __init__(
        self,
        status: int,
        body: bytes | list[bytes] = b"",
        content_type: str = "application/json",
        headers: Pairs = (),
    ) -> None:
        self.status = status
        self.body = body
        self.content_type = content_type
        self.headers = headers


def text_response(status: int, message: str, headers: Pairs = ()) -> Response:
    return Response(status, message.encode(), "text/plain; charset=utf-8", headers)


class Disconnected(ConnectionError):
    """The client has disconnected."""


_date: tuple[int, str] = (0, "")


def http_date() -> str:
    """The ``Date`` header line, made once a second."""
    global _date
    now = int(time.time())
    if _date[0] != now:
        # Unlike strftime, asctime ignores the locale. The package `email` would cost each service 0.4 MiB.
        weekday, month, day, clock, year = time.asctime(time.gmtime(now)).split()
        _date = (now, f"Date: {weekday}, {day:0>2} {month} {year} {clock} GMT\r\n")
    return _date[1]
