"""Webhook token authentication.

Source: k8s.io/apiserver/plugin/pkg/authenticator/token/webhook/webhook.go.
"""

from typing import Any, Protocol

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver import request
from control_plane.apiserver.authentication import audiences as audience_sets
from control_plane.apiserver.authentication import interface
from control_plane.apiserver.webhook import review_status
from control_plane.apiserver.webhook.error_messages import CallFailed


class ReviewClient(Protocol):
    """Implemented by ``webhook.client.WebhookClient``."""

    async def post(self, body: Object, timeout: float | None = None) -> Object:
        """Posts a review and returns the response.

        Raises: CallFailed.
        """


class TokenWebhook:
    """Sends TokenReviews of the given ``version``. A response without audiences means ``api_audiences``."""

    def __init__(self, client: ReviewClient, version: str, api_audiences: tuple[str, ...]) -> None:
        self._client = client
        self._api_version = f"authentication.k8s.io/{version}"
        self._api_audiences = api_audiences

    async def authenticate_token(
        self, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        spec: Object = {"token": token}
        if audiences:
            spec["audiences"] = list(audiences)
        review: Object = {
            "kind": "TokenReview",
            "apiVersion": self._api_version,
            "metadata": {"creationTimestamp": None},
            "spec": spec,
            "status": {"user": {}},
        }
        try:
            status = review_status.read(await self._client.post(review))
        except CallFailed as error:
            raise errors.unauthorized(str(error)) from error
        granted_audiences: tuple[str, ...] = ()
        if audiences:
            granted_audiences = audience_sets.intersect_audiences(
                audiences, tuple(status.get("audiences") or self._api_audiences)
            )
            if not granted_audiences:
                return None
        if not status.get("authenticated"):
            if status.get("error"):
                raise errors.unauthorized(str(status["error"]))
            return None
        return interface.TokenResult(parse_user_info(status.get("user") or {}), granted_audiences)


def parse_user_info(user: dict[str, Any]) -> request.UserInfo:
    user_extra = {str(key): tuple(map(str, values)) for key, values in (user.get("extra") or {}).items()}
    groups = tuple(map(str, user.get("groups") or ()))
    return request.UserInfo(str(user.get("username") or ""), str(user.get("uid") or ""), groups, user_extra)
