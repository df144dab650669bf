"""The URL functions. Like Go's ParseRequestURI, they accept an absolute URL or path.

Source: k8s.io/apiserver/pkg/cel/library/urls.go, Go's net/url.
"""

from __future__ import annotations

import re
import urllib.parse
from typing import Final

from control_plane.lib.cel import functions, types, values
from control_plane.lib.cel.errors import EvaluationError
from control_plane.lib.cel.library.standard import go_quote
from control_plane.lib.cel.types import BOOL, STRING, list_of, map_of

_URL: Final = types.Type("struct", "kubernetes.URL")
_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.\-]*):", re.ASCII)
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2}).{0,2}", re.DOTALL)
#: The characters that Go does not escape in a path.
_PATH_SAFE: Final = "/:@&=+$,;~-_.!*'()%"


class URL(values.Opaque):
    """A parsed URL. ``host`` includes the port."""

    __slots__ = ("host", "path", "query", "scheme", "text")
    cel_type = _URL

    def __init__(self, text: str, scheme: str, host: str, path: str, query: str) -> None:
        self.text = text
        self.scheme = scheme
        self.host = host
        self.path = path
        self.query = query

    def __eq__(self, other: object) -> bool:
        return isinstance(other, URL) and self.text == other.text

    def __hash__(self) -> int:
        return hash(self.text)

    def __str__(self) -> str:
        return self.text


def parse(text: str) -> URL:
    """Parses a request URI.

    Raises: ValueError with Go's wording.
    """
    error_prefix = f"parse {go_quote(text)}: "
    if any(ord(char) < 0x20 or ord(char) == 0x7F for char in text):
        raise ValueError(f"{error_prefix}net/url: invalid control character in URL")
    if not text:
        raise ValueError(f"{error_prefix}empty url")
    match = _SCHEME.match(text)
    if match is None and text[0] == ":":
        raise ValueError(f"{error_prefix}missing protocol scheme")
    scheme = match[1].lower() if match else ""
    remaining_text = text[match.end() :] if match else text
    if not remaining_text.startswith("/") and (not scheme or not remaining_text):
        raise ValueError(f"{error_prefix}invalid URI for request")
    remaining_text = remaining_text.partition("#")[0]
    remaining_text, _, query = remaining_text.partition("?")
    if not remaining_text.startswith("/"):
        if not scheme:
            raise ValueError(f"{error_prefix}invalid URI for request")
        # An opaque URL, mailto:x for instance, has neither host nor path.
        return URL(text, scheme, "", "", query)
    host, path = "", remaining_text
    if remaining_text.startswith("//") and (scheme or not remaining_text.startswith("///")):
        host, slash, path = remaining_text[2:].partition("/")
        path = slash + path
        host = _parse_host(host, error_prefix)
    bad_escape = _BAD_ESCAPE.search(path)
    if bad_escape is not None:
        raise ValueError(f"{error_prefix}invalid URL escape {go_quote(bad_escape[0])}")
    return URL(text, scheme, host, path, query)


def _parse_host(text: str, error_prefix: str) -> str:
    host = text.rpartition("@")[2]
    if host.startswith("["):
        end = host.rfind("]")
        if end < 0:
            raise ValueError(f"{error_prefix}missing ']' in host")
        port = host[end + 1 :]
    else:
        colon = host.find(":")
        port = host[colon:] if colon >= 0 else ""
        bad_escape = _BAD_ESCAPE.search(host)
        if bad_escape is not None:
            raise ValueError(f"{error_prefix}invalid URL escape {go_quote(bad_escape[0])}")
        for char in host:
            if char in ' "<>\\^`{|}':
                raise ValueError(f"{error_prefix}invalid character {go_quote(char)} in host name")
    if port and not re.fullmatch(r":[0-9]*", port, re.ASCII):
        raise ValueError(f"{error_prefix}invalid port {go_quote(port)} after host")
    return host


def _string_to_url(text: str) -> URL:
    try:
        return parse(text)
    except ValueError as error:
        raise EvaluationError(f"URL parse error during conversion from string: {error}") from None


def _is_url(text: str) -> bool:
    try:
        parse(text)
    except ValueError:
        return False
    return True


def _port(url: URL) -> str:
    match = re.search(r":([0-9]*)$", url.host, re.ASCII)
    return match[1] if match else ""


def _hostname(url: URL) -> str:
    host = re.sub(r":[0-9]*$", "", url.host) if not url.host.endswith("]") else url.host
    return host[1:-1] if host.startswith("[") and host.endswith("]") else host


def _query_parameters(url: URL) -> dict[str, list[str]]:
    parameters: dict[str, list[str]] = {}
    for pair in url.query.split("&"):
        if not pair or ";" in pair:
            continue
        key, _, value = pair.partition("=")
        if _BAD_ESCAPE.search(key) or _BAD_ESCAPE.search(value):
            continue
        parameters.setdefault(urllib.parse.unquote_plus(key), []).append(urllib.parse.unquote_plus(value))
    return parameters


def register(registry: functions.Registry) -> None:
    functions.PYTHON_TYPES["kubernetes.URL"] = URL
    registry.types_by_name["kubernetes.URL"] = _URL
    add, add_member = registry.add, registry.add_member_function
    add("url", "string_to_url", (STRING,), _URL, _string_to_url)
    add("isURL", "is_url_string", (STRING,), BOOL, _is_url)
    add_member("getScheme", "url_get_scheme", (_URL,), STRING, lambda url: url.scheme)
    add_member("getHost", "url_get_host", (_URL,), STRING, lambda url: url.host)
    add_member("getHostname", "url_get_hostname", (_URL,), STRING, _hostname)
    add_member("getPort", "url_get_port", (_URL,), STRING, _port)
    add_member(
        "getEscapedPath",
        "url_get_escaped_path",
        (_URL,),
        STRING,
        lambda url: urllib.parse.quote(url.path, safe=_PATH_SAFE),
    )
    add_member("getQuery", "url_get_query", (_URL,), map_of(STRING, list_of(STRING)), _query_parameters)
