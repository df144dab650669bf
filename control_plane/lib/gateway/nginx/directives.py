"""Turns options into the rules of a backend, in the order of NGINX's phases; pure."""

import re
from collections.abc import Iterator

import msgspec

from control_plane.lib.gateway import limits, match_cost, trusted_proxies
from control_plane.lib.gateway.escaping import escape_log_format
from control_plane.lib.gateway.model import Backend, content_hash, short_hash
from control_plane.lib.gateway.nginx import (
    access,
    body_limit,
    client_tls,
    error_pages,
    rewrites,
    snippet_rules,
    snippets,
    subrequests,
    values,
    variables,
)
from control_plane.lib.gateway.nginx.options import Affinity, Canary, ClientTls, Cors, Options
from control_plane.lib.gateway.nginx.output import Output
from control_plane.lib.gateway.nginx.values import to_haproxy_log_format

ACME_PATH = "/.well-known/acme-challenge"


class HostOptions(msgspec.Struct, frozen=True):
    """The annotations that apply to all of a namespace's paths on a host."""

    snippet: snippets.Snippet = snippets.EMPTY
    client_tls: ClientTls | None = None


NO_HOST_OPTIONS = HostOptions()


class Location(msgspec.Struct, frozen=True):
    """A path of an Ingress. ``pattern`` is its regular expression, if it is one.

    ``service`` has the name and port of its Service, and ``default_backend`` serves its error pages.
    """

    ingress: str
    options: Options
    host: str
    path: str = ""
    pattern: str = ""
    host_options: HostOptions = NO_HOST_OPTIONS
    service: tuple[str, str] = ("", "")
    default_backend: Backend | None = None


def backend_for_location(base: Backend, location: Location, output: Output, canary_role: str = "") -> Backend:
    """Return the variant of a Service's backend for a location.

    ``canary_role`` is set if the location has a canary: ``always`` for the canary, ``never`` for the other.
    Raises: ValueError if access cannot be restricted as the options demand.
    """
    options, host_options = location.options, location.host_options
    if location.path.startswith(ACME_PATH):
        public_access = msgspec.structs.replace(options.access, basic=None, external=None)
        options = msgspec.structs.replace(
            options, access=public_access, ssl_redirect=False, force_ssl_redirect=False
        )
        host_options = msgspec.structs.replace(host_options, client_tls=None)
    location = msgspec.structs.replace(location, options=options, host_options=host_options)
    snippet = snippet_rules.Rules((host_options.snippet, options.snippet), output, location.host)
    lines = (*_location_rules(location, snippet, output, canary_role), *base.lines)
    variant = msgspec.structs.replace(
        base,
        lines=(*_variable_prelude_rules(lines, location), *lines) if lines else (),
        protocol=options.protocol or base.protocol,
        is_guarded=bool(
            options.access or options.rate_limits or snippet.is_guarded or host_options.client_tls
        ),
        allows_http=not options.ssl_redirect,
    )
    if variant == base and not canary_role:
        return base
    identity = (
        variant.lines,
        variant.protocol,
        variant.allows_http,
        canary_role and (canary_role, location.ingress, location.host, location.path),
    )
    return msgspec.structs.replace(variant, name=f"{base.name}_{content_hash(identity)}")


def path_variant(options: Options, path: str) -> tuple[str, bool, bool]:
    """Return what a backend's rules take from the path. Paths for which it is equal share their backend."""
    needs_path = "$" in f"{options.rewrite}{options.forwarded_prefix}{options.redirect}" or (
        options.affinity and not options.affinity.path
    )
    return path if needs_path else "", path.startswith(ACME_PATH), options.rewrite == path


def redirect_backend(code: int, location: str) -> Backend:
    """Return a backend that only redirects."""
    rule = rewrites.redirect_rule(code, location)
    return Backend(
        f"_redirect_{content_hash((code, location))}",
        lines=(*variables.variable_setup_rules((rule,), {}), rule),
    )


def _variable_prelude_rules(lines: tuple[str, ...], location: Location) -> Iterator[str]:
    ingress_values = (*location.ingress.split("/"), *location.service)
    if any(line.startswith(subrequests.ERROR_PAGE) for line in lines):
        lines += tuple(
            map(variables.haproxy_sample, variables.INGRESS_VARIABLES)
        )  # The script reads all of them.
    return variables.variable_setup_rules(
        lines, dict(zip(variables.INGRESS_VARIABLES, ingress_values, strict=False))
    )


def _location_rules(
    location: Location, snippet: snippet_rules.Rules, output: Output, canary_role: str
) -> Iterator[str]:
    options = location.options
    if not options.access_log:
        yield "http-request set-log-level silent"
    if options.force_ssl_redirect:
        is_plain_http = f"!{{ ssl_fc }} !{trusted_proxies.IS_OFFLOADED}"
        # The frontend sets the port if the gateway has other ports than 80 and 443.
        location_header = "https://%[var(txn.host)]%[var(txn.https_port)]%[var(txn.uri)]"
        yield f"http-request return status 308 hdr Location {location_header} if {is_plain_http}"
    if location.host_options.client_tls:
        yield from client_tls.client_certificate_rules(location.host_options.client_tls, output)
    if options.cors:
        yield from _cors_rules(options.cors, output)
    yield from snippet.early_request_rules()
    not_rewritten = snippet_rules.NOT_REWRITTEN if snippet.rewrites_path else "TRUE"
    if location.pattern:
        groups = options.path_captures
        for group in groups:
            yield from rewrites.capture_rules(
                f"(?i:{location.pattern})", group, output, not_rewritten, len(groups)
            )
    if options.redirect:
        yield rewrites.redirect_rule(*options.redirect)
    if options.body_size:
        yield from body_limit.body_limit_rules(options.body_size, output)
    if options.rate_limits:
        yield from access.rate_limit_rules(options.rate_limits, location.ingress, output)
    yield from snippet.access_rules()
    yield from access.access_rules(options.access, location.ingress.partition("/")[0], location.host, output)
    yield from _forwarding_rules(location, snippet, not_rewritten)
    if options.error_codes:
        yield from error_pages.intercept_error_rules(options.error_codes, location.default_backend, output)
    if options.location_rewrite:
        old, new = options.location_rewrite
        pattern = "".join(rf"\\x{byte:02x}" for byte in old.encode())
        yield rf"http-response replace-header Location ^{pattern}(.*) {escape_log_format(new)}\1"
    if options.affinity:
        yield from _affinity_rules(options.affinity, location, canary_role)


def _forwarding_rules(location: Location, snippet: snippet_rules.Rules, not_rewritten: str) -> Iterator[str]:
    """Yield the rules that prepare an admitted request for the pod."""
    options = location.options
    if options.forwarded_prefix:
        yield f"http-request set-header X-Forwarded-Prefix {to_haproxy_log_format(options.forwarded_prefix)}"
    yield from snippet.rewrite_rules()
    if location.pattern and options.rewrite.startswith(("http://", "https://", "$scheme")):
        yield f"{rewrites.redirect_rule(302, options.rewrite, keeps_query=True)} if {not_rewritten}"
    elif location.pattern and options.rewrite not in ("", location.path):
        yield from rewrites.set_path_rules(options.rewrite, not_rewritten)
    if options.vhost:
        yield f"http-request set-header Host {to_haproxy_log_format(options.vhost)}"
    yield from snippet.header_rules()
    timeout = options.timeout or location.host_options.snippet.timeout
    for name, seconds in (("connect", options.connect_timeout), ("server", timeout), ("tunnel", timeout)):
        if seconds:
            yield f"timeout {name} {min(seconds, limits.TIMEOUT_SECONDS)}s"


def _cors_rules(cors: Cors, output: Output) -> Iterator[str]:
    if "*" in cors.origins:
        yield "http-request set-var(txn.origin) str(*)"
    else:
        origins = (re.escape(origin).replace(r"\*", "[a-z0-9-]+") for origin in cors.origins)
        file = output.add_data_file(tuple(rf"(?i)^{origin}\z" for origin in origins))
        header = "req.fhdr(origin,1)"
        yield f"http-request set-var(txn.origin) {header} if {{ {header} -m reg -f {file} }}"
        yield "http-after-response add-header Vary Origin"
    if_allowed = "if { var(txn.origin) -m found }"
    yield f"http-request return status 204 {if_allowed} {{ method OPTIONS }}"
    yield f"http-after-response set-header Access-Control-Allow-Origin %[var(txn.origin)] {if_allowed}"
    for name, value in cors.headers:
        yield f"http-after-response set-header Access-Control-{name} {escape_log_format(value)} {if_allowed}"


def _affinity_rules(affinity: Affinity, location: Location, canary_role: str) -> Iterator[str]:
    """The cookie is derived from the pod's address, so it is valid on every node."""
    try:
        path = affinity.path or values.parse_cookie_path(location.path)
    except ValueError:
        path = "/"
    name = affinity.cookie
    yield f"dynamic-cookie-key {short_hash(location.ingress)}"
    yield f"cookie {name} insert indirect nocache dynamic"
    if canary_role:
        yield f"http-request set-var(txn.side) req.cook({name}-canary)"
        canary_condition = f"{{ var(txn.side) -m str {canary_role} }}"
        yield f"http-response add-header Set-Cookie {name}-canary={canary_role} if !{canary_condition}"
    attributes = escape_log_format("; ".join(("", f"Path={path}", *affinity.attributes)))
    replace_rule = f"http-after-response replace-header Set-Cookie ^({name.replace('.', '[.]')}(?:-canary)?="
    yield rf"{replace_rule}[^;]*).* \1{attributes}"
    if "Secure" not in affinity.attributes:
        is_https = f"{{ ssl_fc }} || {trusted_proxies.IS_OFFLOADED}"
        yield rf"{replace_rule}.*) \1{escape_log_format('; Secure')} if {is_https}"


def canary_rules(
    canary: Canary, affinity: Affinity | None, main: str, canary_backend: str, output: Output
) -> Iterator[str]:
    """Yield the frontend's rules that send some requests for the backend ``main`` to ``canary_backend``."""

    def always_or_never_condition(sample: str) -> tuple[str, str]:
        return sample, f"{{ {sample} -m str always never }}"

    choices = (
        [always_or_never_condition(f"req.cook({affinity.cookie}-canary)")]
        if affinity and canary.is_sticky
        else []
    )
    header = f"req.fhdr({canary.header},1)"
    if canary.header and canary.value:
        choices.append(("str(always)", f"{{ {header},hex -m str {canary.value.encode().hex().upper()} }}"))
    elif canary.header and canary.pattern:
        # Anchored, because the step limit starts again at each position of an unanchored search.
        pattern = f".*?(?:{canary.pattern})"
        estimate = match_cost.estimate(pattern)
        length = match_cost.max_length(estimate.cost, 2)
        file = output.add_data_file((match_cost.limited(pattern, estimate.step_limit(length)),))
        choices.append(("str(always)", f"{{ {header},length le {length} }} {{ {header} -m reg -f {file} }}"))
    elif canary.header:
        choices.append(always_or_never_condition(header))
    if canary.cookie:
        choices.append(always_or_never_condition(f"req.cook({canary.cookie})"))
    if canary.weight:
        choices.append(("str(always)", f"{{ rand({canary.total}) lt {canary.weight} }}"))
    is_main = f"{{ var(txn.backend) -m str {main} }}"
    for sample, condition in reversed(choices):  # The last rule that applies decides.
        yield f"http-request set-var(txn.canary) {sample} if {is_main} {condition}"
    use_canary = f"{{ var(txn.canary) -m str always }} {{ nbsrv({canary_backend}) gt 0 }}"
    yield f"http-request set-var(txn.backend) str({canary_backend}) if {is_main} {use_canary}"
