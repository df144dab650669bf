"""The fuzz target for client certificate chains. Keys and signatures are the same in every run."""

import contextlib
import functools
import tempfile
import warnings
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.x509.oid import ExtendedKeyUsageOID

from control_plane.lib.tls import chain_verification
from control_plane.lib.tls.peer_certificate import PeerCertificate

_NOW = datetime(2027, 1, 1, tzinfo=UTC)
_SEPARATOR = b"|next|"
_SIGNATURE_BYTES = 64
_ROOT, _INTERMEDIATE, _USER = "CN=root", "CN=intermediate", "CN=user,O=a,O=b"


def _key(name: str) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(name.encode().ljust(32))


def _issue_certificate(subject: str, issuer: str) -> x509.Certificate:
    day, ca = timedelta(days=1), subject != _USER
    names = map(x509.Name.from_rfc4514_string, (issuer, subject))
    builder = x509.CertificateBuilder(*names, _key(subject).public_key(), 1, _NOW - day, _NOW + day)
    for extension in (
        x509.BasicConstraints(ca, 1 if ca else None),
        x509.KeyUsage(True, False, False, False, False, ca, False, False, False),
        x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]),
        x509.SubjectAlternativeName([x509.DNSName("example.com")]),
    ):
        builder = builder.add_extension(extension, critical=True)
    return builder.sign(_key(issuer), None)


@functools.cache
def _trusted_cas() -> chain_verification.CertificateAuthorities:
    with tempfile.NamedTemporaryFile() as file:
        file.write(_issue_certificate(_ROOT, _ROOT).public_bytes(serialization.Encoding.PEM))
        file.flush()
        return chain_verification.CertificateAuthorities(file.name, _NOW.timestamp)


@functools.cache
def _genuine_certificate_bodies() -> set[bytes]:
    pairs = ((_ROOT, _ROOT), (_INTERMEDIATE, _ROOT), (_USER, _ROOT), (_USER, _INTERMEDIATE))
    return {_issue_certificate(*pair).tbs_certificate_bytes for pair in pairs}


def _resign_certificate(der: bytes) -> bytes:
    """Gives a mutated certificate a valid signature, so that it reaches the checks behind that one."""
    try:
        signed = x509.load_der_x509_certificate(der).tbs_certificate_bytes
    except ValueError, x509.InvalidVersion:
        return der
    issuer = _ROOT if b"root" in signed else _INTERMEDIATE
    return der[:-_SIGNATURE_BYTES] + _key(issuer).sign(signed)


def fuzz_certificate_chain(data: bytes) -> None:
    """No forgery is accepted, and a chain is only ever rejected with ValueError."""
    leaf, *intermediates = data.split(_SEPARATOR)[:20]
    _trusted_cas()._verification_cache.clear()
    with warnings.catch_warnings(action="ignore"):
        with contextlib.suppress(ValueError):
            _trusted_cas().verify(PeerCertificate(leaf, tuple(intermediates)))
            assert x509.load_der_x509_certificate(leaf).tbs_certificate_bytes in _genuine_certificate_bodies()
        with contextlib.suppress(ValueError):
            _trusted_cas().verify(
                PeerCertificate(_resign_certificate(leaf), tuple(map(_resign_certificate, intermediates)))
            )


def seeds() -> list[bytes]:
    chains = ([(_USER, _ROOT)], [(_USER, _INTERMEDIATE), (_INTERMEDIATE, _ROOT), (_ROOT, _ROOT)])
    return [
        _SEPARATOR.join(_issue_certificate(*pair).public_bytes(serialization.Encoding.DER) for pair in pairs)
        for pairs in chains
    ]
