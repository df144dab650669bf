"""IP families as the policies' table has them: IPv4's sets have the plain names, IPv6's stand beside them."""

from __future__ import annotations

from typing import Final

import msgspec


class Family(msgspec.Struct, frozen=True):
    """``name`` and ``address`` are nftables' words; ``suffix`` ends the names of the family's sets and maps.
    No name of a port has a dot."""

    name: str
    address: str
    suffix: str


IPV4: Final = Family("ip", "ipv4_addr", "")
IPV6: Final = Family("ip6", "ipv6_addr", ".ip6")


def of(address: str) -> Family:
    """The family of an address or a network."""
    return IPV6 if ":" in address else IPV4
