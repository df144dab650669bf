"""Decides which pod traffic is masqueraded, and with which source address.

Source: flannel, for the technique.
"""

import ipaddress
from collections.abc import Iterable, Sequence

from control_plane.api.address_ranges import AddressRange
from control_plane.api.meta import Object
from control_plane.node.network.cni_configuration import BRIDGE

TABLE = "kubeforge-network"


def snat_sources(links: Iterable[Object], internal_ips: Sequence[str]) -> tuple[tuple[str, str], ...]:
    """Returns (network, address) for each node IP that shares its subnet and interface with another.

    Masquerading could pick any of those addresses, but peers expect the node IP. ``links`` is the output of
    ``ip -json address show``.
    """
    sources = []
    for link in links:
        addresses = [
            ipaddress.ip_interface(f"{info['local']}/{info['prefixlen']}")
            for info in link.get("addr_info") or ()
        ]
        for candidate in addresses:
            if str(candidate.ip) in internal_ips and any(
                neighbor != candidate and neighbor.ip in candidate.network for neighbor in addresses
            ):
                sources.append((str(candidate.network), str(candidate.ip)))
    return tuple(sources)


def render_ruleset(
    own_cidrs: Sequence[str],
    cluster_cidrs: Sequence[str],
    routed: Iterable[AddressRange] = (),
    sources: Iterable[tuple[str, str]] = (),
) -> str:
    """Renders the nftables table that masquerades traffic leaving the cluster. It is replaced atomically.

    Packets to ``routed`` addresses that kube-proxy did not translate are rejected, because they would loop
    between the node and the router.
    """
    rules = []
    for pod_cidr in own_cidrs:
        family, multicast_cidr = ("ip6", "ff00::/8") if ":" in pod_cidr else ("ip", "224.0.0.0/4")
        internal_cidrs = [cidr for cidr in cluster_cidrs if (":" in cidr) == (":" in pod_cidr)] or [pod_cidr]
        exclusions = " ".join(f"{family} daddr != {cidr}" for cidr in (*internal_cidrs, multicast_cidr))
        egress_match = f'{exclusions} oifname != "{BRIDGE}"'
        rules += [
            f"    {family} saddr {pod_cidr} {egress_match} "
            f"rt {family} nexthop {network} snat {family} to {address}"
            for network, address in sources
            if (":" in address) == (":" in pod_cidr)
        ]
        rules.append(f"    {family} saddr {pod_cidr} {egress_match} masquerade")
    lines = "\n".join(rules)
    reject_rules = "".join(
        f"\n    {'ip6' if lb_range.is_ipv6 else 'ip'} daddr {lb_range} "
        "reject with icmpx type host-unreachable"
        for lb_range in routed
    )
    forward_chain = f"""
  chain forward {{
    type filter hook forward priority filter; policy accept;{reject_rules}
  }}"""
    return f"""table inet {TABLE}
delete table inet {TABLE}
table inet {TABLE} {{
  comment "pod traffic of kube-network"
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
{lines}
  }}{forward_chain if reject_rules else ""}
}}
"""
