"""All machines are lost. The state directory and a backup remain."""

import yaml

from kubeforge.config import node_storage
from tests.e2e.cluster import ROLLOUT_SECONDS, kubectl_path, kubeforge_command, run
from tests.e2e.years import aged_cluster

_VOLUMES = node_storage.NodeStorageSettings().path


def lose_all_machines(cluster):
    for group in yaml.safe_load(cluster.inventory.read_text())["all"]["children"].values():
        for name in group["hosts"]:
            cluster.destroy_machine(name)


def test_new_machines_keep_the_cas_with_and_without_a_backup(aged, tmp_path):
    cluster, checksum = aged
    original, backup, kubeconfig = (
        cluster.inventory.read_text(),
        tmp_path / "saved.tar",
        tmp_path / "user.conf",
    )
    kubeconfig.write_text(cluster.kubeconfig.read_text())
    node = cluster.get("pod", "data-0")["spec"]["nodeName"]
    cluster.kubeforge("backup", str(backup), seconds=300)
    volumes = cluster.on(node, f"tar -C {_VOLUMES} -cz . | base64 -w0")

    # Other names and addresses. Only the load balancer stays what it was.
    lose_all_machines(cluster)
    inventory = yaml.safe_load(original)
    for group_name, group in inventory["all"]["children"].items():
        if group_name != "load_balancer":
            group["hosts"] = {
                f"new-{name}": {"ansible_host": _another_address(host["ansible_host"])}
                for name, host in group["hosts"].items()
            }
    cluster.inventory.write_text(yaml.safe_dump(inventory, sort_keys=False))
    assert "kubeforge restore FILE" in cluster.kubeforge("up", seconds=300, expect=9).stderr
    cluster.kubeforge("up", "--start-empty", seconds=ROLLOUT_SECONDS)
    server = f"--server={cluster.client_settings['server']}"
    assert f"new-{node}" in run(kubectl_path(), f"--kubeconfig={kubeconfig}", server, "get", "nodes").stdout

    lose_all_machines(cluster)
    cluster.inventory.write_text(original)
    output = aged_cluster.follow_manual(cluster, "All machines are lost", FILE=backup)
    assert f"{node} is a new machine, and the data of" in output
    assert "data-0" in run(kubectl_path(), f"--kubeconfig={kubeconfig}", "get", "pods").stdout
    command = [*kubeforge_command(), "ssh", "-i", cluster.inventory, node]
    run(*command, f"base64 -d | tar -C {_VOLUMES} -xz", text=volumes)
    cluster.kubectl("delete", "pod", "data-0")
    cluster.up()
    aged_cluster.wait_until_healthy(cluster, checksum)


def _another_address(address):
    prefix, _, number = address.rpartition(".")
    return f"{prefix}.{int(number) + 40}"
