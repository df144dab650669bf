"""Authenticates the expiring, revocable user tokens that `kubeforge kubeconfig --user` issues.

A token is signed with the service account key and is valid while its record, a ConfigMap in kube-system,
exists. Deleting the record revokes it immediately, and creating a record grants nothing. The token contains
the record's UID, so recreating the record does not restore it.

Neither upstream credential fits: a client certificate cannot be revoked, and a ServiceAccount token cannot
carry a chosen name or groups.
"""

import re
import time
from collections.abc import Callable
from typing import Any

import msgspec
from jwt import PyJWTError

from control_plane.api import errors, meta
from control_plane.apiserver import request
from control_plane.apiserver.authentication import interface, service_account, service_account_keys
from control_plane.apiserver.storage.interface import Store

ISSUER = "kubeforge/user"
NAMESPACE = "kube-system"
_RECORD_NAME = re.compile(r"kubeforge-user-[a-z0-9]{10}")
_RESERVED_PREFIX = "system:"


class Claims(msgspec.Struct, frozen=True):
    """A user token's claims. ``jti`` and ``uid`` identify its record, and ``exp`` is in POSIX seconds."""

    sub: str
    groups: tuple[str, ...]
    jti: str
    uid: str
    exp: float


class UserTokenAuthenticator:
    """Verifies a user token's signature, expiry and record."""

    def __init__(
        self,
        verification_keys: service_account_keys.VerificationKeys,
        store: Store,
        now: Callable[[], float] = time.time,
    ) -> None:
        self._verification_keys = verification_keys
        self._store = store
        self._now = now

    async def authenticate_token(
        self, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        header, payload = service_account.peek_token(token)
        if payload.get("iss") != ISSUER:
            return None
        claims = self._verify_claims(token, str(header.get("kid") or ""), payload)
        if claims.exp <= self._now():
            raise errors.unauthorized("the user's token has expired")
        if not self._has_token_record(claims):
            await self._store.wait_until_fresh()  # Another API server may have just created the record.
            if not self._has_token_record(claims):
                raise errors.unauthorized("the user's token has been revoked")
        user_extra = {service_account.CREDENTIAL_ID: (f"JTI={claims.jti}",)}
        return interface.TokenResult(request.UserInfo(claims.sub, "", claims.groups, user_extra), audiences)

    def _has_token_record(self, claims: Claims) -> bool:
        record = self._store.peek("configmaps", NAMESPACE, claims.jti)
        return record is not None and meta.uid_of(record.decode()) == claims.uid

    def _verify_claims(self, token: str, key_id: str, payload: Any) -> Claims:
        """Verifies the signature and returns the claims.

        Raises: StatusError 401.
        """
        for key in self._verification_keys.candidate_keys(key_id):
            try:
                key.verify(token)
                claims = msgspec.convert(payload, Claims)
            except PyJWTError, msgspec.ValidationError:
                continue
            # These tokens must never authenticate as a system component.
            if _RECORD_NAME.fullmatch(claims.jti) and not any(
                name.startswith(_RESERVED_PREFIX) or not name for name in (claims.sub, *claims.groups)
            ):
                return claims
        raise errors.unauthorized("the user's token is not valid")
