"""Turns options into the rules of a backend, in the order of NGINX's phases; pure."""

from __future__ import annotations

import re
from collections.abc import Iterator

import msgspec

from control_plane.node.gateway import limits
from control_plane.node.gateway.escaping import text
from control_plane.node.gateway.model import Backend, digest
from control_plane.node.gateway.nginx import access, paths, values
from control_plane.node.gateway.nginx.options import Affinity, Canary, Cors, Options
from control_plane.node.gateway.nginx.output import Output
from control_plane.node.gateway.nginx.values import log_format

_ACME = "/.well-known/acme-challenge"
_SAVE_URI = "http-request set-var(txn.uri) pathq"


class Location(msgspec.Struct, frozen=True):
    """A path of an Ingress. ``pattern`` is its regular expression, if it is one."""

    ingress: str
    options: Options
    host: str
    path: str = ""
    pattern: str = ""


def backend(base: Backend, location: Location, output: Output, side: str = "") -> Backend:
    """Return the variant of a Service's backend for a location.

    ``side`` is set if the location has a canary: ``always`` for the canary, and ``never`` for the other.
    Raises: ValueError if access cannot be restricted as the options demand.
    """
    options = location.options
    if location.path.startswith(_ACME):
        public = msgspec.structs.replace(options.access, basic=None, external=None)
        options = msgspec.structs.replace(
            options, access=public, ssl_redirect=False, force_ssl_redirect=False
        )
    lines = tuple(_rules(options, location, output, side))
    variant = msgspec.structs.replace(
        base,
        lines=(_SAVE_URI, *lines) if lines else (),
        protocol=options.protocol or base.protocol,
        is_guarded=bool(options.access or options.rate_limits),
        allows_http=not options.ssl_redirect,
    )
    if variant == base and not side:
        return base
    identity = (
        lines,
        variant.protocol,
        variant.allows_http,
        side and (side, location.ingress, location.host, location.path),
    )
    return msgspec.structs.replace(variant, name=f"{base.name}_{digest(identity)}")


def redirecting(code: int, location: str) -> Backend:
    """Return a backend that only redirects."""
    return Backend(f"_redirect_{digest((code, location))}", lines=(_SAVE_URI, _redirect(code, location)))


def _redirect(code: int, location: str) -> str:
    return f"http-request return status {code} hdr Location {log_format(location)}"


def _rules(options: Options, location: Location, output: Output, side: str) -> Iterator[str]:
    if options.force_ssl_redirect:
        yield f"{_redirect(308, 'https://$host$request_uri')} if !{{ ssl_fc }}"
    if options.cors:
        yield from _cors(options.cors, output)
    if location.pattern:
        used = (
            f"{options.rewrite} {options.forwarded_prefix} {options.redirect[1] if options.redirect else ''}"
        )
        for group in sorted(values.groups(used)):
            yield from _capture(location.pattern, group, output)
    if options.redirect:
        yield _redirect(*options.redirect)
    if options.body_size:
        yield f"http-request return status 413 if {{ req.hdr_val(content-length) gt {options.body_size} }}"
    if options.rate_limits:
        yield from access.rate_limits(options.rate_limits, location.ingress, output)
    yield from access.rules(options.access, location.ingress.partition("/")[0], location.host, output)
    if options.forwarded_prefix:
        yield f"http-request set-header X-Forwarded-Prefix {log_format(options.forwarded_prefix)}"
    if location.pattern and options.rewrite not in ("", location.path):
        yield from _rewrite(options.rewrite)
    if options.vhost:
        yield f"http-request set-header Host {log_format(options.vhost)}"
    for name, seconds in (
        ("connect", options.connect_timeout),
        ("server", options.timeout),
        ("tunnel", options.timeout),
    ):
        if seconds:
            yield f"timeout {name} {min(seconds, limits.TIMEOUT_SECONDS)}s"
    if options.affinity:
        yield from _affinity(options.affinity, location, side)


def _capture(pattern: str, group: str, output: Output) -> Iterator[str]:
    """Capture from the path as the client encoded it, or from the decoded path if only that matches."""
    file = output.file((rf"{paths.STEP_LIMIT}^(?i:{pattern}) \{group}",))
    assign, missing = f"http-request set-var(txn.group{group})", f"!{{ var(txn.group{group}) -m found }}"
    yield f"{assign} path,regsub(/+,/,g),map_regm({file})"
    yield f"{assign} var(txn.plain),map_regm({file}),url_enc,regsub(%2F,/,g) if {missing}"


def _rewrite(target: str) -> Iterator[str]:
    """The client's query follows the target's own, unless the target ends in a question mark."""
    is_redirect = target.startswith(("http://", "https://", "$scheme"))
    bare = target.removesuffix("?")
    start = (
        _redirect(302, bare)
        if is_redirect
        else f"http-request set-pathq /{log_format(bare.removeprefix('/'))}"
    )
    yield start if target != bare else f"{start}%[query,regsub(^,{'&' if '?' in bare else '?'})]"
    if not is_redirect and not target.startswith("/"):
        yield r"http-request replace-path ^//(.*) /\1"


def _cors(cors: Cors, output: Output) -> Iterator[str]:
    if "*" in cors.origins:
        yield "http-request set-var(txn.origin) str(*)"
    else:
        origins = (re.escape(origin).replace(r"\*", "[a-z0-9-]+") for origin in cors.origins)
        file = output.file(tuple(rf"(?i)^{origin}\z" for origin in origins))
        header = "req.fhdr(origin,1)"
        yield f"http-request set-var(txn.origin) {header} if {{ {header} -m reg -f {file} }}"
        yield "http-after-response add-header Vary Origin"
    allowed = "if { var(txn.origin) -m found }"
    yield f"http-request return status 204 {allowed} {{ method OPTIONS }}"
    yield f"http-after-response set-header Access-Control-Allow-Origin %[var(txn.origin)] {allowed}"
    for name, value in cors.headers:
        yield f"http-after-response set-header Access-Control-{name} {text(value)} {allowed}"


def _affinity(affinity: Affinity, location: Location, side: str) -> Iterator[str]:
    """The cookie is derived from the pod's address, so it is valid on every node."""
    try:
        path = affinity.path or values.cookie_path(location.path)
    except ValueError:
        path = "/"
    name = affinity.cookie
    yield f"dynamic-cookie-key {digest(location.ingress)}"
    yield f"cookie {name} insert indirect nocache dynamic"
    if side:
        yield f"http-request set-var(txn.side) req.cook({name}-canary)"
        is_known = f"{{ var(txn.side) -m str {side} }}"
        yield f"http-response add-header Set-Cookie {name}-canary={side} if !{is_known}"
    attributes = text("; ".join(("", f"Path={path}", *affinity.attributes)))
    replace = f"http-after-response replace-header Set-Cookie ^({name.replace('.', '[.]')}(?:-canary)?="
    yield rf"{replace}[^;]*).* \1{attributes}"
    if "Secure" not in affinity.attributes:
        yield rf"{replace}.*) \1{text('; Secure')} if {{ ssl_fc }}"


def canary_rules(
    canary: Canary, affinity: Affinity | None, main: str, other: str, output: Output
) -> Iterator[str]:
    """Yield the frontend's rules that send some requests for the backend ``main`` to ``other``."""

    def by_word(sample: str) -> tuple[str, str]:
        return sample, f"{{ {sample} -m str always never }}"

    choices = [by_word(f"req.cook({affinity.cookie}-canary)")] if affinity and canary.is_sticky else []
    header = f"req.fhdr({canary.header},1)"
    if canary.header and canary.value:
        choices.append(("str(always)", f"{{ {header},hex -m str {canary.value.encode().hex().upper()} }}"))
    elif canary.header and canary.pattern:
        # Anchored, because the step limit starts again at each position of an unanchored search.
        file = output.file((f"{paths.STEP_LIMIT}^.*?(?:{canary.pattern})",))
        choices.append(("str(always)", f"{{ {header} -m reg -f {file} }}"))
    elif canary.header:
        choices.append(by_word(header))
    if canary.cookie:
        choices.append(by_word(f"req.cook({canary.cookie})"))
    if canary.weight:
        choices.append(("str(always)", f"{{ rand({canary.total}) lt {canary.weight} }}"))
    is_main = f"{{ var(txn.backend) -m str {main} }}"
    for sample, condition in reversed(choices):  # The last rule that applies decides.
        yield f"http-request set-var(txn.canary) {sample} if {is_main} {condition}"
    chosen = f"{{ var(txn.canary) -m str always }} {{ nbsrv({other}) gt 0 }}"
    yield f"http-request set-var(txn.backend) str({other}) if {is_main} {chosen}"
