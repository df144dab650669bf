"""The static part of the nftables table for IPVS mode.

IPVS handles incoming packets after the ``input`` hook and local ones in ``output``. This table sees both
first, with their original destination. It filters them, and marks those that must be masqueraded.

The Services' addresses are local, so a pod's hostPort would take the same port of all of them. An earlier
DNAT rule that changes nothing prevents that, because the kernel applies only the first one that matches.

Source: k8s.io/kubernetes/pkg/proxy/ipvs (proxier.go, ipset.go); net/netfilter/ipvs/ip_vs_core.c (the hooks).
"""

from typing import Final

from control_plane.node.kube_proxy.mode import Node
from control_plane.node.kube_proxy.nftables.ruleset import pod_traffic_matches

TABLE: Final = "kube-proxy-ipvs"


def render_base_table(*, family: str, mark: int, node: Node, masquerade_all: bool) -> str:
    """Returns a script that replaces the table. ``family`` is "ip" or "ip6"."""
    address = "ipv6_addr" if family == "ip6" else "ipv4_addr"
    key_type = f"{address} . inet_proto . inet_service"
    key_expression = f"{family} daddr . meta l4proto . th dport"
    bit = f"0x{mark:x}"
    masquerade_local = "fib saddr type local goto mark-for-masquerade"
    is_pod, is_not_pod = pod_traffic_matches(family, node)
    cluster_ip_rule = f"{is_not_pod or 'fib saddr type local'} goto mark-for-masquerade"
    return f"""add table {family} {TABLE}
delete table {family} {TABLE}
table {family} {TABLE} {{
  comment "rules for kube-proxy in mode ipvs"
  map services {{ type {key_type} : verdict; }}
  map firewall-ips {{ type {key_type} : verdict; }}
  set addresses {{ type {address}; }}
  set hairpins {{ type {key_type} . {address}; }}
  chain mark-for-masquerade {{
    meta mark set meta mark or {bit}
  }}
  chain cluster-ip {{
    {"goto mark-for-masquerade" if masquerade_all else cluster_ip_rule}
  }}
  chain external-local {{
    {masquerade_local}
  }}
  chain external-elsewhere {{
    {is_pod and f"{is_pod} accept"}
    {masquerade_local}
    drop
  }}
  chain reject-chain {{
    reject
  }}
  chain services {{
    {key_expression} vmap @firewall-ips
    {key_expression} vmap @services
    {family} daddr @addresses reject comment "Reject traffic to other ports of Services' addresses"
  }}
  chain input {{
    type filter hook input priority -110; policy accept;
    ct state new goto services
  }}
  chain output {{
    type filter hook output priority -110; policy accept;
    ct state new goto services
  }}
  chain nat-prerouting {{
    type nat hook prerouting priority -105; policy accept;
    {family} daddr @addresses dnat to {family} daddr
  }}
  chain nat-output {{
    type nat hook output priority -105; policy accept;
    {family} daddr @addresses dnat to {family} daddr
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    {key_expression} . {family} saddr @hairpins masquerade fully-random
    meta mark and {bit} == 0 return
    meta mark set meta mark xor {bit}
    masquerade fully-random
  }}
}}
"""
