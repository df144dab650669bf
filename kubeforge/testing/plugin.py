"""The pytest fixtures. Every pytest run loads this module, so all other imports are lazy."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

# pytest reads every attribute of a plugin, which would resolve lazy imports in every user's test run.
if TYPE_CHECKING:
    from kubeforge.dev.launch import Options
    from kubeforge.testing.fault_injection import FaultInjector
    from kubeforge.testing.session import Session

#: Official clients look at KUBECONFIG when they are imported, and never again.
_READ_AT_IMPORT = (
    "kubernetes.config",
    "kubernetes.config.kube_config",
    "kubernetes_asyncio.config.kube_config",
)


@pytest.fixture(scope="session")
def kube_options() -> Options:
    """How the cluster is started; override it in a conftest.py, for example with `Options(nodes=3)`."""
    from kubeforge.dev.launch import Options

    return Options()


@pytest.fixture(scope="session")
def kube_cluster(kube_options: Options, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Session]:
    """The cluster of this test run, which xdist's workers share: `kubeconfig` and `server`."""
    from kubeforge.testing import session, shared

    worker = os.environ.get("PYTEST_XDIST_WORKER", "")
    directory = tmp_path_factory.getbasetemp()
    with shared.shared_cluster(directory.parent if worker else directory, kube_options) as cluster:
        kube_session = session.Session(cluster, worker or "main")
        try:
            yield kube_session
        finally:
            kube_session.close()


@pytest.fixture
def kube_namespace(kube_cluster: Session, request: pytest.FixtureRequest) -> Iterator[str]:
    """A namespace for this test alone. The test's writes are undone afterwards."""
    name = kube_cluster.begin(request.node.name)
    yield name
    kube_cluster.end(name)


@pytest.fixture
def kubeconfig(
    kube_cluster: Session,
    kube_namespace: str,
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> Path:
    """A kubeconfig for this test's namespace; the environment variable KUBECONFIG names it too."""
    path = kube_cluster.write_kubeconfig(kube_namespace, tmp_path_factory.getbasetemp())
    monkeypatch.setenv("KUBECONFIG", str(path))
    for name in _READ_AT_IMPORT:
        if name in sys.modules:
            monkeypatch.setattr(sys.modules[name], "KUBE_CONFIG_DEFAULT_LOCATION", str(path))
    return path


@pytest.fixture
def kube_faults(
    kube_cluster: Session, kube_namespace: str, request: pytest.FixtureRequest
) -> Iterator[FaultInjector]:
    """Injects faults into this test's requests: `kube_faults(refuse=429, count=3)`."""
    with kube_cluster.faults(kube_namespace, request.node.nodeid) as injector:
        yield injector
