"""Fails one of the installer's requests, as an overloaded API server does."""

from typing import Any

import pytest

from control_plane.api import errors as api_errors
from kubeforge import api_session


def fail_once(monkeypatch: pytest.MonkeyPatch, method: str, last_segment: str) -> list[str]:
    """Return a list that gets the path of the request once it has failed."""
    send, failed = api_session.Client.send, []

    async def overloaded(client: api_session.Client, verb: str, path: str, **options: Any) -> bytes:
        if verb == method and path.endswith(f"/{last_segment}") and not failed:
            failed.append(path)
            raise api_errors.StatusError(503, "ServiceUnavailable", "overloaded")
        return await send(client, verb, path, **options)

    monkeypatch.setattr(api_session.Client, "send", overloaded)
    return failed
