"""Reconciles the node's VXLAN device and its neighbour and FDB entries."""

from collections.abc import Sequence
from typing import Any

import msgspec

from control_plane.component_base import subprocesses
from control_plane.node.network import checksum_offload, pod_routes


async def run_ip_command_json(*arguments: str) -> list[dict[str, Any]]:
    output = await subprocesses.run("ip", "-j", *arguments)
    return list(msgspec.json.decode(output or b"[]"))


async def ensure_device(
    address: str,
    cidrs: Sequence[str],
    mtu: int,
    targets: tuple[pod_routes.Peer, ...],
    port: int = pod_routes.VXLAN_PORT,
    offload: str = "auto",
) -> None:
    """Sets up the device, with the first address of each local pod CIDR, and syncs its peers.

    Raises: ``CommandError``, ``OSError``.
    """
    links = {link["ifname"]: link for link in await run_ip_command_json("-d", "address", "show")}
    existing_link = links.get(pod_routes.VXLAN_DEVICE)
    mac = pod_routes.tunnel_mac(address)
    info = ((existing_link or {}).get("linkinfo") or {}).get("info_data") or {}
    lines: list[str] = []
    if existing_link is not None and (
        info.get("local", info.get("local6")) != address
        or existing_link.get("address") != mac
        or info.get("port") != port
        or existing_link.get("mtu") != mtu
    ):
        await subprocesses.run("ip", "link", "del", pod_routes.VXLAN_DEVICE)
        existing_link = None
    if existing_link is None:
        lines = [
            f"link add {pod_routes.VXLAN_DEVICE} type vxlan id {pod_routes.VXLAN_VNI} local {address} "
            f"dstport {port} nolearning",
            f"link set {pod_routes.VXLAN_DEVICE} address {mac} mtu {mtu} up",
        ]
    elif "UP" not in existing_link["flags"]:  # For example, another program had its port.
        lines = [f"link set {pod_routes.VXLAN_DEVICE} up"]
    assigned_addresses = {item.get("local") for item in (existing_link or {}).get("addr_info") or ()}
    for tunnel_ip in (pod_routes.Peer(cidr, address).tunnel_address for cidr in cidrs):
        if tunnel_ip not in assigned_addresses:
            length = "128 nodad" if ":" in tunnel_ip else "32"
            lines.append(f"address replace {tunnel_ip}/{length} dev {pod_routes.VXLAN_DEVICE}")
    if lines:
        await subprocesses.run("ip", "-batch", "-", stdin="\n".join(lines).encode())
    checksum_offload.ensure(pod_routes.VXLAN_DEVICE, enabled=checksum_offload.is_wanted(offload))
    await _sync_peers(targets)


async def _sync_peers(targets: tuple[pod_routes.Peer, ...]) -> None:
    neighbours = {
        str(item["dst"]): str(item.get("lladdr", ""))
        for item in await run_ip_command_json(
            "neigh", "show", "dev", pod_routes.VXLAN_DEVICE, "nud", "permanent"
        )
    }
    entries = {
        (str(item["mac"]), str(item["dst"]))
        for item in msgspec.json.decode(
            await subprocesses.run("bridge", "-j", "fdb", "show", "dev", pod_routes.VXLAN_DEVICE) or b"[]"
        )
        if item.get("dst")
    }
    ip_lines, bridge_lines = pod_routes.tunnel_commands(targets, neighbours, entries)
    if ip_lines:
        await subprocesses.run("ip", "-batch", "-", stdin="\n".join(ip_lines).encode())
    if bridge_lines:
        await subprocesses.run("bridge", "-batch", "-", stdin="\n".join(bridge_lines).encode())
