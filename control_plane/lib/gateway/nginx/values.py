"""Parsers for annotation values; pure. Each raises ValueError with what it expected."""

import functools
import ipaddress
import re
import socket
import ssl
from collections.abc import Callable
from typing import NamedTuple

from control_plane.lib.gateway import limits
from control_plane.lib.gateway.nginx import variables
from control_plane.lib.gateway.nginx.variables import capture_groups, to_haproxy_log_format

__all__ = ["capture_groups", "to_haproxy_log_format"]

_URL = re.compile(
    r"(https?)://(\$(?:best_http_|http_)?host|[A-Za-z0-9.-]{1,253})(?::([0-9]{1,5}))?([/?$].*)?"
)
_OCTET = "(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_IPV4_CIDR = re.compile(rf"((?:{_OCTET}\.){{3}}{_OCTET})(?:/(3[0-2]|[12]?[0-9]))?")
_IPV4_MAPPED = ipaddress.IPv6Network("::ffff:0:0/96")
_TLS_VERSIONS = ("TLSv1.2", "TLSv1.3")
_FRAMING_HEADERS = ("connection", "content-length", "host", "te", "transfer-encoding", "upgrade")


def pattern_parser(pattern: re.Pattern[str], expected: str) -> Callable[[str], str]:
    def parse(value: str) -> str:
        if len(value) > limits.ANNOTATION_BYTES:
            raise ValueError(f"expected at most {limits.ANNOTATION_BYTES} characters")
        if not pattern.fullmatch(value):
            raise ValueError(f"expected {expected}")
        return value

    return parse


parse_printable = pattern_parser(re.compile(r"[ -~]+", re.ASCII), "printable ASCII characters on one line")
parse_token = pattern_parser(
    re.compile(r"\w[\w.-]{0,127}", re.ASCII), "a name of letters, digits, dots, dashes and underscores"
)
parse_domain = pattern_parser(re.compile(r"\.?[A-Za-z0-9][A-Za-z0-9.-]{0,252}", re.ASCII), "a domain")
parse_cookie_path = pattern_parser(re.compile(r"/[\w/.~%@:+-]{0,255}", re.ASCII), "a path")
_parse_word = pattern_parser(re.compile(r"[!-~]+", re.ASCII), "ASCII characters without spaces")
_parse_cipher_list = pattern_parser(re.compile(r"[\w!+@=:.-]+", re.ASCII), "ciphers separated by colons")
_parse_origin = pattern_parser(
    re.compile(r"\*|null|[a-z][a-z0-9+.-]{0,30}://(\*\.)?[\w.-]{1,253}(:\d{1,5})?", re.ASCII),
    "origins such as https://example.org",
)


def choice_parser(*choices: str) -> Callable[[str], str]:
    def parse(value: str) -> str:
        for option in choices:
            if option.lower() == value.lower():
                return option
        raise ValueError(f"only {', '.join(choices)} {'are' if len(choices) > 1 else 'is'} supported")

    return parse


def parse_boolean(value: str) -> bool:
    if value.lower() not in ("1", "t", "true", "0", "f", "false"):
        raise ValueError("expected true or false")
    return value.lower() in ("1", "t", "true")


def number_parser(minimum: int, maximum: int) -> Callable[[str], int]:
    def parse(value: str) -> int:
        if not re.fullmatch(r"[0-9]{1,10}", value) or not minimum <= int(value) <= maximum:
            raise ValueError(f"expected a number from {minimum} to {maximum}, without a unit")
        return int(value)

    return parse


def parse_ciphers(value: str) -> str:
    """Check a cipher list of OpenSSL, which applies up to TLS 1.2."""
    if not _has_ciphers(_parse_cipher_list(value)):
        raise ValueError("it names no cipher that OpenSSL knows")
    return value


@functools.lru_cache(maxsize=64)
def _has_ciphers(value: str) -> bool:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_ciphers(value)
    except ssl.SSLError:
        return False
    return True


def parse_tls_versions(value: str) -> tuple[str, ...]:
    """Return those of the listed versions that the gateway offers, the oldest first."""
    listed = set(map(choice_parser("SSLv2", "SSLv3", "TLSv1", "TLSv1.1", *_TLS_VERSIONS), value.split()))
    if listed.isdisjoint(_TLS_VERSIONS):
        raise ValueError(f"expected one of {' and '.join(_TLS_VERSIONS)}")
    return tuple(version for version in _TLS_VERSIONS if version in listed)


def parse_size(value: str) -> int:
    """Parse an NGINX size such as ``8m`` into bytes."""
    match = re.fullmatch(r"([0-9]{1,12})([kmg]?)", value.lower())
    if match is None:
        raise ValueError("expected a size such as 512k or 8m")
    return min(int(match[1]) << {"": 0, "k": 10, "m": 20, "g": 30}[match[2]], 1 << 62)


def parse_list(value: str, max_items: int = limits.ANNOTATION_ITEMS) -> tuple[str, ...]:
    parts = tuple(filter(None, map(str.strip, value.split(","))))
    if not 0 < len(parts) <= max_items:
        raise ValueError(f"expected 1 to {max_items} comma-separated items")
    return parts


def parse_header_list(value: str) -> str:
    """Return a header value for a list that may span several lines."""
    return parse_printable(", ".join(parse_list(value)))


def parse_header_names(value: str) -> tuple[str, ...]:
    names = tuple(parse_token(name).lower() for name in parse_list(value))
    if not set(names).isdisjoint(_FRAMING_HEADERS):
        raise ValueError(f"these headers cannot be replaced: {', '.join(_FRAMING_HEADERS)}")
    return names


def parse_origins(value: str) -> tuple[str, ...]:
    return tuple(map(_parse_origin, parse_list(value)))


def parse_networks(value: str) -> tuple[str, ...]:
    cidrs: list[str] = []
    for item in parse_list(value, limits.SOURCE_RANGES):
        if _is_canonical_ipv4(item):
            cidrs.append(item if "/" in item else f"{item}/32")
            continue
        try:
            # Without its percent sign, an IPv6 zone, which can hold any text, fails to parse.
            network = ipaddress.ip_network(item.replace("%", " "), strict=False)
        except ValueError:
            raise ValueError(f"{item[:50]!r} is not an IP address or CIDR") from None
        # HAProxy would let IPv4 clients match a range such as ::/0.
        if (
            isinstance(network, ipaddress.IPv6Network)
            and network.prefixlen < 96
            and _IPV4_MAPPED.subnet_of(network)
        ):
            cidrs += _exclude_ipv4_mapped(network)
        else:
            cidrs.append(str(network))
    return tuple(dict.fromkeys(cidrs))


def _is_canonical_ipv4(text: str) -> bool:
    """Recognizes most entries of long lists, for which ``ipaddress`` is several times slower."""
    if (match := _IPV4_CIDR.fullmatch(text)) is None:
        return False
    return not match[2] or not int.from_bytes(socket.inet_aton(match[1])) & (0xFFFFFFFF >> int(match[2]))


@functools.cache
def _exclude_ipv4_mapped(network: ipaddress.IPv6Network) -> tuple[str, ...]:
    return tuple(map(str, network.address_exclude(_IPV4_MAPPED)))


def parse_duration_seconds(value: str) -> int:
    """Parse an NGINX duration such as ``90s`` or ``1h``."""
    match = re.fullmatch(r"([0-9]{1,9})([smhd]?)", value)
    if match is None:
        raise ValueError("expected a duration such as 90s or 1h")
    return int(match[1]) * {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86400}[match[2]]


def parse_template(value: str) -> str:
    """Check a URL or path that may have NGINX's variables."""
    for name in variables.variable_names(_parse_word(value)):
        if not variables.is_safe_in_url(name):
            raise ValueError(f"the variable ${name[:50]} is not supported in a URL")
    return value


def parse_host_template(value: str) -> str:
    """Check a template that is not used with a regular expression, and so has no capture groups."""
    if capture_groups(parse_template(value)):
        raise ValueError("capture groups are not supported here")
    return value


def parse_request_template(value: str) -> str:
    """Check a template for a subrequest, which knows only the request."""
    return variables.validate_request_template(parse_host_template(value))


class Url(NamedTuple):
    """A parsed URL. An empty ``host`` means the Ingress rule's host, and ``target`` is a template."""

    is_https: bool
    host: str
    port: int
    target: str


def parse_url(value: str) -> Url:
    match = _URL.fullmatch(parse_request_template(value))
    if match is None or not 0 < int(match[3] or 1) < 65536:
        raise ValueError("expected an http or https URL with a host name, an IPv4 address or $host")
    scheme, host, port, target = match.groups("")
    if target.startswith("$") and not target.startswith(("$request_uri", "$uri")):
        raise ValueError("variables in the host name are not supported")
    return Url(
        scheme == "https",
        "" if host.startswith("$") else host.lower().removesuffix(".") or host,
        int(port or (443 if scheme == "https" else 80)),
        target if target.startswith(("/", "$")) else f"/{target}",
    )
