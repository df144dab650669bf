"""One cluster of six machines for most end-to-end tests, brought up and removed by the real command line.

Its tests come first, and those that break machines come last among them. Modules that bring up a cluster
for themselves follow, one at a time. Each subdirectory is a separate suite.
"""

import contextlib
import uuid
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, copy_inventory, eventually
from tests.support import log_stores
from tests.unit.kubeforge.images import made as image_archives

# These modules hold checks that several test files run, and their failures should show the values.
pytest.register_assert_rewrite(
    "tests.e2e.node_access",
    "tests.e2e.power_loss",
    "tests.e2e.services_python",
    "tests.e2e.upgrade_traffic",
    "tests.e2e.workload_checks",
)

_HERE = Path(__file__).parent
#: Closed, it removes the shared cluster.
_removal = contextlib.ExitStack()
_SHARED_ORDER = (
    "test_day_two_operations",
    "test_unchanged_machines",
    "test_images",
    "test_example",
    "test_workloads",
    "test_logs",
    "test_dashboard",
    "test_ingresses",
    "test_network_policies",
    "test_kubectl",
    "test_python_client",
    "test_isolation",
    "test_backup",
    "test_load_balancers",
    "test_node_storage",
    "test_csi_volumes",
    "test_addon_assumptions",
    "test_deleted_node",
    "test_partition",
    "test_power_off",
    "test_shutdown",
    "test_key_rotation",
    "test_replacement",
)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    kept = [item for item in items if not _is_repeated(item)]
    e2e_items = sorted((item for item in kept if item.path.parent == _HERE), key=_run_order)
    other_items = [item for item in kept if item.path.parent != _HERE]
    items[:] = other_items + e2e_items


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
    """Removes the shared cluster after its last test, because leaving it idle would slow the others."""
    try:
        yield
    finally:
        if nextitem is None or nextitem.path.parent != _HERE or not _uses_shared_cluster(nextitem):
            _removal.close()


def _is_repeated(item: pytest.Item) -> bool:
    """Whether the test's module says that it would only repeat the same check with other parameters."""
    assert isinstance(item, pytest.Function)
    is_asked = item.path.is_relative_to(_HERE) and hasattr(item.module, "is_repeated")
    return is_asked and item.module.is_repeated(item)


def _run_order(item: pytest.Item) -> int:
    if not _uses_shared_cluster(item):
        return len(_SHARED_ORDER)
    return _SHARED_ORDER.index(item.path.stem) if item.path.stem in _SHARED_ORDER else 0


def _uses_shared_cluster(item: pytest.Item) -> bool:
    """Whether the test uses this file's cluster. Modules with their own use the same fixture name."""
    assert isinstance(item, pytest.Function)
    return "cluster" in item.fixturenames and not hasattr(item.module, "cluster")


@pytest.fixture(scope="session")
def cluster_with_log_store(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[Cluster, log_stores.Loki]]:
    directory = tmp_path_factory.mktemp("six")
    inventory = copy_inventory("local.yml", name="e2e", network="10.81.0.0/24")
    registry = {"username": "shop", "password": "s3cret", "insecure": True}
    inventory["all"]["vars"]["kubeforge"]["registries"] = {"10.81.0.1:15000": registry}
    inventory["all"]["vars"]["kubeforge"]["images"] = {"archives": ["extra.tar"]}
    image_archives.write_docker_archive(directory / "extra.tar", "shop/extra:1")
    # How soon pods see what was changed in ConfigMaps: a minute is long for a test.
    inventory["all"]["vars"]["kubelet"] = {"config": {"syncFrequency": "10s"}}
    # The backend starts after `up`, so the shippers have to keep the lines until then.
    logs = {"store": "loki", "url": "http://10.81.0.1:13100", "pod_labels": ["app"], "journal": True}
    inventory["all"]["vars"]["kubeforge"]["logs"] = logs
    new_cluster = Cluster(directory, "e2e", inventory)
    with _removal:
        _removal.callback(new_cluster.down)
        summary = new_cluster.up("-v")
        for machine, address in new_cluster.addresses.items():
            assert address in summary and machine in summary
        assert "Cluster e2e is up at https://10.81.0.10:6443" in summary
        assert "a pod reaches a pod by name" in summary
        # `status` fails while the shippers cannot reach their backend, so it runs as long as the cluster.
        loki = _removal.enter_context(contextlib.closing(log_stores.Loki("10.81.0.1", 13100)))
        eventually(
            lambda: new_cluster.kubeforge("status", seconds=120, expect=None),
            lambda status: status.returncode == 0,
            seconds=180,
            what="a healthy status once the log backend is available",
        )
        yield new_cluster, loki


@pytest.fixture(scope="session")
def cluster(cluster_with_log_store: tuple[Cluster, log_stores.Loki]) -> Cluster:
    """A load balancer, three control-plane machines, two workers."""
    return cluster_with_log_store[0]


@pytest.fixture(scope="session")
def log_store(cluster_with_log_store: tuple[Cluster, log_stores.Loki]) -> log_stores.Loki:
    """The backend to which the shared cluster ships its logs."""
    return cluster_with_log_store[1]


@pytest.fixture
def namespace(cluster: Cluster) -> Iterator[str]:
    """A namespace for this test only."""
    name = f"test-{uuid.uuid4().hex[:8]}"
    cluster.kubectl("create", "namespace", name)
    try:
        eventually(
            lambda: cluster.try_kubectl("-n", name, "get", "serviceaccount", "default").returncode == 0,
            what="the namespace's service account",
        )
        yield name
    finally:
        cluster.try_kubectl("delete", "namespace", name, "--wait=false")
