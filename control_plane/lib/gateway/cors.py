"""Implements the CORS filter: HAProxy answers preflight requests and adds CORS response headers.

Source: sigs.k8s.io/gateway-api, apis/v1/httproute_types.go (HTTPCORSFilter); fetch.spec.whatwg.org, 3.2.
"""

from collections.abc import Iterator, Sequence

from control_plane.api.meta import Object
from control_plane.lib.gateway.escaping import escape_log_format

_IS_PREFLIGHT = "{ method OPTIONS } { req.hdr(access-control-request-method) -m found }"
_ALLOWED = "{ var(txn.origin) -m found }"


def cors_directives(cors: Object) -> Iterator[str]:
    """Yields the HAProxy directives for a CORS filter.

    Raises: Problem.
    """
    for origin in cors.get("allowOrigins") or ():
        yield f"http-request set-var(txn.origin) req.hdr(origin) if {_origin_condition(str(origin))}"
    headers = [("Access-Control-Allow-Origin", "%[var(txn.origin)]")]
    if cors.get("allowCredentials"):
        headers.append(("Access-Control-Allow-Credentials", "true"))
    if exposed_headers := cors.get("exposeHeaders"):
        headers.append(("Access-Control-Expose-Headers", _render_header_list(exposed_headers, "")))
    preflight_headers = [*headers, ("Access-Control-Max-Age", str(int(cors.get("maxAge") or 5)))]
    for name, field, requested_value in (
        ("Methods", "allowMethods", "%[req.fhdr(access-control-request-method)]"),
        ("Headers", "allowHeaders", "%[req.fhdr(access-control-request-headers)]"),
    ):
        if values := cors.get(field):
            preflight_headers.append(
                (f"Access-Control-Allow-{name}", _render_header_list(values, requested_value))
            )
    header_args = " ".join(f"hdr {name} {value}" for name, value in preflight_headers)
    yield f"http-request return status 204 {header_args} hdr Vary Origin if {_IS_PREFLIGHT} {_ALLOWED}"
    yield f"http-request return status 204 hdr Vary Origin if {_IS_PREFLIGHT}"
    for name, value in headers:
        yield f"http-response set-header {name} {value} if {_ALLOWED}"
    yield "http-response add-header Vary Origin"


def _render_header_list(values: Sequence[str], requested_headers: str) -> str:
    """Renders a list. ``*`` echoes the requested value, which works where browsers reject ``*``."""
    if "*" in values and requested_headers:
        return requested_headers
    return escape_log_format(", ".join(values))


def _origin_condition(origin: str) -> str:
    """Returns a condition that matches an origin, in which ``*`` matches any number of labels."""
    prefix, star, suffix = origin.partition("*")
    start, end = (fragment.encode().hex().upper() for fragment in (prefix, suffix))
    if not star:
        return f"{{ req.hdr(origin),hex -m str {start} }}"
    conditions = [f"{{ req.hdr(origin),hex -m beg {start} }}"] if start else ["{ req.hdr(origin) -m found }"]
    if end:
        conditions.append(f"{{ req.hdr(origin),hex -m end {end} }}")
    return " ".join(conditions)
