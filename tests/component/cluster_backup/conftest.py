"""Runs the real backup program with a real API server and etcd."""

from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
