"""What administrators and the distribution do to a machine."""

import pytest

from tests.e2e.cluster import eventually, idle_pod, web_deployment
from tests.e2e.years.aged_cluster import (
    reboot,
    wait_until_healthy,
)

APT = "DEBIAN_FRONTEND=noninteractive apt-get -qqy -o Dpkg::Options::=--force-confold"
INSTALL_DOCKER = f"""set -e; mkdir -p /etc/docker
echo '{{"storage-driver": "vfs"}}' >/etc/docker/daemon.json  # overlayfs cannot be nested
{APT} update; {APT} install --no-install-recommends docker.io; systemctl start docker"""
UPGRADE = f"""set -e; sed -i s/bookworm/trixie/g $(find /etc/apt/sources.list* -type f)
{APT} update; {APT} --no-install-recommends full-upgrade; {APT} autoremove"""
CONTAINERS = "ctr -n k8s.io tasks list | awk '/RUNNING/ {print $1, $2}' | sort"


@pytest.fixture
def client_reaches_server(aged):
    """Whether a pod on the first node reaches one on the last."""
    cluster, _ = aged
    nodes = [node["metadata"]["name"] for node in cluster.get("nodes")["items"]]
    server = web_deployment("server", 1, nodeName=nodes[-1])
    cluster.apply(idle_pod("client", nodeName=nodes[0]), server, namespace="default")
    cluster.wait("pod/client", condition="condition=Ready", seconds=120)
    cluster.kubectl("rollout", "status", "deployment/server", "--timeout=120s", seconds=130)
    address = cluster.get("pods", "-l", "app=server")["items"][0]["status"]["podIP"]
    command = ("exec", "client", "--", "wget", "-qO-", "-T2", f"http://{address}:9376")
    yield lambda: cluster.try_kubectl(*command).returncode == 0
    cluster.kubectl("delete", "pod/client", "deployment/server")


@pytest.mark.only_on("ha")
def test_pod_routes_come_back_each_time_another_program_deletes_them(aged, client_reaches_server):
    """The periodic sync, every 30 seconds, could not restore them five times."""
    cluster, _ = aged
    script = """for n in 1 2 3 4 5; do ip route flush proto {0}; until ip route show proto {0} | grep -q .
      do sleep 0.1; done; done""".format(
        cluster.on("w1", "ip -N route | grep -om1 'via .* proto [0-9]*'").split()[-1]
    )
    cluster.on("w1", script, seconds=60)
    eventually(client_reaches_server, what="pod traffic")


def test_installing_docker_changes_nothing_for_pods(aged, client_reaches_server):
    cluster, checksum = aged
    name = list(cluster.addresses)[-1]
    containers = cluster.on(name, CONTAINERS)
    cluster.on(name, INSTALL_DOCKER, seconds=900)
    eventually(client_reaches_server, what="pod traffic")
    wait_until_healthy(cluster, checksum)
    assert cluster.on(name, CONTAINERS) == containers
    cluster.kubeforge("plan", "--full", seconds=600)
    cluster.on(name, f"{APT} purge docker.io && {APT} autoremove", seconds=600)
    wait_until_healthy(cluster, checksum)
    assert cluster.on(name, CONTAINERS) == containers


def test_a_machine_is_upgraded_to_debian_13_in_place(aged):
    cluster, checksum = aged
    name = "cp3" if "cp3" in cluster.addresses else "node1"
    cluster.on(name, UPGRADE, seconds=1800)
    reboot(cluster, name)
    cluster.up()
    wait_until_healthy(cluster, checksum)
    assert "/opt/kubeforge/packages/python-" in cluster.on(name, "readlink /opt/kubeforge/venv/bin/python3")


@pytest.mark.only_on("single")
def test_restarting_containerd_restarts_no_container(aged, client_reaches_server):
    cluster, checksum = aged
    containers = cluster.on("node1", CONTAINERS)
    for _ in range(5):
        cluster.on("node1", "systemctl restart containerd; sleep 5")
    wait_until_healthy(cluster, checksum)
    assert cluster.on("node1", CONTAINERS) == containers
    assert client_reaches_server()
