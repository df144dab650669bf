"""Deletes expired bootstrap tokens and signs ``cluster-info`` with the valid ones.

A joining machine uses its token to verify that ``kube-public/cluster-info`` is authentic.

Source: k8s.io/kubernetes/pkg/controller/bootstrap (tokencleaner.go, bootstrapsigner.go, jws.go).
"""

import base64
import hashlib
import hmac
import logging
import re
from datetime import datetime

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import ObjectKey, key_of, name_of, namespace_of, parse_strict_time, uid_of
from control_plane.api.resources import CONFIG_MAPS, SECRETS
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext

log = logging.getLogger(__name__)

NAMESPACE = "kube-system"
SECRET_TYPE = "bootstrap.kubernetes.io/token"
PUBLIC_NAMESPACE = "kube-public"
CLUSTER_INFO = "cluster-info"
KUBECONFIG = "kubeconfig"
SIGNATURE_PREFIX = "jws-kubeconfig-"
_BY_TYPE = f"type={SECRET_TYPE}"
_TOKEN_ID = re.compile("[a-z0-9]{6}")


def secret_value(secret: v1.Secret, name: str) -> str:
    """Returns a decoded Secret value, or an empty string if it is missing or not text."""
    try:
        return base64.b64decode((secret.get("data") or {}).get(name) or "").decode()
    except ValueError:
        return ""


def seconds_until_expiry(secret: v1.Secret, now: datetime) -> float | None:
    """Returns the seconds until a token expires, or None for never. An invalid date counts as expired."""
    if not (secret.get("data") or {}).get("expiration"):
        return None
    try:
        return (parse_strict_time(secret_value(secret, "expiration")) - now).total_seconds()
    except ValueError:
        return 0.0


def detached_signature(content: str, token_id: str, token_secret: str) -> str:
    """A compact JWS (HS256) with its payload left out, as kubeadm's clients check it. Source: RFC 7797."""

    def encode_base64url(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

    header = encode_base64url(b'{"alg":"HS256","kid":"%s"}' % token_id.encode())
    signing_input = f"{header}.{encode_base64url(content.encode())}".encode()
    signature = hmac.new(token_secret.encode(), signing_input, hashlib.sha256).digest()
    return f"{header}..{encode_base64url(signature)}"


def signing_tokens(secrets: list[v1.Secret], now: datetime) -> dict[str, str]:
    """Returns the secret of each valid signing token, by token ID."""
    tokens: dict[str, str] = {}
    for secret in secrets:
        token_id, token_secret = secret_value(secret, "token-id"), secret_value(secret, "token-secret")
        remaining_seconds = seconds_until_expiry(secret, now)
        if (
            _TOKEN_ID.fullmatch(token_id)
            and token_secret
            and name_of(secret) == f"bootstrap-token-{token_id}"
            and (remaining_seconds is None or remaining_seconds > 0)
            and secret_value(secret, "usage-bootstrap-signing") == "true"
        ):
            tokens[token_id] = token_secret
    return tokens


def signed_cluster_info_data(config_map: v1.ConfigMap, tokens: dict[str, str]) -> dict[str, str]:
    """Returns the data of ``cluster-info`` with exactly one signature for each token."""
    current_data = config_map.get("data") or {}
    if KUBECONFIG not in current_data:
        return current_data
    data = {key: value for key, value in current_data.items() if not key.startswith(SIGNATURE_PREFIX)}
    for token_id, token_secret in tokens.items():
        data[SIGNATURE_PREFIX + token_id] = detached_signature(data[KUBECONFIG], token_id, token_secret)
    return data


class TokenCleaner:
    """Deletes bootstrap token Secrets when they expire."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._controller: Controller[ObjectKey] = Controller(
            "token-cleaner-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._secret_informer: Informer[v1.Secret] = context.informers.informer(
            SECRETS, namespace=NAMESPACE, field_selector=_BY_TYPE
        )
        self._secret_informer.on_change(lambda secret: self._controller.enqueue(key_of(secret)))

    async def run(self) -> None:
        await self._secret_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        secret = self._secret_informer.lister.get_by_key(key)
        if secret is None:
            return None
        remaining_seconds = seconds_until_expiry(secret, self._clock.now())
        if remaining_seconds is None or remaining_seconds > 0:
            return remaining_seconds
        log.info("deleting expired bootstrap token %s", key)
        try:
            await self._client.delete(SECRETS, key.name, key.namespace, uid=uid_of(secret))
        except StatusError as error:
            if not is_not_found(error) and error.code != 409:
                raise
        return None


class BootstrapSigner:
    """Keeps the signatures in the ``cluster-info`` ConfigMap in sync with the bootstrap tokens."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._controller: Controller[str] = Controller(
            "bootstrap-signer-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._secret_informer: Informer[v1.Secret] = context.informers.informer(
            SECRETS, namespace=NAMESPACE, field_selector=_BY_TYPE
        )
        self._config_map_informer: Informer[v1.ConfigMap] = context.informers.informer(
            CONFIG_MAPS, namespace=PUBLIC_NAMESPACE, field_selector=f"metadata.name={CLUSTER_INFO}"
        )
        self._secret_informer.on_change(lambda _: self._controller.enqueue(CLUSTER_INFO))
        self._config_map_informer.on_change(lambda _: self._controller.enqueue(CLUSTER_INFO))

    async def run(self) -> None:
        await self._secret_informer.wait_for_sync()
        await self._config_map_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        current_config_map = self._config_map_informer.lister.get(name, PUBLIC_NAMESPACE)
        if current_config_map is None or namespace_of(current_config_map) != PUBLIC_NAMESPACE:
            return None
        data = signed_cluster_info_data(
            current_config_map, signing_tokens(self._secret_informer.lister.list(), self._clock.now())
        )
        if data != (current_config_map.get("data") or {}):
            self._config_map_informer.cache_own_write(
                await self._client.update(CONFIG_MAPS, {**current_config_map, "data": data})
            )
        return None
