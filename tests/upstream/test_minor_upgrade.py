"""A cluster starts on upstream's binaries, and is upgraded, rolled back, and switched to ours.

The tests build on each other. `-k single` selects the cluster of one machine.
"""

import json
import re

import pytest

from tests.e2e import busy
from tests.e2e.cluster import (
    Cluster,
    container,
    copy_inventory,
    eventually,
    service,
    web_deployment,
    workload,
)
from tests.e2e.upgrade_traffic import NAMESPACE, running_containers
from tests.support import releases

_COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy")


def binaries(directory):
    return {"version": releases.upstream_version(directory), "path": str(directory), "components": ["all"]}


@pytest.fixture(scope="module", params=["single", pytest.param("ha", marks=pytest.mark.long)])
def cluster(request, tmp_path_factory):
    name, network = "e2e-minor", "10.73.1.0/24"
    is_single = request.param == "single"
    content = (
        copy_inventory("single.yml", name=name, network=network)
        if is_single
        else busy.ha_inventory(name, network)
    )
    content["all"]["vars"]["kubeforge"] |= {
        "datastore": "etcd",
        "upstream": binaries(releases.UPSTREAM_OLDER),
    }
    new_cluster = Cluster(tmp_path_factory.mktemp("minor"), name, content)
    try:
        print(new_cluster.up())
        yield new_cluster
    finally:
        new_cluster.down()


def first_machine(cluster):
    return "cp1" if "cp1" in cluster.addresses else "node1"


def running_versions(cluster):
    """Waits until the cluster is healthy, which includes the metrics API."""
    status = eventually(
        lambda: json.loads(cluster.kubeforge("status", "-o", "json", expect=None).stdout),
        lambda status: status["healthy"],
        seconds=180,
        what="a healthy cluster",
    )
    machines = status["machines"]
    return {version for machine in machines for version in machine["upstream"].values()}


def run_without_restarts(cluster, *command):
    """A single API server is unavailable while it restarts, so only an HA cluster is tested under load."""
    if len(cluster.addresses) > 1:
        busy.run_with_upstream_kubelets(cluster, *command)
    else:
        before = running_containers(cluster)
        print(cluster.kubeforge(*command, seconds=900).stdout)
        assert running_containers(cluster) == before
    read_file = ("-n", NAMESPACE, "exec", "db-0", "--", "cat", "/data/file")
    assert eventually(lambda: cluster.try_kubectl(*read_file).stdout, what="the volume's file") == "kept\n"
    assert cluster.get("secret/kept", namespace=NAMESPACE)["data"] == {"key": "a2VwdA=="}


def start_order(cluster):
    """Returns the components of the first machine in the order in which they were last started."""
    command = ("systemctl", "show", "--value", "--property=ExecMainStartTimestampMonotonic", *_COMPONENTS)
    times = map(int, cluster.on(first_machine(cluster), *command).split())
    return [name for _, name in sorted(zip(times, _COMPONENTS, strict=True))]


def test_first_up_installs_upstream_binaries(cluster):
    assert running_versions(cluster) == {releases.upstream_version(releases.UPSTREAM_OLDER)}
    claim = {
        "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}},
    }
    main = container("sleep", "infinity", volumeMounts=[{"name": "data", "mountPath": "/data"}])
    cluster.apply(
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}},
        {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "kept"}, "stringData": {"key": "kept"}},
        web_deployment("web", 2),
        service("web", type="NodePort"),
        workload("StatefulSet", "db", {"containers": [main]}, serviceName="db", volumeClaimTemplates=[claim]),
        namespace=NAMESPACE,
    )
    for name in ("deployment/web", "statefulset/db"):
        cluster.kubectl("-n", NAMESPACE, "rollout", "status", name, "--timeout=120s", seconds=130)
    cluster.kubectl("-n", NAMESPACE, "exec", "db-0", "--", "sh", "-c", "echo kept >/data/file")


def test_volume_snapshot_works_with_upstream_controller_manager(cluster):
    snapshot = {
        "apiVersion": "snapshot.storage.k8s.io/v1",
        "kind": "VolumeSnapshot",
        "metadata": {"name": "db"},
        "spec": {"source": {"persistentVolumeClaimName": "data-db-0"}},
    }
    cluster.apply(snapshot, namespace=NAMESPACE)
    cluster.wait("volumesnapshot/db", condition="jsonpath={.status.readyToUse}=true", namespace=NAMESPACE)


def test_minor_upgrade_is_planned_and_starts_with_the_api_servers(cluster):
    busy.update_settings(cluster, upstream=binaries(releases.UPSTREAM))
    plan = cluster.kubeforge("plan", "--no-diff", seconds=300, expect=2).stdout
    print(plan)
    assert re.search(r"step 1: restart kube-apiserver on .*\n.*step 2: restart kube-controller-manager", plan)
    assert "Kubernetes is upgraded" in plan and "could not be checked" not in plan
    assert "up --yes" in cluster.kubeforge("up", seconds=300, expect=3).stderr
    run_without_restarts(cluster, "up", "--yes")
    assert running_versions(cluster) == {releases.upstream_version()}
    assert start_order(cluster)[0] == "kube-apiserver"
    assert list((cluster.state / "backups").glob("before-upgrade-*-to-kubernetes-*.db"))


def test_rollback_says_what_is_dropped_and_ends_with_the_api_servers(cluster):
    device_class = {
        "apiVersion": "resource.k8s.io/v1",
        "kind": "DeviceClass",
        "metadata": {"name": "gpu"},
        "spec": {},
    }
    cluster.apply(device_class, namespace=NAMESPACE)
    declined = cluster.kubeforge("rollback", seconds=300, expect=None)
    assert declined.returncode and "does not serve resource.k8s.io/v1 DeviceClass" in declined.stdout
    run_without_restarts(cluster, "rollback", "--yes")
    assert running_versions(cluster) == {releases.upstream_version(releases.UPSTREAM_OLDER)}
    order = start_order(cluster)
    assert order.index("kubelet") < order.index("kube-apiserver")
    assert list((cluster.state / "backups").glob(f"*-to-kubernetes-{releases.upstream_version()}.db"))


def test_upgrade_can_be_repeated_after_a_rollback(cluster):
    run_without_restarts(cluster, "up", "--yes")
    assert running_versions(cluster) == {releases.upstream_version()}
    assert cluster.get("deviceclass/gpu")


def test_cluster_switches_to_our_components_with_its_data(cluster):
    busy.update_settings(cluster, upstream={})
    run_without_restarts(cluster, "up", "--yes")
    assert running_versions(cluster) == set()
    assert "companion" not in cluster.on(first_machine(cluster), "ls", "/etc/systemd/system")
    busy.assert_pods_start_and_stop(cluster)
