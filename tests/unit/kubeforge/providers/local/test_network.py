"""Addresses, names and rules of the local network."""

import pytest

from kubeforge.config import families
from kubeforge.providers import interface
from kubeforge.providers.local import network

NET = network.Network(cluster="test", subnet="10.77.0.0/24")


def spec(name: str, address: str | None = None) -> interface.MachineSpec:
    return interface.MachineSpec(name=name, address=address)


def test_requested_addresses_are_honored_and_others_fill_gaps() -> None:
    specs = [spec("a"), spec("b", "10.77.0.11"), spec("c")]
    assert network.assign_addresses(specs, NET, {}) == {
        "a": "10.77.0.12",
        "b": "10.77.0.11",
        "c": "10.77.0.13",
    }


def test_machine_keeps_its_address_when_others_are_added_or_removed() -> None:
    assigned = {"a": "10.77.0.11", "gone": "10.77.0.12", "b": "10.77.0.13"}
    addresses = network.assign_addresses([spec("new"), spec("b"), spec("a")], NET, assigned)
    assert addresses == {"a": "10.77.0.11", "b": "10.77.0.13", "new": "10.77.0.14"}


@pytest.mark.parametrize(
    ("specs", "problem"),
    [
        pytest.param([spec("a", "10.78.0.5")], "not in the local network", id="outside"),
        pytest.param([spec("a", "10.77.0.9"), spec("b", "10.77.0.9")], "belongs to a", id="twice"),
        pytest.param([spec("a", "10.77.0.1")], "belongs to this computer", id="gateway"),
    ],
)
def test_invalid_machine_addresses_are_rejected(specs: list[interface.MachineSpec], problem: str) -> None:
    with pytest.raises(interface.ProvisionError, match=problem):
        network.assign_addresses(specs, NET, {})


def test_exhausted_subnet_is_rejected() -> None:
    small_network = network.Network(cluster="test", subnet="10.77.0.0/28")
    with pytest.raises(interface.ProvisionError, match="no address is left"):
        network.assign_addresses([spec(str(number)) for number in range(5)], small_network, {})


@pytest.mark.parametrize(
    ("routes", "conflict"),
    [
        pytest.param([{"dst": "default", "dev": "eth0"}], "", id="default-route"),
        pytest.param(
            [{"dst": "0.0.0.0/1", "dev": "tun0"}, {"dst": "128.0.0.0/1", "dev": "tun0"}], "", id="vpn"
        ),
        pytest.param([{"dst": "10.0.0.0/8", "dev": "tun0"}], "10.0.0.0/8 dev tun0", id="corporate-network"),
        pytest.param([{"dst": "10.77.0.0/24", "dev": NET.bridge_name}], "", id="our-own"),
        pytest.param([{"dst": "10.76.0.0/15", "dev": "tun0"}], "10.76.0.0/15 dev tun0", id="wider"),
        pytest.param([{"dst": "10.77.0.128", "dev": "eth1"}], "10.77.0.128 dev eth1", id="host-inside"),
    ],
)
def test_route_conflicting_with_subnet_is_detected(routes: list[dict[str, object]], conflict: str) -> None:
    assert network.conflicting_route(NET, routes) == conflict


def test_interface_names_fit_kernel_limit_and_are_unique() -> None:
    other_network = network.Network(cluster="test2", subnet="10.77.0.0/24")
    ports = [net.machine_port(name, "10.77.0.11") for net in (NET, other_network) for name in ("m1", "m2")]
    names = {NET.bridge_name, other_network.bridge_name, *(port.interface for port in ports)}
    assert len(names) == 6
    assert all(len(name) <= 15 for name in names)


def test_mac_is_derived_from_address_and_locally_administered() -> None:
    port = NET.machine_port("m1", "10.77.0.200")
    assert port.mac == "02:4b:0a:4d:00:c8"


def test_dual_stack_machine_gets_same_host_number_in_secondary_network() -> None:
    dual = network.Network(cluster="test", subnet="10.77.0.0/24", second="fd00:77::/64")
    assert network.secondary_address_commands(dual, dual.machine_port("m1", "10.77.0.200")) == [
        "address replace fd00:77::c8/64 dev eth0 nodad",
        "route replace default via fd00:77::1 dev eth0",
    ]
    assert network.secondary_address_commands(NET, NET.machine_port("m1", "10.77.0.200")) == []
    derived = families.secondary_machine_network(families.parse("10.77.0.0/24"), is_dual=True)
    assert str(derived) == "fd6b:66:a4d::/64"
    assert families.secondary_machine_network(families.parse("10.77.0.0/24"), is_dual=False) is None


def test_ipv6_primary_dual_stack_network_uses_ipv4_for_egress() -> None:
    dual = network.Network(cluster="test", subnet="fd00:77::/64", second="10.77.0.0/24")
    assert network.secondary_address_commands(dual, dual.machine_port("m1", "fd00:77::c8")) == [
        "address replace 10.77.0.200/24 dev eth0",
        "route replace default via 10.77.0.1 dev eth0",
    ]
    (rule,) = [rule for table, _, rule in network.firewall_rules(dual) if table == "nat"]
    assert rule[:2] == ["-s", "10.77.0.0/24"]
    assert not [table for table, _, _ in network.firewall_rules(dual, ipv6=True) if table == "nat"]
    assert network.conflicting_route(dual, [{"dst": "10.77.0.0/16", "dev": "tun0"}])


def test_only_traffic_to_other_networks_is_masqueraded() -> None:
    (rule,) = [rule for table, _, rule in network.firewall_rules(NET) if table == "nat"]
    assert rule[:5] == ["-s", "10.77.0.0/24", "!", "-o", NET.bridge_name]


def test_ipv6_only_network_gives_machines_only_ipv6_without_nat() -> None:
    ipv6_only = network.Network(cluster="test", subnet="fd00:77::/64")
    port = ipv6_only.machine_port("m1", "fd00:77::c8")
    assert (ipv6_only.gateway, port.mac) == ("fd00:77::1", "02:4b:00:00:00:c8")
    # Nobody waits until the address is proven unique.
    assert "address add fd00:77::c8/64 dev eth0 nodad" in network.namespace_commands(ipv6_only, port)
    assert not [table for table, _, _ in network.firewall_rules(ipv6_only) if table == "nat"]
