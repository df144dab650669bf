"""Turning a feature off waits for its replacement, can be reverted, and leaves other software alone."""

from collections.abc import Iterator

import pytest
import yaml

from tests.e2e.cluster import Cluster, Object, copy_inventory, idle_pod

pytestmark = pytest.mark.long

NODE = "node1"
_CLAIM = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "data", "namespace": "default"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("single.yml", name="features", network="10.83.7.0/24")
    inventory["all"]["vars"]["kubeforge"]["gateway"] = {"enabled": False}
    new_cluster = Cluster(tmp_path_factory.mktemp("features"), "features", inventory)
    try:
        new_cluster.up()
        new_cluster.apply(idle_pod("client"), namespace="default")
        new_cluster.wait("pod/client", condition="condition=Ready", namespace="default")
        yield new_cluster
    finally:
        new_cluster.down()


def _set(cluster: Cluster, **settings: Object | list[Object] | bool) -> None:
    content = yaml.safe_load(cluster.inventory.read_text())
    content["all"]["vars"]["kubeforge"].update(settings)
    cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))


def _assert_that_dns_works(cluster: Cluster) -> None:
    cluster.kubectl("exec", "client", "--", "nettool", "probe", "dns=kubernetes.default.svc.cluster.local")


def test_cluster_dns_stays_if_coredns_does_not_start(cluster: Cluster) -> None:
    process = cluster.on(NODE, "systemctl show --value -p MainPID cluster-dns")
    _set(cluster, dns={"provider": "coredns", "image": "localhost/corends:1"})
    error = cluster.kubeforge("up", seconds=600, expect=8).stderr
    assert "cluster-dns still serves" in error and "corends" in error
    assert cluster.on(NODE, "systemctl show --value -p MainPID cluster-dns") == process
    _assert_that_dns_works(cluster)
    _set(cluster, dns={})
    cluster.up()
    _assert_that_dns_works(cluster)
    assert not cluster.get("deployments", namespace="kube-system")["items"]


def test_removal_keeps_the_directory_user_and_claim_of_others(cluster: Cluster) -> None:
    cluster.on(
        NODE,
        "useradd --system --home-dir /nonexistent gateway; mkdir -p /var/lib/gateway/data; "
        "echo theirs >/var/lib/gateway/data/file",
    )
    describe = "id gateway; ls -lAR --time-style=+ /var/lib/gateway"
    before = cluster.on(NODE, describe)
    (cluster.inventory.parent / "claim.yaml").write_text(yaml.safe_dump(_CLAIM))
    _set(
        cluster,
        gateway={"enabled": True},
        addons=[{"name": "db", "manifests": ["claim.yaml"], "wait": False}],
    )
    cluster.up()
    cluster.on(NODE, "test -f /var/lib/kubeforge-gateway/current/haproxy.cfg")
    _set(cluster, gateway={"enabled": False}, metrics_server=False, addons=[])
    result = cluster.kubeforge("up", seconds=600)
    assert "remove_features" in result.stdout + result.stderr
    assert "PersistentVolumeClaim default/data is kept" in result.stdout + result.stderr
    assert cluster.on(NODE, describe) == before
    cluster.on(NODE, "test ! -e /var/lib/kubeforge-gateway -a ! -e /etc/systemd/system/gateway.service")
    assert cluster.get("pvc", "data", namespace="default")
    cluster.kubeforge("plan", seconds=300)
    cluster.kubeforge("status")
