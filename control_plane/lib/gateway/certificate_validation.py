"""Validates certificates from Secrets and ConfigMaps, and converts them to PEM for HAProxy."""

import base64
import binascii
import functools
import ssl

lazy from cryptography import exceptions, x509
lazy from cryptography.hazmat.primitives import serialization
lazy from cryptography.hazmat.primitives.asymmetric import rsa

from control_plane.api.meta import Object
from control_plane.lib.gateway import limits
from control_plane.lib.tls import chain as tls_chain
lazy from control_plane.api import certificate_names


class InvalidCertificate(ValueError):
    """A Secret or ConfigMap has no usable certificate."""


def tls_secret_pem(secret: Object) -> bytes:
    """Returns a TLS Secret's certificate chain followed by its key.

    Raises: InvalidCertificate.
    """
    data = secret.get("data") or {}
    parts = []
    for name in ("tls.crt", "tls.key"):
        try:
            parts.append(base64.b64decode(data.get(name) or "", validate=True))
        except binascii.Error:
            raise InvalidCertificate(f"{name} is not base64") from None
        if not parts[-1]:
            raise InvalidCertificate(f"it has no {name}")
    if sum(map(len, parts)) > limits.KEY_PAIR_BYTES:
        raise InvalidCertificate(f"tls.crt and tls.key are larger than {limits.KEY_PAIR_BYTES} bytes")
    return _normalize_key_pair(*parts)


@functools.lru_cache(maxsize=1024)
def certificate_host_names(pem: bytes) -> tuple[str, ...]:
    """Returns the DNS names and common names of the first certificate, which HAProxy serves it for."""
    try:
        leaf = x509.load_pem_x509_certificate(pem)
        names = [str(name.value) for name in leaf.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]
        for extension in certificate_names.extensions_of(leaf):
            if isinstance(extension.value, x509.SubjectAlternativeName):
                names += extension.value.get_values_for_type(x509.DNSName)
    except ValueError, TypeError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        return ()
    return tuple(dict.fromkeys(name.lower() for name in names))


def ca_bundle_of_config_map(config_map: Object) -> bytes:
    """Returns the CA certificates in a ConfigMap's ``ca.crt``.

    Raises: InvalidCertificate.
    """
    text = (config_map.get("data") or {}).get("ca.crt")
    if not text:
        raise InvalidCertificate("it has no ca.crt")
    return _normalize_ca_bundle(str(text).encode())


def client_ca_of(secret: Object) -> tuple[bytes, bytes]:
    """Returns the CA certificates in a Secret's ``ca.crt``, and the revocation lists in its ``ca.crl``.

    Raises: InvalidCertificate.
    """
    data = secret.get("data") or {}
    try:
        bundle, crl = (base64.b64decode(data.get(name) or "", validate=True) for name in ("ca.crt", "ca.crl"))
    except binascii.Error:
        raise InvalidCertificate("ca.crt or ca.crl is not base64") from None
    if not bundle:
        raise InvalidCertificate("it has no ca.crt")
    return _normalize_ca_bundle(bundle), _normalize_crls(crl) if crl else b""


@functools.lru_cache(maxsize=64)
def _normalize_crls(pem: bytes) -> bytes:
    """Validates and re-encodes CRLs. Raises: InvalidCertificate."""
    pem_header = b"-----BEGIN X509 CRL-----"
    try:
        crls = [x509.load_pem_x509_crl(pem_header + block) for block in pem.split(pem_header)[1:] or [b""]]
    except (ValueError, x509.InvalidVersion) as error:
        raise InvalidCertificate("ca.crl contains no readable revocation list in PEM") from error
    return b"".join(crl.public_bytes(serialization.Encoding.PEM) for crl in crls)


@functools.lru_cache(maxsize=1024)
def _normalize_ca_bundle(bundle: bytes) -> bytes:
    """Validates and re-encodes a CA bundle, dropping any other content.

    Raises: InvalidCertificate.
    """
    try:
        certificates = x509.load_pem_x509_certificates(bundle)
        pem = b"".join(dict.fromkeys(cert.public_bytes(serialization.Encoding.PEM) for cert in certificates))
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem.decode())
    except (ValueError, x509.InvalidVersion, ssl.SSLError) as error:
        raise InvalidCertificate("ca.crt contains no readable certificates") from error
    return pem


@functools.lru_cache(maxsize=1024)
def _normalize_key_pair(certificate: bytes, key: bytes) -> bytes:
    """Validates and re-encodes a key pair, so that no other content reaches HAProxy's file.

    Raises: InvalidCertificate.
    """
    try:
        chain = x509.load_pem_x509_certificates(certificate)
    except (ValueError, x509.InvalidVersion) as error:
        raise InvalidCertificate("tls.crt contains no readable certificate") from error
    try:
        # The key is only written out again. Testing its primes would take seconds for a large one.
        private_key = serialization.load_pem_private_key(key, None, unsafe_skip_rsa_key_validation=True)
    except exceptions.UnsupportedAlgorithm as error:
        raise InvalidCertificate(f"tls.key uses an unsupported algorithm or curve: {error}") from error
    except (TypeError, ValueError, exceptions.InternalError) as error:
        raise InvalidCertificate("tls.key contains no readable unencrypted key") from error
    if isinstance(private_key, rsa.RSAPrivateKey) and private_key.key_size > limits.RSA_KEY_BITS:
        raise InvalidCertificate(f"tls.key is an RSA key of more than {limits.RSA_KEY_BITS} bits")
    pem = b"".join(
        cert.public_bytes(serialization.Encoding.PEM) for cert in chain
    ) + private_key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    # HAProxy uses OpenSSL, which also rejects mismatched pairs and weak keys.
    try:
        tls_chain.load(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), pem)
    except ssl.SSLError as error:
        raise InvalidCertificate(f"certificate and key cannot be used: {error.reason or error}") from error
    return pem
