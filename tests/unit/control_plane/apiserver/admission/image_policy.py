"""An ImagePolicyWebhook plugin with a scripted backend."""

from typing import Any

from control_plane.api.meta import Object
from control_plane.apiserver.admission.plugins import image_policy


class ImageWebhook:
    def __init__(self, *responses: Object | Exception) -> None:
        self.responses, self.requests = list(responses), []  # type: ignore[var-annotated]

    async def post(self, body: Object, timeout: float) -> Object:
        self.requests.append(body)
        response = self.responses.pop(0)
        if isinstance(response, Exception):
            raise response
        return response


def image_policy_plugin(**changes: Any) -> image_policy.Policy:
    document = {"imagePolicy": {"kubeConfigFile": "/k", "allowTTL": 10, "denyTTL": 5, **changes}}
    return image_policy.read_configuration(document)
