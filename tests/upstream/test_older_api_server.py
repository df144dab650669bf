"""Our controller manager and scheduler work with upstream's API servers, which lack the newest resources.

They run with the identities of an installed cluster, because an administrator's hides missing permissions.
"""

import sys

import pytest

from control_plane.api import scheme
from control_plane.client import informer
from kubeforge.objects import builtin_objects
from tests.parity.implementations import running_process
from tests.support import releases
from tests.support.waiting import eventually
from tests.upstream.loopback import loopback_cluster

_NAMESPACE = "/api/v1/namespaces/test"


@pytest.fixture(scope="module", params=[releases.UPSTREAM_OLDER, releases.UPSTREAM], ids=["older", "newer"])
def cluster(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("older-api-server")
    with loopback_cluster(request.param, directory, metrics_server=False) as cluster:
        cluster.create("/api/v1/nodes", {"metadata": {"name": "cp1"}})
        builtin_objects.run(cluster.inventory, cluster.state, "", lambda *_: None)
        manager, scheduler = (
            [
                *(sys.executable, "-m", f"control_plane.{name.replace('-', '_')}", "--secure-port=0"),
                f"--kubeconfig={cluster.server.kubeconfig(f'system:kube-{name}', '')}",
            ]
            for name in ("controller-manager", "scheduler")
        )
        manager += [
            "--use-service-account-credentials=true",
            "--controllers=*,bootstrapsigner,tokencleaner",
            f"--root-ca-file={cluster.server.pki.ca_file}",
            "--node-monitor-period=1s",
            "--node-monitor-grace-period=5s",
        ]
        with (
            running_process(manager, directory / "manager.log"),
            running_process(scheduler, directory / "scheduler.log"),
        ):
            cluster.create("/api/v1/namespaces", {"metadata": {"name": "test"}})
            yield cluster
        for name in ("manager.log", "scheduler.log"):
            assert "forbidden: User" not in (directory / name).read_text()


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


def test_owner_counts_as_absent_only_if_its_resource_is_served(cluster):
    is_served = bool(cluster.get("/apis/resource.k8s.io/v1/deviceclasses"))
    owners = {
        "device": {"apiVersion": "resource.k8s.io/v1", "kind": "DeviceClass", "uid": "4"},
        "later": {"apiVersion": "v1", "kind": "ConfigMap", "uid": "5"},
    }
    for name, owner in owners.items():
        metadata = {"name": name, "ownerReferences": [{**owner, "name": "owner"}]}
        cluster.create(f"{_NAMESPACE}/configmaps", {"metadata": metadata})
    eventually(lambda: not cluster.get(f"{_NAMESPACE}/configmaps/later"), "the deletion", seconds=60)
    path = f"{_NAMESPACE}/configmaps/device"
    eventually(lambda: bool(cluster.get(path)) != is_served, "the decision", seconds=60)


def test_namespace_is_deleted(cluster):
    path = "/api/v1/namespaces/deleted"
    cluster.create("/api/v1/namespaces", {"metadata": {"name": "deleted"}})
    cluster.create(f"{path}/configmaps", {"metadata": {"name": "content"}})
    cluster.admin.delete(path).raise_for_status()
    eventually(lambda: not cluster.get(path), "the deletion", seconds=60)


def test_node_without_heartbeats_is_marked_unknown(cluster):
    status = {"conditions": [{"type": "Ready", "status": "True"}]}
    cluster.create("/api/v1/nodes", {"metadata": {"name": "lost"}, "status": status})
    eventually(lambda: _conditions(cluster, "/api/v1/nodes/lost")["Ready"] == "Unknown", "Unknown", 60)


def test_bound_pvc_gets_the_unused_condition(cluster):
    size, modes = {"storage": "1Gi"}, {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    volume = {**modes, "capacity": size, "csi": {"driver": "example.com", "volumeHandle": "1"}}
    cluster.create("/api/v1/persistentvolumes", {"metadata": {"name": "data"}, "spec": volume})
    path = f"{_NAMESPACE}/persistentvolumeclaims"
    cluster.create(path, {"metadata": {"name": "data"}, "spec": {**modes, "resources": {"requests": size}}})
    eventually(lambda: "Unused" in _conditions(cluster, f"{path}/data"), "the condition", seconds=60)


def _conditions(cluster, path):
    return {item["type"]: item["status"] for item in cluster.get(path)["status"].get("conditions", ())}


def test_pod_is_scheduled(cluster):
    status = {"allocatable": {"pods": "10"}, "conditions": [{"type": "Ready", "status": "True"}]}
    cluster.create("/api/v1/nodes", {"metadata": {"name": "node"}, "status": status})
    eventually(lambda: cluster.get(f"{_NAMESPACE}/serviceaccounts/default"), "the account", seconds=60)
    spec = {"containers": [{"name": "main", "image": "image"}], "tolerations": [{"operator": "Exists"}]}
    cluster.create(f"{_NAMESPACE}/pods", {"metadata": {"name": "pod"}, "spec": spec})
    eventually(lambda: cluster.get(f"{_NAMESPACE}/pods/pod")["spec"].get("nodeName"), "a node", seconds=60)
