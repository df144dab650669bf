"""Adding and removing machines and administrators in one small cluster on existing machines."""

import contextlib
import re
import subprocess
from collections.abc import Iterator
from concurrent import futures
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge.providers import interface, provider_for
from tests.e2e.cluster import (
    CHEAP_LOGINS,
    ON_THIS_DISK,
    ROLLOUT_SECONDS,
    Cluster,
    Object,
    eventually,
    idle_pod,
    kubeforge_command,
    names,
    run,
    web_deployment,
)
from tests.support import egress

_NAME = "e2e-members"
_MACHINES = {"cp1": 11, "cp2": 12, "cp3": 13, "w1": 21, "w2": 22}
_GROUPS = {"cp": "control_plane", "w": "workers"}
_CONTROL_PLANE = ("cp1", "cp2", "cp3")
_MOVES = """sleep 1
device=$(ip -o address show to {old} | cut -d " " -f 2)
way=$(ip route show default)
ip address del {old}/24 dev $device
ip address add {new}/24 dev $device
ip route replace $way"""


def _provider(directory: Path, **local: str) -> interface.Provider:
    settings = interface.ProvisionSettings(
        cluster_name=_NAME,
        state_dir=directory / "machines",
        provider="local",
        local=interface.LocalSettings(network="10.92.0.0/24", **local),
    )
    provider = provider_for(settings)
    assert provider is not None
    return provider


class Machines:
    """Running machines that can be accessed with `key`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.addresses = {name: f"10.92.0.{number}" for name, number in _MACHINES.items()}
        self.provider = _provider(directory)
        egress.restrict_egress(_NAME, "10.92.0.0/24", mirror_for="bookworm")  # for `up --packages`
        specs = [
            interface.MachineSpec(name=name, address=address) for name, address in self.addresses.items()
        ]
        self.key = self.provider.ensure(specs, lambda machine, text: None)[0].ssh_key

    @contextlib.contextmanager
    def restart_after_reboot(self, name: str) -> Iterator[None]:
        """Power the machine on again after a reboot, as firmware would, because a container just exits."""

        def stopped() -> bool:
            return any(machine.name == name and not machine.running for machine in self.provider.describe())

        def start() -> None:
            eventually(stopped, seconds=300, what=f"the reboot of {name}")
            self.provider.power_on(name)

        with futures.ThreadPoolExecutor(1) as pool:
            started = pool.submit(start)
            yield
            started.result()

    def reinstall(self, name: str, address: str, release: str) -> None:
        self.provider.delete_machines(lambda machine, text: None, [name])
        spec = interface.MachineSpec(name=name, address=address)
        egress.restrict_egress(_NAME, "10.92.0.0/24", mirror_for=release)
        _provider(self._directory, release=release).ensure([spec], lambda machine, text: None)
        self.addresses[name] = address

    def inventory(self, *names: str, **settings: Any) -> Object:
        """An inventory of existing machines. Anyone with this file and the key can manage the cluster.

        `w1` is a worker, and `w1:cp` is the same machine in the control plane.
        """
        children: Object = {}
        for entry in names:
            name, _, part = entry.partition(":")
            group = _GROUPS[part or name.rstrip("0123456789")]
            children.setdefault(group, {"hosts": {}})["hosts"][name] = {"ansible_host": self.addresses[name]}
        cluster_settings = {
            "name": _NAME,
            "cgroup_driver": "cgroupfs",
            "api": {"host": self.addresses["cp1"]},
            **settings,
        }
        variables = {
            "ansible_ssh_private_key_file": str(self.key),
            "kubeforge": cluster_settings,
            "kubelet": ON_THIS_DISK,
            **CHEAP_LOGINS,
        }
        return {"all": {"vars": variables, "children": children}}


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    directory = tmp_path_factory.mktemp("machines")
    try:
        yield Machines(directory)
    finally:
        _provider(directory).destroy(lambda machine, text: None)
        egress.remove_egress_rules(_NAME)


@pytest.fixture(scope="module")
def cluster(machines: Machines, tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    """One machine with the embedded datastore, and two workers. Its inventory changes between tests."""
    inventory = machines.inventory("cp1", "w1", "w2", datastore="sqlite")
    cluster = Cluster(tmp_path_factory.mktemp("members"), _NAME, inventory)
    cluster.up()
    cluster.kubectl("create", "configmap", "kept")
    return cluster


def _write_inventory(cluster: Cluster, inventory: Object) -> None:
    cluster.inventory.write_text(yaml.safe_dump(inventory))


def _run_state_command(
    cluster: Cluster, verb: str, *options: str, expect: int | None = 0
) -> subprocess.CompletedProcess[str]:
    return run(*kubeforge_command(), "state", verb, "-i", cluster.inventory, *options, expect=expect)


def _node_names(cluster: Cluster) -> list[str]:
    return names(cluster.get("nodes")["items"])


def test_second_administrator_needs_only_the_inventory(cluster: Cluster, tmp_path: Path) -> None:
    second_admin = Cluster(tmp_path, _NAME, yaml.safe_load(cluster.inventory.read_text()))
    assert "w2" in second_admin.kubeforge("status").stdout
    second_admin.kubectl("get", "configmap", "kept")
    # Exit code 0: all machines are as that state says.
    assert "Nothing to do" in second_admin.kubeforge("plan", seconds=300).stdout
    assert cluster.on("cp1", "stat -c %a:%U /etc/kubeforge/state/*").split() == ["600:root"]
    assert _run_state_command(second_admin, "path").stdout.strip() == str(second_admin.state)
    assert "The control plane has revision" in _run_state_command(second_admin, "push").stdout


def test_machine_needing_reboot_is_drained_and_rebooted(cluster: Cluster, machines: Machines) -> None:
    def pod_node() -> str:
        (pod,) = cluster.get("pods", "-l", "app=moves", namespace="default")["items"]
        return str(pod["spec"]["nodeName"])

    cluster.apply(web_deployment("moves", 1), namespace="default")
    cluster.kubectl("rollout", "status", "deployment/moves", "--timeout=60s", seconds=70)
    name = pod_node()
    cluster.on(name, "touch /run/reboot-required")
    with machines.restart_after_reboot(name):
        cluster.kubeforge("up", "--packages", seconds=ROLLOUT_SECONDS)
    assert "required" not in cluster.on(name, "ls /run")
    assert pod_node() != name
    assert not any(node["spec"].get("unschedulable") for node in cluster.get("nodes")["items"])
    cluster.kubectl("delete", "deployment/moves")


def test_pdb_blocks_machine_removal_until_forced(cluster: Cluster) -> None:
    pinned = idle_pod("pinned", nodeName="w2")
    pinned["metadata"]["labels"] = {"app": "pinned"}
    pdb = {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": "one"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "pinned"}}},
    }
    cluster.apply(pinned, pdb, namespace="default")
    cluster.wait("pod/pinned", condition="condition=Ready", namespace="default")
    rejected = cluster.kubeforge(
        "remove", "w2", "--yes", "--allow-downtime", "--timeout", "3s", expect=8
    ).stderr
    assert "default/pinned: The disruption budget one needs 1 healthy pods" in rejected
    assert "w2" in _node_names(cluster)
    cluster.kubeforge("remove", "w2", "--yes", "--force", seconds=120)
    assert _node_names(cluster) == ["cp1", "w1"]
    leftovers = cluster.on("w2", "ls /etc /opt; systemctl is-active kubelet", expect=None)
    assert "kube" not in leftovers and "inactive" in leftovers


def test_embedded_store_control_plane_grows_to_three_etcd_members(
    cluster: Cluster, machines: Machines, tmp_path: Path
) -> None:
    revision = cluster.get("configmap", "kept", namespace="default")["metadata"]["resourceVersion"]
    grown = machines.inventory("cp1", "cp2", "cp3", "w1")
    _write_inventory(cluster, grown)
    second_admin = Cluster(tmp_path, _NAME, grown)
    growing = cluster.start_up_in_background()
    assert growing.stdout is not None
    assert any("provision: started" in line for line in growing.stdout)
    rejected = second_admin.kubeforge("up", expect=9).stderr
    assert re.search(r"@\S+ has been running `kubeforge up` on this cluster since \d{4}-", rejected), rejected
    # Its computer dies; another one finishes the work.
    growing.kill()
    growing.communicate()
    eventually(
        lambda: _run_state_command(second_admin, "pull", expect=None).returncode == 0,
        what="the end of a dead operator's lock",
    )
    second_admin.up()
    # Whatever the dead one had begun beyond what the cluster knows gives way.
    _run_state_command(cluster, "pull", "--force")
    cluster.kubectl("get", "configmap", "kept")
    assert _node_names(cluster) == ["cp1", "cp2", "cp3", "w1"]
    watch = f"/api/v1/configmaps?watch=true&timeoutSeconds=5&resourceVersion={revision}"
    assert '"code":410' in cluster.kubectl("get", "--raw", watch)


def _control_plane_node_names(cluster: Cluster) -> list[str]:
    query = ("nodes", "-l", "node-role.kubernetes.io/control-plane")
    return names(cluster.get(*query)["items"])


def test_control_plane_grows_to_five_with_workers_and_shrinks_to_three(
    cluster: Cluster, machines: Machines
) -> None:
    _write_inventory(cluster, machines.inventory(*_CONTROL_PLANE, "w1:cp", "w2:cp"))
    output = cluster.kubeforge("status", expect=8).stdout
    assert (
        "w1 leaves and rejoins: its role changed from workers to control_plane, etcd. `kubeforge up`"
        in output
    )
    assert "w2 is in the inventory but not in the cluster. `kubeforge up`" in output
    cluster.kubeforge("up", "--yes", seconds=ROLLOUT_SECONDS)
    assert _control_plane_node_names(cluster) == [*_CONTROL_PLANE, "w1", "w2"]

    # One of the two is a worker again.
    _write_inventory(cluster, machines.inventory(*_CONTROL_PLANE, "w1"))
    cluster.kubeforge("up", "--yes", seconds=ROLLOUT_SECONDS)
    assert _control_plane_node_names(cluster) == [*_CONTROL_PLANE]
    assert _node_names(cluster) == [*_CONTROL_PLANE, "w1"]
    cluster.kubectl("get", "configmap", "kept")


def test_machines_get_a_new_address_or_os_release(cluster: Cluster, machines: Machines) -> None:
    cluster.kubeforge("remove", "cp3", "--yes", seconds=300)
    machines.reinstall("cp3", "10.92.0.33", "trixie")
    # The line that says it ends with the old address.
    cluster.on(
        "w1", "systemd-run sh -c '" + _MOVES.format(old=machines.addresses["w1"], new="10.92.0.41") + "'"
    )
    machines.addresses["w1"] = "10.92.0.41"
    _write_inventory(cluster, machines.inventory(*_CONTROL_PLANE, "w1"))
    output = cluster.kubeforge("plan", seconds=300, expect=2).stdout
    assert "w1 moves from 10.92.0.21 to 10.92.0.41, and keeps its data" in output
    cluster.kubeforge("up", "--yes", seconds=ROLLOUT_SECONDS)
    nodes = {node["metadata"]["name"]: node["status"] for node in cluster.get("nodes")["items"]}
    assert list(nodes) == [*_CONTROL_PLANE, "w1"]
    assert nodes["w1"]["addresses"][0] == {"type": "InternalIP", "address": "10.92.0.41"}
    assert "trixie" in nodes["cp3"]["nodeInfo"]["osImage"]
    assert cluster.etcdctl("cp3", "endpoint health --cluster 2>&1").count("is healthy") == 3
    cluster.kubectl("get", "configmap", "kept")


def test_remove_protects_etcd_quorum_and_shrinks_to_one_despite_dead_member(
    cluster: Cluster, machines: Machines
) -> None:
    machines.provider.power_off("cp3")
    rejected = cluster.kubeforge("remove", "cp2", "--yes", expect=8, seconds=120).stderr
    assert "without cp2 etcd would have no quorum, because cp3 is unavailable" in rejected
    fewer = yaml.safe_load(cluster.inventory.read_text())
    for name in ("cp2", "cp3"):
        del fewer["all"]["children"]["control_plane"]["hosts"][name]
    _write_inventory(cluster, fewer)
    removal_message = "{} leaves the cluster: it is no longer in the inventory"
    planned = cluster.kubeforge("plan", seconds=300, expect=2).stdout
    rejected = cluster.kubeforge("up", expect=3).stderr
    for name in ("cp2", "cp3"):
        assert removal_message.format(name) in planned and removal_message.format(name) in rejected
    assert "cp3: cannot be reached" in cluster.kubeforge("up", "--yes", seconds=ROLLOUT_SECONDS).stdout
    assert _node_names(cluster) == ["cp1", "w1"]
    cluster.kubectl("create", "configmap", "written-by-one-member")
    cluster.kubectl("get", "configmap", "kept")


def test_remove_force_drops_unreachable_machine(cluster: Cluster, machines: Machines) -> None:
    machines.provider.power_off("w1")
    removed = cluster.kubeforge("remove", "w1", "--yes", "--force", seconds=300).stdout
    assert "w1: cannot be reached" in removed
    assert _node_names(cluster) == ["cp1"]
