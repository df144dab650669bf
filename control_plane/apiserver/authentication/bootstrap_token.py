"""Authenticates bootstrap tokens, which nodes use to request their first certificate.

Source: kubernetes/plugin/pkg/auth/authenticator/token/bootstrap, cluster-bootstrap/token/{api,util}.
"""

import base64
import binascii
import hmac
import re
import time
from collections.abc import Callable

from control_plane.api import meta
from control_plane.apiserver import request
from control_plane.apiserver.authentication import interface
from control_plane.apiserver.storage.interface import Store

SECRET_TYPE = "bootstrap.kubernetes.io/token"
NAMESPACE = "kube-system"
DEFAULT_GROUP = "system:bootstrappers"
_TOKEN = re.compile(r"([a-z0-9]{6})\.([a-z0-9]{16})")
_GROUP = re.compile(r"system:bootstrappers:[a-z0-9:-]{0,255}[a-z0-9]")


class BootstrapTokenAuthenticator:
    """Checks a token against its Secret in kube-system."""

    def __init__(self, store: Store, now: Callable[[], float] = time.time) -> None:
        self._store = store
        self._now = now

    async def authenticate_token(
        self, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        """Returns None for an invalid token, as upstream does, so that the reason is not disclosed."""
        match = _TOKEN.fullmatch(token)
        if match is None:
            return None
        token_id, token_secret = match.groups()
        entry = self._store.peek("secrets", NAMESPACE, f"bootstrap-token-{token_id}")
        if entry is None:
            return None
        secret = entry.decode()
        if secret.get("type") != SECRET_TYPE or meta.is_deleting(secret):
            return None
        data = {key: _decode_secret_value(value) for key, value in (secret.get("data") or {}).items()}
        if not hmac.compare_digest(data.get("token-secret", "").encode(), token_secret.encode()):
            return None
        if data.get("token-id") != token_id or data.get("usage-bootstrap-authentication") != "true":
            return None
        if self._is_expired(data.get("expiration", "")):
            return None
        groups = data["auth-extra-groups"].split(",") if data.get("auth-extra-groups") else []
        if not all(_GROUP.fullmatch(group) for group in groups):
            return None
        user = request.UserInfo(f"system:bootstrap:{token_id}", groups=(DEFAULT_GROUP, *sorted(set(groups))))
        return interface.TokenResult(user, audiences)

    def _is_expired(self, expiration: str) -> bool:
        if not expiration:
            return False
        try:
            return meta.parse_strict_time(expiration).timestamp() <= self._now()
        except ValueError:
            return True


def _decode_secret_value(value: object) -> str:
    """Decodes a Secret's value. An unreadable one is not empty, because an empty expiration means never."""
    try:
        return base64.b64decode(str(value), validate=True).decode(errors="replace")
    except binascii.Error:
        return "\N{REPLACEMENT CHARACTER}"
