"""Power loss: acknowledged writes persist, the API stays up, pods move and everything recovers."""

import json
import time

import pytest

from tests.e2e.cluster import Cluster, eventually, names, web_deployment
from tests.e2e.power_loss import CONTROL_PLANE, check_control_plane_power_loss_under_load_loses_no_write

test_control_plane_power_loss_under_load_loses_no_write = (
    check_control_plane_power_loss_under_load_loses_no_write
)


def test_pods_of_dead_worker_are_rescheduled(cluster: Cluster, namespace: str) -> None:
    tolerations = [
        {
            "key": f"node.kubernetes.io/{reason}",
            "operator": "Exists",
            "effect": "NoExecute",
            "tolerationSeconds": 1,
        }
        for reason in ("not-ready", "unreachable")
    ]
    cluster.apply(web_deployment("web", 4, tolerations=tolerations), namespace=namespace)
    cluster.kubectl("-n", namespace, "rollout", "status", "deployment/web", "--timeout=60s", seconds=70)

    def running_on() -> list[str]:
        pods = cluster.get("pods", "-l", "app=web", namespace=namespace)["items"]
        return sorted(
            pod["spec"].get("nodeName", "")
            for pod in pods
            if "deletionTimestamp" not in pod["metadata"]
            and any(
                c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", ())
            )
        )

    assert set(running_on()) == {"w1", "w2"}
    cluster.power_off("w2")
    eventually(
        running_on, lambda nodes: nodes == ["w1"] * 4, seconds=150, what="four pods on the other worker"
    )
    assert "NotReady" in cluster.kubectl("get", "node", "w2")
    cluster.power_on("w2")
    cluster.wait("node/w2", condition="condition=Ready", seconds=90)
    eventually(
        lambda: len(cluster.get("pods", "-l", "app=web", namespace=namespace)["items"]),
        lambda count: count == 4,
        what="the end of the dead worker's pods",
    )


@pytest.mark.parametrize("machine", ["lb1"])
def test_load_balancer_recovers_after_power_cycle(cluster: Cluster, machine: str) -> None:
    cluster.power_off(machine)
    assert cluster.try_kubectl("--request-timeout=2s", "get", "nodes").returncode != 0
    cluster.power_on(machine)
    eventually(
        lambda: cluster.try_kubectl("--request-timeout=2s", "get", "nodes").returncode == 0,
        what="the API through the load balancer",
    )


@pytest.mark.tier3
@pytest.mark.parametrize("workers_fail_first", [True, False], ids=["workers-first", "control-plane-first"])
def test_power_cut_of_the_whole_cluster_deletes_no_pod(
    cluster: Cluster, namespace: str, workers_fail_first: bool
) -> None:
    """The machines that failed first come back last."""
    workers = ("w1", "w2")
    cluster.apply(web_deployment("web", 4), namespace=namespace)
    cluster.kubectl("-n", namespace, "rollout", "status", "deployment/web", "--timeout=60s", seconds=70)

    def pods() -> dict[str, bool]:
        items = cluster.get("pods", "-l", "app=web", namespace=namespace)["items"]
        return {pod["metadata"]["uid"]: "deletionTimestamp" in pod["metadata"] for pod in items}

    def no_execute_taints(worker: str) -> list[dict[str, str]]:
        taints = cluster.get("node", worker)["spec"].get("taints", ())
        return [taint for taint in taints if taint["effect"] == "NoExecute"]

    before = pods()
    first, last = (workers, CONTROL_PLANE) if workers_fail_first else (CONTROL_PLANE, workers)
    for machine in first:
        cluster.power_off(machine)
    if workers_fail_first:
        # Backdating stands in for an outage of an hour.
        long_ago = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 3600))
        scheduled = {"status": {"conditions": [{"type": "PodScheduled", "lastTransitionTime": long_ago}]}}
        for name in names(cluster.get("pods", "-l", "app=web", namespace=namespace)["items"]):
            cluster.kubectl(
                "-n", namespace, "patch", "pod", name, "--subresource=status", "-p", json.dumps(scheduled)
            )
        for worker in workers:
            taints = eventually(
                lambda worker=worker: no_execute_taints(worker), seconds=150, what=f"the taint of {worker}"
            )
            patch = {"spec": {"taints": [{**taint, "timeAdded": long_ago} for taint in taints]}}
            cluster.kubectl("patch", "node", worker, "--type=merge", "-p", json.dumps(patch))
    for machine in last:
        cluster.power_off(machine)
    for machine in (*last, *first):
        cluster.power_on(machine)
    eventually(
        lambda: cluster.kubeforge("status", expect=None).returncode == 0, seconds=240, what="a healthy status"
    )
    eventually(lambda: not any(map(no_execute_taints, workers)), seconds=90, what="the removal of the taints")
    cluster.kubectl("-n", namespace, "rollout", "status", "deployment/web", "--timeout=120s", seconds=130)
    assert pods() == before
