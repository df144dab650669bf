"""Clients that we did not write, against a real API server on the embedded store."""

import gc
import warnings
from collections.abc import Iterator
from typing import Any

import pytest
from kubernetes import client, config

from tests.component.apiserver.running_server import Launcher, RunningServer


@pytest.fixture(scope="session")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    launcher = Launcher(tmp_path_factory.mktemp("integration"))
    try:
        yield launcher()
    finally:
        launcher.close()


@pytest.fixture(scope="session")
def api_client(server: RunningServer) -> Iterator[Any]:
    """The official client, configured from a kubeconfig as its users do it."""
    new_client = config.new_client_from_config(str(server.kubeconfig("kubernetes-admin", "system:masters")))
    with new_client:
        yield new_client


@pytest.fixture(autouse=True)
def _left_open() -> Iterator[None]:
    """The official client leaves watch connections to the garbage collector, whose warning would hit another
    test.
    """
    yield
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        gc.collect()


@pytest.fixture
def core(api_client: Any) -> Any:
    return client.CoreV1Api(api_client)


@pytest.fixture
def apps(api_client: Any) -> Any:
    return client.AppsV1Api(api_client)
