"""Single-stack and dual-stack CIDRs in upstream's syntax: `10.244.0.0/16,fd00:10:244::/56`."""

import dataclasses
import ipaddress
from typing import Any

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
Address = ipaddress.IPv4Address | ipaddress.IPv6Address
EXAMPLE = "10.244.0.0/16, fd00:10:244::/56, or both separated by a comma"


@dataclasses.dataclass(frozen=True)
class Networks:
    """One CIDR for each IP family. Machines reach each other over the family of the first."""

    first: Network
    second: Network | None = None

    @property
    def all_networks(self) -> tuple[Network, ...]:
        return (self.first,) if self.second is None else (self.first, self.second)

    @property
    def ipv4(self) -> ipaddress.IPv4Network | None:
        return next((net for net in self.all_networks if isinstance(net, ipaddress.IPv4Network)), None)

    @property
    def ipv6(self) -> ipaddress.IPv6Network | None:
        return next((net for net in self.all_networks if isinstance(net, ipaddress.IPv6Network)), None)

    @property
    def ip_versions(self) -> tuple[int, ...]:
        return tuple(net.version for net in self.all_networks)

    def __str__(self) -> str:
        return ",".join(map(str, self.all_networks))

    def __contains__(self, address: object) -> bool:
        return any(address in network for network in self.all_networks)

    def first_overlap(self, other: Networks) -> tuple[Network, Network] | None:
        """Return the first pair of overlapping networks."""
        return next(
            (
                (net, other_net)
                for net in self.all_networks
                for other_net in other.all_networks
                if net.version == other_net.version and net.overlaps(other_net)
            ),
            None,
        )


def parse(value: Any) -> Networks:
    """Parse CIDRs from a comma-separated string or a list of strings.

    Raises: ValueError.
    """
    cidr_strings = value.split(",") if isinstance(value, str) else value
    if not isinstance(cidr_strings, list | tuple) or not all(isinstance(text, str) for text in cidr_strings):
        raise ValueError(f"expected networks as text, found {value!r}")
    networks = [_parse_network(text.strip()) for text in cidr_strings if text.strip()]
    if not networks or len({net.version for net in networks}) < len(networks):
        raise ValueError(f"{value!r} is not one network of each IP family; write {EXAMPLE}")
    return Networks(*networks)


def _parse_network(text: str) -> Network:
    try:
        return ipaddress.ip_network(text)
    except ValueError as error:
        reason = "its host bits are set" if "host bits" in str(error) else "it does not parse"
        raise ValueError(f"{text!r} is not a network such as {EXAMPLE}: {reason}") from error


def parse_node_ips(text: str) -> tuple[str, str]:
    """Parse `--node-ip` syntax into the primary address and the secondary one, which may be empty.

    Raises: ValueError.
    """
    ips = [ipaddress.ip_address(address.strip()) for address in text.split(",")]
    if len({ip.version for ip in ips}) < len(ips):
        raise ValueError(f"{text!r} is not one address of each IP family")
    return str(ips[0]), str(ips[1]) if len(ips) > 1 else ""


def bracket_ipv6(host: str) -> str:
    """Put an IPv6 address in brackets, so that a port can follow."""
    return f"[{host}]" if ":" in host else host


def address_count(network: Networks, *, is_dual: bool) -> int:
    """Return the size of the smallest local machine network, including its first and last address."""
    secondary_network = secondary_machine_network(network, is_dual=is_dual)
    return min(net.num_addresses for net in (network.first, secondary_network) if net)


def secondary_machine_network(network: Networks, *, is_dual: bool) -> Network | None:
    """Return the secondary network for local machines.

    If none is set, an IPv4-primary dual-stack cluster gets a private IPv6 network derived from the IPv4 one.
    """
    if network.second is not None or not is_dual or network.first.version == 6:
        return network.second
    packed_address = network.first.network_address.packed
    return ipaddress.IPv6Network((b"\xfd\x6b\x00\x66" + packed_address + bytes(8), 64))
