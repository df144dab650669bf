"""What a client always sends: its requests differ in the target only, so their headers are read once.

It holds for whole GETs that come alone. Anything else goes to the parser, which knows nothing of this.
"""

from __future__ import annotations

import re

from control_plane.apiserver.http.request import Request

#: Bytes of a request up to which its headers are kept.
LIMIT = 4096
#: Headers of requests that have a body, or want to be asked for it.
_BODY = frozenset(("content-length", "transfer-encoding", "expect"))
#: No blank and no line break: what has one is another request line than it seems.
_TARGET = re.compile(rb"/[!-~]*")


class UsualHead:
    """Of one connection: what stood behind the target of its last GET, as bytes and as headers."""

    __slots__ = ("_headers", "_tail")

    def __init__(self) -> None:
        self._tail = b""
        self._headers: dict[str, str] = {}

    def learn(self, request: Request, data: bytes) -> None:
        """``data`` is what the parser has made this request of, no more and no less."""
        end = data.find(b" HTTP/1.1\r\n")
        if (
            request.method == "GET"
            and end > 0
            and request.keep_alive
            and not (request.upgrade or request.repeated or request.http_10)
            and _BODY.isdisjoint(request.headers)
            and len(data) <= LIMIT
        ):
            self._tail = data[end:]
            # Stages take out what others must not see.
            self._headers = request.headers.copy()

    def target(self, data: bytes) -> bytes | None:
        """The target of a GET with the same headers; None for all else."""
        if not (self._tail and data.startswith(b"GET ") and data.endswith(self._tail)):
            return None
        target = data[4 : -len(self._tail)]
        return target if _TARGET.fullmatch(target) is not None else None

    def headers(self) -> dict[str, str]:
        return self._headers.copy()
