"""Our controller manager and scheduler work with upstream's API servers, which lack the newest resources."""

import sys

import pytest

from control_plane.api import scheme
from control_plane.client import informer
from tests import releases
from tests.parity.implementations import running_process
from tests.upstream.loopback import loopback_cluster
from tests.waiting import eventually

_NAMESPACE = "/api/v1/namespaces/test"


@pytest.fixture(scope="module", params=[releases.UPSTREAM_OLDER, releases.UPSTREAM], ids=["older", "newer"])
def cluster(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("older-api-server")
    with loopback_cluster(request.param, directory) as cluster:
        flags = (f"--kubeconfig={cluster.server.kubeconfig()}", "--secure-port=0")
        manager, scheduler = (
            (sys.executable, "-m", f"control_plane.{name}", *flags)
            for name in ("controller_manager", "scheduler")
        )
        with (
            running_process(manager, directory / "manager.log"),
            running_process(scheduler, directory / "scheduler.log"),
        ):
            cluster.create("/api/v1/namespaces", {"metadata": {"name": "test"}})
            yield cluster


def test_no_informer_waits_for_a_resource_that_is_not_served(cluster):
    missing = {
        item.resource
        for item in scheme.RESOURCES
        if item.group and "watch" in item.verbs
        if not cluster.get(f"/apis/{item.group}/{item.version}/{item.resource}")
    }
    assert missing and missing <= informer._OPTIONAL_RESOURCES


def test_garbage_is_collected(cluster):
    owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "deleted", "uid": "1"}
    cluster.create(f"{_NAMESPACE}/configmaps", {"metadata": {"name": "orphan", "ownerReferences": [owner]}})
    eventually(lambda: not cluster.get(f"{_NAMESPACE}/configmaps/orphan"), "the deletion", seconds=60)


def test_pod_is_scheduled(cluster):
    status = {"allocatable": {"pods": "10"}, "conditions": [{"type": "Ready", "status": "True"}]}
    cluster.create("/api/v1/nodes", {"metadata": {"name": "node"}, "status": status})
    eventually(lambda: cluster.get(f"{_NAMESPACE}/serviceaccounts/default"), "the account", seconds=60)
    spec = {"containers": [{"name": "main", "image": "image"}], "tolerations": [{"operator": "Exists"}]}
    cluster.create(f"{_NAMESPACE}/pods", {"metadata": {"name": "pod"}, "spec": spec})
    eventually(lambda: cluster.get(f"{_NAMESPACE}/pods/pod")["spec"].get("nodeName"), "a node", seconds=60)
