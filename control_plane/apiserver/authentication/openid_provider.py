"""Discovers an OpenID Connect provider and verifies tokens with its keys.

Discovery is retried in the background until it succeeds. An unknown key ID triggers a fetch of the keys, so
key rotation is automatic.

Source: github.com/coreos/go-oidc, OpenID Connect Discovery 1.0, RFC 7517.
"""

import asyncio
import base64
import binascii
import contextlib
import logging
import time
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any

import msgspec
from jwt import Key, PyJWS, PyJWTError
from jwt.algorithms import ECAlgorithm, RSAAlgorithm
from prometheus_client import Gauge, Histogram

from control_plane.apiserver.authentication import provider_requests
from control_plane.component_base import config_reload_metrics
from control_plane.lib import tasks

log = logging.getLogger(__name__)

ALGORITHMS = ("ES256", "ES384", "ES512", "PS256", "PS384", "PS512", "RS256", "RS384", "RS512")
_JWS = PyJWS(algorithms=list(ALGORITHMS))
_WELL_KNOWN = "/.well-known/openid-configuration"
_RETRY_SECONDS = 10.0
#: Providers' clocks may be ahead, in seconds.
_NOT_BEFORE_LEEWAY = 300.0
_GOOGLE = "https://accounts.google.com"

type Claims = dict[str, Any]


class InvalidToken(Exception):
    """A token from this issuer is invalid. The message is upstream's."""


class OidcMetrics:
    """The metrics of the JWT authenticators."""

    def __init__(self) -> None:
        self.latency = Histogram(
            "apiserver_authentication_jwt_authenticator_latency_seconds",
            "Latency of jwt authentication operations in seconds. This is the time spent authenticating a "
            "token for cache miss only (i.e. when the token is not found in the cache).",
            ("result", "jwt_issuer_hash"),
            buckets=(0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
        )
        self.last_fetch_timestamp = Gauge(
            "apiserver_authentication_jwt_authenticator_jwks_fetch_last_timestamp_seconds",
            "Timestamp of the last successful or failed JWKS fetch split by result, api server identity and "
            "jwt issuer for the JWT authenticator.",
            ("result", "jwt_issuer_hash", "apiserver_id_hash"),
        )
        self._key_set_info_gauge = Gauge(
            "apiserver_authentication_jwt_authenticator_jwks_fetch_last_key_set_info",
            "Information about the last JWKS fetched by the JWT authenticator with hash as label, split by "
            "api server identity and jwt issuer.",
            ("jwt_issuer_hash", "apiserver_id_hash", "hash"),
        )
        self._key_set_hashes: dict[str, str] = {}

    def record_key_set(self, issuer_hash: str, key_set: bytes) -> None:
        self._remove_key_set(issuer_hash)
        digest = self._key_set_hashes[issuer_hash] = config_reload_metrics.config_hash(key_set)
        self._key_set_info_gauge.labels(issuer_hash, config_reload_metrics.apiserver_id_hash(), digest).set(1)

    def remove_issuer(self, issuer: str) -> None:
        """Removes the key set metrics of an issuer that is no longer configured."""
        issuer_hash = config_reload_metrics.config_hash(issuer.encode())
        self._remove_key_set(issuer_hash)
        for result in ("success", "failure"):
            with contextlib.suppress(KeyError):
                self.last_fetch_timestamp.remove(
                    result, issuer_hash, config_reload_metrics.apiserver_id_hash()
                )

    def _remove_key_set(self, issuer_hash: str) -> None:
        if digest := self._key_set_hashes.pop(issuer_hash, ""):
            self._key_set_info_gauge.remove(issuer_hash, config_reload_metrics.apiserver_id_hash(), digest)


@cache
def oidc_metrics() -> OidcMetrics:
    """Returns the metrics, which are registered on first use."""
    return OidcMetrics()


class Provider:
    """Caches an issuer's signing keys and verifies its tokens."""

    def __init__(
        self,
        issuer: str,
        fetcher: provider_requests.Fetcher,
        algorithms: Sequence[str],
        audiences: Sequence[str],
        *,
        discovery_url: str = "",
        now: Callable[[], float] = time.time,
    ) -> None:
        self.issuer = issuer
        self._fetcher = fetcher
        self._algorithms = tuple(algorithms)
        self._audiences = frozenset(audiences)
        self._discovery_url = discovery_url or issuer.removesuffix("/") + _WELL_KNOWN
        self._now = now
        self._jwks_uri = ""
        self._signing_jwks: list[Claims] = []
        self._fetch_task: asyncio.Task[None] | None = None
        self._discovery_task: asyncio.Task[None] | None = None
        self._issuer_hash = config_reload_metrics.config_hash(issuer.encode())

    @property
    def is_ready(self) -> bool:
        return bool(self._jwks_uri)

    def start(self) -> None:
        if self._discovery_task is None:
            self._discovery_task = tasks.start_loop("oidc-discovery", self._discover_provider)

    async def close(self) -> None:
        await tasks.stop(self._discovery_task, self._fetch_task)

    async def wait_for_discovery(self) -> None:
        """Waits for the provider's configuration."""
        self.start()
        assert self._discovery_task is not None
        await asyncio.shield(self._discovery_task)

    async def _discover_provider(self) -> None:
        while True:
            try:
                response = await self._fetcher.get(self._discovery_url)
                document = msgspec.json.decode(response.body, type=dict)
                if document.get("issuer") != self.issuer:
                    raise provider_requests.FetchError(
                        "oidc: issuer did not match the issuer returned by provider, expected "
                        f'"{self.issuer}" got "{document.get("issuer")}"'
                    )
                if not isinstance(document.get("jwks_uri"), str):
                    raise provider_requests.FetchError("oidc: the provider's configuration has no jwks_uri")
            except (provider_requests.FetchError, msgspec.DecodeError) as error:
                log.error("oidc authenticator: initializing plugin: %s", error)
                await asyncio.sleep(_RETRY_SECONDS)
                continue
            self._jwks_uri = document["jwks_uri"]
            return

    async def verify(self, token: str) -> Claims:
        """Verifies the signature, issuer, audience and validity period, and returns the claims.

        Raises: InvalidToken.
        """
        header, payload = decode(token)
        if payload.get("iss") != self.issuer and not (
            self.issuer == _GOOGLE and payload.get("iss") == "accounts.google.com"
        ):
            raise InvalidToken(
                f'oidc: id token issued by a different provider, expected "{self.issuer}" got '
                f'"{payload.get("iss")}"'
            )
        expires = _parse_numeric_date(payload.get("exp"))
        now = self._now()
        if expires is None or now > expires:
            raise InvalidToken(f"oidc: token is expired (Token Expiry: {_format_go_time(expires)})")
        not_before = _parse_numeric_date(payload.get("nbf"))
        if not_before is not None and now + _NOT_BEFORE_LEEWAY < not_before:
            raise InvalidToken(
                f"oidc: current time {_format_go_time(now)} "
                f"before the nbf (not before) time: {_format_go_time(not_before)}"
            )
        algorithm = str(header.get("alg") or "")
        if algorithm not in self._algorithms:
            algorithms = " ".join(f'"{name}"' for name in self._algorithms)
            raise InvalidToken(
                f'oidc: id token signed with unsupported algorithm, expected [{algorithms}] got "{algorithm}"'
            )
        await self._check_signature(token, algorithm, str(header.get("kid") or ""))
        audience = payload.get("aud")
        token_audiences = (
            [audience] if isinstance(audience, str) else audience if isinstance(audience, list) else []
        )
        if self._audiences.isdisjoint(item for item in token_audiences if isinstance(item, str)):
            raise InvalidToken(f"oidc: expected audience in {sorted(self._audiences)} got {token_audiences}")
        return payload

    async def _check_signature(self, token: str, algorithm: str, key_id: str) -> None:
        if self._has_valid_signature(token, algorithm, key_id):
            return
        try:
            await self._refresh_keys()
        except provider_requests.FetchError as error:
            raise InvalidToken(f"failed to verify signature: fetching keys {error}") from error
        if not self._has_valid_signature(token, algorithm, key_id):
            raise InvalidToken("failed to verify signature: failed to verify id token signature")

    def _has_valid_signature(self, token: str, algorithm: str, key_id: str) -> bool:
        for entry in self._signing_jwks:
            if key_id and entry.get("kid") != key_id:
                continue
            key = _parse_public_key(entry, algorithm)
            if key is None:
                continue
            try:
                _JWS.decode(token, Key.load(key, algorithm, jws=_JWS))
            except PyJWTError:
                continue
            return True
        return False

    async def _refresh_keys(self) -> None:
        """Fetches the keys. Concurrent callers share one request.

        Raises: FetchError.
        """
        if self._fetch_task is None or self._fetch_task.done():
            self._fetch_task = tasks.start_shared("oidc-keys", self._fetch_keys())
        await asyncio.shield(self._fetch_task)

    async def _fetch_keys(self) -> None:
        result = "failure"
        try:
            response = await self._fetcher.get(self._jwks_uri)
            jwks = msgspec.json.decode(response.body, type=dict).get("keys") or []
            self._signing_jwks = [entry for entry in jwks if isinstance(entry, dict)]
            oidc_metrics().record_key_set(self._issuer_hash, response.body)
            result = "success"
        except msgspec.DecodeError as error:
            raise provider_requests.FetchError(f"oidc: failed to decode keys: {error}") from error
        finally:
            labels = (result, self._issuer_hash, config_reload_metrics.apiserver_id_hash())
            oidc_metrics().last_fetch_timestamp.labels(*labels).set_to_current_time()


def _parse_public_key(entry: Claims, algorithm: str) -> Any:
    """Parses a JWK, or returns None if it does not suit the algorithm."""
    if entry.get("use") not in (None, "", "sig"):
        return None
    kind = "EC" if algorithm.startswith("ES") else "RSA"
    if entry.get("kty") != kind:
        return None
    try:
        return ECAlgorithm.from_jwk(entry) if kind == "EC" else RSAAlgorithm.from_jwk(entry)
    except PyJWTError, ValueError, binascii.Error:
        return None


def untrusted_issuer(token: str) -> str:
    """Returns a token's unverified issuer, or an empty string if it is not a JWT."""
    parts = token.split(".")
    if len(parts) != 3:
        return ""
    try:
        issuer = _decode_jwt_segment(parts[1]).get("iss")
    except InvalidToken:
        return ""
    if issuer == "accounts.google.com":
        return _GOOGLE
    return issuer if isinstance(issuer, str) else ""


def decode(token: str) -> tuple[Claims, Claims]:
    """Header and claims, unverified. Raises: InvalidToken."""
    parts = token.split(".")
    if len(parts) != 3:
        raise InvalidToken(f"oidc: malformed jwt: oidc: malformed jwt, expected 3 parts got {len(parts)}")
    return _decode_jwt_segment(parts[0]), _decode_jwt_segment(parts[1])


def _decode_jwt_segment(text: str) -> Claims:
    try:
        data = base64.b64decode(text.rstrip("="), b"-_", padded=False, ignorechars=b"")
        return msgspec.json.decode(data, type=dict)
    except (binascii.Error, ValueError, msgspec.DecodeError, RecursionError) as error:
        raise InvalidToken(f"oidc: malformed jwt: {error}") from error


def _parse_numeric_date(value: Any) -> float | None:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        return None
    return float(value)


def _format_go_time(seconds: float | None) -> str:
    if seconds is None:
        return "0001-01-01 00:00:00 +0000 UTC"
    try:
        return time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", time.gmtime(seconds))
    except OverflowError, ValueError:
        return str(seconds)
