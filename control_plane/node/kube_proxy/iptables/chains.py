"""Defines the chain names, the static rules and the jumps from built-in chains.

Other tools rely on the names, hashes and comments, so they match upstream's exactly.

Source: k8s.io/kubernetes/pkg/proxy/iptables/proxier.go.
"""

import base64
import hashlib
from typing import Final

import msgspec

SERVICES: Final = "KUBE-SERVICES"
EXTERNAL_SERVICES: Final = "KUBE-EXTERNAL-SERVICES"
NODE_PORTS: Final = "KUBE-NODEPORTS"
POSTROUTING: Final = "KUBE-POSTROUTING"
MARK: Final = "KUBE-MARK-MASQ"
FORWARD: Final = "KUBE-FORWARD"
FIREWALL: Final = "KUBE-PROXY-FIREWALL"
#: A table flush deletes this chain, which signals that the rules are gone.
CANARY: Final = "KUBE-PROXY-CANARY"
#: Upstream's kubelet creates the same chain and rule, so it is never removed.
LOCALHOST: Final = "KUBE-FIREWALL"

CLUSTER_POLICY: Final = "KUBE-SVC-"
LOCAL_POLICY: Final = "KUBE-SVL-"
EXTERNAL: Final = "KUBE-EXT-"
SOURCE_RANGES: Final = "KUBE-FW-"
ENDPOINT: Final = "KUBE-SEP-"
#: Prefixes of the per-Service chains, which are all in the nat table.
PREFIXES: Final = (CLUSTER_POLICY, LOCAL_POLICY, EXTERNAL, SOURCE_RANGES, ENDPOINT)

#: The shared and static chains, by table.
COMMON: Final = {
    "mangle": (CANARY,),
    "filter": (SERVICES, EXTERNAL_SERVICES, FORWARD, NODE_PORTS, FIREWALL, CANARY),
    "nat": (SERVICES, NODE_PORTS, POSTROUTING, MARK, CANARY),
}


def chain_name(prefix: str, service_port: str, protocol: str, endpoint: str = "") -> str:
    """Returns a per-Service chain name. ``service_port`` is namespace/name:port."""
    digest = hashlib.sha256(f"{service_port}{protocol}{endpoint}".encode()).digest()
    return prefix + base64.b32encode(digest)[:16].decode()


class Jump(msgspec.Struct, frozen=True):
    """A jump from a built-in chain to a kube-proxy chain."""

    table: str
    source: str
    target: str
    comment: str = ""
    new_only: bool = True

    @property
    def rule(self) -> str:
        state = "-m conntrack --ctstate NEW " if self.new_only else ""
        comment = f'-m comment --comment "{self.comment}" ' if self.comment else ""
        return f"{self.source} {state}{comment}-j {self.target}"


_PORTALS_COMMENT: Final = "kubernetes service portals"
_EXTERNAL_PORTALS_COMMENT: Final = "kubernetes externally-visible service portals"
_FIREWALL_COMMENT: Final = "kubernetes load balancer firewall"
#: Each jump is inserted at the top, so the last one listed comes first in its chain.
JUMPS: Final = (
    Jump("filter", "INPUT", EXTERNAL_SERVICES, _EXTERNAL_PORTALS_COMMENT),
    Jump("filter", "FORWARD", EXTERNAL_SERVICES, _EXTERNAL_PORTALS_COMMENT),
    Jump("filter", "INPUT", NODE_PORTS, "kubernetes health check service ports", new_only=False),
    Jump("filter", "FORWARD", SERVICES, _PORTALS_COMMENT),
    Jump("filter", "OUTPUT", SERVICES, _PORTALS_COMMENT),
    Jump("filter", "FORWARD", FORWARD, "kubernetes forwarding rules", new_only=False),
    Jump("filter", "INPUT", FIREWALL, _FIREWALL_COMMENT),
    Jump("filter", "OUTPUT", FIREWALL, _FIREWALL_COMMENT),
    Jump("filter", "FORWARD", FIREWALL, _FIREWALL_COMMENT),
    Jump("nat", "OUTPUT", SERVICES, _PORTALS_COMMENT, new_only=False),
    Jump("nat", "PREROUTING", SERVICES, _PORTALS_COMMENT, new_only=False),
    Jump("nat", "POSTROUTING", POSTROUTING, "kubernetes postrouting rules", new_only=False),
)
#: The two jumps that are checked to detect a flush.
ENTRY_JUMPS: Final = tuple(
    jump for jump in JUMPS if (jump.source, jump.target) in (("PREROUTING", SERVICES), ("FORWARD", FORWARD))
)
LOCALHOST_JUMPS: Final = (
    Jump("filter", "INPUT", LOCALHOST, new_only=False),
    Jump("filter", "OUTPUT", LOCALHOST, new_only=False),
)


def static_rules(
    *, mark: int, drop_invalid: bool, localhost_node_ports: bool
) -> dict[str, dict[str, list[str]]]:
    """Returns the shared chains and their static rules, by table.

    ``drop_invalid`` drops packets that conntrack marks as invalid. They would reach the client with the
    endpoint's address and reset the connection. ``localhost_node_ports`` blocks remote traffic to
    127.0.0.0/8, which route_localnet would otherwise allow.
    """
    by_table: dict[str, dict[str, list[str]]] = {
        table: {chain: [] for chain in names} for table, names in COMMON.items()
    }
    bit = f"0x{mark:x}"
    by_table["nat"][POSTROUTING] = [
        f"-m mark ! --mark {bit}/{bit} -j RETURN",
        f"-j MARK --xor-mark {bit}",
        '-m comment --comment "kubernetes service traffic requiring SNAT" -j MASQUERADE --random-fully',
    ]
    by_table["nat"][MARK] = [f"-j MARK --or-mark {bit}"]
    by_table["filter"][FORWARD] = [
        *(["-m conntrack --ctstate INVALID -j DROP"] if drop_invalid else ()),
        f'-m comment --comment "kubernetes forwarding rules" -m mark --mark {bit}/{bit} -j ACCEPT',
        '-m comment --comment "kubernetes forwarding conntrack rule" '
        "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
    ]
    if localhost_node_ports:
        by_table["filter"][LOCALHOST] = [
            '-m comment --comment "block incoming localnet connections" -d 127.0.0.0/8 ! -s 127.0.0.0/8 '
            "-m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP"
        ]
    return by_table
