"""What a TokenReview reports for a rejected token."""

import pytest

from control_plane.api import errors
from control_plane.apiserver.authentication.interface import TokenResult
from control_plane.apiserver.registry.reviews import TokenReviewRegistry
from control_plane.apiserver.registry.subresources.base import no_validation
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo

_AUDIENCES = 'token audiences ["api"] is invalid for the target audiences ["x"]'


class RejectingAuthenticator:
    def __init__(self, why: str) -> None:
        self._reason = why

    async def authenticate_token(self, token: str, audiences: tuple[str, ...]) -> TokenResult | None:
        if self._reason:
            raise errors.unauthorized(self._reason)
        return None


@pytest.mark.parametrize(
    ("why", "told"),
    [
        pytest.param("", "invalid bearer token", id="nobodys"),
        pytest.param("invalid bearer token", "invalid bearer token", id="not-signed-by-us"),
        pytest.param(_AUDIENCES, f"[invalid bearer token, {_AUDIENCES}]", id="for-others"),
    ],
)
async def test_token_review_reports_why_token_is_rejected(why: str, told: str) -> None:
    info = RequestInfo(is_resource_request=True, path="/", verb="create")
    context = RequestContext(info=info, user=UserInfo("alice"))
    registry = TokenReviewRegistry(RejectingAuthenticator(why), ("api",))
    body = {"spec": {"token": "t", "audiences": ["x"]}}
    response = await registry.create(context, "", "", body, no_validation)
    assert response["status"] == {"user": {}, "error": told}
