"""Warnings about secrets that hold a certificate and a key which no server could use."""

import base64
from datetime import UTC, datetime, timedelta

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from control_plane.apiserver.registry.warnings import others
from tests.support import certs

BEGIN = datetime(2026, 1, 1, tzinfo=UTC)
type Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


def _pem(key: Key, form: PrivateFormat = PrivateFormat.PKCS8) -> bytes:
    return key.private_bytes(Encoding.PEM, form, NoEncryption())


def _certificate(key: Key) -> bytes:
    return certs.pem(certs.certificate("a", key, not_before=BEGIN, not_after=BEGIN + timedelta(days=1)))


ONE, TWO = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
RSA = rsa.generate_private_key(65537, 2048)
CERTIFICATE = _certificate(ONE)
OTHER = b"-----BEGIN OTHER-----\nYQ==\n-----END OTHER-----\n"


@pytest.mark.parametrize(
    ("certificate", "key", "wanted"),
    [
        pytest.param(CERTIFICATE, _pem(ONE), "", id="pair"),
        pytest.param(CERTIFICATE, _pem(ONE, PrivateFormat.TraditionalOpenSSL), "", id="sec1"),
        pytest.param(_certificate(RSA), _pem(RSA), "", id="rsa"),
        pytest.param(CERTIFICATE, _pem(TWO), "tls: private key does not match public key", id="mismatch"),
        pytest.param(
            CERTIFICATE, _pem(RSA), "tls: private key type does not match public key type", id="other-type"
        ),
        pytest.param(b"", b"", "tls: failed to find any PEM data in certificate input", id="empty"),
        pytest.param(
            _pem(ONE),
            CERTIFICATE,
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM "
            "inputs may have been switched",
            id="switched",
        ),
        pytest.param(CERTIFICATE, b"x", "tls: failed to find any PEM data in key input", id="no-key"),
        pytest.param(
            CERTIFICATE,
            CERTIFICATE,
            "tls: found a certificate rather than a key in the PEM for the private key",
            id="two-certificates",
        ),
        pytest.param(
            OTHER,
            _pem(ONE),
            'tls: failed to find "CERTIFICATE" PEM block in certificate input after skipping PEM blocks of '
            "the following types: [OTHER]",
            id="other-block",
        ),
        pytest.param(
            CERTIFICATE,
            OTHER.replace(b"OTHER", b"PRIVATE KEY"),
            "tls: failed to parse private key",
            id="no-private-key",
        ),
    ],
)
def test_tls_secret_with_unusable_key_pair_gets_warning(certificate: bytes, key: bytes, wanted: str) -> None:
    data = {"tls.crt": base64.b64encode(certificate).decode(), "tls.key": base64.b64encode(key).decode()}
    secret = {"type": "kubernetes.io/tls", "data": data}
    assert others.WARNINGS_BY_RESOURCE["", "secrets"](secret, None) == ([wanted] if wanted else [])
    assert others.WARNINGS_BY_RESOURCE["", "secrets"]({**secret, "type": "Opaque"}, None) == []
