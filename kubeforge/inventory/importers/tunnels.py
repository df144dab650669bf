"""Selects VXLAN for imported machines between which plain routes cannot work; pure.

A WireGuard peer accepts only packets from its own addresses, and a router does not know the pods' ranges.
"""

import ipaddress
import re

from kubeforge.inventory.importers.result import Imported, set_nested_value

_TAILSCALE = (ipaddress.ip_network("100.64.0.0/10"), ipaddress.ip_network("fd7a:115c:a1e0::/48"))
_VPN_INTERFACE = re.compile(r"tailscale|wg|wt\d|nebula|netmaker|tun\d|zt")
#: Subnets are hardly ever larger than this, by IP version.
_WIDEST_SUBNET = {4: 16, 6: 64}


def note_interface(interface: str, result: Imported) -> None:
    """Select VXLAN if the machines reach each other through this interface, and it is a VPN's."""
    if _VPN_INTERFACE.match(interface):
        _select_vxlan(f"{interface} is a VPN's interface", result)


def note_addresses(result: Imported) -> None:
    """Select VXLAN if the nodes' addresses are Tailscale's, or are in different subnets."""
    subnets = {}
    nodes = (hosts for group, hosts in result.groups.items() if group in ("control_plane", "workers"))
    machines: dict[str, str] = {}
    for name, variables in (item for hosts in nodes for item in hosts.items()):
        addresses = variables.get("kubeforge_address") or variables.get("ansible_host")
        machines[name] = str(addresses or machines.get(name, name)).partition(",")[0]
    for host in machines.values():
        try:
            address = ipaddress.ip_address(host)
        except ValueError:
            if host.rstrip(".").endswith(".ts.net"):
                _select_vxlan(f"{host} is a name of Tailscale", result)
                return
            continue
        if any(address in network for network in _TAILSCALE):
            _select_vxlan(f"{host} is in the address range of Tailscale and NetBird", result)
            return
        if not address.is_loopback and not host.startswith("192.0.2."):  # the importers' placeholders
            subnets[ipaddress.ip_network((address, _WIDEST_SUBNET[address.version]), strict=False)] = host
    if len(subnets) > 1:
        first, second, *_ = subnets.values()
        _select_vxlan(f"{first} and {second} seem to be in different subnets", result)


def _select_vxlan(reason: str, result: Imported) -> None:
    mode = result.get("network.mode")
    if mode == "vxlan" or result.get("network.plugin") == "none":
        return
    if not isinstance(result.settings.get("network", {}), dict):
        return  # Validation reports it.
    if mode:
        note = f"{reason}. network.mode is {mode}, as before; through a tunnel or a router, set it to vxlan."
    else:
        set_nested_value(result.settings, "network.mode", "vxlan")
        note = f"{reason}, so network.mode is vxlan. Plain routes work only within one subnet."
    if note not in result.notes:
        result.notes.append(note)
