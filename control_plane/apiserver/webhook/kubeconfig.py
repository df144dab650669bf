"""Webhooks that a kubeconfig file describes: authentication, authorization, audit, image policy.

Source: k8s.io/apiserver/pkg/util/webhook/webhook.go (GenericWebhook, WithExponentialBackoff).
"""

import asyncio
import math
import random
from collections.abc import Callable

import msgspec

from control_plane.apiserver.webhook import client, credentials
from control_plane.apiserver.webhook.error_messages import CallFailed
from control_plane.lib.backoff import exponential_delays


class RetryPolicy(msgspec.Struct, frozen=True):
    """Allows ``steps`` attempts in total. Delays start at ``duration`` seconds and grow by ``factor``."""

    duration: float = 0.5
    factor: float = 1.5
    jitter: float = 0.2
    steps: int = 5


DEFAULT_BACKOFF = RetryPolicy()


def default_should_retry(error: CallFailed) -> bool:
    """Returns true for reset connections, timeouts, 429, 500, 504 and responses with Retry-After."""
    return error.retryable


def always_retry(error: CallFailed) -> bool:
    return True


class RetryingClient(client.WebhookClient):
    """A webhook client that retries transient errors. The timeout applies to each attempt."""

    backoff: RetryPolicy = DEFAULT_BACKOFF
    should_retry: Callable[[CallFailed], bool] = staticmethod(default_should_retry)

    async def call(
        self,
        data: bytes,
        timeout: float | None = None,
        *,
        query: str | None = None,
        content_type: str = "application/json",
    ) -> bytes:
        delays = exponential_delays(self.backoff.duration, math.inf, self.backoff.factor)
        for step in range(self.backoff.steps):
            try:
                return await super().call(data, timeout, query=query or "", content_type=content_type)
            except CallFailed as error:
                if step + 1 == self.backoff.steps or not self.should_retry(error):
                    raise
            await asyncio.sleep(next(delays) * (1 + random.random() * self.backoff.jitter))
        raise AssertionError("the last try returns or raises")


def webhook_from_kubeconfig(
    path: str,
    *,
    timeout: float = client.DEFAULT_TIMEOUT,
    backoff: RetryPolicy = DEFAULT_BACKOFF,
    should_retry: Callable[[CallFailed], bool] = default_should_retry,
) -> RetryingClient:
    """Creates a client for the server and user of the file's current context.

    Raises:
        ValueError: the file, or what it names, cannot be used.
    """
    config = credentials.KubeConfig(path)
    context = config.get_current_context()
    name = str(context.get("cluster") or "")
    cluster = config.clusters.get(name)
    if cluster is None:
        raise ValueError(f'{path}: cluster "{name}" does not exist')
    if cluster.get("proxy-url"):
        raise ValueError(f"{path}: proxy-url of cluster {name} is not supported by KubeForge")
    user = str(context.get("user") or "")
    client_credentials = config.credentials(user) if user else credentials.NO_CREDENTIALS
    try:
        retrying_client = RetryingClient(
            client.ClientConfig(
                url=str(cluster.get("server") or ""),
                ca_bundle=config.read_data_or_file(cluster, "certificate-authority"),
            ),
            timeout=timeout,
            who=client_credentials,
            server_name=str(cluster.get("tls-server-name") or ""),
            insecure=bool(cluster.get("insecure-skip-tls-verify")),
        )
    except ValueError as error:
        raise ValueError(f"{path}: cluster {name}: {error}") from error
    retrying_client.backoff, retrying_client.should_retry = backoff, should_retry
    return retrying_client


__all__ = [
    "RetryPolicy",
    "RetryingClient",
    "always_retry",
    "default_should_retry",
    "webhook_from_kubeconfig",
]
