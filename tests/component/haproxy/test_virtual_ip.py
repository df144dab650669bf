"""The API's virtual IP under partitions, with the roles' keepalived and HAProxy and real ARP."""

from collections.abc import Iterator

import pytest

from tests.component.haproxy.balancers import running_network
from tests.component.network.vrrp_machines import Network
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    with running_network(tmp_path_factory.mktemp("vip")) as network:
        yield network


@pytest.mark.parametrize("fault", ["everything", "peers", "incoming", "vrrp"])
def test_partitioned_backup_does_not_take_virtual_ip(network: Network, fault: str) -> None:
    network.check_backup_does_not_take_over(fault)


@pytest.mark.parametrize("fault", ["peers", "incoming", pytest.param("outgoing", marks=pytest.mark.tier3)])
def test_partitioned_holder_gives_up_virtual_ip(network: Network, fault: str) -> None:
    network.check_holder_is_replaced(fault)


def test_vip_holder_stays_sole_holder_when_only_vrrp_traffic_is_lost(network: Network) -> None:
    first, *backups = network.machines
    network.wait_for_holder(first)
    with network.inject_partition(first, "vrrp"):
        eventually(
            lambda: all(peer.vrrp_states()[-1] == "FAULT" for peer in backups), "the others stand back"
        )
        network.wait_for_holder(first)


def test_vip_holder_corrects_neighbor_arp_cache_with_gratuitous_arp(network: Network) -> None:
    network.wait_for_holder(network.machines[0])
    poison_command = f"neighbor replace {network.virtual_ip} lladdr 02:00:00:00:00:01 dev eth0 nud reachable"
    network.client.space.ip(poison_command)
    # Without traffic, the client does not notice the wrong entry by itself.
    entry = ("ip", "neighbor", "show", network.virtual_ip)
    eventually(lambda: "02:00:00:00:00:01" not in network.client.space.exec(*entry), "a gratuitous ARP", 20)


def test_last_remaining_machine_keeps_virtual_ip_even_when_unhealthy(network: Network) -> None:
    *failed, survivor = network.machines
    network.wait_for_holder(failed[0])
    for machine in failed:
        machine.space.ip("link set eth0 down")
    try:
        penalty = survivor.directory / "kubeforge-vip.penalty"
        eventually(lambda: penalty.read_text().startswith("-"), "a lower priority")
        eventually(lambda: network.vip_responder() == survivor.name, "a response", passing=(OSError,))
    finally:
        for machine in failed:
            machine.space.ip("link set eth0 up")
