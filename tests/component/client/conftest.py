"""A private API server."""

from tests.component.live_apiserver import launch, launcher

__all__ = ["launch", "launcher"]
