"""An earlier release's copy of the state, its backup of etcd and its killed rotation, on a real cluster."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from kubeforge.software.bundle import release
from tests.e2e.cluster import ROLLOUT_SECONDS, Cluster, copy_inventory, eventually, free_network_prefix, run
from tests.e2e.released import LAST_WITH_SHARED_PROXY, RELEASED, install_release
from tests.e2e.restoring import restore_and_expire_watches


def kill_rotation(released: list[str], cluster: Cluster) -> None:
    """Kills `rotate ca` while it switches to the new CA, as soon as the machine has that."""
    read_key = ("cat", "/etc/kubernetes/pki/ca.key")
    old_key, log = cluster.on("node1", *read_key), cluster.inventory.with_name("rotate.log")
    command = [*released, "rotate", "ca", "-i", str(cluster.inventory)]
    with log.open("w") as output:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        )
    try:
        eventually(
            lambda: process.poll() is not None or "2 of 3" in log.read_text(), seconds=600, what="step 2"
        )
        eventually(
            lambda: process.poll() is not None or cluster.on("node1", *read_key) != old_key,
            seconds=300,
            what="the new key",
        )
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
    assert process.wait() == -signal.SIGKILL, log.read_text()


def finish_rotation(cluster: Cluster) -> None:
    status = cluster.kubeforge("status", expect=8)
    assert "Continue it with: kubeforge rotate ca" in status.stdout + status.stderr
    print(cluster.kubeforge("rotate", "ca", seconds=ROLLOUT_SECONDS).stdout)
    assert cluster.on("node1", "cat", "/etc/kubernetes/pki/ca.crt").count("BEGIN CERTIFICATE") == 1
    assert release.release_name() in cluster.on("node1", "cat", "/etc/kubeforge/machine.json")
    cluster.kubeforge("status")


@pytest.mark.parametrize(
    "commit", [pytest.param(LAST_WITH_SHARED_PROXY, marks=pytest.mark.long), RELEASED[-1]]
)
def test_state_and_backup_outlast_the_upgrade_and_the_rollback(commit: str, tmp_path: Path) -> None:
    (tmp_path / "released").mkdir()
    released, backup = install_release(commit, tmp_path / "released"), tmp_path / "backup.tar"
    inventory = copy_inventory("single.yml", name="e2e-old-backup", network=f"{free_network_prefix()}.0/24")
    inventory["all"]["vars"]["kubeforge"]["datastore"] = "etcd"
    cluster = Cluster(tmp_path, "e2e-old-backup", inventory, mirror=True)
    try:
        run(*released, "up", "-i", cluster.inventory, seconds=ROLLOUT_SECONDS)
        cluster.kubectl("-n", "default", "create", "secret", "generic", "kept", "--from-literal=key=value")
        run(*released, "backup", "-i", cluster.inventory, backup, seconds=300)
        if commit == RELEASED[-1]:
            kill_rotation(released, cluster)

        ca = (cluster.state / "pki/ca.crt").read_text()
        for name in ("pki", "files"):
            shutil.rmtree(cluster.state / name)
        cluster.kubeforge("state pull", "--force")
        assert (cluster.state / "pki/ca.crt").read_text() == ca
        if commit == RELEASED[-1]:
            finish_rotation(cluster)
        cluster.up()

        cluster.kubectl("-n", "default", "delete", "secret", "kept")
        restore_and_expire_watches(cluster, backup)
        assert cluster.get("secret", "kept", namespace="default")["data"] == {"key": "dmFsdWU="}
        cluster.kubeforge("status")

        if commit != RELEASED[-1]:
            return

        # The release goes on with the state after a rollback.
        cluster.kubeforge("rollback", "--yes", seconds=600)
        proxy_kubeconfig = (cluster.state / "files/node1/kube-proxy.conf").read_text()
        assert cluster.on("node1", "cat", "/etc/kubernetes/kube-proxy.conf") == proxy_kubeconfig
        shutil.rmtree(cluster.state / "files")
        run(*released, "state", "pull", "--force", "-i", cluster.inventory)
        assert (cluster.state / "files/node1/kube-proxy.conf").read_text() == proxy_kubeconfig
        run(*released, "status", "-i", cluster.inventory, seconds=120)
    finally:
        cluster.down()
