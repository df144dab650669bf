"""Machines get new addresses, and keep their data."""

import pytest
import yaml

from kubeforge.stages.provision.local import network as local_network
from kubeforge.stages.provision.local import podman_containers
from tests.e2e.cluster import ON_THIS_DISK, ROLLOUT_SECONDS, run
from tests.e2e.years import aged_cluster
from tests.support import egress

OTHER_PREFIX = "10.83.18"


class Network:
    """Changes addresses behind KubeForge's back, as a DHCP server does, and then in the inventory.

    The local provider keeps its machines' addresses, so meanwhile they are listed as existing machines.
    """

    def __init__(self, cluster):
        self.cluster, self.original = cluster, cluster.inventory.read_text()
        self.addresses = dict(cluster.addresses)
        self.prefix = next(iter(self.addresses.values())).rpartition(".")[0]

    def assign(self, addresses):
        addresses = {name: address for name, address in addresses.items() if address != self.addresses[name]}
        for name in addresses:
            self._at_console(name, f"ip address del {self.addresses[name]}/24 dev eth0")
        for name, address in addresses.items():
            router = f"{address.rpartition('.')[0]}.1"
            script = f"ip address add {address}/24 dev eth0; ip route replace default via {router}"
            self._at_console(name, script)
        self.addresses |= addresses
        # Neighbors would keep sending to an address's previous owner for a while.
        run("ip", "neighbour", "flush", "to", f"{self.prefix}.0/24")
        for name in self.addresses:
            self._at_console(name, "ip neighbour flush dev eth0")

    def renumber(self, prefix="", **numbers):
        self.assign({name: f"{prefix or self.prefix}.{number}" for name, number in numbers.items()})
        inventory = yaml.safe_load(self.original)
        variables = inventory["all"]["vars"]
        del variables["kubeforge"]["provider"], variables["kubeforge"]["local"]
        variables["kubeforge"]["cgroup_driver"] = "cgroupfs"
        if prefix and "metal_load_balancer" in variables["kubeforge"]:
            variables["kubeforge"]["metal_load_balancer"]["addresses"] = [f"{prefix}.100-{prefix}.119"]
        variables["kubelet"] = ON_THIS_DISK
        variables["ansible_ssh_private_key_file"] = str(self.cluster.state / "machines/id_ed25519")
        for group in inventory["all"]["children"].values():
            for name, host in group["hosts"].items():
                host["ansible_host"] = self.addresses[name]
        self.cluster.inventory.write_text(yaml.safe_dump(inventory, sort_keys=False))

    def restore(self):
        self.assign(self.cluster.addresses)
        self.cluster.inventory.write_text(self.original)

    def _at_console(self, name, script):
        container = podman_containers.container_name(self.cluster.name, name)
        run(*podman_containers.PODMAN, "exec", container, "sh", "-ec", script)


@pytest.fixture
def network(aged):
    network = Network(aged[0])
    yield network
    network.restore()


def node_uids(cluster):
    return {node["metadata"]["name"]: node["metadata"]["uid"] for node in cluster.get("nodes")["items"]}


def apply_and_check(network, checksum, uids):
    cluster = network.cluster
    output = aged_cluster.follow_manual(cluster, "Machines have new IP addresses")
    aged_cluster.wait_until_healthy(cluster, checksum)
    assert node_uids(cluster) == uids
    for node in cluster.get("nodes")["items"]:
        address = {"type": "InternalIP", "address": network.addresses[node["metadata"]["name"]]}
        assert address in node["status"]["addresses"]
    if cluster.settings.get("datastore") != "sqlite":
        names = aged_cluster.control_plane(cluster)
        members = cluster.etcdctl(names[0], "member list")
        assert all(f"started, {name}, https://{network.addresses[name]}:2380," in members for name in names)
    return output


def test_up_follows_machines_to_new_addresses(aged, network):
    cluster, checksum = aged
    uids, is_single = node_uids(cluster), len(cluster.addresses) == 1

    network.renumber(**({"node1": 51} if is_single else {"cp3": 53, "w1": 61}))
    planned = cluster.kubeforge("plan", seconds=ROLLOUT_SECONDS, expect=2).stdout
    assert "and keeps its data" in planned and "leaves" not in planned
    cluster.kubeforge("up", "--until", "move_machines", seconds=ROLLOUT_SECONDS)
    assert "finishes its move" in cluster.kubeforge("status", seconds=180, expect=None).stdout
    apply_and_check(network, checksum, uids)

    if not is_single:
        # etcd has no quorum, the API's address changes, and two members swap theirs.
        network.renumber(lb1=70, cp1=12, cp2=11, cp3=73, w1=81)
        assert "cp1 moves from" in apply_and_check(network, checksum, uids)

    network.restore()
    apply_and_check(network, checksum, uids)


def test_up_follows_all_machines_to_another_subnet(aged, network):
    cluster, checksum = aged
    uids, bridge = node_uids(cluster), local_network.Network(cluster=cluster.name, subnet="").bridge_name
    run("ip", "address", "add", f"{OTHER_PREFIX}.1/24", "dev", bridge)
    egress.restrict_egress(cluster.name, f"{network.prefix}.0/24,{OTHER_PREFIX}.0/24")
    try:
        numbers = {name: address.rpartition(".")[2] for name, address in cluster.addresses.items()}
        network.renumber(OTHER_PREFIX, **numbers)
        apply_and_check(network, checksum, uids)
        network.restore()
        apply_and_check(network, checksum, uids)
    finally:
        run("ip", "address", "delete", f"{OTHER_PREFIX}.1/24", "dev", bridge)
        egress.restrict_inventory(cluster.settings, mirror=True)
