"""The parts of the shared HTTP server core (``lib.http.core``) that the API server's handlers use."""

from control_plane.lib.http.core.connection import HttpConnection
from control_plane.lib.http.core.messages import (
    HEADER_LIMIT,
    HEADER_LINES_LIMIT,
    PIPELINE_LIMIT,
    READ_AHEAD,
    WRITE_HIGH_WATER,
    Disconnected,
    Pairs,
    Response,
    http_date,
    text_response,
)
from control_plane.lib.http.core.request import Carrier, Request, Server, TimeoutChecked
from control_plane.lib.http.core.streams import RawStream, Stream

__all__ = [
    "HEADER_LIMIT",
    "HEADER_LINES_LIMIT",
    "PIPELINE_LIMIT",
    "READ_AHEAD",
    "WRITE_HIGH_WATER",
    "Carrier",
    "Disconnected",
    "HttpConnection",
    "Pairs",
    "RawStream",
    "Request",
    "Response",
    "Server",
    "Stream",
    "TimeoutChecked",
    "http_date",
    "text_response",
]
