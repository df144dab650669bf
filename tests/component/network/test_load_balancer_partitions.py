"""LoadBalancer IPs under partitions, with kube-network's keepalived configuration and real ARP and NDP."""

import signal
from collections.abc import Iterator

import pytest

from control_plane.node.network import address_guard, vrrp
from tests.component.network.vrrp_machines import Network
from tests.support.waiting import eventually


@pytest.fixture(scope="module", params=["ipv4", pytest.param("ipv6", marks=pytest.mark.tier3)])
def network(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    network = Network(tmp_path_factory.mktemp("lb"), ipv6=request.param == "ipv6")
    nodes = [vrrp.Node(machine.name, machine.address) for machine in network.machines]
    ranking = [node.name for node in vrrp.rank_nodes(network.virtual_ip, nodes)]
    network.machines.sort(key=lambda machine: ranking.index(machine.name))
    announcements = [vrrp.Announcement(address=network.virtual_ip, router_id=100)]
    try:
        for machine in network.machines:
            directory = machine.directory / "run"
            directory.mkdir()
            instances = vrrp.build_instances(announcements, nodes, machine.name)
            links = [vrrp.Link(machine.address, "eth0", "eth0")]
            (directory / vrrp.PROXY_FILE).write_text("0\n")
            guard = address_guard.render_config(instances, links, nodes, str(directory))
            (directory / vrrp.GUARD_CONFIG_NAME).write_text(guard)
            text = vrrp.render_config(instances, own_name=machine.name, links=links, folder=str(directory))
            (machine.directory / "run-keepalived").mkdir()
            machine.start_keepalived(text)
        yield network
    finally:
        network.close()


@pytest.mark.parametrize("fault", ["everything", "peers", "vrrp"])
def test_partitioned_node_does_not_take_load_balancer_ip(network: Network, fault: str) -> None:
    network.check_backup_does_not_take_over(fault)


def test_partitioned_holder_releases_load_balancer_ip_after_reload(network: Network) -> None:
    for machine in network.machines:
        machine.processes["keepalived"].send_signal(signal.SIGHUP)
        log = machine.directory / "keepalived.log"
        eventually(lambda log=log: "Reload complete" in log.read_text(), "the reload")
    network.check_holder_is_replaced("peers")
    assert [machine.address_guard_count() for machine in network.machines] == [1, 1, 1]


@pytest.mark.tier3
@pytest.mark.parametrize("fault", ["everything", "incoming", "outgoing"])
def test_load_balancer_ip_fails_over_when_holder_is_partitioned(network: Network, fault: str) -> None:
    network.check_holder_is_replaced(fault)
