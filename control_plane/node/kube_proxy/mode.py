"""What a proxy mode has to be able to do: keep the kernel's rules of one IP family equal to the Services."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Collection, Mapping
from typing import Protocol

import msgspec

from control_plane.api.meta import ObjectKey
from control_plane.node.kube_proxy.config import Settings
from control_plane.node.kube_proxy.services import Backends, ServicePort

#: A service port with what serves it.
Entry = tuple[ServicePort, Backends]
Entries = Mapping[ObjectKey, tuple[Entry, ...]]


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """What rules depend on beside the Services.

    ``ip``: the node's own address, "" while it is not known. ``pods``: the CIDR of pods, or with
    ``by_interface`` the interface that they come by (``*`` ends a prefix); "" where packets of pods cannot be
    told. ``node_port_addresses``: those that answer node ports; None for every local one. ``service_cidrs``:
    the ranges of ClusterIPs, which do not overlap.
    """

    ip: str = ""
    pods: str = ""
    by_interface: bool = False
    node_port_addresses: tuple[str, ...] | None = ()
    service_cidrs: tuple[str, ...] = ()


def allowed_sources(port: ServicePort, node: Node) -> list[str]:
    """Who may reach a Service by its load balancer's addresses."""
    allowed = list(port.source_ranges)
    # The node that announces an address has it, and its own packets to it come from it.
    own = ipaddress.ip_address(node.ip) if node.ip else None
    if own and any(own in ipaddress.ip_network(cidr, False) for cidr in allowed):
        allowed += port.load_balancer_ips
    return allowed


class Rules(Protocol):
    """One mode, for one family ("ip" or "ip6")."""

    def __init__(self, settings: Settings, family: str, damaged: Callable[[], None]) -> None:
        """``damaged`` is called when somebody else has removed rules, between ``start`` and ``close``."""

    def start(self) -> None: ...

    def close(self) -> None: ...

    async def are_there(self) -> bool:
        """A cheap look, also for rules of an earlier process."""

    def renew(self) -> None:
        """The next ``write`` takes nothing for granted."""

    async def write(self, services: Entries, changed: Collection[ObjectKey], node: Node) -> None:
        """Brings the kernel from what was last written to ``services``. Raises: CommandError, after which
        everything is written anew.

        Args:
            changed: Services that are another, or gone, since the last call.
        """

    @staticmethod
    async def remove(family: str) -> None:
        """Takes away what this mode has written, in whatever process. Raises: CommandError."""
