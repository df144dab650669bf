"""The rules for source ranges, authentication and rate limits; pure.

A request passes only if a check reports success, so an error in a subrequest denies it.
"""

import re
from collections.abc import Iterator

from control_plane.lib.gateway import forwarded_headers, limits
from control_plane.lib.gateway.escaping import escape_log_format
from control_plane.lib.gateway.model import Backend, content_hash
from control_plane.lib.gateway.nginx import outbound, snippet_rules, subrequests, variables
from control_plane.lib.gateway.nginx.options import Access, ExternalAuth, RateLimits
from control_plane.lib.gateway.nginx.output import Output, password_key
from control_plane.lib.gateway.nginx.values import to_haproxy_log_format

_BASIC_OK = "{ var(txn.basic) -m int 200 }"
_EXTERNAL_OK = "{ var(txn.auth) -m int 200:299 }"
#: Marks subrequests, so that an auth-url that leads to a protected path does not recurse.
_SUBREQUEST_HEADER = "X-Kubeforge-Subrequest"


def rate_limit_rules(rates: RateLimits, ingress: str, output: Output) -> Iterator[str]:
    """A sliding window of ``burst`` seconds or minutes has the burst size and average rate of NGINX."""
    counters = f"conn_cur,gpc0_rate({rates.burst}s),gpc1_rate({rates.burst}m)"
    expiry = f"{2 * rates.burst}{'m' if rates.per_minute else 's'}"
    line = f"stick-table type ipv6 size {limits.RATE_LIMIT_CLIENTS} expire {expiry} store {counters}"
    table = output.add_backend(Backend(f"_rate_{ingress.replace('/', '_')}", lines=(line,)))
    exempt_condition = f" if !{_source_range_acl(rates.exempt, output)}" if rates.exempt else ""
    yield f"http-request track-sc0 src table {table}{exempt_condition}"
    if rates.connections:
        yield f"http-request return status 503 if {{ sc0_conn_cur gt {rates.connections} }}"
    for counter, rate in enumerate((rates.per_second, rates.per_minute)):
        if rate:
            yield f"http-request return status 503 if {{ sc0_gpc{counter}_rate gt {rate * rates.burst} }}"
    yield from ("http-request sc-inc-gpc0(0)", "http-request sc-inc-gpc1(0)")


def _source_range_acl(networks: tuple[str, ...], output: Output) -> str:
    return output.source_acl(networks)


def access_rules(access: Access, namespace: str, host: str, output: Output) -> Iterator[str]:
    """Yields the directives that enforce source ranges and authentication.

    Raises: ValueError.
    """
    needs_any = access.satisfy_any and bool(access.basic or access.external)
    # With `satisfy: any`, the conditions under which no check has passed yet.
    untrusted_condition = "TRUE"
    if not needs_any:
        if access.denied:
            yield f"http-request return status 403 if {_source_range_acl(access.denied, output)}"
        if access.allowed:
            yield f"http-request return status 403 if !{_source_range_acl(access.allowed, output)}"
    elif access.allowed:
        denied_condition = f" !{_source_range_acl(access.denied, output)}" if access.denied else ""
        allowed_acl = _source_range_acl(access.allowed, output)
        yield f"http-request set-var(txn.trusted) bool(1) if {allowed_acl}{denied_condition}"
        untrusted_condition = "!{ var(txn.trusted) -m found }"
    challenge_rule = ""
    if access.basic:
        key = password_key(namespace, access.basic)
        realm = re.sub(r'["\\]', r"\\\g<0>", access.basic.realm)
        challenge_rule = "http-request return status 401 hdr WWW-Authenticate " + escape_log_format(
            f'Basic realm="{realm}"'
        )
        yield from _basic_auth_rules(key, untrusted_condition, output)
        if needs_any and access.external:
            untrusted_condition += f" !{_BASIC_OK}"
        else:
            yield f"{challenge_rule} if {{ var(txn.basic) -m int 401 }}"
            yield f"http-request return status 503 if {untrusted_condition} !{_BASIC_OK}"
            challenge_rule = ""
    if access.external:
        yield from _external_auth_rules(access.external, host, untrusted_condition, challenge_rule, output)
    if access.basic and not (access.external and "authorization" in access.external.response_headers):
        yield "http-request del-header Authorization"


def _basic_auth_rules(key: str, untrusted_condition: str, output: Output) -> Iterator[str]:
    """Set ``txn.basic``. A table that all threads share remembers the hashes of accepted credentials."""
    line = f"stick-table type binary len 32 size {limits.CACHED_CREDENTIALS}"
    table = output.add_backend(Backend("_accepted_credentials", lines=(line,)))
    version = output.password_version(key)
    yield f"http-request set-var(txn.credentials) req.fhdr(authorization),concat({version}),sha2(256)"
    yield f"http-request set-var(txn.basic) int(200) if {{ var(txn.credentials),in_table({table}) }}"
    yield f"{subrequests.BASIC} {key} if {untrusted_condition} !{_BASIC_OK}"
    yield f"http-request track-sc1 var(txn.credentials) table {table} if {_BASIC_OK}"


def _external_auth_rules(
    auth: ExternalAuth, host: str, untrusted_condition: str, challenge: str, output: Output
) -> Iterator[str]:
    service = output.add_backend(_auth_service_backend(auth, host))
    # NGINX drops these, because many applications read X_User and X.User as X-User.
    yield "http-request del-header _ -m sub"
    yield from forwarded_headers.PUNCTUATION_RULES
    is_first = f"!{{ req.fhdr({_SUBREQUEST_HEADER}) -m found }}"
    header_names = ",".join((*auth.response_headers, *auth.variable_headers))
    yield f"{subrequests.EXTERNAL} {service} ,{header_names} if {untrusted_condition} {is_first}"
    unauthorized_condition = "if { var(txn.auth) -m int 401 }"
    if auth.sign_in:
        yield (
            "http-request return status 302 hdr Location "
            f"{to_haproxy_log_format(auth.sign_in)} {unauthorized_condition}"
        )
    challenge_rule = "http-request return status 401 hdr WWW-Authenticate %[var(txn.auth_challenge)]"
    yield f"{challenge or challenge_rule} {unauthorized_condition}"
    yield "http-request return status 403 if { var(txn.auth) -m int 403 }"
    yield f"http-request return status 500 if {untrusted_condition} !{_EXTERNAL_OK}"
    for number, name in enumerate(auth.response_headers, start=1):
        value = f"var(txn.auth_header{number})"
        for spelling in dict.fromkeys((name, re.sub("[_.]", "-", name))):
            yield f"http-request del-header {spelling}"
        yield f"http-request set-header {name} %[{value}] if {{ {value} -m found }}"
    if_success = "" if auth.always_set_cookie else " { status lt 400 }"
    for number in range(1, limits.AUTH_COOKIES + 1):
        value = f"var(txn.auth_cookie{number})"
        yield f"http-after-response add-header Set-Cookie %[{value}] if {{ {value} -m found }}{if_success}"


def _auth_service_backend(auth: ExternalAuth, rule_host: str) -> Backend:
    """Return the backend that turns a copy of the request into the request for the auth-url."""
    host = auth.url.host or rule_host
    if "*" in host:
        raise ValueError("with $host in auth-url and no exact host, a client could choose the server")
    headers = {
        "X-Original-URL": "$scheme://$http_host$request_uri",
        "X-Original-URI": "$request_uri",
        "X-Scheme": "$scheme",
        "X-Auth-Request-Redirect": auth.request_redirect,
        "X-Sent-From": "nginx-ingress-controller",
        "Host": host,
    }
    tls = f" ssl verify none alpn http/1.1 sni str({host})" if auth.url.is_https else ""
    lines = (
        *outbound.destination_rules(auth.address or host, auth.url.port),
        *variables.save_variable_rules(
            name for header in auth.headers for name in variables.variable_names(header.value)
        ),
        *(
            f"http-request set-header {name} {to_haproxy_log_format(value)}"
            for name, value in headers.items()
        ),
        f"http-request set-pathq {to_haproxy_log_format(auth.url.target)}",
        f"http-request set-method {auth.method}",
        *snippet_rules.request_header_rules(auth.headers),
        # After the snippet, which also removes the other spellings of the headers that it sets.
        f"http-request set-header {_SUBREQUEST_HEADER} 1",
        "http-reuse always",
        f"server auth 0.0.0.0:0{tls}",
    )
    return Backend(f"_auth_{content_hash(lines)}", lines=lines)
