"""The rules for ``custom-http-errors`` and ``default-backend``; pure."""

from collections.abc import Iterator, Sequence

import msgspec

from control_plane.lib.gateway.model import Backend, content_hash
from control_plane.lib.gateway.nginx import subrequests
from control_plane.lib.gateway.nginx.output import Output
from control_plane.lib.gateway.nginx.variables import to_haproxy_log_format

#: What ingress-nginx tells a default backend about the request.
_HEADERS = {
    "X-Format": "$http_accept",
    "X-Namespace": "$namespace",
    "X-Ingress-Name": "$ingress_name",
    "X-Service-Name": "$service_name",
    "X-Service-Port": "$service_port",
}


def intercept_error_rules(codes: Sequence[int], default: Backend | None, output: Output) -> Iterator[str]:
    """Replace these responses of pods with the default backend's, or else with their bare status."""
    if default is not None:
        lines = ("http-request set-pathq /",)
        error_backend = msgspec.structs.replace(
            default, name=f"{default.name}_{content_hash(lines)}", lines=lines
        )
        yield "http-request set-var(txn.accept) req.fhdr(accept,1)"
        yield "http-request set-var(txn.http_host) req.fhdr(x-forwarded-host)"
        yield "http-request set-var(txn.request_id) req.fhdr(x-request-id,1)"
        for start in range(0, len(codes), 40):  # A line of HAProxy's configuration has at most 64 words.
            batch = " ".join(map(str, codes[start : start + 40]))
            yield f"{subrequests.ERROR_PAGE} {output.add_backend(error_backend)} if {{ status {batch} }}"
    for code in codes:
        yield f"http-response return status {code} if {{ status {code} }}"


def fallback_header_rules() -> Iterator[str]:
    """Yield the rules of a default backend that replaces a Service without endpoints."""
    yield "http-request set-header X-Code 503"
    for name, value in _HEADERS.items():
        yield f"http-request set-header {name} {to_haproxy_log_format(value)}"


def fallback_rule(main: str, fallback: str) -> str:
    """Return the frontend's rule that uses ``fallback`` while ``main`` has no endpoints."""
    is_down = f"{{ var(txn.backend) -m str {main} }} {{ nbsrv({main}) eq 0 }}"
    return f"http-request set-var(txn.backend) str({fallback}) if {is_down}"
