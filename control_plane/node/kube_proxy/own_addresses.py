"""Serves LoadBalancer Services on this node's own addresses, unless a program of the node has the port.

The cloud-controller-manager knows the ports of the cluster's services, but not those of other programs, such
as an SSH server on an unusual port. DNAT would take their connections, so they are checked here at each sync.
"""

import contextlib
import functools
import ipaddress
import pwd
import struct
from collections.abc import Collection, Iterator
from pathlib import Path

import msgspec

from control_plane.api import node_load_balancers, v1
from control_plane.api.node_load_balancers import Port
from control_plane.node.kube_proxy.services import ServicePort, canonical_ip

#: The states of listening TCP sockets and of unconnected UDP sockets.
_WAITING = {"TCP": "0A", "UDP": "07"}
#: The gateway opens ports for any namespace's Gateways, which must not displace a Service.
_GATEWAY_USER = "gateway"


class OwnAddresses:
    """The node's addresses of one IP family. The sockets are read once, when they are first needed."""

    def __init__(self, addresses: Collection[str]) -> None:
        self._addresses = addresses

    @functools.cached_property
    def _bound(self) -> set[tuple[str, Port]]:
        return set(_bound_sockets())

    def add_to(
        self, service: v1.Service, ports: tuple[ServicePort, ...]
    ) -> tuple[tuple[ServicePort, ...], list[Port]]:
        """Returns the ports with the addresses that they are granted, and the ports that are in use."""
        granted = {(canonical_ip(ip), port) for ip, port in node_load_balancers.granted_ports(service)}
        if not granted or service["spec"].get("type") != "LoadBalancer":
            return ports, []
        served, in_use = [], set()
        for service_port in ports:
            port = Port(service_port.port, service_port.protocol.upper())
            addresses = dict.fromkeys(ip for ip in self._addresses if (ip, port) in granted)
            free = [ip for ip in addresses if self._bound.isdisjoint({("", port), (ip, port)})]
            if len(free) < len(addresses):
                in_use.add(port)
            all_addresses = tuple(dict.fromkeys((*service_port.load_balancer_ips, *free)))
            served.append(msgspec.structs.replace(service_port, load_balancer_ips=all_addresses))
        return tuple(served), sorted(in_use)


def _bound_sockets() -> Iterator[tuple[str, Port]]:
    """Yields the address, or "" for all addresses, and the port of each socket that waits for clients.

    Source: Linux, Documentation/networking/proc_net_tcp.rst.
    """
    gateway_uid = -1
    with contextlib.suppress(KeyError):
        gateway_uid = pwd.getpwnam(_GATEWAY_USER).pw_uid
    for protocol, state in _WAITING.items():
        for name in (protocol.lower(), f"{protocol.lower()}6"):
            with contextlib.suppress(FileNotFoundError), Path("/proc/self/net", name).open() as lines:
                next(lines)
                for fields in map(str.split, lines):
                    if fields[3] != state and protocol == "TCP":
                        break  # Listening sockets come first, and there may be many connections.
                    if fields[3] == state and int(fields[7]) != gateway_uid:
                        address, _, port = fields[1].partition(":")
                        yield _parse_address(address), Port(int(port, 16), protocol)


def _parse_address(text: str) -> str:
    words = [int(text[start : start + 8], 16) for start in range(0, len(text), 8)]
    address = canonical_ip(str(ipaddress.ip_address(struct.pack(f"={len(words)}I", *words))))
    return "" if address in ("0.0.0.0", "::") else address
