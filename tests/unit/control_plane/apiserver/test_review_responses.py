"""A webhook's response that is malformed allows nothing."""

from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.admission.plugins import image_policy
from control_plane.apiserver.authentication import token_webhook
from control_plane.apiserver.authorization import interface, webhook
from control_plane.apiserver.request import UserInfo
from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.apiserver.admission.chain_server import admission_attributes

not_a_boolean = pytest.mark.parametrize("verdict", ["false", 1, [False]])


class _Webhook:
    def __init__(self, **status: Any) -> None:
        self._status = status

    async def post(self, body: dict[str, Any], timeout: float | None = None) -> dict[str, Any]:
        return {"status": self._status}


@not_a_boolean
async def test_authorization_webhook_non_boolean_allowed_is_an_error(verdict: Any) -> None:
    authorizer = webhook.WebhookAuthorizer(_Webhook(allowed=verdict), on_error="deny")
    attributes = interface.AuthorizationAttributes(
        user=UserInfo("ana"), verb="get", is_resource_request=False
    )
    decision = await authorizer.authorize(attributes)
    assert decision.verdict == "deny"
    assert "status.allowed" in decision.error


@not_a_boolean
async def test_token_webhook_non_boolean_authenticated_is_rejected(verdict: Any) -> None:
    authenticator = token_webhook.TokenWebhook(
        _Webhook(authenticated=verdict, user={"username": "ana"}), "v1", ()
    )
    with pytest.raises(StatusError, match=r"status\.authenticated"):
        await authenticator.authenticate_token("token", ())


@not_a_boolean
async def test_image_policy_webhook_non_boolean_allowed_is_rejected(verdict: Any) -> None:
    policy = image_policy.read_configuration({"imagePolicy": {"kubeConfigFile": "unused"}})
    plugin = image_policy.ImagePolicyWebhook(policy, _Webhook(allowed=verdict), FakeClock())
    with pytest.raises(StatusError, match=r"status\.allowed"):
        await plugin.validate(admission_attributes("CREATE", "pods", {"metadata": {"name": "web"}}))
