"""Routes pod traffic between nodes while the cluster changes its CNI plugin.

Usage: migration_routes.py CONFIGURATION prepare|activate|deactivate|remove

The routes are in a separate table, which a rule consults before the main one. They therefore work whichever
plugin a node runs, and no plugin sees or changes them. Packets to this node's own pods fall through to the
main table. `prepare` does everything except adding the rule, so that all nodes can receive before any sends.

It uses only the standard library, and runs again at boot.
"""

from __future__ import annotations

import ctypes
import fcntl
import hashlib
import ipaddress
import json
import socket
import struct
import subprocess
import sys
from pathlib import Path
from typing import Any

DEVICE = "cni0-migration"
"""Calico's address detection, NetworkManager and the preflight checks ignore names that start like this."""
TABLE = "4244"
"""Calico empties the tables up to 250."""
VNI = 4244
"""The tunnel shares its UDP port with the plugins, whose VNIs are 1 and 4096."""
_PRIORITY = "100"
_PROTOCOL = "157"
"""kube-network's mark, by which the preflight checks recognize the cluster's own routes."""
_IPV4_SETTINGS = Path("/proc/sys/net/ipv4/conf")
_STRICT, _LOOSE = "1", "2"
_SIOCETHTOOL, _ETHTOOL_STXCSUM = 0x8946, 0x17

Configuration = dict[str, Any]
"""The `pod_cidrs`, this `node`'s name, all `nodes`, the `mtu` or 0, and the `vxlan_port` or 0 for no tunnel.

Each node has `addresses`, `pod_cidrs`, and the `ranges` in which its pods' addresses are.
"""


def _run(*command: str, lines: list[str] | None = None) -> str:
    text = "".join(f"{line}\n" for line in lines or ())
    result = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    if result.returncode:
        raise SystemExit(f"{' '.join(command)} failed: {' '.join(result.stderr.split())[-400:]}")
    return result.stdout


def _query(*arguments: str) -> list[dict[str, Any]]:
    return list(json.loads(_run("ip", "-json", *arguments) or "[]"))


def _family(address: str) -> str:
    return "-6" if ":" in address else "-4"


def _mac(node: dict[str, Any]) -> bytes:
    return b"\x0e" + hashlib.sha256(node["addresses"][0].encode()).digest()[:5]


def _tunnel_gateway(node: dict[str, Any], family: str) -> str:
    """Return the next hop of a node's pods. For IPv6, the kernel rejects one that another device leads to."""
    if family == "-6":
        return str(ipaddress.IPv6Address("fe80::") + int.from_bytes(_mac(node), "big"))
    return next(str(cidr).partition("/")[0] for cidr in node["pod_cidrs"] if _family(cidr) == family)


def _delete_tunnel() -> None:
    if any(link["ifname"] == DEVICE for link in _query("link", "show")):
        _run("ip", "link", "delete", DEVICE)


def _create_tunnel(configuration: Configuration) -> None:
    own, port = configuration["nodes"][configuration["node"]], configuration["vxlan_port"]
    address = own["addresses"][0]
    links = {link["ifname"]: link for link in _query("-details", "address", "show")}
    mtus = [link["mtu"] for link in links.values() if address in (i["local"] for i in link["addr_info"])]
    if not mtus:
        raise SystemExit(f"no interface has the node's address {address}")
    existing = links.get(DEVICE, {}).get("linkinfo", {}).get("info_data", {})
    if (existing.get("port"), existing.get("local", existing.get("local6"))) != (port, address):
        _delete_tunnel()
        options = f"id {VNI} local {address} dstport {port} nolearning"
        _run("ip", "link", "add", DEVICE, "address", _mac(own).hex(":"), "type", "vxlan", *options.split())
    lines = [f"link set {DEVICE} mtu {configuration['mtu'] or mtus[0] - (70 if ':' in address else 50)} up"]
    # Responses to the node itself must come back through the tunnel, so it needs a source in its pod CIDR.
    for cidr in own["pod_cidrs"]:
        length = "128 nodad" if ":" in cidr else "32"
        lines.append(f"address replace {cidr.partition('/')[0]}/{length} dev {DEVICE}")
    peers = [node for node in configuration["nodes"].values() if node is not own]
    lines += [
        f"neigh replace {_tunnel_gateway(peer, _family(cidr))} lladdr {_mac(peer).hex(':')} dev {DEVICE}"
        for peer in peers
        for cidr in peer["pod_cidrs"]
    ]
    _run("ip", "-batch", "-", lines=lines)
    entries = [
        f"fdb replace {_mac(peer).hex(':')} dev {DEVICE} dst {peer['addresses'][0]} self permanent"
        for peer in peers
    ]
    _run("bridge", "-batch", "-", lines=entries)
    _turn_off_checksum_offload()


def _turn_off_checksum_offload() -> None:
    """Do what `ethtool -K DEVICE tx off` does, because some network cards corrupt tunneled packets."""
    value = (ctypes.c_uint32 * 2)(_ETHTOOL_STXCSUM, 0)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as handle:
        fcntl.ioctl(handle, _SIOCETHTOOL, struct.pack("16sP16x", DEVICE.encode(), ctypes.addressof(value)))


def _routes(configuration: Configuration, family: str) -> dict[str, str]:
    routes = {}
    for name, node in configuration["nodes"].items():
        for cidr in (cidr for cidr in node["ranges"] if _family(cidr) == family):
            if name == configuration["node"]:
                routes[cidr] = f"throw {cidr}"
            elif configuration["vxlan_port"]:
                routes[cidr] = f"{cidr} via {_tunnel_gateway(node, family)} dev {DEVICE} onlink"
            elif addresses := [address for address in node["addresses"] if _family(address) == family]:
                routes[cidr] = f"{cidr} via {addresses[0]}"
    return routes


def _replace_routes(family: str, routes: dict[str, str]) -> None:
    lines = [f"route replace {route} table {TABLE} proto {_PROTOCOL}" for route in routes.values()]
    # Asking for a table that has never had a route is an error.
    for route in _query("-N", family, "route", "show", "table", "all", "proto", _PROTOCOL):
        if str(route.get("table")) == TABLE and str(ipaddress.ip_network(route["dst"])) not in routes:
            lines.append(f"route delete {route['dst']} table {TABLE}")
    _run("ip", family, "-force", "-batch", "-", lines=lines)


def _set_rule(cidr: str, *, is_wanted: bool) -> None:
    rules = _query("-N", _family(cidr), "rule", "show")
    if any(str(rule.get("table")) == TABLE for rule in rules) != is_wanted:
        # systemd-networkd deletes the rules of others, except those of the kernel.
        rule = ("priority", _PRIORITY, "to", cidr, "lookup", TABLE, "protocol", "kernel")
        _run("ip", _family(cidr), "rule", "add" if is_wanted else "delete", *rule)


def _allow_asymmetric_paths(saved: Path) -> None:
    """Relax strict reverse path filtering, because nodes do not add or delete their rules all at once."""
    everywhere = _IPV4_SETTINGS / "all/rp_filter"
    values = {path.read_text().strip() for path in _IPV4_SETTINGS.glob("*/rp_filter")}
    if _STRICT in values and everywhere.read_text().strip() != _LOOSE:
        saved.write_text(everywhere.read_text())
        everywhere.write_text(_LOOSE)


def main(path: str, operation: str) -> None:
    """Raises: SystemExit with the reason if a command fails."""
    configuration: Configuration = json.loads(Path(path).read_text())
    saved_filter = Path(path).with_name("rp_filter")
    if operation in ("prepare", "activate"):
        _allow_asymmetric_paths(saved_filter)
        if configuration["vxlan_port"]:
            _create_tunnel(configuration)
        for family in map(_family, configuration["pod_cidrs"]):
            _replace_routes(family, _routes(configuration, family))
    for cidr in configuration["pod_cidrs"] if operation != "prepare" else ():
        _set_rule(cidr, is_wanted=operation == "activate")
    if operation == "remove":
        for family in map(_family, configuration["pod_cidrs"]):
            _replace_routes(family, {})
        _delete_tunnel()
        if saved_filter.exists():
            (_IPV4_SETTINGS / "all/rp_filter").write_text(saved_filter.read_text())
            saved_filter.unlink()


if __name__ == "__main__":
    main(*sys.argv[1:])
