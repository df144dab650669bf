"""Gives each controller its own ServiceAccount, for ``--use-service-account-credentials``.

The process itself can do little more than read objects and request tokens. A controller's write permissions
come from the role ``system:controller:<account>``, and the audit log shows which controller acted.

Source: k8s.io/controller-manager/pkg/clientbuilder/client_builder_dynamic.go.
"""

import asyncio

from control_plane.api.errors import StatusError, is_already_exists, is_not_found
from control_plane.api.meta import Object, parse_time
from control_plane.api.resources import SERVICE_ACCOUNTS
from control_plane.client.rest import Client
from control_plane.lib.clock import Clock

NAMESPACE = "kube-system"
_LIFETIME = 3600
#: Share of the lifetime after which a token is replaced.
_RENEW_AFTER = 0.8


class ServiceAccountTokens:
    """Requests and renews the tokens of one ServiceAccount, which it creates if needed."""

    def __init__(self, client: Client, account: str, clock: Clock) -> None:
        self._client = client
        self._service_account_name = account
        self._clock = clock
        self._token = ""
        self._renew_at = 0.0
        self._lock = asyncio.Lock()

    async def get(self) -> str:
        if self._token and self._clock.monotonic() < self._renew_at:
            return self._token
        async with self._lock:
            if not self._token or self._clock.monotonic() >= self._renew_at:
                await self._renew_token()
            return self._token

    def invalidate_token(self, token: str) -> None:
        if token == self._token:
            self._token = ""

    async def _renew_token(self) -> None:
        try:
            response = await self._request_token()
        except StatusError as error:
            if not is_not_found(error):
                raise
            await self._create_service_account()
            response = await self._request_token()
        status = response.get("status") or {}
        remaining_seconds = (
            parse_time(str(status["expirationTimestamp"])) - self._clock.now()
        ).total_seconds()
        self._renew_at = self._clock.monotonic() + remaining_seconds * _RENEW_AFTER
        self._token = str(status["token"])

    async def _request_token(self) -> Object:
        body: Object = {
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {"expirationSeconds": _LIFETIME},
        }
        return await self._client.create(
            SERVICE_ACCOUNTS, body, NAMESPACE, name=self._service_account_name, subresource="token"
        )

    async def _create_service_account(self) -> None:
        body: Object = {
            "apiVersion": "v1",
            "kind": "ServiceAccount",
            "metadata": {"name": self._service_account_name, "namespace": NAMESPACE},
        }
        try:
            await self._client.create(SERVICE_ACCOUNTS, body)
        except StatusError as error:
            if not is_already_exists(error):
                raise
