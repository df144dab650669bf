"""Detects the MTU of the pod network."""

from collections.abc import Iterable

from control_plane.api.meta import Object
from control_plane.node.network import pod_routes, wireguard


def pod_mtu(links: Iterable[Object], address: str, mode: str, encrypted: wireguard.Encryption | None) -> int:
    """Returns the MTU of the node's interface, minus the headers that a tunnel adds."""
    mtu = _interface_mtu(links, address)
    if encrypted is not None:
        return mtu - encrypted.overhead_bytes(address)
    return mtu - pod_routes.vxlan_overhead(address) if mode == "vxlan" else mtu


def has_address(links: Iterable[Object], address: str) -> bool:
    return any(item.get("local") == address for link in links for item in link.get("addr_info") or ())


def _interface_mtu(links: Iterable[Object], address: str) -> int:
    """MTU of the interface that carries an address. An address on loopback is reached through another one."""
    for link in links:
        if has_address([link], address) and link.get("link_type") != "loopback":
            return int(link.get("mtu") or 1500)
    return 1500
