"""`kubeforge dashboard` on a running cluster: its data from the API, scheduler and machines."""

import json
import subprocess
import urllib.request

from tests.e2e.cluster import Cluster, Object, container, eventually, kubeforge_command, pod


def test_dashboard_shows_machines_load_certificates_and_pending_reasons(
    cluster: Cluster, namespace: str
) -> None:
    large_container = container("sleep", "infinity", resources={"requests": {"cpu": "999"}})
    cluster.apply(pod("large", large_container), namespace=namespace)
    command = [*kubeforge_command(), "dashboard", "--no-browser", "-i", str(cluster.inventory)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            url = server.stdout.readline().split()[-1]

            def fetch_json(name: str) -> Object:
                with urllib.request.urlopen(url + name, timeout=30) as response:
                    return json.load(response)

            dashboard_data = eventually(
                lambda: fetch_json("data"),
                lambda data: not data["gaps"] and data["reasons"]["nodes"],
                seconds=120,
                what="machines and reasons",
            )
            (_, load), *_ = eventually(lambda: fetch_json("load"), seconds=120, what="the load")
        finally:
            server.terminate()
    nodes = set(cluster.addresses) - {"lb1"}
    assert {node["name"] for node in dashboard_data["nodes"]} == nodes and set(load) <= nodes
    assert {
        name: machine["problem"] for name, machine in dashboard_data["machines"].items()
    } == dict.fromkeys(cluster.addresses, "")
    assert dashboard_data["certificates"] and not dashboard_data["differences"]
    reasons = dashboard_data["reasons"]["nodes"][
        cluster.get("pod", "large", namespace=namespace)["metadata"]["uid"]
    ]
    assert "Insufficient cpu" in reasons["w1"] and "taint" in " ".join(reasons["cp1"])
