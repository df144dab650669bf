"""Power loss: acknowledged writes persist, the API stays up, pods move and everything recovers."""

from __future__ import annotations

import base64
import concurrent.futures
import http.client
import itertools
import json
import ssl
import threading
import time
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, eventually, names, web_deployment

CONTROL_PLANE = ("cp1", "cp2", "cp3")
_CLIENTS = 4


class Writers:
    """Clients that create ConfigMaps through the load balancer as fast as they get responses."""

    def __init__(self, cluster: Cluster, namespace: str, directory: Path) -> None:
        settings = cluster.client_settings
        self._host, _, port = settings["server"].removeprefix("https://").partition(":")
        self._port = int(port)
        self._path = f"/api/v1/namespaces/{namespace}/configmaps"
        ca = base64.b64decode(settings["certificate-authority-data"]).decode()
        self._context = ssl.create_default_context(cadata=ca)
        credential = directory / "admin.pem"
        credential.touch(0o600)
        credential.write_bytes(
            base64.b64decode(settings["client-certificate-data"])
            + base64.b64decode(settings["client-key-data"])
        )
        self._context.load_cert_chain(credential)
        self._stop = threading.Event()
        self.acknowledged: list[tuple[float, str]] = []

    def stop(self) -> None:
        self._stop.set()

    def write(self, number: int) -> None:
        """Writes until stopped. A request with no response within a second is abandoned and not counted."""
        connection: http.client.HTTPSConnection | None = None
        count = 0
        while not self._stop.is_set():
            count += 1
            name = f"load-{number}-{count}"
            body = json.dumps({"metadata": {"name": name}, "data": {"number": str(count)}})
            try:
                if connection is None:
                    connection = http.client.HTTPSConnection(
                        self._host, self._port, context=self._context, timeout=1
                    )
                connection.request("POST", self._path, body, {"Content-Type": "application/json"})
                response = connection.getresponse()
                response.read()
                if response.status == 201:
                    self.acknowledged.append((time.monotonic(), name))
            except (OSError, http.client.HTTPException):
                if connection is not None:
                    connection.close()
                connection = None
                self._stop.wait(0.02)
        if connection is not None:
            connection.close()

    def longest_gap(self) -> float:
        moments = sorted(timestamp for timestamp, _ in self.acknowledged)
        return max(after - before for before, after in itertools.pairwise(moments))


def test_control_plane_power_loss_under_load_loses_no_write(
    cluster: Cluster, namespace: str, tmp_path: Path
) -> None:
    victim = cluster.lease_holder("kube-controller-manager")
    survivor = next(machine for machine in CONTROL_PLANE if machine != victim)
    writers = Writers(cluster, namespace, tmp_path)
    with concurrent.futures.ThreadPoolExecutor(_CLIENTS) as pool:
        running = [pool.submit(writers.write, number) for number in range(_CLIENTS)]
        try:
            eventually(lambda: len(writers.acknowledged) > 200, what="writes before the outage")
            cluster.power_off(victim)
            before = len(writers.acknowledged)
            eventually(lambda: len(writers.acknowledged) > before + 500, what="writes after the outage")
            for lease in ("kube-controller-manager", "kube-scheduler"):
                eventually(
                    lambda lease=lease: cluster.lease_holder(lease),
                    lambda name: name not in ("", victim),
                    what=f"another leader of {lease}",
                )
        finally:
            writers.stop()
        for future in running:
            future.result()
    stored = set(names(cluster.get("configmaps", namespace=namespace)["items"]))
    assert {name for _, name in writers.acknowledged} <= stored
    print(f"longest gap between acknowledged writes: {writers.longest_gap():.1f} s")

    cluster.apply(web_deployment("during", 1), namespace=namespace)
    cluster.kubectl("-n", namespace, "rollout", "status", "deployment/during", "--timeout=60s", seconds=70)

    cluster.power_on(victim)
    eventually(
        lambda: cluster.etcdctl(survivor, "endpoint health --cluster 2>&1", expect=None),
        lambda text: text.count("is healthy") == len(CONTROL_PLANE),
        what="three healthy etcd members",
    )
    eventually(
        lambda: cluster.kubeforge("status", expect=None).returncode == 0, seconds=90, what="a healthy status"
    )
    listings = [
        json.loads(
            cluster.kubectl(
                f"--server=https://{cluster.addresses[machine]}:6443",
                *("-n", namespace, "get", "configmaps", "-o", "json"),
            )
        )
        for machine in CONTROL_PLANE
    ]
    assert all(set(names(response["items"])) == stored for response in listings)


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
