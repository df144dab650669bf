"""`plan` shows what a change does to workloads, and `up` and `remove` stop before they harm one."""

import json
from collections.abc import Callable, Iterator

import pytest
import yaml

from tests.e2e.cluster import (
    ROLLOUT_SECONDS,
    Cluster,
    Object,
    container,
    copy_inventory,
    eventually,
    workload,
)

pytestmark = pytest.mark.long

SHOP = "shop"
IDLE = {"terminationGracePeriodSeconds": 0, "containers": [container("sleep", "infinity")]}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("single.yml", name="effects", network="10.83.7.0/24")
    cluster = Cluster(tmp_path_factory.mktemp("effects"), "effects", inventory)
    try:
        cluster.up()
        cluster.kubectl("create", "namespace", SHOP)
        cluster.kubectl("create", "configmap", "report-settings", "-n", SHOP)
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}}
        main = container("sleep", "infinity", volumeMounts=[{"name": "data", "mountPath": "/data"}])
        reporter = container("sleep", "infinity", envFrom=[{"configMapRef": {"name": "report-settings"}}])
        templates = [{"metadata": {"name": "data"}, "spec": claim}]
        cluster.apply(
            workload("StatefulSet", "db", IDLE | {"containers": [main]}, volumeClaimTemplates=templates),
            workload(
                "Deployment", "web", IDLE | {"volumes": [{"name": "cache", "emptyDir": {}}]}, replicas=2
            ),
            workload("Deployment", "reports", IDLE | {"containers": [reporter]}),
            namespace=SHOP,
        )
        for name in ("statefulset/db", "deployment/web", "deployment/reports"):
            cluster.kubectl("rollout", "status", name, "-n", SHOP, seconds=180)
        yield cluster
    finally:
        cluster.down()


def edit(cluster: Cluster, change: Callable[[Object], object]) -> None:
    content = yaml.safe_load(cluster.inventory.read_text())
    change(content["all"])
    cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))


def run(cluster: Cluster, command: str, *options: str, expect: int = 0) -> str:
    result = cluster.kubeforge(command, *options, seconds=ROLLOUT_SECONDS, expect=expect)
    print(f"$ kubeforge {command} {' '.join(options)}\n{result.stdout}{result.stderr}")
    return result.stdout + result.stderr


def test_first_worker_does_not_strand_pods_with_local_volumes(cluster: Cluster) -> None:
    edit(
        cluster, lambda top: top["children"].update(workers={"hosts": {"w1": {"ansible_host": "10.83.7.21"}}})
    )
    assert "at risk     StatefulSet shop/db" in run(cluster, "plan", expect=2)
    refusal = run(cluster, "up", expect=4)
    assert "shop/db" in refusal and "`kubeforge_node_taints: []` for node1" in refusal
    assert not cluster.get("node", "node1")["spec"].get("taints")

    run(cluster, "up", "--allow-downtime")
    cluster.kubectl("delete", "pod", "db-0", "-n", SHOP)
    eventually(lambda: "Pending" in cluster.kubectl("get", "pods", "-n", SHOP), what="a new pod")
    assert "db in the namespace shop is Pending: its local volume data-db-0" in run(
        cluster, "status", expect=8
    )

    edit(
        cluster,
        lambda top: top["children"]["control_plane"]["hosts"]["node1"].update(kubeforge_node_taints=[]),
    )
    run(cluster, "up")
    cluster.wait("pod/db-0", condition="condition=Ready", namespace=SHOP)
    run(cluster, "status")
    assert "effect on workloads" not in run(cluster, "plan")


def test_plan_shows_reboots_and_lower_kubelet_limits(cluster: Cluster) -> None:
    cluster.on("node1", "touch /run/reboot-required")
    try:
        output = run(cluster, "plan", "--packages", expect=2)
    finally:
        cluster.on("node1", "rm /run/reboot-required")
    assert "reboot, because an updated package requests it" in output and "node1 is rebooted" in output
    before = cluster.inventory.read_text()
    edit(cluster, lambda top: top["vars"].update(kubelet={"max_pods": 1}))
    try:
        output = run(cluster, "plan", expect=2)
        assert "kubelet restarts on node1, w1" in output and "stays down" not in output
        assert "--allow-downtime" not in output
    finally:
        cluster.inventory.write_text(before)


def test_removal_stops_for_a_pod_that_fits_nowhere_else(cluster: Cluster) -> None:
    pinned = IDLE | {"nodeSelector": {"kubernetes.io/hostname": "w1"}}
    cluster.apply(workload("Deployment", "pinned", pinned), namespace=SHOP)
    cluster.kubectl("rollout", "status", "deployment/pinned", "-n", SHOP)
    assert "kubeforge remove w1 --allow-downtime" in run(cluster, "remove", "w1", "--yes", expect=4)
    assert not cluster.get("node", "w1")["spec"].get("unschedulable")
    cluster.kubectl("delete", "deployment/pinned", "-n", SHOP)


def test_migration_continues_past_a_broken_workload_only_with_the_flag(cluster: Cluster) -> None:
    cluster.kubectl("delete", "configmap", "report-settings", "-n", SHOP)
    edit(cluster, lambda top: top["vars"]["kubeforge"].update(service_cidr="172.20.0.0/20"))
    run(cluster, "plan", expect=2)
    effects = json.loads(cluster.kubeforge("plan", "-o", "json", expect=2).stdout)["effects"]
    assert [item["name"] for item in effects["workloads"] if item["blocks"]] == ["reports"]
    assert "report-settings does not exist" in run(cluster, "up", "--allow-pod-restarts", expect=4)
    run(cluster, "up", "--allow-pod-restarts", "--allow-downtime")
    assert cluster.get("deployment", "web", namespace=SHOP)["status"]["readyReplicas"] == 2
