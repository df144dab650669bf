from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kubernetes
import pytest
from kopf.testing import KopfRunner

HERE = Path(__file__).parent


@pytest.fixture(scope="session", autouse=True)
def definition(kube_cluster: Any) -> None:
    """Creates the Site CRD for all tests."""
    with kubernetes.config.new_client_from_config(str(kube_cluster.kubeconfig)) as client:
        kubernetes.utils.create_from_yaml(client, str(HERE / "definition.yaml"))


@pytest.fixture
def client(kubeconfig: Path) -> Iterator[Any]:
    with kubernetes.config.new_client_from_config(str(kubeconfig)) as client:
        yield client


@pytest.fixture
def operator(kubeconfig: Path, kube_namespace: str) -> Iterator[None]:
    """Runs the operator in the test's namespace."""
    arguments = ["run", "--standalone", f"--namespace={kube_namespace}", str(HERE / "sites.py")]
    with KopfRunner(arguments, timeout=30):
        yield
