"""The URL functions. Like Go's ParseRequestURI, they accept an absolute URL or path.

Source: k8s.io/apiserver/pkg/cel/library/urls.go, Go's net/url.
"""

import ipaddress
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
#: Only bytes outside ASCII can be escaped in a host.
_BAD_HOST_ESCAPE: Final = re.compile(r"%(?![89A-Fa-f][0-9A-Fa-f]|25).{0,2}", re.DOTALL)
_BAD_HOST_CHARACTER: Final = re.compile(r"[ #\\^`{|}]")
_USER_INFO: Final = re.compile(r"[-A-Za-z0-9._:~!$&'()*+,;=%@]*")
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
    if text == "*":
        return URL(text, "", "", text, "")
    match = _SCHEME.match(text)
    if match is None and text[0] == ":":
        raise ValueError(f"{error_prefix}missing protocol scheme")
    scheme = match[1].lower() if match else ""
    path, _, query = (text[match.end() :] if match else text).partition("?")
    if not path.startswith("/"):
        if not scheme:
            raise ValueError(f"{error_prefix}invalid URI for request")
        # An opaque URL, mailto:x for instance, has neither host nor path.
        return URL(text, scheme, "", "", query)
    host = ""
    try:
        if scheme and path.startswith("//"):
            authority, slash, path = path[2:].partition("/")
            host, path = _parse_host(scheme, authority), slash + path
        _check_escapes(_BAD_ESCAPE, path)
    except ValueError as error:
        raise ValueError(f"{error_prefix}{error}") from None
    return URL(text, scheme, host, path, query)


def _check_escapes(bad_escape: re.Pattern[str], text: str) -> None:
    if match := bad_escape.search(text):
        raise ValueError(f"invalid URL escape {go_quote(match[0])}")


def _parse_host(scheme: str, authority: str) -> str:
    """Returns the host with its port. Other schemes than HTTP's can list several, as MongoDB's does."""
    user, _, host = authority.rpartition("@")
    if "[" in host[1:]:
        raise ValueError("invalid IP-literal")
    if not host.startswith("["):
        start = host.find(":") if scheme in ("http", "https") else host.rfind(":")
    elif not (start := host.rfind("]") + 1):
        raise ValueError("missing ']' in host")
    if start >= 0 and not re.fullmatch(r"(?::[0-9]*)?", host[start:]):
        raise ValueError(f"invalid port {go_quote(host[start:])} after host")
    address, has_zone, zone = host[1 : start - 1].partition("%25") if host[:1] == "[" else (host, "", "")
    _check_escapes(_BAD_HOST_ESCAPE, address)
    _check_escapes(_BAD_ESCAPE, zone)
    if character := _BAD_HOST_CHARACTER.search(host):
        raise ValueError(f"invalid character {go_quote(character[0])} in host name")
    if host.startswith("["):
        try:
            ipaddress.IPv6Address(f"{address}%zone" if zone else address + has_zone[:1])
        except ValueError:
            raise ValueError("invalid IP-literal") from None
    if not _USER_INFO.fullmatch(user):
        raise ValueError("net/url: invalid userinfo")
    _check_escapes(_BAD_ESCAPE, user)
    return host


def _string_to_url(text: str) -> URL:
    try:
        parse(text)
        # A request has no fragment, so that check takes one for a part of the path or the query.
        url = parse(text.partition("#")[0])
        return URL(text, url.scheme, url.host, url.path, url.query)
    except ValueError as error:
        raise EvaluationError(f"URL parse error during conversion from string: {error}") from None


def is_url(text: str) -> bool:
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
    add("isURL", "is_url_string", (STRING,), BOOL, is_url)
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
