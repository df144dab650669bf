"""Routes for the Service CIDRs on a node that has no default route.

The kernel looks up a route before netfilter sees a local packet, so without one the node's own processes
cannot connect to a ClusterIP. The route is never followed, because the destination is rewritten afterwards.
It exists only while no other route covers the CIDR.
"""

import asyncio
import contextlib
import ipaddress
import logging
import socket
from collections.abc import Callable, Collection, Iterable
from typing import Any, Final

import msgspec

from control_plane.api import validation_names
from control_plane.api.meta import Object
from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.node.kube_proxy import interfaces

log = logging.getLogger(__name__)

#: The rtnetlink protocol number that marks these routes. kube-network uses 157.
PROTOCOL: Final = "158"
#: Above the usual metrics, so that an administrator can add a route for the same CIDR.
_METRIC: Final = "65535"
#: RTMGRP_IPV4_ROUTE and RTMGRP_IPV6_ROUTE.
_NETLINK_ROUTE_GROUPS: Final = {False: 0x40, True: 0x400}
_RESYNC: Final = 30.0
_MIN_SYNC_INTERVAL: Final = 1.0


def merged_cidrs(service_cidrs: Iterable[Object], *, ipv6: bool) -> tuple[str, ...]:
    """One family's ranges of ServiceCIDR objects, merged so that none overlap."""
    cidrs = (text for item in service_cidrs for text in (item.get("spec") or {}).get("cidrs") or ())
    parsed_cidrs = (validation_names.parse_cidr(text) for text in cidrs)
    networks: list[Any] = [
        network for network in parsed_cidrs if network is not None and (network.version == 6) == ipv6
    ]
    return tuple(map(str, ipaddress.collapse_addresses(networks)))


class ServiceRoutes:
    """Keeps the routes of one IP family. ``get_desired`` returns the Service CIDRs and the node's address."""

    def __init__(
        self, get_desired: Callable[[], tuple[Collection[str], str]], clock: Clock, *, ipv6: bool
    ) -> None:
        self._get_cidrs_and_node_ip = get_desired
        self._clock = clock
        self._is_ipv6 = ipv6
        self._sync_requested_event = asyncio.Event()

    def request_sync(self) -> None:
        self._sync_requested_event.set()

    async def run(self) -> None:
        """Syncs after every change of the routing table, at most once a second."""
        loop = asyncio.get_running_loop()
        socket_type = socket.SOCK_RAW | socket.SOCK_NONBLOCK
        with socket.socket(socket.AF_NETLINK, socket_type, socket.NETLINK_ROUTE) as netlink_socket:
            netlink_socket.bind((0, _NETLINK_ROUTE_GROUPS[self._is_ipv6]))
            loop.add_reader(netlink_socket, self._on_route_change, netlink_socket)
            try:
                while True:
                    self._sync_requested_event.clear()
                    try:
                        await sync(*self._get_cidrs_and_node_ip(), ipv6=self._is_ipv6)
                    except subprocesses.CommandError as error:
                        log.warning("cannot update the routes for the Service CIDRs: %s", error)
                    await self._clock.sleep(_MIN_SYNC_INTERVAL)
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(_RESYNC):
                            await self._sync_requested_event.wait()
            finally:
                loop.remove_reader(netlink_socket)

    def _on_route_change(self, netlink_socket: socket.socket) -> None:
        # An overflow is reported as an error, and also means that something changed.
        with contextlib.suppress(OSError):
            netlink_socket.recv(1 << 16)
        self.request_sync()


async def sync(cidrs: Collection[str], node_ip: str, *, ipv6: bool) -> None:
    """Adds and removes routes; without ``cidrs`` it removes all. Raises: CommandError."""
    ip = ("ip", "-6" if ipv6 else "-4")

    async def list_routes(*selector: str) -> list[Object]:
        output = await subprocesses.run(*ip, "-N", "-j", "route", "show", *selector)
        return list(msgspec.json.decode(output.strip() or b"[]"))

    unrouted_cidrs = [
        cidr for cidr in cidrs if not any(map(_is_foreign_unicast_route, await list_routes("match", cidr)))
    ]
    device = await _route_interface(node_ip, ipv6=ipv6) if unrouted_cidrs else ""
    desired_routes = {(cidr, device) for cidr in unrouted_cidrs if device}
    current_routes = {(route["dst"], route.get("dev")) for route in await list_routes("proto", PROTOCOL)}
    for cidr, _ in current_routes - desired_routes:
        await subprocesses.run(*ip, "route", "del", cidr, "proto", PROTOCOL)
    for cidr, _ in desired_routes - current_routes:
        log.info("no route covers the Service CIDR %s: adding one on %s", cidr, device)
        await subprocesses.run(
            *ip, "route", "replace", cidr, "dev", device, "proto", PROTOCOL, "metric", _METRIC
        )


def _is_foreign_unicast_route(route: Object) -> bool:
    """Whether it is another program's unicast route; ``ip`` shows a type only for the other kinds."""
    return str(route.get("protocol")) != PROTOCOL and "type" not in route


async def _route_interface(node_ip: str, *, ipv6: bool) -> str:
    """The interface with the node's address, or else any with a routable address; "" if there is none."""
    candidates = [
        (address != node_ip, name)
        for name, addresses in (await interfaces.addresses_by_interface(ipv6=ipv6)).items()
        if name not in ("lo", interfaces.DUMMY_INTERFACE)
        for address in addresses
        if not ipaddress.ip_address(address).is_link_local
    ]
    return min(candidates, default=(True, ""))[1]
