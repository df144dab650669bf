"""Stages after authentication never see the caller's credentials."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver import request
from control_plane.apiserver.authentication.interface import Credentials
from control_plane.apiserver.authentication.union import websocket_token
from control_plane.apiserver.filters.authentication import Authenticate
from control_plane.apiserver.filters.exchange import Exchange


class AcceptingAuthenticator:
    def __init__(self) -> None:
        self.seen: dict[str, str] = {}

    async def authenticate(self, credentials: Credentials) -> request.UserInfo:
        self.seen = dict(credentials.headers)
        return request.UserInfo("jane")


async def test_credential_headers_are_removed_after_authentication() -> None:
    request_headers = {
        "authorization": "Bearer x",
        "x-remote-user": "jane",
        "x-remote-group": "a, b",
        "x-remote-extra-scopes": "all",
        "x-company-user": "jane",
        "x-company-more-team": "red",
        "accept": "*/*",
    }
    repeated = {"x-remote-group": ["a", "b"], "accept": ["*/*"]}
    http_request: Any = SimpleNamespace(headers=dict(request_headers), repeated=repeated, certificate=None)
    info = request.RequestInfo(is_resource_request=False, path="/", verb="get")
    exchange = Exchange(http_request, info, {}, False)
    authenticator = AcceptingAuthenticator()
    await Authenticate(cast(Any, authenticator), ("X-Company-User", "X-Company-More-"))(exchange)
    assert authenticator.seen == request_headers
    assert http_request.headers == {"accept": "*/*"}
    assert repeated == {"accept": ["*/*"]}


async def test_token_is_removed_from_the_websocket_subprotocols() -> None:
    protocols = ["base64url.bearer.authorization.k8s.io.c2VjcmV0, v5.channel.k8s.io", "v4.channel.k8s.io"]
    name = "sec-websocket-protocol"
    http_request: Any = SimpleNamespace(
        headers={name: ", ".join(protocols)}, repeated={name: protocols}, certificate=None
    )
    info = request.RequestInfo(is_resource_request=False, path="/", verb="get")
    await Authenticate(cast(Any, AcceptingAuthenticator()))(Exchange(http_request, info, {}, False))
    assert (http_request.headers, http_request.repeated) == (
        {name: "v5.channel.k8s.io, v4.channel.k8s.io"},
        {},
    )


def test_websocket_token_that_is_not_ascii_is_unauthorized() -> None:
    protocols = "v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.é"
    with pytest.raises(StatusError) as failure:
        websocket_token({"upgrade": "websocket", "sec-websocket-protocol": protocols})
    assert failure.value.code == 401
