"""One cluster of six machines for most end-to-end tests, brought up and removed by the real command line.

Modules with a cluster of their own run beside it, in another process (`pytest -n 2 --dist loadgroup
--no-loadscope-reorder`). The order of modules is part of the design: on the shared cluster, what breaks
machines comes last; short ones end the run, taken by whoever is done first.
"""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, copy_of, eventually
from tests.unit.kubeforge.images import made as image_archives

_HERE = Path(__file__).parent
#: Closed, it removes the shared cluster.
_removal = contextlib.ExitStack()
_SHARED_ORDER = (
    "test_operation",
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
    "test_partition",
    "test_power_off",
    "test_keys",
    "test_replacement",
)
# With clusters of their own. The upgrade begins when the shared one is up, as the older release does not come
# up on a busy computer, and is over when keys are replaced: both have users all the time, so that together
# they would not only take twice as long, but also cost twice as much. Beside the keys are those that wait.
# They are one group: a process is given its next group two tests before its end, however long those take.
_BESIDE = ("test_single_machine", "test_upgrade", "test_watch", "test_own_machines", "test_membership")
_OWN_ORDER = (
    *_BESIDE,
    "test_cloud",
    "test_backup",
    "test_tuned_machines",
    "test_encryption",
    "test_command_line",
)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    own = [item for item in items if item.path.parent == _HERE]
    for item in own:
        item.add_marker(pytest.mark.e2e)
        item.add_marker(pytest.mark.xdist_group(_group(item)))
    own.sort(key=_place)
    others = [item for item in items if item.path.parent != _HERE]
    items[:] = others + own


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, None, None]:
    """The shared cluster goes with its last test: idle to the session's end, it would slow all others."""
    try:
        yield
    finally:
        if nextitem is None or nextitem.path.parent != _HERE or not _shares(nextitem):
            _removal.close()


def _group(item: pytest.Item) -> str:
    if _shares(item):
        return "shared"
    return "beside" if item.path.stem in _BESIDE else item.path.stem


def _place(item: pytest.Item) -> tuple[int, int]:
    name = item.path.stem
    return (0, _SHARED_ORDER.index(name)) if _shares(item) else (1, _OWN_ORDER.index(name))


def _shares(item: pytest.Item) -> bool:
    """Whether it runs on the cluster of this file: modules with one of their own call it the same."""
    assert isinstance(item, pytest.Function)
    return "cluster" in item.fixturenames and not hasattr(item.module, "cluster")


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A load balancer, three control-plane machines, two workers."""
    folder = tmp_path_factory.mktemp("six")
    inventory = copy_of("local.yml", name="e2e", network="10.81.0.0/24")
    registry = {"username": "shop", "password": "s3cret", "insecure": True}
    inventory["all"]["vars"]["kubeforge"]["registries"] = {"10.81.0.1:15000": registry}
    inventory["all"]["vars"]["kubeforge"]["images"] = {"archives": ["extra.tar"]}
    image_archives.docker(folder / "extra.tar", "shop/extra:1")
    # How soon pods see what was changed in ConfigMaps: a minute is long for a test.
    inventory["all"]["vars"]["kubelet"] = {"config": {"syncFrequency": "10s"}}
    # Nobody is there until `test_logs` is: lines wait.
    logs = {"store": "loki", "url": "http://10.81.0.1:13100", "pod_labels": ["app"], "journal": True}
    inventory["all"]["vars"]["kubeforge"]["logs"] = logs
    made = Cluster(folder, "e2e", inventory)
    with _removal:
        _removal.callback(made.down)
        summary = made.up()
        for machine, address in made.addresses.items():
            assert address in summary and machine in summary
        assert "Cluster e2e is up at https://10.81.0.10:6443" in summary
        assert "a pod reaches a pod by name" in summary
        yield made


@pytest.fixture
def namespace(cluster: Cluster) -> Iterator[str]:
    """A namespace of the test's own."""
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
