"""Checks that a TLS Secret's certificate and key match, with the messages of Go's crypto/tls.

Source: crypto/tls X509KeyPair, as called by kubernetes/pkg/registry/core/secret/strategy.go.
"""

import base64
import binascii
import re
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key

_PEM_BLOCK: Final = re.compile(
    rb"^-----BEGIN ([^-\n]+)-----[ \t\r]*\n([^-]*(?:-[^-]+){0,32})^-----END \1-----", re.MULTILINE
)
_KEY_TYPES: Final = (rsa.RSAPublicKey, ec.EllipticCurvePublicKey, ed25519.Ed25519PublicKey)


def key_pair_error(certificate: str, key: str) -> str:
    """Returns the error in a base64-encoded certificate and key, or an empty string."""
    try:
        certificates, keys = (_PEM_BLOCK.findall(base64.b64decode(text)) for text in (certificate, key))
    except binascii.Error, ValueError:
        return ""
    block_types, key_kinds = (
        [name.decode(errors="replace") for name, _ in blocks] for blocks in (certificates, keys)
    )
    cert_index = next(
        (index for index, block_type in enumerate(block_types) if block_type == "CERTIFICATE"), None
    )
    if cert_index is None:
        return _missing_certificate_error(block_types)
    key_index = next(
        (index for index, block_type in enumerate(key_kinds) if block_type.endswith("PRIVATE KEY")), None
    )
    if key_index is None:
        return _missing_key_error(key_kinds)
    return _key_mismatch_error(certificates[cert_index][1], keys[key_index])


def _missing_certificate_error(block_types: list[str]) -> str:
    if not block_types:
        return "tls: failed to find any PEM data in certificate input"
    if len(block_types) == 1 and block_types[0].endswith("PRIVATE KEY"):
        return (
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM "
            "inputs may have been switched"
        )
    return (
        'tls: failed to find "CERTIFICATE" PEM block in certificate input after skipping PEM blocks of the '
        f"following types: [{' '.join(block_types)}]"
    )


def _missing_key_error(block_types: list[str]) -> str:
    if not block_types:
        return "tls: failed to find any PEM data in key input"
    if block_types == ["CERTIFICATE"]:
        return "tls: found a certificate rather than a key in the PEM for the private key"
    return (
        'tls: failed to find PEM block with type ending in "PRIVATE KEY" in key input after skipping PEM '
        f"blocks of the following types: [{' '.join(block_types)}]"
    )


def _key_mismatch_error(certificate: bytes, key: tuple[bytes, bytes]) -> str:
    """Compares a certificate's PEM body with a key, given as its PEM type and body."""
    try:
        public_key = x509.load_der_x509_certificate(base64.b64decode(certificate)).public_key()
    except ValueError, binascii.Error:
        return "x509: malformed certificate"
    except UnsupportedAlgorithm:
        return "tls: unknown public key algorithm"
    try:
        kind_of_key, key_body = key
        pem = b"-----BEGIN %b-----\n%b-----END %b-----\n" % (kind_of_key, key_body, kind_of_key)
        # Go reads the key without proving that its numbers are primes.
        derived_public_key = load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True).public_key()
    except ValueError, TypeError, binascii.Error, UnsupportedAlgorithm:
        return "tls: failed to parse private key"
    key_type = next((key_type for key_type in _KEY_TYPES if isinstance(public_key, key_type)), None)
    if key_type is None:
        return "tls: unknown public key algorithm"
    if not isinstance(derived_public_key, key_type):
        return "tls: private key type does not match public key type"
    return "" if derived_public_key == public_key else "tls: private key does not match public key"
