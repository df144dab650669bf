"""The virtual IP changes as `up` does it, with the roles' keepalived and HAProxy."""

import signal
import socket

from tests.component.haproxy.balancers import render, role_variables, running_network
from tests.component.network.vrrp_machines import ROLES, Network
from tests.support.waiting import eventually

OLD, NEW = "10.77.0.100", "10.77.0.101"


def reload_keepalived(network: Network, address: str, *extra_addresses: str) -> None:
    for machine in network.machines:
        variables = role_variables(network, machine) | {
            "keepalived_virtual_address": address,
            "keepalived_port": {OLD: 6443, NEW: 8443}[address],
            "keepalived_extra_addresses": [
                {"address": extra, "interface": "eth0"} for extra in extra_addresses
            ],
        }
        guard = render(machine, "keepalived", "address_guard.json.j2", variables)
        (machine.directory / "guard.new").write_text(guard)
        (machine.directory / "guard.new").rename(machine.directory / "guard.json")
        text = render(machine, "keepalived", "keepalived.conf.j2", variables)
        program = str(ROLES / "keepalived/files/address_guard.py")
        (machine.directory / "keepalived.conf").write_text(
            text.replace("/etc/kubeforge/address_guard.py", program)
        )
    for machine in network.machines:
        machine.processes["keepalived"].send_signal(signal.SIGHUP)


def holders(network: Network, address: str) -> list[str]:
    command = ("ip", "-brief", "address", "show", "to", address)
    return [machine.name for machine in network.machines if machine.space.exec(*command)]


def connects(network: Network, address: str, port: int) -> bool:
    network.client.space.call(lambda: socket.create_connection((address, port), 2).close())
    return True


def test_both_virtual_ips_serve_until_the_old_one_is_removed(tmp_path) -> None:
    with running_network(tmp_path, haproxy_extra_binds=[{"address": NEW, "port": 8443}]) as network:
        first, second, _ = network.machines
        network.wait_for_holder(first)

        for addresses in ((OLD, NEW), (NEW, OLD)):
            reload_keepalived(network, *addresses)
            eventually(lambda: holders(network, OLD) == holders(network, NEW) == ["first"], "both addresses")
            for address, port in ((OLD, 6443), (NEW, 8443)):
                eventually(lambda a=address, p=port: connects(network, a, p), address, passing=(OSError,))

        # They also fail over together.
        with network.inject_partition(first, "peers"):
            eventually(lambda: holders(network, OLD) == holders(network, NEW) == [second.name], "a failover")

        reload_keepalived(network, NEW)
        eventually(
            lambda: (holders(network, OLD), holders(network, NEW)) == ([], ["first"]), "the new address"
        )
        eventually(lambda: connects(network, NEW, 8443), "a connection", passing=(OSError,))
        eventually(
            lambda: all(item.address_guard_count() == 1 for item in network.machines), "one guard each"
        )
