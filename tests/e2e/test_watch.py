"""`kubeforge watch` brings up an IPv6-primary dual-stack cluster, scales its pool up and down, and replaces a
lost worker.
"""

from collections.abc import Iterator

import pytest

from control_plane.api import quantity
from tests.e2e import two_families
from tests.e2e.cluster import Cluster, Object, container, copy_inventory, eventually, workload
from tests.e2e.watching import SOON, WatchProcess


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("single.yml", name="e2e-watch", network="10.93.0.0/24")
    settings = inventory["all"]["vars"]["kubeforge"]
    settings["local"]["network"] = "fd00:93::/64,10.93.0.0/24"
    settings["pod_cidr"] = "fd00:10:244::/56,10.244.0.0/16"
    settings["service_cidr"] = "fd00:10:96::/112,10.96.0.0/12"
    settings["metal_load_balancer"] = {"addresses": ["fd00:93::64-fd00:93::6e", "10.93.0.100-10.93.0.110"]}
    inventory["all"]["children"]["control_plane"]["hosts"]["node1"]["ansible_host"] = "fd00:93::11"
    settings["local"]["pools"] = [{"name": "burst", "count": 1, "min": 1, "max": 2}]
    settings["watch"] = {
        "scan_interval": "1s",
        "replace_after": "5s",
        "scale_down_unneeded_time": "3s",
        "scale_down_delay_after_add": "0s",
    }
    new_cluster = Cluster(tmp_path_factory.mktemp("watch"), "e2e-watch", inventory)
    try:
        yield new_cluster
    finally:
        new_cluster.down()


def test_watch_command_scales_node_pool_and_replaces_lost_worker(cluster: Cluster) -> None:
    def workers() -> dict[str, str]:
        nodes: list[Object] = cluster.get("nodes")["items"]
        ready = {
            node["metadata"]["name"]: condition["status"]
            for node in nodes
            for condition in node["status"]["conditions"]
            if condition["type"] == "Ready"
        }
        return {name: status for name, status in ready.items() if name.startswith("burst-")}

    with WatchProcess(cluster) as watch:
        watch.wait_for_log("\ndone in ")
        cpu = quantity.milli_value(cluster.get("node", "burst-1")["status"]["allocatable"]["cpu"])
        half = {"resources": {"requests": {"cpu": f"{cpu * 6 // 10}m"}}}
        spec = {"terminationGracePeriodSeconds": 0, "containers": [container("sleep", "infinity", **half)]}
        cluster.apply(workload("Deployment", "web", spec, replicas=2), namespace="default")
        cluster.kubectl("rollout", "status", "deployment/web", f"--timeout={SOON}s", seconds=SOON + 10)
        assert workers() == {"burst-1": "True", "burst-2": "True"}
        watch.wait_for_log("pool burst: 1 -> 2 machines, for default/web-")
        watch.wait_for_log("\ndone in ", times=2)

        cluster.kubectl("scale", "deployment/web", "--replicas=1")
        watch.wait_for_log(" (unneeded: ")
        watch.wait_for_log("\ndone in ", times=3)
        (remaining,) = workers()
        cluster.destroy_machine(remaining)
        watch.wait_for_log(f"{remaining}: stopped or missing")
        watch.wait_for_log("\ndone in ", times=4)
        assert workers() == {remaining: "True"}
        eventually(
            lambda: cluster.try_kubectl("exec", "deployment/web", "--", "true").returncode == 0,
            seconds=SOON,
            what="a container on the new machine",
        )

        reasons = {event["reason"] for event in cluster.get("events")["items"]}
        assert {"TriggeredScaleUp", "ScaleDown"} <= reasons
        status = cluster.get("configmap", "cluster-autoscaler-status", namespace="kube-system")
        assert "autoscalerStatus: Running" in status["data"]["status"]

        assert watch.end() == 0
        assert "stopped; " in watch.log and "Traceback" not in watch.log


def test_ipv6_primary_dual_stack_cluster_works(cluster: Cluster) -> None:
    assert "https://[fd00:93::11]:6443" in cluster.kubeforge("status").stdout
    two_families.check_dual_stack_addresses(cluster)
    two_families.check_traffic(cluster)
    two_families.check_load_balancer(cluster)
