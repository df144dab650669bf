"""Skips header parsing for GET requests that differ from the previous one only in their target.

This applies when one read holds exactly one request. Everything else goes to the parser.
"""

import re

from control_plane.lib.http.core.request import Request

#: Larger requests are not cached.
LIMIT = 4096
#: Headers that announce a body.
_BODY_HEADERS = frozenset(("content-length", "transfer-encoding", "expect"))
#: Whitespace in the target would change the meaning of the request line.
_TARGET = re.compile(rb"/[!-~]*")


class HeaderCache:
    """The raw and parsed headers of a connection's last GET request."""

    __slots__ = ("_headers", "_raw_header_bytes")

    def __init__(self) -> None:
        self._raw_header_bytes = b""
        self._headers: dict[str, str] = {}

    def store(self, request: Request, data: bytes) -> None:
        """Caches a request's headers. ``data`` must be exactly the bytes of that request."""
        end = data.find(b" HTTP/1.1\r\n")
        if (
            request.method == "GET"
            and end > 0
            and request.keep_alive
            and not (request.is_upgrade or request.repeated or request.http_10)
            and _BODY_HEADERS.isdisjoint(request.headers)
            and len(data) <= LIMIT
        ):
            self._raw_header_bytes = data[end:]
            # Copied because filters remove credentials from the request.
            self._headers = request.headers.copy()

    def match_target(self, data: bytes) -> bytes | None:
        """The target of a GET with the same headers; None for all else."""
        if not (
            self._raw_header_bytes and data.startswith(b"GET ") and data.endswith(self._raw_header_bytes)
        ):
            return None
        target = data[4 : -len(self._raw_header_bytes)]
        return target if _TARGET.fullmatch(target) is not None else None

    def headers(self) -> dict[str, str]:
        return self._headers.copy()
