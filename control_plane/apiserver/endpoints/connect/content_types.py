"""Gives a proxied response without a Content-Type the one that Go's HTTP server would detect.

Source: https://mimesniff.spec.whatwg.org, sections 6 and 7.1.
"""

import asyncio
import re
from typing import Protocol

#: A stream that starts silently must not hold back its headers.
_FIRST_CHUNK_SECONDS = 0.2
_INSPECTED_BYTES = 512
_HTML_TAGS = rb"!DOCTYPE HTML|HTML|HEAD|SCRIPT|IFRAME|H1|DIV|FONT|TABLE|A|STYLE|TITLE|B|BODY|BR|P|!--"
_SIGNATURES = {
    "text/html; charset=utf-8": re.compile(rb"(?i)[\t\n\f\r ]*<(?:" + _HTML_TAGS + rb")[ >]"),
    "text/xml; charset=utf-8": re.compile(rb"[\t\n\f\r ]*<\?xml"),
    "application/pdf": re.compile(rb"%PDF-"),
    "image/gif": re.compile(rb"GIF8[79]a"),
    "image/png": re.compile(rb"\x89PNG\r\n\x1a\n"),
    "image/jpeg": re.compile(rb"\xff\xd8\xff"),
    "application/x-gzip": re.compile(rb"\x1f\x8b\x08"),
    "application/zip": re.compile(rb"PK\x03\x04"),
    "application/octet-stream": re.compile(rb"(?s).*[\x00-\x08\x0b\x0e-\x1a\x1c-\x1f]"),
}


class Body(Protocol):
    async def read(self) -> bytes: ...


async def add_if_missing(headers: list[tuple[str, str]], body: Body) -> bytes:
    """Adds a Content-Type to ``headers`` if they need one. Returns the bytes that it read for that."""
    if any(name.lower() in ("content-type", "content-encoding") for name, _ in headers):
        return b""
    try:
        async with asyncio.timeout(_FIRST_CHUNK_SECONDS):
            first_chunk = await body.read()
    except TimeoutError:
        return b""
    if first_chunk:
        headers.append(("Content-Type", _detect(first_chunk[:_INSPECTED_BYTES])))
    return first_chunk


def _detect(start: bytes) -> str:
    matches = (content_type for content_type, pattern in _SIGNATURES.items() if pattern.match(start))
    return next(matches, "text/plain; charset=utf-8")
