"""The audit webhook backend.

Source: k8s.io/apiserver/plugin/pkg/audit/webhook/webhook.go.
"""

import asyncio
from collections.abc import Sequence

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.filters.audit.backend import Counters
from control_plane.apiserver.filters.audit.policy import API_VERSION
from control_plane.apiserver.webhook import kubeconfig
from control_plane.apiserver.webhook.error_messages import CallFailed
from control_plane.component_base.flags import UsageError

_TIMEOUT = 30.0


class WebhookBackend:
    """Posts audit events as EventLists, with retries."""

    name = "webhook"

    def __init__(self, path: str, initial_backoff: float, counters: Counters) -> None:
        """Creates the client from a kubeconfig file.

        Raises: UsageError when the kubeconfig cannot be used.
        """
        self._audit_counters = counters
        try:
            self._client = kubeconfig.webhook_from_kubeconfig(
                path,
                timeout=_TIMEOUT,
                backoff=kubeconfig.RetryPolicy(duration=initial_backoff),
                # Every error is retried, because an undelivered event is lost.
                should_retry=kubeconfig.always_retry,
            )
        except (ValueError, OSError) as error:
            raise UsageError(f"--audit-webhook-config-file: {error}") from error

    async def process(self, batch: Sequence[Object]) -> bool:
        body = {"kind": "EventList", "apiVersion": API_VERSION, "metadata": {}, "items": list(batch)}
        try:
            await self._client.call(msgspec.json.encode(body))
        except CallFailed as error:
            self._audit_counters.record_failure(self.name, len(batch), error)
            return False
        return True

    async def run(self) -> None:
        await asyncio.Event().wait()

    def close(self) -> None:
        self._client.close()
