"""Connects to the API server with admin credentials, and waits until it is ready."""

from __future__ import annotations

import asyncio
import re

from control_plane.api import errors as api_errors
from control_plane.client import config, rest
from kubeforge import errors
from kubeforge.state import local as states
from kubeforge.waiting import ProgressTimeout

FIELD_MANAGER = "kubeforge"


def client(state: states.ClusterState, client_class: type[rest.Client] = rest.Client) -> rest.Client:
    """Return a client of group system:masters.

    Raises: errors.StateError.
    """
    try:
        return client_class(
            config.load_kubeconfig(str(state.super_admin_kubeconfig)), user_agent=FIELD_MANAGER
        )
    except config.ConfigError as error:
        raise errors.StateError(str(error), hint="run: kubeforge up") from error


def failure_reason(error: Exception) -> str:
    """Return a short reason why an API request failed."""
    if failed_checks := re.findall(r"\[-\](\S+) failed", str(error)):
        quota_hint = (
            "; etcd is over its quota, see: kubeforge status" if "room-in-datastore" in failed_checks else ""
        )
        return f"these health checks fail: {', '.join(failed_checks)}{quota_hint}"
    cause = error.__cause__
    if isinstance(cause, TimeoutError):
        return "timed out"
    root_cause = getattr(cause, "os_error", None) or cause
    # A connection that is reset during the TLS handshake gives an error without any text.
    return str(getattr(root_cause, "strerror", None) or root_cause or error) or "the connection was closed"


async def wait_for_api_ready(api: rest.Client, seconds: float) -> None:
    """Wait until the API says that it is ready.

    Raises: TimeoutError with the last answer chained.
    """
    limit = ProgressTimeout(seconds)
    while True:
        try:
            await api.raw("GET", "/readyz")
            return
        except (rest.Unavailable, api_errors.StatusError) as error:
            # The response lists the checks that fail, so each one that passes is progress.
            limit.observe_state(error.message if isinstance(error, api_errors.StatusError) else "")
            if limit.is_expired:
                raise TimeoutError(failure_reason(error)) from error
        await asyncio.sleep(limit.poll_interval)
