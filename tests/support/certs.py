"""Builders for certificates and certificate signing requests.

They use none of the product's code, so they can also build what the product would never issue. A
certificate has only the extensions that the test asks for, and those that a chain needs since Python 3.13.
"""

import base64
import ipaddress
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

_PEM = serialization.Encoding.PEM


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _name(name: str | x509.Name) -> x509.Name:
    if isinstance(name, x509.Name):
        return name
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])


def _general_name(name: str | x509.GeneralName) -> x509.GeneralName:
    if not isinstance(name, str):
        return name
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def _strict_extensions(public_key, signing_key, is_ca, has_issuer):
    if has_issuer:
        yield x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key()), False
    if is_ca:
        yield x509.SubjectKeyIdentifier.from_public_key(public_key), False
        yield x509.KeyUsage(True, False, False, False, False, True, True, False, False), True


def certificate(
    subject: str | x509.Name,
    signing_key: Any,
    *,
    issuer: str | x509.Name | None = None,
    public_key: Any = None,
    not_before: datetime | None = None,
    not_after: datetime | None = None,
    ca: bool | None = None,
    usages: Iterable[x509.ObjectIdentifier] = (),
    sans: Iterable[str | x509.GeneralName] = (),
    extensions: Iterable[tuple[x509.ExtensionType, bool]] = (),
    has_identifiers: bool = True,
) -> x509.Certificate:
    """Returns a certificate, which is self-signed unless ``issuer`` and ``public_key`` are given.

    A name that is a string is a common name. By default, the certificate is valid from five minutes ago for
    two days. ``ca`` adds the basic constraints, and ``extensions`` are pairs of an extension and whether it
    is critical. With ``has_identifiers``, a chain passes OpenSSL's strict verification.
    """
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        issuer_name=_name(subject if issuer is None else issuer),
        subject_name=_name(subject),
        public_key=public_key or signing_key.public_key(),
        serial_number=x509.random_serial_number(),
    )
    builder = builder.not_valid_before(not_before or now - timedelta(minutes=5))
    builder = builder.not_valid_after(not_after or now + timedelta(days=2))
    if ca is not None:
        builder = builder.add_extension(x509.BasicConstraints(ca=ca, path_length=None), critical=True)
    if usages := list(usages):
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    if names := [_general_name(name) for name in sans]:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    defaults = _strict_extensions(public_key or signing_key.public_key(), signing_key, ca, issuer is not None)
    by_oid = {
        extension.oid: (extension, critical)
        for extension, critical in (*(defaults if has_identifiers else ()), *extensions)
    }
    for extension, critical in by_oid.values():
        builder = builder.add_extension(extension, critical)
    return builder.sign(signing_key, hashes.SHA256())


def signing_request(
    subject: str | x509.Name, key: Any = None, *, sans: Iterable[str | x509.GeneralName] = ()
) -> x509.CertificateSigningRequest:
    """Returns a PKCS #10 request for ``key``, or for a new key."""
    builder = x509.CertificateSigningRequestBuilder(_name(subject))
    if names := [_general_name(name) for name in sans]:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder.sign(key or new_key(), hashes.SHA256())


def pem(*items: Any) -> bytes:
    """Returns certificates, requests and private keys as the content of one PEM file."""
    return b"".join(
        item.public_bytes(_PEM)
        if isinstance(item, x509.Certificate | x509.CertificateSigningRequest)
        else item.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        for item in items
    )


def base64_pem(*items: Any) -> str:
    """Returns `pem` in base64, as API objects and kubeconfigs store it."""
    return base64.b64encode(pem(*items)).decode()
