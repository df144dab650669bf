"""Parses and validates HTTP/2 request headers."""

import re

from control_plane.lib.grpc import hpack
from control_plane.lib.http.core.http2_stream import CONNECTION_SPECIFIC_HEADERS
from control_plane.lib.http.core.messages import HEADER_LINES_LIMIT

_PSEUDO = {":method", ":scheme", ":authority", ":path"}
_NAME = re.compile(r"[!#$%&'*+\-.^_`|~0-9a-z]+")
_VALUE = re.compile(r"[^\0\r\n]*")
_LENGTH = re.compile(r"[0-9]{1,19}")
_TARGET = re.compile(r"/[!-~\x80-\xff]*")


def parse_pseudo_headers(headers: hpack.Headers) -> tuple[str, str, str | None, hpack.Headers] | None:
    """Returns the method, target, authority and other headers, or None if malformed (RFC 9113, 8.3.1)."""
    pseudo_count = 0
    for name, _ in headers:
        if name not in _PSEUDO:
            break
        pseudo_count += 1
    pseudo_headers = dict(headers[:pseudo_count])
    method, target, authority_header = (
        pseudo_headers.get(":method", ""),
        pseudo_headers.get(":path", ""),
        pseudo_headers.get(":authority"),
    )
    if (
        len(pseudo_headers) != pseudo_count
        or len(headers) > HEADER_LINES_LIMIT
        or not pseudo_headers.get(":scheme")
        or not method.isalpha()
        or not _TARGET.fullmatch(target)
        or not _VALUE.fullmatch(authority_header or "")
    ):
        return None
    return method, target, authority_header, headers[pseudo_count:]


def parse_header_fields(headers: hpack.Headers) -> tuple[dict[str, str], dict[str, list[str]]] | None:
    """Returns the headers by name and the repeated ones, or None if malformed (RFC 9113, 8.2)."""
    fields: dict[str, str] = {}
    repeated_fields: dict[str, list[str]] = {}
    for name, value in headers:
        if (
            not _NAME.fullmatch(name)
            or not _VALUE.fullmatch(value)
            or name in CONNECTION_SPECIFIC_HEADERS
            or (name == "te" and value != "trailers")
        ):
            return None
        value = value.strip(" \t")
        if name in fields:
            repeated_fields.setdefault(name, [fields[name]]).append(value)
        else:
            fields[name] = value
    for name, values in repeated_fields.items():
        fields[name] = ("; " if name == "cookie" else ", ").join(values)
    if not _LENGTH.fullmatch(fields.get("content-length", "0")):
        return None
    return fields, repeated_fields
