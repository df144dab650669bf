"""Translates route filters into HAProxy directives."""

import re
from collections.abc import Callable, Iterable, Iterator
from urllib.parse import quote

import msgspec

from control_plane.api.meta import Object
from control_plane.lib.gateway import cors, forwarded_headers
from control_plane.lib.gateway.escaping import escape_log_format
from control_plane.lib.gateway.references import Problem

_NAME = re.compile(r"[A-Za-z0-9_.-]+")
_HOST = re.compile(r"[a-z0-9.-]+")
_PRINTABLE = "".join(chr(code) for code in range(0x21, 0x7F))
_DEFAULT_PORTS = {"http": 80, "https": 443}
#: The types that ``filter_directives`` translates.
SUPPORTED = frozenset(
    (
        "RequestHeaderModifier",
        "ResponseHeaderModifier",
        "URLRewrite",
        "RequestRedirect",
        "RequestMirror",
        "CORS",
    )
)


def validated_name(name: str) -> str:
    """Validates and returns a header or query parameter name.

    Raises: Problem.
    """
    if _NAME.fullmatch(name):
        return name
    raise Problem("UnsupportedValue", f"the name {name!r} is not supported")


class Prefix(msgspec.Struct, frozen=True):
    """The path prefix that a rule matches, for filters that replace it."""

    path: str


def filter_directives(
    filters: list[Object], prefix: Prefix | None, mirrored: Callable[[Object], Iterable[str]]
) -> list[str]:
    """Returns the directives in order, with any redirect last because it ends processing.

    ``mirrored`` renders a RequestMirror filter.

    Raises: Problem.
    """
    directives: list[str] = []
    redirect_lines: list[str] = []
    for route_filter in filters:
        match route_filter["type"]:
            case "RequestHeaderModifier":
                directives += _header_modifier_directives("request", route_filter["requestHeaderModifier"])
            case "ResponseHeaderModifier":
                directives += _header_modifier_directives("response", route_filter["responseHeaderModifier"])
            case "URLRewrite":
                rewrite = route_filter["urlRewrite"]
                directives += _path_rewrite_directives(rewrite.get("path"), prefix)
                if rewrite.get("hostname"):
                    directives.append(
                        f"http-request set-header Host {_validated_hostname(rewrite['hostname'])}"
                    )
            case "RequestRedirect":
                redirect = route_filter["requestRedirect"]
                redirect_lines = [
                    *_path_rewrite_directives(redirect.get("path"), prefix),
                    *_redirect_directives(redirect),
                ]
            case "RequestMirror":
                directives += mirrored(route_filter["requestMirror"])
            case "CORS":
                directives += cors.cors_directives(route_filter["cors"])
            case filter_type:
                raise Problem("UnsupportedValue", f"filter {filter_type} is not supported")
    return directives + redirect_lines


def _validated_hostname(name: str) -> str:
    if _HOST.fullmatch(name):
        return name
    raise Problem("UnsupportedValue", f"{name!r} is not a valid hostname")


def _header_modifier_directives(direction: str, modifier: Object) -> Iterator[str]:
    if direction == "request":
        names = [*(header["name"] for header in modifier.get("set") or ()), *(modifier.get("remove") or ())]
        for name in names:
            yield from forwarded_headers.removal_rules(validated_name(name))
    for operation in ("set", "add"):
        for entry in modifier.get(operation) or ():
            yield (
                f"http-{direction} {operation}-header {validated_name(entry['name'])} "
                f"{escape_log_format(entry['value'])}"
            )
    for name in modifier.get("remove") or ():
        yield f"http-{direction} del-header {validated_name(name)}"


def _path_rewrite_directives(change: Object | None, prefix: Prefix | None) -> Iterator[str]:
    if change is None:
        return
    if change["type"] == "ReplaceFullPath":
        full_path = escape_log_format(quote(change["replaceFullPath"], safe=_PRINTABLE) or "/")
        yield f"http-request set-path {full_path}"
        return
    if prefix is None:
        raise Problem("UnsupportedValue", "replacePrefixMatch needs exactly one match, a PathPrefix")
    new_prefix = quote(change["replacePrefixMatch"], safe=_PRINTABLE).rstrip("/")
    yield f"http-request set-var(txn.rest) path,bytes({len(prefix.path.rstrip('/'))})"
    if not new_prefix:
        yield "http-request set-var(txn.rest) str(/) if { var(txn.rest) -m len 0 }"
    yield f"http-request set-path {escape_log_format(new_prefix)}%[var(txn.rest)]"


def _redirect_directives(redirect: Object) -> Iterator[str]:
    """Yields the directives for a redirect.

    The port defaults to that of the filter's scheme, then to the listener's. Well-known ports are omitted.
    """
    scheme, port = redirect.get("scheme"), redirect.get("port")
    host = _validated_hostname(redirect["hostname"]) if redirect.get("hostname") else "%[var(txn.host)]"
    code = int(redirect.get("statusCode") or 302)
    for candidate, default_port in _DEFAULT_PORTS.items():
        if scheme in (None, candidate):
            if port is None:
                port_expr = "" if scheme else "%[var(txn.port)]"
            else:
                port_expr = "" if port == default_port else f":{port}"
            condition = "" if scheme else f" if {{ var(txn.scheme) -m str {candidate} }}"
            yield f"http-request redirect prefix {candidate}://{host}{port_expr} code {code}{condition}"
