"""HTTP/1.1 on httptools: one protocol instance per connection, one task per request.

The handler gets a ``Request`` as soon as its head is read, and returns a ``Response`` or answers itself:
through ``Request.start`` (a stream: lists, watches, logs) or ``Request.hijack`` (the raw connection after an
``Upgrade``). Requests of one connection are answered in order; a pipelined one waits.

Invariants: nothing is written to a connection by anybody but the request whose turn it is. A request that is
not read to its end closes the connection after its answer. A lost connection cancels reads and streams;
writes run to their end, because whether they took effect must not depend on the client's patience.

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
