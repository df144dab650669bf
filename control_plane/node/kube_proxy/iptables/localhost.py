"""Enables NodePorts on 127.0.0.1, which requires the route_localnet sysctl.

Source: k8s.io/kubernetes/pkg/proxy/iptables/proxier.go (NewProxier), util/nodeport_addresses.go.
"""

import ipaddress
import logging
from pathlib import Path
from typing import Final

from control_plane.component_base.flags import UsageError
from control_plane.node.kube_proxy.config import Settings

log = logging.getLogger(__name__)

_ROUTE_LOCALNET: Final = Path("/proc/sys/net/ipv4/conf/all/route_localnet")


def wants_localhost_node_ports(settings: Settings) -> bool:
    """Whether the settings include loopback among the NodePort addresses."""
    ranges = [cidr for cidr in settings.node_port_addresses if ":" not in cidr]
    loopback_network = ipaddress.ip_network("127.0.0.0/8")
    includes_loopback = any(ipaddress.ip_network(cidr, False).overlaps(loopback_network) for cidr in ranges)
    return settings.localhost_node_ports is not False and (
        includes_loopback or (not ranges and settings.node_ports_everywhere)
    )


def enable_localhost_node_ports(settings: Settings, switch: Path = _ROUTE_LOCALNET) -> bool:
    """Sets route_localnet if needed, and returns whether localhost NodePorts work.

    Raises: UsageError if they were explicitly enabled and the sysctl cannot be set.
    """
    if not wants_localhost_node_ports(settings):
        return False
    try:
        if switch.read_text().strip() != "1":
            switch.write_text("1")
    except OSError as error:
        text = f"node ports cannot be served at 127.0.0.1: {switch}: {error.strerror}"
        if settings.localhost_node_ports:
            raise UsageError(f"{text}; set iptables.localhostNodePorts: false") from error
        log.warning(text)
        return False
    return True
