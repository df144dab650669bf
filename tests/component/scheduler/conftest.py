"""The real kube-scheduler and API server, with Node objects that have no machines behind them."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.component.scheduler.scheduler_bench import Bench


@pytest.fixture(scope="module")
def shared_bench(launcher: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:  # noqa: F811
    server = launcher()
    bench = Bench(server, tmp_path_factory.mktemp("scheduler"))
    try:
        bench.start()
        yield bench
    finally:
        bench.close()
        server.stop()


@pytest.fixture
def bench(shared_bench: Bench) -> Iterator[Bench]:
    """An empty cluster with a running scheduler."""
    shared_bench.empty()
    yield shared_bench
    shared_bench.empty()
