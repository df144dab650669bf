"""The main job, as `make test` runs it: a real single-node cluster comes up, serves a pod, and goes away."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge.stages.provision.local import cgroups, network, podman_containers
from tests.e2e.cluster import Cluster, container, copy_of, eventually, pod, run, service, web_deployment

pytestmark = pytest.mark.tier1
_NAME = "e2e-smoke"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_of("single.yml", name=_NAME, network="10.84.0.0/24")
    made = Cluster(tmp_path_factory.mktemp("smoke"), _NAME, inventory)
    try:
        assert f"Cluster {_NAME} is up at https://10.84.0.11:6443" in made.up()
        yield made
    finally:
        made.down()


def test_a_pod_is_reached_through_a_service(cluster: Cluster) -> None:
    cluster.apply(web_deployment("web", 1), service("web"), namespace="default")
    fetch = container("nettool", "probe", "web=http://web/")
    cluster.apply(pod("client", fetch, restartPolicy="Never"), namespace="default")
    cluster.wait("pod/client", condition="jsonpath={.status.phase}=Succeeded", namespace="default")
    assert cluster.kubectl("logs", "client").startswith("OK web: web-")


def test_a_second_up_changes_nothing(cluster: Cluster) -> None:
    assert cluster.changes(cluster.up()) == {"node1": 0}


def test_the_machine_has_a_top_level_cgroup(cluster: Cluster) -> None:
    lines = Path(f"/proc/{cluster.process_of('node1')}/cgroup").read_text().splitlines()
    paths = {controllers: path for _, controllers, path in (line.split(":", 2) for line in lines)}
    cpu = next(
        (path for controllers, path in paths.items() if "cpu" in controllers.split(",")), paths.get("")
    )
    assert cpu is not None and cpu.startswith(f"/{podman_containers.container_name(_NAME, 'node1')}/")


@contextlib.contextmanager
def outside_server() -> Iterator[str]:
    """A web server in a network namespace behind this computer, like a registry on the internet."""
    name = f"kf-out-{os.getpid()}"
    run("ip", "netns", "add", name)
    try:
        peer = f"link add {name} type veth peer name eth0 netns {name}"
        network.batch([peer, f"address add 10.84.1.1/30 dev {name}", f"link set {name} up"])
        inside = ["address add 10.84.1.2/30 dev eth0", "link set eth0 up", "route add default via 10.84.1.1"]
        network.batch(inside, namespace=name)
        listen = "import socket; s = socket.create_server(('10.84.1.2', 443)); print(flush=True); input()"
        command = ["ip", "netns", "exec", name, sys.executable, "-c", listen]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
            assert server.stdout is not None and server.stdout.readline()
            try:
                yield "10.84.1.2"
            finally:
                server.terminate()
    finally:
        run("ip", "netns", "delete", name)


def test_a_pull_from_outside_this_computer_is_rejected(cluster: Cluster) -> None:
    with outside_server() as address:
        cluster.apply(pod("stray", {"name": "main", "image": f"{address}/app:1"}), namespace="default")
        events = ("get", "events", "--field-selector=involvedObject.name=stray,reason=Failed")
        assert "no route to host" in eventually(lambda: cluster.kubectl(*events), what="the failed pull")


def test_down_leaves_nothing(cluster: Cluster) -> None:
    cluster.down()
    assert podman_containers.list_containers(_NAME) == ()
    assert not cluster.state.exists()
    assert not network.exists(network.Network(cluster=_NAME, subnet=""))
    name = podman_containers.container_name(_NAME, "node1")
    assert [*cgroups.ROOT.glob(name), *cgroups.ROOT.glob(f"*/{name}")] == []
