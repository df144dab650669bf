"""The static part of the nftables table.

Session affinity exists only in the kernel's dynamic sets. An existing table is therefore cleared of
everything else and rewritten in one transaction, instead of being deleted.

Source: k8s.io/kubernetes/pkg/proxy/nftables (proxier.go, setupNFTables).
"""

import re
from typing import Any, Final

import msgspec

TABLE: Final = "kube-proxy"
_AFFINITY: Final = re.compile(r"affinity-(\d+)-")

#: Verdict maps and sets whose elements follow the Services: name → declaration.
MAPS: Final = {
    "service-ips": "type {ip}_addr . inet_proto . inet_service : verdict",
    "service-nodeports": "type inet_proto . inet_service : verdict",
    "no-endpoint-services": "type {ip}_addr . inet_proto . inet_service : verdict",
    "no-endpoint-nodeports": "type inet_proto . inet_service : verdict",
    "firewall-ips": "type {ip}_addr . inet_proto . inet_service : verdict",
}
SETS: Final = {
    "cluster-ips": "type {ip}_addr",
    "nodeport-ips": "type {ip}_addr",
    "service-cidrs": "type {ip}_addr; flags interval",
}


class InstalledTable(msgspec.Struct, frozen=True):
    """The objects in an existing table. ``affinity`` maps session affinity sets to timeouts in seconds."""

    chains: tuple[str, ...] = ()
    maps: tuple[str, ...] = ()
    sets: tuple[str, ...] = ()
    affinity: dict[str, int] = {}


def parse_installed_table(listings: list[dict[str, Any]]) -> InstalledTable:
    """Parses the ``nft -j`` listing of the table's chains, maps and sets."""
    names_by_kind: dict[str, list[str]] = {"chain": [], "map": [], "set": []}
    for item in listings:
        for object_type, names in names_by_kind.items():
            if object_type in item and item[object_type]["table"] == TABLE:
                names.append(item[object_type]["name"])
    affinity = {name: int(match[1]) for name in names_by_kind["set"] if (match := _AFFINITY.match(name))}
    return InstalledTable(
        tuple(names_by_kind["chain"]),
        tuple(names_by_kind["map"]),
        tuple(name for name in names_by_kind["set"] if name not in affinity),
        affinity,
    )


def _clear_table_commands(table: str, installed_table: InstalledTable | None) -> str:
    """Returns the commands that clear the table, or delete it if ``installed_table`` is None."""
    if installed_table is None:
        return f"add table {table}\ndelete table {table}\n"
    lines = [f"add table {table}", f"flush table {table}"]
    lines.extend(f"delete map {table} {name}" for name in installed_table.maps)
    lines.extend(f"delete set {table} {name}" for name in installed_table.sets)
    lines.extend(f"delete chain {table} {name}" for name in installed_table.chains)
    return "\n".join(lines) + "\n"


def render_base_table(
    *, family: str, mark: int, there: InstalledTable | None, all_addresses: bool = False
) -> str:
    """Returns the script for the hooks, maps, marking and masquerading of ``family`` ("ip" or "ip6").

    The affinity sets in ``there`` are kept. If it is None, the whole table is replaced. With
    ``all_addresses``, NodePorts are served on every local address, including those that are added later.
    """
    ip = "ipv6" if family == "ip6" else "ipv4"
    bit = f"0x{mark:x}"
    maps = "\n".join(f"  map {name} {{ {declaration.format(ip=ip)}; }}" for name, declaration in MAPS.items())
    sets = "\n".join(f"  set {name} {{ {declaration.format(ip=ip)}; }}" for name, declaration in SETS.items())
    loopback = "::1" if family == "ip6" else "127.0.0.0/8"
    node_address = "fib daddr type local" if all_addresses else f"{family} daddr @nodeport-ips"
    node_port = f"{node_address} {family} daddr != {loopback} meta l4proto . th dport"
    return f"""{_clear_table_commands(f"{family} {TABLE}", there)}table {family} {TABLE} {{
  comment "rules for kube-proxy"
{maps}
{sets}
  chain mark-for-masquerade {{
    meta mark set meta mark or {bit}
  }}
  chain masquerading {{
    meta mark and {bit} == 0 return
    meta mark set meta mark xor {bit}
    masquerade fully-random
  }}
  chain services {{
    {family} daddr . meta l4proto . th dport vmap @service-ips
    {node_port} vmap @service-nodeports
  }}
  chain service-endpoints-check {{
    {family} daddr . meta l4proto . th dport vmap @no-endpoint-services
  }}
  chain nodeport-endpoints-check {{
    {node_port} vmap @no-endpoint-nodeports
  }}
  chain drop-from-outside {{
    fib saddr type local return
    drop
  }}
  chain cluster-ips-check {{
    {family} daddr @cluster-ips reject comment "Reject traffic to invalid ports of ClusterIPs"
    {family} daddr @service-cidrs drop comment "Drop traffic to unallocated ClusterIPs"
  }}
  chain firewall-check {{
    {family} daddr . meta l4proto . th dport vmap @firewall-ips
  }}
  chain reject-chain {{
    reject
  }}
  chain filter-prerouting {{
    type filter hook prerouting priority -110; policy accept;
    ct state new jump firewall-check
  }}
  chain filter-input {{
    type filter hook input priority filter; policy accept;
    ct state new jump nodeport-endpoints-check
    ct state new jump service-endpoints-check
  }}
  chain filter-forward {{
    type filter hook forward priority filter; policy accept;
    ct state new jump service-endpoints-check
    ct state new jump cluster-ips-check
  }}
  chain filter-output {{
    type filter hook output priority -110; policy accept;
    ct state new jump firewall-check
  }}
  chain filter-output-post-dnat {{
    type filter hook output priority filter; policy accept;
    ct state new jump service-endpoints-check
    ct state new jump cluster-ips-check
  }}
  chain nat-prerouting {{
    type nat hook prerouting priority dstnat; policy accept;
    jump services
  }}
  chain nat-output {{
    type nat hook output priority -100; policy accept;
    jump services
  }}
  chain nat-postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    jump masquerading
  }}
}}
"""
