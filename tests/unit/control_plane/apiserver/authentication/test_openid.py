"""OIDC tokens without a network: algorithms, forgeries, validity times and claims."""

import base64
import contextlib
import hmac
import json
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from hypothesis import given
from hypothesis import strategies as st

from control_plane.api.errors import StatusError
from control_plane.apiserver.authentication import configuration, oidc, openid_provider
from tests.unit.control_plane.apiserver.authentication.openid_issuer import (
    ISSUER,
    NOW,
    RSA,
    Fetcher,
    jwk,
    token,
)


async def make_provider(*keys: dict[str, Any], algorithms: Any = openid_provider.ALGORITHMS) -> Any:
    fetcher: Any = Fetcher(*keys)
    oidc_provider = openid_provider.Provider(ISSUER, fetcher, algorithms, ("kube", "other"), now=lambda: NOW)
    await oidc_provider.wait_for_discovery()
    return oidc_provider


@pytest.mark.parametrize("algorithm", openid_provider.ALGORITHMS)
async def test_oidc_verifies_signature_for_every_algorithm(algorithm: str) -> None:
    oidc_provider = await make_provider(jwk(algorithm, kid="k", use="sig"))
    assert (await oidc_provider.verify(token(algorithm)))["sub"] == "jane"
    with pytest.raises(openid_provider.InvalidToken, match="failed to verify"):
        forged = token(algorithm)
        head, body, signature = forged.split(".")
        await oidc_provider.verify(f"{head}.{body}.{signature[:-8]}AAAAAAAA")


def _base64url_encode(value: bytes) -> str:
    return base64.urlsafe_b64encode(value).rstrip(b"=").decode()


def _build_raw_token(algorithm: str, sign: Callable[[bytes], bytes]) -> str:
    claims = {"iss": ISSUER, "aud": "kube", "exp": NOW + 60}
    header = _base64url_encode(json.dumps({"alg": algorithm, "kid": "k"}).encode())
    signed = f"{header}.{_base64url_encode(json.dumps(claims).encode())}"
    return f"{signed}.{_base64url_encode(sign(signed.encode()))}"


def _token_signed_with_public_key_as_hmac() -> str:
    pem = RSA.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return _build_raw_token("HS256", lambda signed: hmac.digest(pem, signed, "sha256"))


def _unsigned_token() -> str:
    return _build_raw_token("none", lambda signed: b"")


@pytest.mark.parametrize(
    ("forged", "said"),
    [
        pytest.param(_unsigned_token(), "unsupported algorithm", id="unsigned"),
        pytest.param(
            _token_signed_with_public_key_as_hmac(), "unsupported algorithm", id="public key as a secret"
        ),
        pytest.param(token(key=rsa.generate_private_key(65537, 2048)), "failed to verify", id="another key"),
        pytest.param(token(kid="unknown"), "failed to verify", id="unknown key ID"),
        pytest.param(token(exp=NOW - 1), "token is expired", id="expired"),
        pytest.param(token(exp=None), "token is expired", id="no end"),
        pytest.param(token(nbf=NOW + 301), "before the nbf", id="not yet"),
        pytest.param(token(aud="somebody"), "expected audience", id="audience"),
        pytest.param(token(aud=None), "expected audience", id="no audience"),
        pytest.param(token(iss="https://x"), "issued by a different provider", id="issuer"),
        pytest.param("a.b", "expected 3 parts got 2", id="no token"),
    ],
)
async def test_forged_or_invalid_oidc_token_is_rejected(forged: str, said: str) -> None:
    oidc_provider = await make_provider(jwk("RS256", kid="k"))
    with pytest.raises(openid_provider.InvalidToken, match=said):
        await oidc_provider.verify(forged)


async def test_jwks_is_refetched_only_for_unknown_key_id() -> None:
    oidc_provider = await make_provider(jwk("RS256", kid="k"))
    fetcher = oidc_provider._fetcher
    for _ in range(3):
        await oidc_provider.verify(token())
    assert fetcher.requested_urls.count(f"{ISSUER}/keys") == 1
    fetcher.documents[f"{ISSUER}/keys"] = {"keys": [jwk("ES256", kid="new")]}
    await oidc_provider.verify(token("ES256", kid="new"))
    assert fetcher.requested_urls.count(f"{ISSUER}/keys") == 2
    assert (await oidc_provider.verify(token("ES256", kid=None)))["sub"] == "jane", (
        "without an ID all keys are tried"
    )


async def test_jwk_with_use_enc_is_not_used_for_verification() -> None:
    oidc_provider = await make_provider(jwk("RS256", kid="k", use="enc"))
    with pytest.raises(openid_provider.InvalidToken):
        await oidc_provider.verify(token())


@given(text=st.text(max_size=80) | st.from_regex(r"[A-Za-z0-9_-]{0,20}(\.[A-Za-z0-9_=-]{0,20}){2}"))
def test_oidc_token_parser_handles_arbitrary_text(text: str) -> None:
    assert isinstance(openid_provider.untrusted_issuer(text), str)
    with contextlib.suppress(openid_provider.InvalidToken):
        openid_provider.decode(text)


c = configuration


async def authenticator(**settings: Any) -> oidc.OidcAuthenticator:
    defaults: dict[str, Any] = {
        "issuer": c.Issuer(url=ISSUER, audiences=("kube",)),
        "claim_mappings": c.ClaimMappings(username=c.PrefixedClaimOrExpression(claim="sub", prefix="p:")),
    }
    instance = oidc.OidcAuthenticator(c.JWTAuthenticator(**{**defaults, **settings}), now=lambda: NOW)
    instance._provider = await make_provider(jwk("RS256", kid="k"))
    return instance


@pytest.mark.parametrize(
    ("claims", "said"),
    [
        pytest.param({"sub": 7}, "parse username claims", id="name is no text"),
        pytest.param({"groups": {"a": 1}}, "parse groups claim", id="groups are no list"),
        pytest.param(
            {"_claim_names": [], "groups": None}, "distributed claim names", id="names are no object"
        ),
        pytest.param({"_claim_names": {"groups": "s"}, "groups": None}, "no claim sources", id="no sources"),
        pytest.param(
            {"_claim_names": {"groups": "s"}, "_claim_sources": {}, "groups": None},
            "missing in _claims_sources",
            id="no such source",
        ),
    ],
)
async def test_oidc_claims_of_wrong_type_are_rejected(claims: dict[str, Any], said: str) -> None:
    mappings = c.ClaimMappings(
        username=c.PrefixedClaimOrExpression(claim="sub", prefix=""),
        groups=c.PrefixedClaimOrExpression(claim="groups", prefix=""),
    )
    instance = await authenticator(claim_mappings=mappings)
    with pytest.raises(StatusError, match=said):
        await instance.authenticate_token(token(**claims), ())


async def test_uninitialized_oidc_provider_rejects_own_tokens_and_ignores_others() -> None:
    instance = oidc.OidcAuthenticator(
        c.JWTAuthenticator(
            issuer=c.Issuer(url=ISSUER, audiences=("kube",)),
            claim_mappings=c.ClaimMappings(username=c.PrefixedClaimOrExpression(claim="sub", prefix="")),
        )
    )
    with pytest.raises(StatusError, match="authenticator not initialized"):
        await instance.authenticate_token(token(), ())
    assert await instance.authenticate_token(token(iss="https://x"), ()) is None
    assert await instance.authenticate_token("no token", ()) is None


def _mapped_user(username: dict[str, str], **claims: Any) -> Any:
    settings = {"issuer": {"url": ISSUER, "audiences": ["kube"]}, "claimMappings": {"username": username}}
    return oidc.OidcAuthenticator(
        msgspec.convert(settings, configuration.JWTAuthenticator)
    )._user_from_claims(claims)


def test_oidc_jti_claim_becomes_credential_id() -> None:
    user = _mapped_user({"claim": "sub", "prefix": ""}, sub="jane", jti="42")
    assert user.extra == {"authentication.kubernetes.io/credential-id": ("JTI=42",)}


def test_cel_expression_cannot_map_token_to_empty_username() -> None:
    with pytest.raises(ValueError, match="empty username"):
        _mapped_user({"expression": "claims.sub"}, sub="")
