"""The real cluster-dns process on its own address, with a real API server."""

from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
