"""Validates Secret-based service account tokens, and tracks their use because they never expire.

Source: kubernetes/pkg/serviceaccount/{legacy.go,metrics.go}, KEP-2799.
"""

import base64
import binascii
import hmac
import logging
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

from prometheus_client import REGISTRY, Metric
from prometheus_client.core import CounterMetricFamily

from control_plane.api import errors, legacy_tokens, meta
from control_plane.api.meta import Object
from control_plane.apiserver.storage.interface import BackendUnavailable, Entry, NotFound, Store

log = logging.getLogger(__name__)

LAST_USED = legacy_tokens.LAST_USED
INVALID_SINCE = legacy_tokens.INVALID_SINCE
WARNING = (
    "Use tokens from the TokenRequest API or manually created secret-based tokens instead of auto-generated "
    "secret-based tokens."
)


class TokenUseMetrics:
    """Counts service account token uses by token type for Prometheus."""

    _HELP = {
        "stale_tokens": "Cumulative stale projected service account tokens used",
        "valid_tokens": "Cumulative valid projected service account tokens used",
        "legacy_auto_token_uses": "Cumulative auto-generated legacy tokens used",
        "legacy_manual_token_uses": "Cumulative manually created legacy tokens used",
        "invalid_legacy_auto_token_uses": "Cumulative invalid auto-generated legacy tokens used",
    }

    def __init__(self) -> None:
        self.uses_by_metric = dict.fromkeys(self._HELP, 0)

    def collect(self) -> Iterable[Metric]:
        for name, text in self._HELP.items():
            yield CounterMetricFamily(f"serviceaccount_{name}", text, value=self.uses_by_metric[name])


TOKEN_USE_METRICS = TokenUseMetrics()
REGISTRY.register(TOKEN_USE_METRICS)


def check_secret(secret: Object, token: str) -> None:
    """Checks that the Secret still holds the token.

    Raises: StatusError 401.
    """
    if meta.is_deleting(secret):
        raise errors.unauthorized("Token has been invalidated")
    try:
        stored_token = base64.b64decode((secret.get("data") or {}).get("token") or "")
    except binascii.Error, ValueError:
        stored_token = b""
    if not hmac.compare_digest(stored_token, token.encode()):
        raise errors.unauthorized("Token does not match server's copy")


def check_service_account_not_deleted(account: Object) -> None:
    if meta.is_deleting(account):
        namespace, name = meta.namespace_of(account), meta.name_of(account)
        raise errors.unauthorized(f"ServiceAccount {namespace}/{name} has been deleted")


def check_not_invalidated(secret: Entry, account: str) -> None:
    """Rejects a token that the legacy token cleaner has marked invalid.

    Raises: StatusError 401.
    """
    if secret.labels.get(INVALID_SINCE):
        TOKEN_USE_METRICS.uses_by_metric["invalid_legacy_auto_token_uses"] += 1
        raise errors.unauthorized(
            f"the token in secret {secret.namespace}/{secret.name} for service account {secret.namespace}/"
            f"{account} has been marked invalid. Use tokens from the TokenRequest API or manually created "
            f"secret-based tokens, or remove the '{INVALID_SINCE}' label from the secret to temporarily "
            "allow use of this token"
        )


def is_auto_generated(account: Object, secret: str) -> bool:
    """Whether the Secret was auto-generated, as was usual before Kubernetes 1.24."""
    return any(reference.get("name") == secret for reference in account.get("secrets") or ())


async def track_last_used(store: Store, secret: Entry, now: float) -> None:
    """Labels the secret with today's date, once a day."""
    today = datetime.fromtimestamp(now, UTC).date()
    if secret.labels.get(LAST_USED) in (str(today), str(today + timedelta(days=1))):
        return
    uid = meta.uid_of(secret.decode())

    async def set_last_used_label(current_secret: Object | None, revision: int) -> Object:
        assert current_secret is not None
        if meta.uid_of(current_secret) != uid:
            return current_secret
        labels = {**(current_secret["metadata"].get("labels") or {}), LAST_USED: str(today)}
        return {**current_secret, "metadata": {**current_secret["metadata"], "labels": labels}}

    try:
        await store.update("secrets", secret.namespace, secret.name, set_last_used_label)
    except (NotFound, errors.StatusError, BackendUnavailable) as error:
        log.error(
            "Failed to label legacy service account token %s/%s with last-used date, err: %s",
            secret.namespace,
            secret.name,
            error,
        )
