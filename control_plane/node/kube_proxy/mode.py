"""The interface that each proxy mode implements."""

import ipaddress
from collections.abc import Callable, Collection, Mapping
from typing import Protocol

import msgspec

from control_plane.api.meta import ObjectKey
from control_plane.node.kube_proxy.config import Settings
from control_plane.node.kube_proxy.services import Backends, ServicePort

#: A service port and its endpoints.
type Entry = tuple[ServicePort, Backends]
type Entries = Mapping[ObjectKey, tuple[Entry, ...]]


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """The node settings that rules depend on.

    - ``ip``: the node's address, or "" while unknown.
    - ``pods``: the pod CIDR or, with ``by_interface``, the pod interface (a trailing ``*`` marks a prefix).
      It is "" if pod traffic cannot be detected.
    - ``node_port_addresses``: the NodePort addresses, or None for all local ones.
    - ``service_cidrs``: the non-overlapping ClusterIP ranges.
    """

    ip: str = ""
    pods: str = ""
    by_interface: bool = False
    node_port_addresses: tuple[str, ...] | None = ()
    service_cidrs: tuple[str, ...] = ()


def allowed_sources(port: ServicePort, node: Node) -> list[str]:
    """Returns the sources that may connect to a Service's load balancer IPs."""
    allowed_cidrs = list(port.source_ranges)
    # A node that holds a load balancer IP uses it as the source of its own connections to that IP.
    node_ip = ipaddress.ip_address(node.ip) if node.ip else None
    if node_ip and any(node_ip in ipaddress.ip_network(cidr, False) for cidr in allowed_cidrs):
        allowed_cidrs += port.load_balancer_ips
    return allowed_cidrs


class Rules(Protocol):
    """Programs the kernel in one proxy mode, for one IP family ("ip" or "ip6")."""

    def __init__(self, settings: Settings, family: str, damaged: Callable[[], None]) -> None:
        """Takes ``damaged``, which is called if rules are removed externally between ``start`` and
        ``close``.
        """

    def start(self) -> None: ...

    def close(self) -> None: ...

    async def is_installed(self) -> bool:
        """Cheaply checks that rules are installed, including those of an earlier process."""

    def force_full_sync(self) -> None:
        """Makes the next ``write`` a full sync."""

    async def write(self, services: Entries, changed: Collection[ObjectKey], node: Node) -> None:
        """Updates the kernel to match ``services``. ``changed`` lists those modified or deleted since the
        last call.

        Raises: CommandError, after which the next write is a full sync.
        """

    @staticmethod
    async def remove(family: str) -> None:
        """Removes this mode's rules, whichever process wrote them.

        Raises: CommandError.
        """
