"""Parses one HTTP/1 response without I/O, and accepts what Go's client accepts.

Servers that are only ever tested against Go's client get away with folded headers, spaces in header names,
bare line feeds, a repeated Content-Length, and bytes behind the body. A strict parser rejects these. The
messages of errors are Go's.

Source: RFC 9112, Go's net/http (ReadResponse) and net/textproto.
"""

import re
from collections.abc import Generator
from typing import Final

import msgspec

from control_plane.lib.go_quote import go_quote

_VERSION: Final = re.compile(rb"HTTP/(\d)\.(\d)")
_STATUS_CODE: Final = re.compile(rb"[\d+]\d\d|-00")
_FIELD: Final = re.compile(rb"([\w!#$%&'*+.^`|~ -]+):([^\x00-\x08\x0a-\x1f\x7f]*)")
_HEXADECIMAL: Final = re.compile(rb"[0-9a-fA-F]+")
_BLANKS: Final = b" \t"
_FRAMING_FIELDS: Final = ("Content-Length", "Trailer", "Transfer-Encoding")
#: As in HTTP/2, each line counts this much more, so that empty headers count too.
_LINE_OVERHEAD: Final = 32
_CHUNK_LINE_BYTES: Final = 4096
_QUOTED_BYTES: Final = 1024
_UNEXPECTED_END: Final = "unexpected EOF"


class MalformedResponse(ValueError):
    """The response is invalid, too large or incomplete."""


class ResponseHead(msgspec.Struct, frozen=True, kw_only=True):
    """A status line and its headers, decoded as Latin-1. A name keeps its case, and any space in it."""

    version: tuple[int, int]
    status: int
    reason: str
    headers: tuple[tuple[str, str], ...]

    def values(self, name: str) -> list[str]:
        """Returns the values of a header, whose name is given in lower case."""
        return [value for field_name, value in self.headers if field_name.lower() == name]

    def unambiguous_headers(self) -> list[tuple[str, str]]:
        """Returns the headers that can be passed on: valid names, and one header that delimits the body."""
        framing = [("Content-Length", length) for length in self.values("content-length")[:1]]
        if _is_chunked(self):
            framing = [("Transfer-Encoding", "chunked")]
        return framing + [
            (name, value)
            for name, value in self.headers
            if " " not in name and name.lower() not in ("content-length", "transfer-encoding")
        ]


class ResponseParser:
    """Takes the bytes of a connection, and provides ``head`` and the decoded ``body`` as they arrive.

    Interim responses are skipped, and count towards ``head_limit``. The caller takes what it has read out of
    ``body``, and what follows the response stays in ``unparsed``. ``error`` is set instead of being raised,
    because the head and the start of the body stay valid.
    """

    def __init__(self, head_limit: int, method: str = "GET") -> None:
        self.head: ResponseHead | None = None
        self.body = bytearray()
        self.unparsed = bytearray()
        self.is_complete = False
        self.error: MalformedResponse | None = None
        self._head_limit = self._head_bytes_left = head_limit
        self._method = method
        self._has_ended = False
        self._steps = self._parse()

    def feed(self, data: bytes) -> None:
        self.unparsed += data
        if not self.is_complete and self.error is None:
            try:
                next(self._steps)
            except StopIteration:
                self.is_complete = True
            except MalformedResponse as error:
                self.error = error.with_traceback(None)

    def feed_eof(self) -> None:
        """Reports that the server has closed the connection."""
        self._has_ended = True
        self.feed(b"")

    def close(self) -> None:
        """Abandons the response, which breaks the parser's reference cycle."""
        self._steps.close()

    # Each of these generators yields when it needs more bytes.
    def _parse(self) -> Generator[None]:
        while True:
            version, status, reason = _parse_status_line((yield from self._read_head_line()))
            fields = yield from self._read_fields()
            head = ResponseHead(version=version, status=status, reason=reason, headers=fields)
            is_chunked, length = _is_chunked(head), _content_length(head)
            if status // 100 != 1 or status == 101:
                break
        self.head = head
        if self._method == "HEAD" or status in (101, 204, 304):
            return
        if is_chunked:
            yield from self._read_chunks()
        else:
            yield from self._read_body(length)

    def _wait_for_bytes(self, message: str = _UNEXPECTED_END) -> Generator[None]:
        if self._has_ended:
            raise MalformedResponse(message)
        yield

    def _read_head_line(self, end_message: str = _UNEXPECTED_END) -> Generator[None, None, bytes]:
        searched = 0
        while True:
            size = self.unparsed.find(b"\n", searched) + 1
            searched = len(self.unparsed)
            if (size or searched) + _LINE_OVERHEAD > self._head_bytes_left:
                raise MalformedResponse(
                    f"net/http: server response headers exceeded {self._head_limit} bytes; aborted"
                )
            if size or (self._has_ended and searched):
                line = self._take(size or searched)
                self._head_bytes_left -= len(line) + _LINE_OVERHEAD
                return line[:-1].removesuffix(b"\r") if size else line
            yield from self._wait_for_bytes(end_message)

    def _read_fields(
        self, end_message: str = _UNEXPECTED_END
    ) -> Generator[None, None, tuple[tuple[str, str], ...]]:
        folded_lines: list[list[bytes]] = []
        while line := (yield from self._read_head_line(end_message)):
            if line[0] not in _BLANKS:
                if b":" not in line:
                    raise MalformedResponse(f"malformed MIME header: missing colon: {_quote(line)}")
                folded_lines.append([])
            elif not folded_lines:
                raise MalformedResponse(f"malformed MIME header initial line: {_quote(line)}")
            folded_lines[-1].append(line.strip(_BLANKS))
        return tuple(_parse_field(b" ".join(parts)) for parts in folded_lines)

    def _read_body(self, length: int | None) -> Generator[None]:
        """Reads ``length`` bytes, or up to the end of the connection."""
        while length is None:
            self.body += self._take(len(self.unparsed))
            if self._has_ended:
                return
            yield
        while True:
            data = self._take(length)
            self.body += data
            length -= len(data)
            if not length:
                return
            yield from self._wait_for_bytes()

    def _read_chunks(self) -> Generator[None]:
        while True:
            while not (size := self.unparsed.find(b"\n", 0, _CHUNK_LINE_BYTES) + 1):
                if len(self.unparsed) >= _CHUNK_LINE_BYTES:
                    raise MalformedResponse("header line too long")
                yield from self._wait_for_bytes()
            if not (length := _parse_chunk_size(self._take(size))):
                break
            yield from self._read_body(length)
            while len(self.unparsed) < 2:
                yield from self._wait_for_bytes()
            if self._take(2) != b"\r\n":
                raise MalformedResponse("malformed chunked encoding")
        yield from self._read_fields("http: unexpected EOF reading trailer")

    def _take(self, size: int) -> bytes:
        data = bytes(self.unparsed[:size])
        del self.unparsed[:size]
        return data


def _quote(text: bytes | str) -> str:
    data = text.encode("latin-1") if isinstance(text, str) else text
    return go_quote(data[:_QUOTED_BYTES].decode("utf-8", "surrogateescape"))


def _quote_all(values: list[str]) -> str:
    return f"[{' '.join(map(_quote, values[:10]))}]"


def _parse_status_line(line: bytes) -> tuple[tuple[int, int], int, str]:
    protocol, space, rest = line.partition(b" ")
    if not space:
        raise MalformedResponse(f"malformed HTTP response {_quote(line)}")
    code, _, reason = rest.lstrip(b" ").partition(b" ")
    if not _STATUS_CODE.fullmatch(code):
        raise MalformedResponse(f"malformed HTTP status code {_quote(code)}")
    if not (version := _VERSION.fullmatch(protocol)):
        raise MalformedResponse(f"malformed HTTP version {_quote(protocol)}")
    return (int(version[1]), int(version[2])), int(code), reason.decode("latin-1")


def _parse_field(line: bytes) -> tuple[str, str]:
    if not (field := _FIELD.fullmatch(line)):
        raise MalformedResponse(f"malformed MIME header line: {_quote(line)}")
    return field[1].decode("latin-1"), field[2].strip(_BLANKS).decode("latin-1")


def _is_chunked(head: ResponseHead) -> bool:
    encodings = head.values("transfer-encoding")
    if not encodings or (0, 0) < head.version < (1, 1):
        return False
    if len(encodings) > 1:
        raise MalformedResponse(f"too many transfer encodings: {_quote_all(encodings)}")
    if encodings[0].lower() != "chunked":
        raise MalformedResponse(f"unsupported transfer encoding: {_quote(encodings[0])}")
    for name in ",".join(head.values("trailer")).title().split(","):
        if name.strip() in _FRAMING_FIELDS:
            raise MalformedResponse(f"bad trailer key {_quote(name.strip())}")
    return True


def _content_length(head: ResponseHead) -> int | None:
    values = head.values("content-length")
    if not values:
        return None
    if len(set(values)) > 1:
        text = "http: message cannot contain multiple Content-Length headers"
        raise MalformedResponse(f"{text}; got {_quote_all(values)}")
    if not values[0]:
        raise MalformedResponse('invalid empty Content-Length ""')
    digits = values[0].lstrip("0") or "0"
    if not (digits.isascii() and digits.isdigit() and len(digits) < 20 and int(digits) < 1 << 63):
        raise MalformedResponse(f"bad Content-Length {_quote(values[0])}")
    return int(digits)


def _parse_chunk_size(line: bytes) -> int:
    if b"\r" not in line:
        raise MalformedResponse("chunked line ends with bare LF")
    if line.index(b"\r") != len(line) - 2:
        raise MalformedResponse("invalid CR in chunked line")
    digits = line[:-2].rstrip(_BLANKS).partition(b";")[0]
    if not digits:
        raise MalformedResponse("empty hex number for chunk length")
    if not _HEXADECIMAL.fullmatch(digits[:17]):
        raise MalformedResponse("invalid byte in chunk length")
    if len(digits) > 16:
        raise MalformedResponse("http chunk length too large")
    return int(digits, 16)
