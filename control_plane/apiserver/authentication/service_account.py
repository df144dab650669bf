"""Authenticates service account tokens.

Verified signatures are cached. Bound objects are checked on every request and decoded only after a change, so
a token becomes invalid as soon as its pod or service account is gone.

Source: kubernetes/pkg/serviceaccount/{jwt.go,claims.go,legacy.go,util.go}.
"""

import base64
import binascii
import time
from collections.abc import Callable, Mapping
from typing import Any

import msgspec
from jwt import PyJWTError

from control_plane.api import errors, memo, meta
from control_plane.apiserver import request
from control_plane.apiserver.authentication import interface, legacy_token, service_account_keys, token_cache
from control_plane.apiserver.storage.interface import Entry, Store

LEGACY_ISSUER = "kubernetes/serviceaccount"
USER_PREFIX = "system:serviceaccount:"
GROUP = "system:serviceaccounts"
POD_NAME = "authentication.kubernetes.io/pod-name"
POD_UID = "authentication.kubernetes.io/pod-uid"
NODE_NAME = "authentication.kubernetes.io/node-name"
NODE_UID = "authentication.kubernetes.io/node-uid"
CREDENTIAL_ID = "authentication.kubernetes.io/credential-id"
#: Seconds allowed for clock skew, and for the use of a token while its object is being deleted.
LEEWAY = 60.0
CACHE_SIZE = 8192
_ANNOTATION = "authentication.k8s.io/"
INVALIDATED = "service account token has been invalidated"


class Reference(msgspec.Struct, frozen=True):
    """An object named by a claim."""

    prefix: str
    namespace: str
    name: str
    uid: str


class Claims(msgspec.Struct, frozen=True, kw_only=True):
    """The claims of a bound or legacy token.

    Times are POSIX seconds. ``warn_after`` is when an extended token should have been replaced, or 0.
    """

    user: request.UserInfo
    audiences: tuple[str, ...]
    references: tuple[Reference, ...]
    not_before: float
    expires: float
    warn_after: float = 0.0
    legacy_token: str = ""


class _VerifiedToken:
    """A token with a valid signature, and the versions of its objects at the last check."""

    __slots__ = ("checked_entries", "claims", "is_auto_generated")

    def __init__(self, claims: Claims) -> None:
        self.claims = claims
        self.checked_entries: tuple[Entry, ...] = ()
        #: Whether a legacy token's Secret was auto-generated.
        self.is_auto_generated = False


class ServiceAccountAuthenticator:
    """Verifies a token's signature, audiences, lifetime and bound objects."""

    def __init__(
        self,
        issuers: tuple[str, ...],
        verification_keys: service_account_keys.VerificationKeys,
        store: Store,
        *,
        lookup: bool = True,
        api_audiences: tuple[str, ...] = (),
        now: Callable[[], float] = time.time,
        check_revocation: Callable[[request.UserInfo, float], None] | None = None,
    ) -> None:
        """Configures verification. ``api_audiences`` defaults to the issuers.

        ``lookup`` checks that the objects of a legacy token still exist. Bound tokens are always checked.
        ``check_revocation`` gets a token's user and the time at which it was issued.
        """
        self._check_revocation = check_revocation
        self._api_audiences = api_audiences or issuers
        self._issuers = frozenset(issuers)
        self._verification_keys = verification_keys
        self._store = store
        self._lookup_enabled = lookup
        self._now = now
        self._verified_tokens: dict[str, _VerifiedToken] = {}
        memo.register_cache(self)

    def cache_clear(self) -> None:
        """Forgets the verified tokens, which keep their pods in memory even after those are deleted."""
        self._verified_tokens.clear()

    async def authenticate_token(
        self, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        verified_token = self._verified_tokens.get(token)
        if verified_token is not None:
            token_cache.METRICS.record_hit()
        else:
            start_time = time.perf_counter()
            claims = self._verify_token(token)
            if claims is None:
                return None
            token_cache.METRICS.record_miss(time.perf_counter() - start_time)
            verified_token = _VerifiedToken(claims)
            if len(self._verified_tokens) >= CACHE_SIZE:
                self._verified_tokens.clear()
            self._verified_tokens[token] = verified_token
        await self._validate_token(verified_token)
        claims = verified_token.claims
        if self._check_revocation is not None:
            self._check_revocation(claims.user, claims.not_before)
        # Tokens stored in Secrets name no audience. They are valid for the API server only.
        valid_for = claims.audiences or self._api_audiences
        matching_audiences = tuple(audience for audience in audiences if audience in valid_for)
        if audiences and not matching_audiences:
            raise errors.unauthorized(
                f"token audiences {_format_quoted_list(valid_for)} is invalid for the target audiences "
                f"{_format_quoted_list(audiences)}"
            )
        if claims.legacy_token or claims.warn_after:
            return await self._record_token_use(verified_token, matching_audiences)
        return interface.TokenResult(claims.user, matching_audiences)

    async def _record_token_use(
        self, verified_token: _VerifiedToken, audiences: tuple[str, ...]
    ) -> interface.TokenResult:
        """Records metrics, audit annotations and warnings for extended and legacy tokens."""
        claims, now, use_counts = (
            verified_token.claims,
            self._now(),
            legacy_token.TOKEN_USE_METRICS.uses_by_metric,
        )
        if not claims.legacy_token:
            seconds_stale = int(now) - int(claims.warn_after)
            if now <= claims.warn_after:
                use_counts["valid_tokens"] += 1
                return interface.TokenResult(claims.user, audiences)
            use_counts["stale_tokens"] += 1
            text = f"subject: {claims.user.name}, seconds after warning threshold: {seconds_stale}"
            return interface.TokenResult(claims.user, audiences, {f"{_ANNOTATION}stale-token": text})
        annotations = {f"{_ANNOTATION}legacy-token": claims.user.name}
        if not self._lookup_enabled:
            return interface.TokenResult(claims.user, audiences, annotations)
        reference = claims.references[1]
        secret = await lookup_object(self._store, "secrets", reference.namespace, reference.name)
        if secret is not None:
            await legacy_token.track_last_used(self._store, secret, now)
        secret_origin = "autogenerated" if verified_token.is_auto_generated else "manual"
        use_counts[
            "legacy_auto_token_uses" if verified_token.is_auto_generated else "legacy_manual_token_uses"
        ] += 1
        annotations[f"{_ANNOTATION}legacy-token-{secret_origin}-secret"] = reference.name
        warnings = (legacy_token.WARNING,) if verified_token.is_auto_generated else ()
        return interface.TokenResult(claims.user, audiences, annotations, warnings)

    def _verify_token(self, token: str) -> Claims | None:
        """Verifies the signature and returns the claims, or None for another issuer's token.

        Raises: StatusError for an invalid token.
        """
        header, payload = peek_token(token)
        issuer = payload.get("iss")
        if not isinstance(issuer, str) or (issuer not in self._issuers and issuer != LEGACY_ISSUER):
            return None
        failure: Exception | None = None
        for key in self._verification_keys.candidate_keys(str(header.get("kid") or "")):
            try:
                key.verify(token)
            except PyJWTError as error:
                failure = failure or error.with_traceback(None)  # It would refer to this frame.
                continue
            try:
                if issuer == LEGACY_ISSUER:
                    return parse_legacy_claims(payload, token)
                return parse_bound_claims(payload)
            except (KeyError, TypeError, ValueError, AttributeError) as error:
                raise errors.unauthorized(f"malformed token claims: {error}") from error
        raise errors.unauthorized("invalid bearer token") from failure

    async def _validate_token(self, verified_token: _VerifiedToken) -> None:
        claims = verified_token.claims
        now = self._now()
        if now > claims.expires + LEEWAY:
            raise errors.unauthorized("service account token has expired")
        if now < claims.not_before - LEEWAY:
            raise errors.unauthorized("service account token is not valid yet")
        if claims.legacy_token and not self._lookup_enabled:
            return
        entries = []
        for reference in claims.references:
            entry = await lookup_object(self._store, reference.prefix, reference.namespace, reference.name)
            if entry is None:
                raise errors.unauthorized(_not_found_message(reference, legacy=bool(claims.legacy_token)))
            entries.append(entry)
        if len(entries) == len(verified_token.checked_entries) and all(
            entry is checked_entry
            for entry, checked_entry in zip(entries, verified_token.checked_entries, strict=True)
        ):
            return
        if claims.legacy_token:
            await self._validate_legacy_token(verified_token, *entries)
            return
        is_cacheable = True
        for reference, entry in zip(claims.references, entries, strict=True):
            obj = entry.decode()
            if meta.is_deleting(obj):
                # The result depends on the time, so it is not cached.
                is_cacheable = False
                deleted_at = meta.parse_time(meta.metadata(obj)["deletionTimestamp"]).timestamp()
                if deleted_at < now - LEEWAY:
                    raise errors.unauthorized(_deleted_message(reference))
            if reference.uid and meta.uid_of(obj) != reference.uid:
                raise errors.unauthorized(_uid_mismatch_message(reference, meta.uid_of(obj)))
        verified_token.checked_entries = tuple(entries) if is_cacheable else ()

    async def _validate_legacy_token(
        self, verified_token: _VerifiedToken, account: Entry, secret: Entry
    ) -> None:
        reference, stored_secret = verified_token.claims.references[0], secret.decode()
        legacy_token.check_secret(stored_secret, verified_token.claims.legacy_token)
        owner = account.decode()
        legacy_token.check_service_account_not_deleted(owner)
        if meta.uid_of(owner) != reference.uid:
            raise errors.unauthorized(
                f"ServiceAccount UID ({meta.uid_of(owner)}) does not match claim ({reference.uid})"
            )
        try:
            legacy_token.check_not_invalidated(secret, reference.name)
        except errors.StatusError:
            await legacy_token.track_last_used(self._store, secret, self._now())
            raise
        verified_token.is_auto_generated = legacy_token.is_auto_generated(owner, secret.name)
        verified_token.checked_entries = (account, secret)


_KINDS = {"secrets": "secret", "pods": "pod", "minions": "node"}


def _not_found_message(reference: Reference, *, legacy: bool) -> str:
    if reference.prefix == "serviceaccounts":
        return f'serviceaccounts "{reference.name}" not found'
    return "Token has been invalidated" if legacy else INVALIDATED


def _deleted_message(reference: Reference) -> str:
    if reference.prefix == "serviceaccounts":
        return f"service account {reference.namespace}/{reference.name} has been deleted"
    return INVALIDATED


def _uid_mismatch_message(reference: Reference, uid: str) -> str:
    if reference.prefix == "serviceaccounts":
        return f"service account UID ({uid}) does not match claim ({reference.uid})"
    kind = _KINDS[reference.prefix]
    return f"{kind} UID ({uid}) does not match service account {kind} ref claim ({reference.uid})"


async def lookup_object(store: Store, prefix: str, namespace: str, name: str) -> Entry | None:
    """Reads an object from the cache, or from the datastore in case the cache lags."""
    return store.peek(prefix, namespace, name) or await store.get(prefix, namespace, name)


def peek_token(token: str) -> tuple[Mapping[str, Any], Mapping[str, Any]]:
    """Returns the unverified header and payload, which are empty unless the token is a JWT."""
    parts = token.split(".")
    if len(parts) != 3:
        return {}, {}
    try:
        header, payload = (
            msgspec.json.decode(base64.b64decode(segment.rstrip("="), b"-_", padded=False, ignorechars=b""))
            for segment in parts[:2]
        )
    except binascii.Error, ValueError, msgspec.DecodeError:
        return {}, {}
    if not isinstance(header, dict) or not isinstance(payload, dict):
        return {}, {}
    return header, payload


def parse_bound_claims(payload: Mapping[str, Any]) -> Claims:
    """Parses a TokenRequest token, whose private claims are under ``kubernetes.io``."""
    private_claims = payload["kubernetes.io"]
    namespace = str(private_claims["namespace"])
    account = private_claims["serviceaccount"]
    references = [Reference("serviceaccounts", namespace, str(account["name"]), str(account["uid"]))]
    user_extra: dict[str, tuple[str, ...]] = {}
    if payload.get("jti"):
        user_extra[CREDENTIAL_ID] = (f"JTI={payload['jti']}",)
    if secret := private_claims.get("secret"):
        references.append(Reference("secrets", namespace, str(secret["name"]), str(secret["uid"])))
    pod, node = private_claims.get("pod"), private_claims.get("node")
    if pod:
        references.append(Reference("pods", namespace, str(pod["name"]), str(pod["uid"])))
        user_extra[POD_NAME], user_extra[POD_UID] = (str(pod["name"]),), (str(pod["uid"]),)
    if node:
        user_extra[NODE_NAME] = (str(node["name"]),)
        if node.get("uid"):
            user_extra[NODE_UID] = (str(node["uid"]),)
        if not pod:
            # In a pod-bound token, the node is informational only.
            references.append(Reference("minions", "", str(node["name"]), str(node["uid"])))
    audiences = payload.get("aud") or ()
    return Claims(
        user=service_account_user_info(namespace, str(account["name"]), str(account["uid"]), user_extra),
        audiences=(audiences,) if isinstance(audiences, str) else tuple(map(str, audiences)),
        references=tuple(references),
        not_before=float(payload.get("nbf") or 0),
        expires=float(payload["exp"]),
        warn_after=float(private_claims.get("warnafter") or 0),
    )


def parse_legacy_claims(payload: Mapping[str, Any], token: str) -> Claims:
    """Parses a non-expiring token from a ``kubernetes.io/service-account-token`` Secret."""
    prefix = "kubernetes.io/serviceaccount/"
    namespace = str(payload[prefix + "namespace"])
    name = str(payload[prefix + "service-account.name"])
    uid = str(payload[prefix + "service-account.uid"])
    secret = str(payload[prefix + "secret.name"])
    if not (namespace and name and uid and secret):
        raise ValueError("namespace, service account or secret missing")
    if payload.get("sub") != f"{USER_PREFIX}{namespace}:{name}":
        raise ValueError("sub claim is invalid")
    return Claims(
        user=service_account_user_info(namespace, name, uid, {}),
        audiences=(),
        references=(
            Reference("serviceaccounts", namespace, name, uid),
            Reference("secrets", namespace, secret, ""),
        ),
        not_before=0.0,
        expires=float("inf"),
        legacy_token=token,
    )


def service_account_user_info(
    namespace: str, name: str, uid: str, extra: Mapping[str, tuple[str, ...]]
) -> request.UserInfo:
    return request.UserInfo(f"{USER_PREFIX}{namespace}:{name}", uid, (GROUP, f"{GROUP}:{namespace}"), extra)


def _format_quoted_list(values: tuple[str, ...]) -> str:
    return "[" + " ".join(f'"{value}"' for value in values) + "]"
