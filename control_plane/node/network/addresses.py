"""Keeps the addresses of the bridge and the tunnels in line with the node's pod ranges."""

import ipaddress
from collections.abc import Iterable, Sequence

from control_plane.api.meta import Object
from control_plane.component_base import subprocesses
from control_plane.node.network import pod_routes, wireguard
from control_plane.node.network.cni_configuration import BRIDGE

_TUNNELS = (pod_routes.VXLAN_DEVICE, wireguard.DEVICE)


def bridge_serves_any(links: Iterable[Object], cidrs: Sequence[str]) -> bool:
    """Whether the bridge is the gateway of one of the ranges. ``links`` is from ``ip -json address show``."""
    assigned = {str(address) for link in links if link["ifname"] == BRIDGE for address in _addresses(link)}
    return any(_gateway(cidr) in assigned for cidr in cidrs)


async def add_gateways(cidrs: Sequence[str]) -> None:
    """Gives the bridge the gateway address of each range. Raises: ``CommandError``."""
    await _run(
        [f"address replace {_gateway(cidr)} dev {BRIDGE}{' nodad' if ':' in cidr else ''}" for cidr in cidrs]
    )


async def remove_stale(links: Iterable[Object], cidrs: Sequence[str]) -> None:
    """Removes the addresses of ranges that the node no longer has.

    The node would keep using them as the source of its connections to pods, and get no responses.

    Raises: ``CommandError``.
    """
    gateways = set(map(_gateway, cidrs))
    tunnel_addresses = {pod_routes.Peer(cidr, "").tunnel_address for cidr in cidrs}
    await _run(
        [
            f"address del {address} dev {link['ifname']}"
            for link in links
            for address in _addresses(link)
            if not address.is_link_local
            and (
                (link["ifname"] in _TUNNELS and str(address.ip) not in tunnel_addresses)
                or (link["ifname"] == BRIDGE and _is_gateway(address) and str(address) not in gateways)
            )
        ]
    )


def _gateway(cidr: str) -> str:
    network = ipaddress.ip_network(cidr)
    return f"{network.network_address + 1}/{network.prefixlen}"


def _is_gateway(address: ipaddress.IPv4Interface | ipaddress.IPv6Interface) -> bool:
    return str(address) == _gateway(str(address.network))


def _addresses(link: Object) -> list[ipaddress.IPv4Interface | ipaddress.IPv6Interface]:
    return [
        ipaddress.ip_interface(f"{info['local']}/{info['prefixlen']}") for info in link.get("addr_info") or ()
    ]


async def _run(commands: Sequence[str]) -> None:
    if commands:
        await subprocesses.run("ip", "-batch", "-", stdin="\n".join(commands).encode())
