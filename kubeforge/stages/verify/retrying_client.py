"""An API client for checks that poll, so that one failed request does not fail a whole installation.

On a small machine, starting the test pods can starve the API server for longer than a request's timeout.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any

from control_plane.api import errors as api_errors
from control_plane.client import rest
from kubeforge import waiting

OUTAGE_SECONDS = 120.0
_OVERLOAD_REASONS = ("ServerTimeout", "Timeout", "TooManyRequests")


class RetryingClient(rest.Client):
    """Repeats reads while the API is unavailable or overloaded, but no writes, which may have happened."""

    outage_seconds = 0.0
    """The time that failed requests and the pauses after them have taken."""

    async def raw(self, method: str, path: str, **options: Any) -> bytes:
        timeout = waiting.ProgressTimeout(OUTAGE_SECONDS)
        while True:
            started_at = time.monotonic()
            try:
                return await super().raw(method, path, **options)
            except (rest.Unavailable, api_errors.StatusError) as error:
                is_temporary = isinstance(error, rest.Unavailable) or error.reason in _OVERLOAD_REASONS
                if method != "GET" or not is_temporary or timeout.is_expired:
                    raise
            await asyncio.sleep(timeout.poll_interval)
            self.outage_seconds += time.monotonic() - started_at


def progress_timeout(api: rest.Client, seconds: float, shortest_pause: float) -> waiting.ProgressTimeout:
    """Return a timeout that stands still during an outage, in which no component can make progress."""

    def clock() -> float:
        return time.monotonic() - (api.outage_seconds if isinstance(api, RetryingClient) else 0.0)

    return waiting.ProgressTimeout(seconds, shortest_pause, clock)
