"""The keys that sign and verify service-account tokens.

A key's ID is derived from the key, so that every API server finds the same one without agreeing on it.

Source: kubernetes/pkg/serviceaccount/{jwt.go,keys}, k8s.io/client-go/util/keyutil.
"""

import base64
import hashlib
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from jwt import Key, PyJWS
from jwt.algorithms import ECAlgorithm, RSAAlgorithm

ALGORITHMS = ("RS256", "ES256", "ES384", "ES512")
JWS = PyJWS(algorithms=list(ALGORITHMS))
_PEM = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----[^-]*(?:-[^-]+){0,32}-----END \1-----")
_CURVES = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}

type PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey
type PrivateKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey


class VerificationKey(msgspec.Struct, frozen=True):
    """A public key that verifies service account tokens."""

    key_id: str
    algorithm: str
    key: PublicKey

    def verify(self, token: str) -> None:
        """Verifies the token's signature.

        Raises: jwt.PyJWTError.
        """
        JWS.decode(token, Key.load(self.key, self.algorithm))

    @property
    def jwk(self) -> dict[str, Any]:
        """The key as a JSON Web Key."""
        if isinstance(self.key, rsa.RSAPublicKey):
            public_jwk = RSAAlgorithm.to_jwk(self.key, as_dict=True)
        else:
            public_jwk = ECAlgorithm.to_jwk(self.key, as_dict=True)
        key_params = {name: value for name, value in public_jwk.items() if name != "key_ops"}
        return {"use": "sig", "kid": self.key_id, "alg": self.algorithm, **key_params}


class SigningKey(msgspec.Struct, frozen=True):
    """The private key that signs service account tokens."""

    key_id: str
    algorithm: str
    key: PrivateKey

    def sign(self, claims: dict[str, Any]) -> str:
        # Upstream's tokens have no "typ".
        headers = {"typ": "", "kid": self.key_id}
        return JWS.encode(msgspec.json.encode(claims), Key.load(self.key, self.algorithm), headers=headers)


class VerificationKeys:
    """All keys of ``--service-account-key-file`` by their ID."""

    def __init__(self, keys: Iterable[VerificationKey]) -> None:
        self._keys_by_id = {key.key_id: key for key in keys}

    @property
    def all_keys(self) -> Sequence[VerificationKey]:
        return tuple(self._keys_by_id.values())

    def candidate_keys(self, key_id: str) -> Sequence[VerificationKey]:
        key = self._keys_by_id.get(key_id)
        return self.all_keys if key is None else (key,)


def key_id(public: PublicKey) -> str:
    der = public.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return base64.urlsafe_b64encode(hashlib.sha256(der).digest()).rstrip(b"=").decode()


def algorithm_of(public: PublicKey) -> str:
    """Returns the JWS algorithm for a key.

    Raises: ValueError for a curve without a JWS algorithm.
    """
    if isinstance(public, rsa.RSAPublicKey):
        return "RS256"
    if public.curve.name not in _CURVES:
        raise ValueError("unknown private key curve, must be 256, 384, or 521")
    return _CURVES[public.curve.name]


def load_verification_keys(paths: Iterable[str]) -> VerificationKeys:
    """Public keys, certificates and private keys of PEM files.

    Raises:
        OSError, ValueError: a file that cannot be read or holds no usable key.
    """
    loaded_keys: list[VerificationKey] = []
    for path in paths:
        keys = [_parse_public_key(block.group(0)) for block in _PEM.finditer(Path(path).read_bytes())]
        valid_keys = [key for key in keys if key is not None]
        if not valid_keys:
            raise ValueError(
                f"error reading public key file {path}: data does not contain any valid "
                "RSA or ECDSA public keys"
            )
        loaded_keys.extend(_verification_key(key) for key in valid_keys)
    return VerificationKeys(loaded_keys)


def load_signing_key(path: str) -> SigningKey:
    """Loads an RSA or ECDSA private key from a PEM file.

    Raises: OSError, ValueError.
    """
    private_key = serialization.load_pem_private_key(Path(path).read_bytes(), None)
    if not isinstance(private_key, (rsa.RSAPrivateKey, ec.EllipticCurvePrivateKey)):
        raise ValueError(f"{path}: unknown private key type, must be *rsa.PrivateKey or *ecdsa.PrivateKey")
    public_key = private_key.public_key()
    return SigningKey(key_id(public_key), algorithm_of(public_key), private_key)


def _verification_key(public_key: PublicKey) -> VerificationKey:
    return VerificationKey(key_id(public_key), algorithm_of(public_key), public_key)


def _parse_public_key(pem: bytes) -> PublicKey | None:
    pem_header = pem[:64]
    key: object
    if b"CERTIFICATE" in pem_header:
        key = x509.load_pem_x509_certificate(pem).public_key()
    elif b"PRIVATE KEY" in pem_header:
        key = serialization.load_pem_private_key(pem, None).public_key()
    elif b"PUBLIC KEY" in pem_header:
        key = serialization.load_pem_public_key(pem)
    else:
        return None
    return key if isinstance(key, (rsa.RSAPublicKey, ec.EllipticCurvePublicKey)) else None
