"""Reconciles the node's VXLAN device and its neighbour and FDB entries."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from control_plane.component_base import subprocesses
from control_plane.node.network import plan


async def ip_json(*arguments: str) -> list[dict[str, Any]]:
    output = await subprocesses.run("ip", "-j", *arguments)
    return list(msgspec.json.decode(output or b"[]"))


async def ensure(address: str, cidrs: Sequence[str], mtu: int, targets: tuple[plan.Peer, ...]) -> None:
    """Sets up the device, with the first address of each local pod CIDR, and syncs its peers.

    Raises: ``CommandError``.
    """
    links = {link["ifname"]: link for link in await ip_json("-d", "address", "show")}
    present = links.get(plan.VXLAN_DEVICE)
    mac = plan.tunnel_mac(address)
    info = ((present or {}).get("linkinfo") or {}).get("info_data") or {}
    lines: list[str] = []
    if present is not None and (
        info.get("local", info.get("local6")) != address
        or present.get("address") != mac
        or present.get("mtu") != mtu
    ):
        await subprocesses.run("ip", "link", "del", plan.VXLAN_DEVICE)
        present = None
    if present is None:
        lines = [
            f"link add {plan.VXLAN_DEVICE} type vxlan id {plan.VXLAN_VNI} local {address} "
            f"dstport {plan.VXLAN_PORT} nolearning",
            f"link set {plan.VXLAN_DEVICE} address {mac} mtu {mtu} up",
        ]
    known = {item.get("local") for item in (present or {}).get("addr_info") or ()}
    for own in (plan.Peer(cidr, address).tunnel_address for cidr in cidrs):
        if own not in known:
            length = "128 nodad" if ":" in own else "32"
            lines.append(f"address replace {own}/{length} dev {plan.VXLAN_DEVICE}")
    if lines:
        await subprocesses.run("ip", "-batch", "-", stdin="\n".join(lines).encode())
    await _sync_peers(targets)


async def _sync_peers(targets: tuple[plan.Peer, ...]) -> None:
    neighbours = {
        str(item["dst"]): str(item.get("lladdr", ""))
        for item in await ip_json("neigh", "show", "dev", plan.VXLAN_DEVICE, "nud", "permanent")
    }
    entries = {
        (str(item["mac"]), str(item["dst"]))
        for item in msgspec.json.decode(
            await subprocesses.run("bridge", "-j", "fdb", "show", "dev", plan.VXLAN_DEVICE) or b"[]"
        )
        if item.get("dst")
    }
    ip_lines, bridge_lines = plan.tunnel_commands(targets, neighbours, entries)
    if ip_lines:
        await subprocesses.run("ip", "-batch", "-", stdin="\n".join(ip_lines).encode())
    if bridge_lines:
        await subprocesses.run("bridge", "-batch", "-", stdin="\n".join(bridge_lines).encode())
