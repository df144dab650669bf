"""A hybrid cluster in a simulated AWS through changes of its settings. test_cloud_scenario.py has what all
clouds share."""

import re
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import boto3
import pytest
import yaml

from control_plane.api import quantity
from kubeforge.providers.local import podman_containers
from tests.cloud import leftovers
from tests.component.cloud_controller_manager.aws_world import REGION
from tests.component.kubeforge.cloud import plugin
from tests.e2e import cloud_network, ec2
from tests.e2e.cluster import (
    ON_THIS_DISK,
    Cluster,
    CommandFailed,
    Object,
    container,
    eventually,
    run,
    service,
    web_deployment,
    workload,
)
from tests.e2e.watching import SOON, WatchProcess


def cloud_inventory(bare_metal_ssh_key: Path, *pools: Object, disk: int = 40) -> Object:
    cloud = {
        "region": REGION,
        "network": str(cloud_network.INSIDE),
        "access": {"nodes_from": [str(cloud_network.OUTSIDE)]},
        "control_plane": {"count": 1, "disk": disk},
        "pools": list(pools),
        "csi": False,  # The machines reach no registry, and `up` would wait for the driver.
    }
    metal_host = {
        "ansible_host": cloud_network.METAL,
        "ansible_user": "root",
        "ansible_ssh_private_key_file": str(bare_metal_ssh_key),
    }
    metal_host["kubeforge_node_taints"] = "metal=:NoSchedule"
    settings = {"name": cloud_network.CLUSTER, "provider": "aws", "cloud": cloud}
    return {
        "all": {
            "vars": {"kubeforge": settings, "kubelet": ON_THIS_DISK},
            "children": {"workers": {"hosts": {"metal1": metal_host}}},
        }
    }


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[plugin.Plugin]:
    """The provider plugin with which the Pulumi engine creates the stack."""
    with (
        pytest.MonkeyPatch.context() as patch,
        ec2.open_region(tmp_path_factory.mktemp("region"), patch) as region,
    ):
        yield region.engine


@pytest.fixture(scope="module")
def bare_metal_ssh_key(cloud: plugin.Plugin, tmp_path_factory: pytest.TempPathFactory) -> Path:
    key = tmp_path_factory.mktemp("metal") / "key"
    cloud_network.start_bare_metal_machine(key)
    return key


@pytest.fixture(scope="module")
def cluster(bare_metal_ssh_key: Path, tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    """One control-plane machine, two pools of one worker each, and a worker outside of the cloud."""
    pools = ({"name": "work", "count": 1}, {"name": "spare", "count": 1})
    new_cluster = Cluster(
        tmp_path_factory.mktemp("cloud"), cloud_network.CLUSTER, cloud_inventory(bare_metal_ssh_key, *pools)
    )
    assert f"Cluster {new_cluster.name} is up at https://{cloud_network.API}:6443" in new_cluster.up()
    return new_cluster


def node_addresses(cluster: Cluster) -> dict[str, str]:
    """The nodes' addresses inside the cloud."""
    return {
        node["metadata"]["name"]: next(
            entry["address"] for entry in node["status"]["addresses"] if entry["type"] == "InternalIP"
        )
        for node in cluster.get("nodes")["items"]
    }


def test_nodes_are_initialized_with_cloud_metadata(cluster: Cluster) -> None:
    nodes = {node["metadata"]["name"]: node for node in cluster.get("nodes")["items"]}
    assert set(nodes) == {"cp1", "work-1", "spare-1", "metal1"}
    for node in (nodes[name] for name in ("cp1", "work-1", "spare-1")):
        labels = node["metadata"]["labels"]
        assert labels["topology.kubernetes.io/region"] == REGION
        assert labels["topology.kubernetes.io/zone"] == f"{REGION}a"
        assert re.fullmatch(rf"aws:///{REGION}a/i-[0-9a-f]+", node["spec"]["providerID"])
        # Only the cloud controller manager knows this name, and only it takes the taint away.
        address = {entry["type"]: entry["address"] for entry in node["status"]["addresses"]}
        assert address["InternalDNS"].startswith(f"ip-{address['InternalIP'].replace('.', '-')}.")
        taints = {taint["key"] for taint in node["spec"].get("taints", ())}
        assert not any(key.startswith("node.cloudprovider.kubernetes.io/") for key in taints)


def test_machines_are_reachable_only_through_bastion(cluster: Cluster) -> None:
    for name, address in node_addresses(cluster).items():
        for port in () if name == "metal1" else (22, 6443, 10250):
            with pytest.raises(OSError), socket.create_connection((address, port), timeout=5):
                pass
    assert cluster.on("work-1", "id", "-un").strip() == "admin"
    assert "Started kubelet.service" in cluster.kubeforge("logs", "-m", "work-1", "-u", "kubelet").stdout
    assert "All 4 machines of cluster cloudy pass the preflight checks" in cluster.kubeforge("doctor").stdout
    assert f"API https://{cloud_network.API}:6443 is available" in cluster.kubeforge("status").stdout


def test_generated_inventory_works_with_ansible(cluster: Cluster) -> None:
    executable = Path(sys.executable).with_name("ansible")
    written = cluster.state / "ansible" / "inventory.yml"
    result = run(executable, "-i", written, "all", "-m", "ping", "--one-line")
    assert result.stdout.count("SUCCESS") == 4


@pytest.mark.long
def test_up_applies_only_changed_cloud_settings_in_order(cluster: Cluster, bare_metal_ssh_key: Path) -> None:
    cluster.apply(web_deployment("web", 2), namespace="default")
    cluster.kubectl("rollout", "status", "deployment/web", "--timeout=60s", seconds=70)
    cluster.kubeforge("remove", "metal1", "--yes", seconds=300)
    pools = ({"name": "work", "count": 0}, {"name": "spare", "count": 2, "spot": True})
    cluster.inventory.write_text(yaml.safe_dump(cloud_inventory(bare_metal_ssh_key, *pools, disk=50)))
    plan = cluster.kubeforge("plan", expect=2, seconds=300).stdout
    assert "create aws:ec2/instance:Instance cloudy-spare-3" in plan
    assert "Instance cloudy-work-1 (drained first)" in plan
    assert (
        "Instance cloudy-spare-1 (replaced by a new one: spot changed from no to yes; drained first)" in plan
    )
    rejected = cluster.kubeforge("up", expect=3, seconds=60).stderr
    assert "cp1 is replaced by a new machine: disk changed from 40 to 50" in rejected
    assert set(node_addresses(cluster)) == {"cp1", "work-1", "spare-1"}

    output = cluster.kubeforge("up", "--yes", "--verbose", seconds=1800).stdout
    for steps in (
        ("spare-2: Ready", "spare-1: cordoning", "spare-1: deleting", "2 machines removed"),
        ("work-1: cordoning", "work-1: deleting"),
        # The only control-plane machine goes when another has its data.
        ("cp2: Ready", "cp1: leaving etcd", "cp1: deleting"),
    ):
        offsets = [output.find(step) for step in steps]
        assert -1 not in offsets and offsets == sorted(offsets), output
    assert set(node_addresses(cluster)) == {"cp2", "spare-2", "spare-3", "metal1"}
    assert len(podman_containers.list_containers(cloud_network.CLUSTER)) == 5
    assert cluster.get("deployment", "web", namespace="default")["status"]["readyReplicas"] == 2
    assert "Nothing to do" in cluster.kubeforge("plan", seconds=300).stdout


@pytest.mark.long
def test_cloud_controllers_ignore_bare_metal_node(cluster: Cluster) -> None:
    node = cluster.get("node", "metal1")
    assert node["spec"]["providerID"] == "kubeforge://cloudy/metal1"
    assert [taint["key"] for taint in node["spec"]["taints"]] == ["metal"]
    labels = node["metadata"]["labels"]
    assert labels["kubeforge.io/outside-cloud"] == "true"
    assert not any(key.startswith("topology.kubernetes.io/") for key in labels)
    rejected = cluster.kubeforge("remove", "spare-2", "--yes", expect=3).stderr
    assert "spare-2: cloud machines are defined by the cloud settings" in rejected
    # Pods are reached across the networks.
    (pod, *_) = cluster.get("pods", "-l", "app=web", namespace="default")["items"]
    request = (
        f"import urllib.request as web; print(web.urlopen('http://{pod['status']['podIP']}:9376').status)"
    )
    assert cluster.on("metal1", "python3", "-c", f'"{request}"').strip() == "200"


@pytest.mark.long
def test_watch_command_creates_only_cloud_machines(cluster: Cluster, bare_metal_ssh_key: Path) -> None:
    pools = ({"name": "work", "count": 0}, {"name": "spare", "count": 2, "max": 3, "spot": True})
    desired = cloud_inventory(bare_metal_ssh_key, *pools, disk=50)
    watched = {"scan_interval": "1s", "scale_down_enabled": False, "replace_after": "15s"}
    desired["all"]["vars"]["kubeforge"]["watch"] = watched
    cluster.inventory.write_text(yaml.safe_dump(desired))
    cpu = quantity.milli_value(cluster.get("node", "spare-2")["status"]["allocatable"]["cpu"])
    large_container = container("sleep", "infinity", resources={"requests": {"cpu": f"{cpu * 6 // 10}m"}})
    spec = {"terminationGracePeriodSeconds": 0, "containers": [large_container]}
    cluster.apply(workload("Deployment", "large", spec, replicas=3), namespace="default")
    with WatchProcess(cluster) as watch:
        cluster.kubectl("rollout", "status", "deployment/large", f"--timeout={SOON}s", seconds=SOON + 10)
        watch.wait_for_log("pool spare: 2 -> 3 machines, for default/large-")
        watch.wait_for_log("\ndone in ", times=2)
        cloud_network.run_on_bare_metal("systemctl", "stop", "ssh", "kubelet")
        watch.wait_for_log(
            "metal1 is unhealthy and is not replaced: KubeForge did not create it; repair it, or "
            "remove it with: "
        )
        cloud_network.run_on_bare_metal("systemctl", "start", "ssh", "kubelet")
    assert set(node_addresses(cluster)) == {"cp2", "spare-1", "spare-2", "spare-3", "metal1"}


def test_down_keeps_state_until_cloud_resources_are_deleted(cluster: Cluster, cloud: plugin.Plugin) -> None:
    clients = [boto3.client(name, region_name=REGION) for name in ("ec2", "elbv2", "iam")]
    cluster.apply(service("web", type="LoadBalancer"), namespace="default")
    balancers = eventually(
        lambda: clients[1].describe_load_balancers()["LoadBalancers"],
        lambda items: len(items) == 2,
        what="the Service's load balancer beside the API's",
    )
    assert {balancer["VpcId"] for balancer in balancers} == {balancers[0]["VpcId"]}
    cloud.fail("Vpc::cloudy", "DependencyViolation: the vpc has dependencies")
    with pytest.raises(CommandFailed) as failed:
        cluster.down()
    cloud.fail("Vpc::cloudy")
    assert failed.value.done.returncode == 5
    assert "has dependencies" in failed.value.done.stderr
    assert cluster.state.is_dir()
    cluster.down()
    assert not cluster.state.exists()
    # A machine of one's own stays, without what was put there.
    cloud_network.run_on_bare_metal("test", "!", "-e", "/etc/kubernetes")
    (metal,) = podman_containers.list_containers(cloud_network.CLUSTER)
    cloud_network.remove(metal)
    assert leftovers.aws_leftovers(cloud_network.CLUSTER, *clients) == []
