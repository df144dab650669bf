"""The API server's HTTP/1.1 and HTTP/2 implementation, with one task per request.

The handler gets a ``Request`` once its headers are read. It returns a ``Response``, streams with
``Request.start``, or takes over an upgraded connection with ``Request.hijack``.

In HTTP/1.1, pipelined requests run in order and only the current one writes. A body that has not fully
arrived closes the connection after the response. A disconnect cancels reads and streams, but writes always
finish, so that their outcome does not depend on the client.

Source: RFC 9112; limits as net/http's server in kube-apiserver (headers 1 MiB).
"""

from __future__ import annotations

from control_plane.apiserver.http.connection import HttpConnection
from control_plane.apiserver.http.messages import (
    HEADER_LIMIT,
    HEADER_LINES_LIMIT,
    PIPELINE_LIMIT,
    READ_AHEAD,
    WRITE_HIGH_WATER,
    Disconnected,
    Pairs,
    Response,
    http_date,
    text,
)
from control_plane.apiserver.http.request import Carrier, Request, Server, Swept
from control_plane.apiserver.http.streams import RawStream, Stream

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
    "Swept",
    "http_date",
    "text",
]
