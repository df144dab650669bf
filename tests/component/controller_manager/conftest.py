"""The real kube-controller-manager beside a real API server on the embedded store."""

from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from tests.component.controller_manager.manager import Cluster, Manager, connect_cluster
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.support import cache_mutations


@pytest.fixture(scope="module")
def periods() -> dict[str, float]:
    """The constants to replace in the ``manager``. A test file can override this fixture."""
    return {}


@pytest.fixture(scope="module")
def manager(
    launcher: Any,  # noqa: F811
    tmp_path_factory: pytest.TempPathFactory,
    periods: dict[str, float],
) -> Iterator[Manager]:
    server = launcher()
    running_manager = Manager(server, tmp_path_factory.mktemp("kcm"))
    running_manager.start(periods=periods)
    try:
        yield running_manager
    finally:
        running_manager.stop()
        server.stop()


@pytest.fixture
async def cluster(manager: Manager) -> AsyncIterator[Cluster]:
    async with connect_cluster(manager) as connected_cluster:
        await connected_cluster.wait_for_default_service_account()
        yield connected_cluster


@pytest.fixture(autouse=True)
def _forbid_changes_to_cached_pods() -> Iterator[None]:
    """Covers the controllers that run in the test's own process."""
    with cache_mutations.forbid():
        yield
