"""Request header authentication. It is separate so that only its users import ``cryptography``."""

from __future__ import annotations

import ssl
from collections.abc import Mapping, Sequence

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from control_plane.api import certificate_names
from control_plane.component_base.delegated_auth import Caller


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
        client_ca: bytes | None = None,
    ) -> None:
        """Loads the CAs.

        ``names`` are the allowed common names of proxies; empty allows all. ``client_ca`` is the CA of
        ordinary clients, or empty if there is none. It defaults to ``ca``.

        Raises: ValueError if a CA has no PEM certificates.
        """
        self._authorities = x509.load_pem_x509_certificates(ca)
        shared = self._authorities if client_ca is None else []
        self._client_authorities = x509.load_pem_x509_certificates(client_ca) if client_ca else shared
        self._names = frozenset(names)
        self._user_headers, self._uid_headers = user_headers, uid_headers
        self._group_headers = group_headers

    def is_only_for_proxies(self, peer: ssl.SSLObject | None) -> bool:
        """Whether the peer's certificate is from the front proxy's CA and not from the client CA.

        TLS trusts both CAs, but such a certificate must not authenticate as the user in its subject.
        """
        data = peer.getpeercert(True) if peer is not None else None
        if not data:
            return False
        certificate = x509.load_der_x509_certificate(data)
        return any(_issued(certificate, ca) for ca in self._authorities) and not any(
            _issued(certificate, ca) for ca in self._client_authorities
        )

    def caller(self, peer: ssl.SSLObject | None, headers: Mapping[str, str]) -> Caller | None:
        """Returns the user in the headers, or None if there is none or the peer is not a front proxy."""
        name = _first(headers, self._user_headers)
        data = peer.getpeercert(True) if peer is not None and name else None
        if not data or not name:
            return None
        certificate = x509.load_der_x509_certificate(data)
        if not any(_issued(certificate, authority) for authority in self._authorities):
            return None
        try:
            common_name = certificate_names.identity_of(certificate).common_name
        except ValueError:
            return None
        if self._names and common_name not in self._names:
            return None
        groups = tuple(group for header in self._group_headers for group in _listed(headers, header))
        if "system:authenticated" not in groups:
            groups = (*groups, "system:authenticated")
        return Caller(name, _first(headers, self._uid_headers), groups)


def _first(headers: Mapping[str, str], names: Sequence[str]) -> str:
    return next((str(headers[name]) for name in names if headers.get(name)), "")


def _listed(headers: Mapping[str, str], name: str) -> Sequence[str]:
    every = getattr(headers, "getall", None)
    if every is not None:
        return tuple(every(name, ()))
    return [headers[name]] if headers.get(name) else []


def _issued(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True
