"""Parses IP address ranges: ``10.0.0.10-10.0.0.20``, ``10.0.0.32/28`` or a single address.

The ``metal`` cloud provider, kube-network and the installer share it. Addresses of both families are
integers. They do not collide, because the lowest IPv6 addresses are never assigned.
"""

import ipaddress
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

_IPV6_MIN: Final = 1 << 32


class AddressRange(msgspec.Struct, frozen=True):
    """An inclusive range of addresses."""

    first: int
    last: int

    @property
    def count(self) -> int:
        return self.last - self.first + 1

    @property
    def is_ipv6(self) -> bool:
        return self.first >= _IPV6_MIN

    def __contains__(self, address: object) -> bool:
        return isinstance(address, int) and self.first <= address <= self.last

    def __iter__(self) -> Iterator[int]:
        return iter(range(self.first, self.last + 1))

    def __str__(self) -> str:
        if self.first == self.last:
            return format_address(self.first)
        return f"{format_address(self.first)}-{format_address(self.last)}"

    def overlaps(self, other: AddressRange) -> bool:
        return self.first <= other.last and other.first <= self.last


def format_address(address: int) -> str:
    return str(ipaddress.IPv6Address(address) if address >= _IPV6_MIN else ipaddress.IPv4Address(address))


def parse(text: str) -> AddressRange:
    """Parses a range, a CIDR or a single address. Raises: ValueError."""
    try:
        if "/" in text:
            network = ipaddress.ip_network(text)
            first_address, last_address = network.network_address, network.broadcast_address
            if network.version == 6 and first_address != last_address:
                first_address += 1  # The lowest address is the subnet-router anycast address.
        else:
            low_address, dash, high_address = (bound.strip() for bound in text.partition("-"))
            first_address, last_address = (
                ipaddress.ip_address(low_address),
                ipaddress.ip_address(high_address if dash else low_address),
            )
    except ValueError as error:
        reason = "its host bits are set" if "host bits" in str(error) else "it does not parse"
        raise ValueError(
            f"{text!r} is not a range like 10.0.0.10-10.0.0.20, 10.0.0.32/28 or 10.0.0.7: {reason}"
        ) from error
    address_range = AddressRange(int(first_address), int(last_address))
    if first_address.version != last_address.version:
        raise ValueError(f"{text}: the addresses are of two IP families")
    if first_address.version == 6 and not address_range.is_ipv6:
        raise ValueError(f"{text}: these addresses of IPv6 are for other uses")
    if address_range.first > address_range.last:
        raise ValueError(f"{text}: the first address is above the last")
    return address_range


def parse_all(texts: Iterable[str]) -> tuple[AddressRange, ...]:
    """Parses ranges in order. Raises: ValueError, also if two overlap."""
    ranges: list[AddressRange] = []
    for text in texts:
        address_range = parse(text)
        for other_range in ranges:
            if address_range.overlaps(other_range):
                raise ValueError(f"{address_range} overlaps {other_range}")
        ranges.append(address_range)
    return tuple(ranges)


def largest_family_size(ranges: Iterable[AddressRange]) -> int:
    """How many addresses there are of the IP family that has the most."""
    counts = [0, 0]
    for address_range in ranges:
        counts[address_range.is_ipv6] += address_range.count
    return max(counts)


def index_of(ranges: Iterable[AddressRange], address: int) -> int | None:
    """The position of an address among all addresses of the ranges; None when it is in none."""
    position = 0
    for address_range in ranges:
        if address in address_range:
            return position + address - address_range.first
        position += address_range.count
    return None
