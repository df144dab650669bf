"""Authenticates users that a front proxy, such as the aggregation layer, names in headers.

The headers stay in the request, and the caller must remove them.

Source: k8s.io/apiserver/pkg/authentication/request/headerrequest/requestheader.go.
"""

from pathlib import Path

from cryptography import x509

from control_plane.apiserver import request
from control_plane.apiserver.authentication import interface
from control_plane.lib.tls import chain_verification, client_users
from control_plane.lib.tls.client_users import RequestHeaders as RequestHeaders


class RequestHeaderAuthenticator:
    """Trusts the headers if the client certificate is from the front-proxy CA and has an allowed name."""

    def __init__(
        self, front_proxy_cas: chain_verification.CertificateAuthorities, headers: RequestHeaders
    ) -> None:
        self._front_proxy_cas = front_proxy_cas
        self._header_names = headers

    async def authenticate(self, credentials: interface.Credentials) -> request.UserInfo | None:
        certificate = credentials.certificate
        if certificate is None:
            return None
        return client_users.proxied_user(
            certificate, self._front_proxy_cas, self._header_names, credentials.headers, credentials.repeated
        )


def check_cas_are_distinct(front_proxy_ca_file: str, client_ca_file: str) -> None:
    """Checks that no CA is in both files, because each of its clients could then name any user.

    Raises: OSError, ValueError.
    """
    proxies, clients = (
        set(x509.load_pem_x509_certificates(Path(path).read_bytes()))
        for path in (front_proxy_ca_file, client_ca_file)
    )
    if proxies & clients:
        raise ValueError(
            "--requestheader-client-ca-file and --client-ca-file contain overlapping certificates; "
            "--requestheader-allowed-names must be specified to ensure regular client certificates cannot "
            "set authenticating proxy headers for arbitrary users"
        )
