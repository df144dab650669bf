"""Machines get new addresses, and keep their data."""

import pytest

from kubeforge.providers.local import network as local_network
from tests.e2e.cluster import ROLLOUT_SECONDS, run
from tests.e2e.renumbering import Network
from tests.e2e.years import aged_cluster
from tests.support import egress

OTHER_PREFIX = "10.83.18"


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
