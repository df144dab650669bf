"""Decides how long a request that is not long-running may take.

Source: k8s.io/apiserver/pkg/endpoints/filters/request_deadline.go.
"""

from control_plane.api import errors
from control_plane.lib import duration


def effective_timeout(query: dict[str, list[str]], limit: float) -> float:
    """Returns the seconds of the ``timeout`` parameter, up to the server's ``limit``.

    Raises: StatusError 400.
    """
    timeout_values = query.get("timeout") if query else None
    if not timeout_values or not timeout_values[0]:
        return limit
    try:
        seconds = duration.parse_duration(timeout_values[0])
    except ValueError as error:
        raise errors.bad_request(f"invalid timeout specified in the request URL - {error}") from error
    return min(seconds, limit) if seconds > 0 else limit
