"""Validates HTTP/1.1 request framing and formats response headers.

Source: RFC 9112 (sections 3.2, 6.1, 6.3), net/http (readRequest, readTransfer).
"""

import functools

from control_plane.lib.http.core.messages import REASONS, Pairs, http_date
from control_plane.lib.http.core.request import Request


def framing_error(request: Request, version: str) -> tuple[int, str, str] | None:
    """Returns the status, reason and detail for rejecting an ambiguous request, or None.

    This adds to the parser's own checks against request smuggling.
    """
    headers = request.headers
    encoding = headers.get("transfer-encoding")
    if encoding is not None:
        if version != "1.1":
            return 400, "Bad Request", "transfer encoding in a request before HTTP/1.1"
        if encoding.lower() != "chunked":
            return 501, "Not Implemented", "unsupported transfer encoding"
    if version not in ("1.1", "1.0"):
        return 400, "Bad Request", "malformed HTTP version"
    if "host" in request.repeated:
        return 400, "Bad Request", "too many Host headers"
    if version == "1.1" and "host" not in headers and request.connection.server.requires_host:
        return 400, "Bad Request", "missing required Host header"
    return None


def format_response_head(
    request: Request, status: int, content_type: str, headers: Pairs, framing: str
) -> bytes:
    """Formats the status line and headers. ``framing`` is the header that delimits the body."""
    pairs = [*request.extra_headers, *headers] if headers else request.extra_headers
    lines = "\r\n".join((_status_line(status), *map(": ".join, pairs)))
    content_type_line = f"Content-Type: {content_type}\r\n" if content_type else ""
    connection_header = "" if request.keep_alive else "Connection: close\r\n"
    return f"{lines}\r\n{content_type_line}{http_date()}{framing}{connection_header}\r\n".encode(
        "latin-1", "replace"
    )


@functools.lru_cache(128)
def _status_line(status: int) -> str:
    return f"HTTP/1.1 {status} {REASONS.get(status, 'Unknown')}"


def format_rejection(status: int, message: str, detail: str) -> bytes:
    """Formats the complete response to a malformed request."""
    body = (f"{status} {message}: {detail}" if detail else f"{status} {message}").encode()
    return (
        f"HTTP/1.1 {status} {message}\r\nContent-Type: text/plain; charset=utf-8\r\n"
        f"Connection: close\r\nContent-Length: {len(body)}\r\n\r\n".encode()
        + body
    )
