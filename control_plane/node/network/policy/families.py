"""The IP families in the policy table. IPv6 sets have the IPv4 names with a suffix."""

from typing import Final

import msgspec


class Family(msgspec.Struct, frozen=True):
    """An IP family's nftables keywords and the suffix of its set and map names.

    The suffix cannot collide with a port name, which never has a dot.
    """

    name: str
    address: str
    suffix: str


IPV4: Final = Family("ip", "ipv4_addr", "")
IPV6: Final = Family("ip6", "ipv6_addr", ".ip6")


def family_of(address: str) -> Family:
    """The family of an address or a network."""
    return IPV6 if ":" in address else IPV4
