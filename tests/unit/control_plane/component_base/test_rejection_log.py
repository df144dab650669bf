"""A client only gets "Unauthorized", and the administrator finds the reason in the log."""

import logging
from types import SimpleNamespace

import pytest

from control_plane.api import errors
from control_plane.apiserver import request
from control_plane.apiserver.authentication.union import UnionAuthenticator
from control_plane.apiserver.filters.authentication import Authenticate
from control_plane.apiserver.filters.exchange import Exchange
from control_plane.component_base.delegated_auth import DelegatedAuth
from control_plane.component_base.rejection_log import RejectionLog

TOKEN = "a-secret-token"
#: A webhook may repeat the token in its error.
REASON = f"{TOKEN} has expired"


@pytest.fixture(autouse=True)
def default_log_level(caplog):
    caplog.set_level(logging.INFO)


class ExpiredTokens:
    async def authenticate_token(self, token, audiences):
        raise errors.unauthorized(REASON)

    async def create(self, resource, review):
        return {"status": {"error": REASON}}


@pytest.mark.parametrize(
    "headers",
    [
        {"authorization": f"Bearer {TOKEN}"},
        {
            "upgrade": "websocket",
            "sec-websocket-protocol": "v5, base64url.bearer.authorization.k8s.io.YS1zZWNyZXQtdG9rZW4",
        },
    ],
)
async def test_api_server_logs_the_reason_and_the_address(caplog, headers):
    authenticate = Authenticate(UnionAuthenticator([], [ExpiredTokens()], anonymous=False, api_audiences=()))
    http_request = SimpleNamespace(headers=headers, repeated={}, certificate=None, remote_address="192.0.2.7")
    http_request.connection = SimpleNamespace(stop_multiplexing=lambda: None)
    info = request.RequestInfo(is_resource_request=False, path="/", verb="get")
    with pytest.raises(errors.StatusError, match=r"^Unauthorized$"):
        await authenticate(Exchange(http_request, info, {}, False))
    assert caplog.messages == ["Unable to authenticate the request from 192.0.2.7: '[token] has expired'"]


async def test_other_components_log_the_reason_unless_there_are_no_credentials(caplog):
    auth = DelegatedAuth(ExpiredTokens(), anonymous=False)
    for headers in ({}, {"Authorization": f"Bearer {TOKEN}"}):
        with pytest.raises(errors.StatusError, match=r"^Unauthorized$"):
            await auth.authenticate(None, headers)
    assert caplog.messages == ["Unable to authenticate the request: '[token] has expired'"]


def test_client_cannot_flood_the_log_or_forge_a_line(caplog):
    rejections = RejectionLog(iter([0, 0.1, 0.2, 1.5]).__next__)
    for _ in range(4):
        rejections.record("\nforged" + "x" * 10_000)
    first, second = caplog.messages
    assert "\n" not in first and len(first) < 400
    assert second == f"{first} (rejections that were not logged: 2)"


def test_token_of_one_letter_does_not_garble_the_reason(caplog):
    RejectionLog().record("invalid bearer token", token="e")
    assert "invalid bearer token" in caplog.text
