"""One cluster's life in each simulated cloud, whose instances are local machines behind a bastion.

The tests of a cloud share its cluster and run in order.
"""

import http.client
import importlib
import re
import socket
from collections.abc import Iterator
from contextlib import closing

import pytest
import yaml

from kubeforge.inventory import clouds
from kubeforge.providers.local import podman_containers
from kubeforge.state import local as states
from tests.e2e import cloud_network
from tests.e2e.cloud_network import Region
from tests.e2e.cluster import ON_THIS_DISK, Cluster, Object, eventually, service, web_deployment

#: They are imported when needed, because each loads a large description of its cloud's API.
_SIMULATIONS = {"aws": "ec2", "gcp": "compute_engine", "azure": "azure_vms"}


def inventory(region: Region, workers: int) -> Object:
    cloud = {
        **region.settings,
        "network": str(cloud_network.INSIDE),
        "control_plane": {"count": 1},
        "pools": [{"name": "work", "count": workers}],
        "debian_release": 12,  # That of the local machines.
        "csi": False,  # The machines reach no registry, and `up` would wait for the driver.
    }
    settings = {"name": cloud_network.CLUSTER, "provider": region.provider, "cloud": cloud}
    return {"all": {"vars": {"kubeforge": settings, "kubelet": ON_THIS_DISK}}}


@pytest.fixture(scope="module", params=_SIMULATIONS)
def region(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Region]:
    simulation = importlib.import_module(f"tests.e2e.{_SIMULATIONS[request.param]}")
    directory = tmp_path_factory.mktemp("region")
    with pytest.MonkeyPatch.context() as patch, simulation.open_region(directory, patch) as opened:
        yield opened


@pytest.fixture(scope="module")
def cluster(region: Region, tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    """One control-plane machine and one worker."""
    directory = tmp_path_factory.mktemp(region.provider)
    new_cluster = Cluster(directory, cloud_network.CLUSTER, inventory(region, workers=1))
    assert f"Cluster {new_cluster.name} is up at https://" in new_cluster.up()
    return new_cluster


def addresses(cluster: Cluster) -> dict[str, str]:
    """The private addresses of the machines."""
    outputs = clouds.read_outputs(states.ClusterState(cluster.state))
    assert outputs is not None
    return {machine.name: machine.address for machine in outputs.machines}


def nodes(cluster: Cluster) -> dict[str, Object]:
    return {node["metadata"]["name"]: node for node in cluster.get("nodes")["items"]}


def http_status(address: str) -> int | str:
    try:
        with closing(http.client.HTTPConnection(address, timeout=5)) as connection:
            connection.request("GET", "/")
            return connection.getresponse().status
    except OSError as error:
        return str(error)


def assert_every_worker_serves_the_load_balancer(cluster: Cluster, region: Region) -> None:
    workers = {address for name, address in addresses(cluster).items() if name.startswith("work-")}
    eventually(region.backends, workers.__eq__, seconds=120, what="the workers as backends")
    for worker in workers:
        address = region.connect(worker)
        eventually(
            lambda address=address: http_status(address),
            lambda status: status == 200,
            seconds=120,
            what=f"a response through {worker}",
        )


def test_cloud_controller_manager_initializes_the_nodes(cluster: Cluster, region: Region) -> None:
    assert set(nodes(cluster)) == {"cp1", "work-1"}
    for name, node in nodes(cluster).items():
        assert node["metadata"]["labels"]["topology.kubernetes.io/zone"] == region.zone
        assert re.fullmatch(region.provider_id, node["spec"]["providerID"])
        assert {"type": "InternalIP", "address": addresses(cluster)[name]} in node["status"]["addresses"]
        taints = {taint["key"] for taint in node["spec"].get("taints", ())}
        assert not any(key.startswith("node.cloudprovider.kubernetes.io/") for key in taints)


def test_machines_are_reached_through_the_bastion(cluster: Cluster, region: Region) -> None:
    with pytest.raises(OSError), socket.create_connection((addresses(cluster)["work-1"], 22), timeout=5):
        pass
    assert cluster.on("work-1", "id", "-un").strip() == region.ssh_user


def test_kubelet_runs_with_the_credential_provider(cluster: Cluster) -> None:
    # It would not have started with an invalid configuration, or without the provider's program.
    unit = cluster.on("work-1", "systemctl", "show", "kubelet", "-p", "ExecStart", "-p", "ActiveState")
    assert "--image-credential-provider-config=" in unit and "ActiveState=active" in unit


def test_load_balancer_service_reaches_its_pod(cluster: Cluster, region: Region) -> None:
    cluster.apply(web_deployment("web", 1), service("web", type="LoadBalancer"), namespace="default")
    eventually(
        lambda: cluster.get("service", "web", namespace="default")["status"]["loadBalancer"].get("ingress"),
        seconds=120,
        what="the Service's address",
    )
    assert_every_worker_serves_the_load_balancer(cluster, region)


def test_up_recreates_deleted_vms_and_scales_the_pool(cluster: Cluster, region: Region) -> None:
    old_uids = {name: node["metadata"]["uid"] for name, node in nodes(cluster).items()}
    for name in ("work-1", "bastion"):
        region.delete_vm(addresses(cluster)[name])
    cluster.inventory.write_text(yaml.safe_dump(inventory(region, workers=2)))
    cluster.up()
    uids = {name: node["metadata"]["uid"] for name, node in nodes(cluster).items()}
    assert set(uids) == {"cp1", "work-1", "work-2"}
    assert uids["cp1"] == old_uids["cp1"] and uids["work-1"] != old_uids["work-1"]
    assert_every_worker_serves_the_load_balancer(cluster, region)


def test_down_leaves_nothing_in_the_account(cluster: Cluster, region: Region) -> None:
    assert region.backends()
    cluster.down()
    assert not cluster.state.exists()
    assert region.leftovers() == []
    assert podman_containers.list_containers(cloud_network.CLUSTER) == ()
