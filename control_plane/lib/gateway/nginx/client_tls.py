"""Client certificates for the hosts of Ingresses; pure.

HAProxy verifies a certificate during the handshake, against the CA of the requested server name. So a request
passes only if its host is that name, and a port with such a host resumes no TLS sessions: a client could
otherwise bring a session from a host whose CA it controls.
"""

from collections.abc import Iterator

from control_plane.lib.gateway.nginx import rewrites, variables
from control_plane.lib.gateway.nginx.options import ClientTls
from control_plane.lib.gateway.nginx.output import Output

_SUBJECT = variables.haproxy_sample("ssl_client_s_dn")
_HAS_CERTIFICATE = "{ ssl_c_used }"
#: The certificate as percent-encoded PEM, with lines of 64 characters.
_ESCAPED_PEM = (
    "'-----BEGIN%%20CERTIFICATE-----%%0A"
    r"""%[ssl_c_der,base64,regsub("(.{1,64})","\1_",g),url_enc,regsub(_,%0A,g)]"""
    "-----END%%20CERTIFICATE-----%%0A'"
)


def client_certificate_rules(client: ClientTls, output: Output) -> Iterator[str]:
    """Yield the rules that check the certificate, and describe it to the pod."""
    yield "http-request return status 421 if { ssl_fc } !{ ssl_fc_sni,lower,strcmp(txn.host) eq 0 }"
    if client.is_required:
        error_redirect = rewrites.redirect_rule(302, client.error_page) if client.error_page else ""
        yield f"{error_redirect or 'http-request return status 400'} if !{_HAS_CERTIFICATE}"
    if client.subject:
        guards, line = rewrites.guarded_pattern(_SUBJECT, f".*?(?:{client.subject})", output, shares=4)
        yield from guards
        file = output.add_data_file((line,))
        yield f"http-request return status 403 if !{{ {_SUBJECT} -m reg -f {file} }}"
    yield "http-request set-header ssl-client-verify NONE"
    headers = {
        "verify": "SUCCESS",
        "subject-dn": f"%[{_SUBJECT}]",
        "issuer-dn": variables.to_haproxy_log_format("$ssl_client_i_dn"),
        **({"cert": _ESCAPED_PEM} if client.passes_certificate else {}),
    }
    for name, value in headers.items():
        yield f"http-request set-header ssl-client-{name} {value} if {_HAS_CERTIFICATE}"
