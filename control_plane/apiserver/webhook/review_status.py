"""Reads the status from a webhook's response to a TokenReview, SubjectAccessReview or ImageReview."""

from control_plane.api.meta import Object
from control_plane.apiserver.webhook.error_messages import CallFailed

_TYPES = {"allowed": bool, "denied": bool, "authenticated": bool, "audiences": list, "user": dict}


def read(response: Object) -> Object:
    """Returns the status, which is empty if the response has none.

    Raises: CallFailed for a field of the wrong type, so that the string "false" cannot pass for true.
    """
    status = response.get("status")
    if not isinstance(status, dict):
        return {}
    for field, expected_type in _TYPES.items():
        if status.get(field) is not None and not isinstance(status[field], expected_type):
            raise CallFailed(f"the webhook's response has the wrong type in status.{field}")
    return status
