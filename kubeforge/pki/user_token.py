"""Signs user tokens, which the API servers check against their records. No I/O.

Source: RFC 7515, RFC 7518; `control_plane.apiserver.authentication.user_token` reads them.
"""

import base64
import datetime
from collections.abc import Sequence

import msgspec
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, utils

from control_plane.lib.tls import certificates

ISSUER = "kubeforge/user"
_CURVES = {256: ("ES256", hashes.SHA256()), 384: ("ES384", hashes.SHA384())}


def sign_user_token(
    key: certificates.PrivateKey,
    *,
    user: str,
    groups: Sequence[str],
    record: str,
    uid: str,
    expires: datetime.datetime,
) -> str:
    """Return a JWT that is valid only while the ConfigMap identified by `record` and `uid` exists."""
    claims = {
        "iss": ISSUER,
        "sub": user,
        "groups": list(groups),
        "jti": record,
        "uid": uid,
        "exp": int(expires.timestamp()),
    }
    if isinstance(key, ec.EllipticCurvePrivateKey):
        algorithm, digest = _CURVES[key.curve.key_size]
        message = _signing_input(algorithm, claims)
        numbers = utils.decode_dss_signature(key.sign(message, ec.ECDSA(digest)))
        signature = b"".join(number.to_bytes(key.curve.key_size // 8, "big") for number in numbers)
    else:
        message = _signing_input("RS256", claims)
        signature = key.sign(message, padding.PKCS1v15(), hashes.SHA256())
    return (message + b"." + _base64url_encode(signature)).decode()


def _signing_input(algorithm: str, claims: dict[str, object]) -> bytes:
    return b".".join(
        _base64url_encode(msgspec.json.encode(segment)) for segment in ({"alg": algorithm}, claims)
    )


def _base64url_encode(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")
