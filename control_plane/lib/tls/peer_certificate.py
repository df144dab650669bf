"""Extracts the certificates that a TLS client presented."""

import hashlib
import ssl

import msgspec


class PeerCertificate(msgspec.Struct, frozen=True):
    """An unverified client certificate. The handshake only proves that the client holds its key.

    ``der`` is the leaf and ``chain`` the intermediates. ``fingerprint`` covers both and is the cache key.
    """

    der: bytes
    chain: tuple[bytes, ...] = ()
    fingerprint: bytes = b""

    def __post_init__(self) -> None:
        parts = b"".join(hashlib.sha256(der).digest() for der in (self.der, *self.chain))
        msgspec.structs.force_setattr(self, "fingerprint", hashlib.sha256(parts).digest())


def presented_certificate(ssl_object: ssl.SSLObject) -> PeerCertificate | None:
    """The certificate that the client has shown, with the others it sent along; neither is verified."""
    leaf = ssl_object.getpeercert(True)
    if not leaf:
        return None
    return PeerCertificate(leaf, tuple(der for der in ssl_object.get_unverified_chain() if der != leaf))
