"""Rewrites absolute links in proxied HTML pages so that they go through the proxy.

Source: k8s.io/apimachinery/pkg/util/proxy/transport.go.
"""

import re
import zlib
from collections.abc import Iterator
from typing import Final

_ATTRIBUTES: Final = (
    "action|background|cite|classid|codebase|data|formaction|href|icon|longdesc|manifest|poster|profile"
    "|src|usemap"
)
_TAG: Final = re.compile(rb"<[a-zA-Z][^<>]*>")
_LINK: Final = re.compile(
    rb"(\s(?:" + _ATTRIBUTES.encode() + rb")\s*=\s*[\"']?)(/(?!/)[^\"'\s>]*)", re.IGNORECASE
)
_MAX_TAG_LENGTH: Final = 1 << 16
_CHUNK_SIZE: Final = 1 << 14


class Rewriter:
    """Adds ``prefix`` to the links in a streamed page whose Content-Encoding is ``encoding``."""

    def __init__(self, prefix: str, encoding: str) -> None:
        self._link_prefix = prefix.encode()
        self._decompressor = (
            zlib.decompressobj(zlib.MAX_WBITS | 32) if encoding in ("gzip", "deflate") else None
        )
        self._incomplete_tag = b""

    @staticmethod
    def can_rewrite(content_type: str, encoding: str) -> bool:
        """Whether the response is HTML in a supported encoding."""
        return content_type.startswith("text/html") and encoding in ("", "identity", "gzip", "deflate")

    def feed(self, data: bytes, *, last: bool = False) -> bytes:
        """The joined result of ``rewrite_in_chunks``."""
        return b"".join(self.rewrite_in_chunks(data, last=last))

    def rewrite_in_chunks(self, data: bytes, *, last: bool = False) -> Iterator[bytes]:
        """The next part of the page in small pieces: gzip data can expand a thousandfold."""
        if self._decompressor is None:
            for start in range(0, len(data), _CHUNK_SIZE):
                yield self._rewrite_links(data[start : start + _CHUNK_SIZE])
        else:
            # After the end of the stream, zlib would collect all further input.
            while not self._decompressor.eof and (chunk := self._decompressor.decompress(data, _CHUNK_SIZE)):
                data = self._decompressor.unconsumed_tail
                yield self._rewrite_links(chunk)
        if last:
            yield self._rewrite_links(b"", last=True)

    def _rewrite_links(self, data: bytes, *, last: bool = False) -> bytes:
        """The start of a tag is held back until its end has arrived."""
        text = self._incomplete_tag + data
        start = text.rfind(b"<")
        is_complete = last or start < 0 or b">" in text[start:] or len(text) - start > _MAX_TAG_LENGTH
        cut_index = len(text) if is_complete else start
        self._incomplete_tag = text[cut_index:]
        return _TAG.sub(lambda tag: _LINK.sub(self._prefix_link, tag[0]), text[:cut_index])

    def _prefix_link(self, match: re.Match[bytes]) -> bytes:
        if match[2].startswith(self._link_prefix):
            return match[0]
        return match[1] + self._link_prefix + match[2]
