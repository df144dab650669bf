"""The keys and tokens of an OpenID Connect issuer."""

import json
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from jwt.algorithms import ECAlgorithm, RSAAlgorithm

from control_plane.apiserver.authentication import provider_requests
from control_plane.apiserver.webhook import connection

ISSUER = "https://issuer.example.com"
NOW = 1_800_000_000
RSA = rsa.generate_private_key(65537, 2048)
CURVES = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}
ELLIPTIC = {name: ec.generate_private_key(curve) for name, curve in CURVES.items()}


def private_key(algorithm: str) -> Any:
    return ELLIPTIC.get(algorithm, RSA)


def jwk(algorithm: str, **fields: str) -> dict[str, Any]:
    key = private_key(algorithm).public_key()
    public = (ECAlgorithm if algorithm in ELLIPTIC else RSAAlgorithm).to_jwk(key, as_dict=True)
    return {**{name: value for name, value in public.items() if name != "key_ops"}, **fields}


def token(algorithm: str = "RS256", kid: str | None = "k", key: Any = None, **claims: Any) -> str:
    payload = {"iss": ISSUER, "aud": "kube", "sub": "jane", "exp": NOW + 60, **claims}
    payload = {name: value for name, value in payload.items() if value is not None}
    headers = {"kid": kid} if kid is not None else {}
    return jwt.encode(payload, jwt.Key.load(key or private_key(algorithm), algorithm), headers=headers)


class Fetcher:
    """Serves the provider's documents from memory."""

    def __init__(self, *keys: dict[str, Any]) -> None:
        self.documents: dict[str, Any] = {
            f"{ISSUER}/.well-known/openid-configuration": {"issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys"},
            f"{ISSUER}/keys": {"keys": list(keys)},
        }
        self.requested_urls: list[str] = []

    async def get(self, url: str, *, token: str = "") -> connection.Response:
        self.requested_urls.append(url)
        if url not in self.documents:
            raise provider_requests.FetchError(f"nothing at {url}")
        return connection.Response(200, {}, json.dumps(self.documents[url]).encode())
