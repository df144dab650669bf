"""What goes over the wire for an error."""

import json
from types import SimpleNamespace
from typing import Any

from control_plane.apiserver.endpoints import responses
from control_plane.apiserver.registry import continue_tokens


def test_expired_list_error_includes_continue_token() -> None:
    request: Any = SimpleNamespace(headers={})
    response = responses.error_response(
        request, continue_tokens.expired_error("/registry/pods/b", "/registry/pods/", True)
    )
    assert isinstance(response.body, bytes)
    status = json.loads(response.body)
    assert (response.status, status["reason"], status["code"]) == (410, "Expired", 410)
    token = status["metadata"]["continue"]
    assert continue_tokens.decode_token(token, "/registry/pods/") == (
        "/registry/pods/b",
        continue_tokens.INCONSISTENT,
    )
