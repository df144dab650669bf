"""The check that a control plane machine can lose power, for new and upgraded clusters."""

import base64
import concurrent.futures
import http.client
import itertools
import json
import ssl
import threading
import time
from pathlib import Path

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
            except OSError, http.client.HTTPException:
                if connection is not None:
                    connection.close()
                connection = None
                self._stop.wait(0.02)
        if connection is not None:
            connection.close()

    def longest_gap(self) -> float:
        moments = sorted(timestamp for timestamp, _ in self.acknowledged)
        return max(after - before for before, after in itertools.pairwise(moments))


def check_control_plane_power_loss_under_load_loses_no_write(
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
