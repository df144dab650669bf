"""Request header authentication. It is separate so that only its users import ``cryptography``."""

import ssl
from collections.abc import Mapping, Sequence

from control_plane.api.errors import StatusError
from control_plane.component_base.delegated_auth import Caller, with_authenticated_group
from control_plane.lib.tls import client_users
from control_plane.lib.tls.chain_verification import CertificateAuthorities
from control_plane.lib.tls.peer_certificate import PeerCertificate, presented_certificate


class FrontProxy:
    """Trusts the identity headers of a proxy whose certificate is from the front proxy CA.

    Source: k8s.io/apiserver/pkg/authentication/request/headerrequest.
    """

    def __init__(
        self,
        ca: bytes,
        *,
        names: Sequence[str] = (),
        user_headers: Sequence[str] = ("X-Remote-User",),
        uid_headers: Sequence[str] = ("X-Remote-Uid",),
        group_headers: Sequence[str] = ("X-Remote-Group",),
        extra_prefixes: Sequence[str] = ("X-Remote-Extra-",),
        client_ca: bytes | None = None,
    ) -> None:
        """Loads the CAs.

        ``names`` are the allowed common names of proxies; empty allows all. ``client_ca`` is the CA of
        ordinary clients, or empty if there is none. It defaults to ``ca``.

        Raises: ValueError if a CA has no PEM certificates.
        """
        self._proxy_cas = CertificateAuthorities("", pem=ca)
        default_cas = self._proxy_cas if client_ca is None else None
        self._client_cas = CertificateAuthorities("", pem=client_ca) if client_ca else default_cas
        self._request_headers = client_users.RequestHeaders(
            allowed_names=tuple(names),
            username=tuple(map(str.lower, user_headers)),
            uid=tuple(map(str.lower, uid_headers)),
            group=tuple(map(str.lower, group_headers)),
            extra_prefix=tuple(map(str.lower, extra_prefixes)),
        )

    def is_front_proxy_only_certificate(self, peer: ssl.SSLObject | None) -> bool:
        """Whether the peer's certificate is from the front proxy's CA and not from the client CA.

        TLS trusts both CAs, but such a certificate must not authenticate as the user in its subject.
        """
        certificate = presented_certificate(peer) if peer is not None else None
        return (
            certificate is not None
            and _is_certificate_valid(certificate, self._proxy_cas)
            and not _is_certificate_valid(certificate, self._client_cas)
        )

    def caller_from_headers(self, peer: ssl.SSLObject | None, headers: Mapping[str, str]) -> Caller | None:
        """Returns the user in the headers, or None if there is none or the peer is not a front proxy."""
        certificate = presented_certificate(peer) if peer is not None else None
        if certificate is None:
            return None
        values: dict[str, list[str]] = {}
        for name, value in headers.items():
            values.setdefault(name.lower(), []).append(value)
        first_values = {name: header_values[0] for name, header_values in values.items()}
        try:
            user = client_users.proxied_user(
                certificate, self._proxy_cas, self._request_headers, first_values, values
            )
        except StatusError:
            return None
        return with_authenticated_group(user) if user is not None else None


def _is_certificate_valid(certificate: PeerCertificate, cas: CertificateAuthorities | None) -> bool:
    try:
        return cas is not None and bool(cas.verify(certificate))
    except ValueError:
        return False
