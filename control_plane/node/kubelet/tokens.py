"""Requests ServiceAccount tokens, and renews them at 80% of their lifetime or after a day.

Source: kubernetes pkg/kubelet/token/token_manager.go.
"""

import logging
import random
from typing import Final

import msgspec

from control_plane.api import errors, meta, resources, v1
from control_plane.client import rest
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import pod_util

log = logging.getLogger(__name__)

_MAX_AGE: Final = 24 * 3600.0
_MAX_JITTER: Final = 10.0
_CLOCK_LEEWAY: Final = 60.0
_CLOCK_RETRY: Final = 600.0
_DEFAULT_EXPIRATION: Final = 3600


class Token(msgspec.Struct, frozen=True):
    """An issued token. ``expiration`` is ``expires`` in the API server's format."""

    value: str
    expires: float
    lifetime: float
    expiration: str
    #: By this node's clock.
    requested_at: float = 0.0

    def needs_refresh(self, now: float, jitter: float) -> bool:
        refresh_at = self.expires - 0.2 * self.lifetime
        if self.lifetime > _MAX_AGE:
            refresh_at = min(refresh_at, self.expires - self.lifetime + _MAX_AGE)
        if now < self.expires - self.lifetime - _CLOCK_LEEWAY:
            # It was issued under a clock in the future, or this node is behind and sees every token that way.
            return not 0 <= now - self.requested_at < min(_CLOCK_RETRY, self.lifetime / 2)
        return now > refresh_at - jitter


class TokenManager:
    """Caches TokenRequest results by pod, ServiceAccount, audience and lifetime."""

    def __init__(self, client: rest.Client, clock: Clock) -> None:
        self._client = client
        self._clock = clock
        self._token_cache: dict[tuple[str, str, str, tuple[str, ...], int], Token] = {}

    async def token(
        self, pod: v1.Pod, source: v1.ServiceAccountTokenProjection, account_uid: str = ""
    ) -> Token:
        """Returns a token for a pod, renewing it when due.

        With ``account_uid``, it is never a token of another ServiceAccount with the same name.

        Raises: StatusError or Unavailable if the request fails and no valid token is cached.
        """
        uid = meta.uid_of(pod)
        account = (pod.get("spec") or {}).get("serviceAccountName") or "default"
        expiration = int(source.get("expirationSeconds") or _DEFAULT_EXPIRATION)
        audiences = (source["audience"],) if source.get("audience") else ()
        key = (uid, account, account_uid, audiences, expiration)
        cached_token = self._token_cache.get(key)
        now = self._clock.now().timestamp()
        if cached_token is not None and not cached_token.needs_refresh(now, random.uniform(0, _MAX_JITTER)):
            return cached_token
        request = {
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "metadata": {"uid": account_uid} if account_uid else {},
            "spec": {
                "audiences": list(audiences),
                "expirationSeconds": expiration,
                "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": meta.name_of(pod), "uid": uid},
            },
        }
        try:
            response = await self._client.create(
                resources.SERVICE_ACCOUNTS, request, meta.namespace_of(pod), name=account, subresource="token"
            )
        except (errors.StatusError, rest.Unavailable) as error:
            if cached_token is not None:
                log.warning(
                    "%s: cannot renew the token that is valid until %s: %s",
                    pod_util.format_pod(pod),
                    cached_token.expiration,
                    error,
                )
                if now < cached_token.expires:
                    return cached_token
            raise
        expires = meta.parse_time(response["status"]["expirationTimestamp"]).timestamp()
        lifetime = float((response.get("spec") or {}).get("expirationSeconds") or expires - now)
        expiration = response["status"]["expirationTimestamp"]
        issued_token = self._token_cache[key] = Token(
            response["status"]["token"], expires, lifetime, expiration, now
        )
        return issued_token

    def forget(self, uid: str) -> None:
        for key in [key for key in self._token_cache if key[0] == uid]:
            del self._token_cache[key]
