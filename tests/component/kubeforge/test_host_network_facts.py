"""Preflight's script reads what the real `ip` prints, in a network namespace."""

from kubeforge.preflight import host_network
from kubeforge.ssh import shell
from tests.component.netns import Namespaces


def test_stacked_interfaces_and_routes_of_all_tables_are_read():
    spaces = Namespaces()
    try:
        machine = spaces.add("facts")
        machine.ip(
            "link add lan type veth peer name switch",
            "link add lan.7 link lan mtu 1400 type macvlan",
            *(f"link set {name} up" for name in ("lan", "switch", "lan.7")),
            "address add 192.0.2.5/24 dev lan.7",
            "address add 10.101.0.1 peer 10.101.0.2 dev lan",
            "route add 10.100.0.0/24 nexthop via 192.0.2.1 nexthop via 192.0.2.2",
            "route add 10.102.0.9 dev lan table 52",
            "route add blackhole 10.244.5.0/26 proto 80",
            "route add 10.244.6.0/24 via 192.0.2.6 proto 157",
            "route add fd00:7::/64 dev lan",
        )
        host = host_network.parse(
            machine.exec("sh", "-c", shell.render(host_network.SCRIPT) + "true").splitlines()
        )
    finally:
        spaces.close()
    assert host.mtus[host.interface_of("192.0.2.5")] == 1400
    assert {
        host_network.Route("10.100.0.0/24", "lan.7", "192.0.2.1"),
        host_network.Route("10.101.0.2", "lan", protocol="kernel"),
        host_network.Route("10.102.0.9", "lan"),
        host_network.Route("10.244.5.0/26", protocol="80"),
        host_network.Route("fd00:7::/64", "lan"),
    } <= set(host.routes)
    assert "10.244.6.0/24" not in {route.destination for route in host.routes}
