"""The released names of what is now in `kubeforge.api_session`."""

from kubeforge.api_session import FIELD_MANAGER, failure_reason, wait_for_api_ready
from kubeforge.api_session import connect as client

__all__ = ["FIELD_MANAGER", "client", "failure_reason", "wait_for_api_ready"]
