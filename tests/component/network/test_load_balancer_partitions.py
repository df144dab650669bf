"""LoadBalancer IPs under partitions, with kube-network's keepalived configuration and real ARP and NDP."""

from __future__ import annotations

import signal
from collections.abc import Iterator

import pytest

from control_plane.node.network import address_guard, vrrp
from tests.component.network.vrrp_machines import Network
from tests.waiting import eventually


@pytest.fixture(scope="module", params=["ipv4", pytest.param("ipv6", marks=pytest.mark.tier3)])
def network(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    network = Network(tmp_path_factory.mktemp("lb"), ipv6=request.param == "ipv6")
    nodes = [vrrp.Node(machine.name, machine.address) for machine in network.machines]
    ranking = [node.name for node in vrrp.ranked(network.virtual_ip, nodes)]
    network.machines.sort(key=lambda machine: ranking.index(machine.name))
    wanted = [vrrp.Announcement(address=network.virtual_ip, router_id=100)]
    try:
        for machine in network.machines:
            folder = machine.directory / "run"
            folder.mkdir()
            instances = vrrp.instances(wanted, nodes, machine.name)
            links = [vrrp.Link(machine.address, "eth0", "eth0")]
            (folder / vrrp.PROXY_FILE).write_text("0\n")
            guard = address_guard.configuration(instances, links, nodes, str(folder))
            (folder / vrrp.GUARD_CONFIG_NAME).write_text(guard)
            text = vrrp.configuration(instances, own_name=machine.name, links=links, folder=str(folder))
            # kube-network validates the configuration before systemd creates the runtime directory.
            (folder / "new.conf").write_text(text)
            machine.space.exec("keepalived", "--config-test", "--use-file", str(folder / "new.conf"))
            (machine.directory / "run-keepalived").mkdir()
            machine.start_keepalived(text)
        yield network
    finally:
        network.close()


@pytest.mark.parametrize("fault", ["everything", "peers", "vrrp"])
def test_node_that_is_cut_off_does_not_take_a_load_balancer_ip(network: Network, fault: str) -> None:
    network.check_backup_does_not_take_over(fault)


def test_holder_that_is_cut_off_gives_up_a_load_balancer_ip_also_after_a_reload(network: Network) -> None:
    for machine in network.machines:
        machine.processes["keepalived"].send_signal(signal.SIGHUP)
        log = machine.directory / "keepalived.log"
        eventually(lambda log=log: "Reload complete" in log.read_text(), "the reload")
    network.check_holder_is_replaced("peers")
    assert [machine.guards() for machine in network.machines] == [1, 1, 1]


@pytest.mark.tier3
@pytest.mark.parametrize("fault", ["everything", "incoming", "outgoing"])
def test_holder_gives_up_a_load_balancer_ip_in_other_partitions(network: Network, fault: str) -> None:
    network.check_holder_is_replaced(fault)
