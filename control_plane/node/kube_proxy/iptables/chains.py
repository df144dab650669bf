"""Names of upstream's chains, the fixed ones with their rules, and the way into them. Pure.

People's tools know these names, so they are upstream's to the letter, with the hashes and comments.

Source: k8s.io/kubernetes/pkg/proxy/iptables/proxier.go.
"""

from __future__ import annotations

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
#: Whoever flushes the tables deletes it, which tells that the rules are gone.
CANARY: Final = "KUBE-PROXY-CANARY"
#: Upstream's kubelet makes the same chain with the same rule, so that it is never removed.
LOCALHOST: Final = "KUBE-FIREWALL"

CLUSTER_POLICY: Final = "KUBE-SVC-"
LOCAL_POLICY: Final = "KUBE-SVL-"
EXTERNAL: Final = "KUBE-EXT-"
SOURCE_RANGES: Final = "KUBE-FW-"
ENDPOINT: Final = "KUBE-SEP-"
#: Of chains that belong to one Service; all are in the table nat.
PREFIXES: Final = (CLUSTER_POLICY, LOCAL_POLICY, EXTERNAL, SOURCE_RANGES, ENDPOINT)

#: By table, chains that rules of all Services share or that have fixed ones.
COMMON: Final = {
    "mangle": (CANARY,),
    "filter": (SERVICES, EXTERNAL_SERVICES, FORWARD, NODE_PORTS, FIREWALL, CANARY),
    "nat": (SERVICES, NODE_PORTS, POSTROUTING, MARK, CANARY),
}


def name(prefix: str, service_port: str, protocol: str, endpoint: str = "") -> str:
    """Of a Service's chain; ``service_port`` is its namespace/name:port."""
    digest = hashlib.sha256(f"{service_port}{protocol}{endpoint}".encode()).digest()
    return prefix + base64.b32encode(digest)[:16].decode()


class Jump(msgspec.Struct, frozen=True):
    """From one of the kernel's chains into one of ours."""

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


_PORTALS: Final = "kubernetes service portals"
_EXTERNALLY: Final = "kubernetes externally-visible service portals"
_BALANCER: Final = "kubernetes load balancer firewall"
#: Each goes before what is there, so that the last one here is the first in its chain.
JUMPS: Final = (
    Jump("filter", "INPUT", EXTERNAL_SERVICES, _EXTERNALLY),
    Jump("filter", "FORWARD", EXTERNAL_SERVICES, _EXTERNALLY),
    Jump("filter", "INPUT", NODE_PORTS, "kubernetes health check service ports", new_only=False),
    Jump("filter", "FORWARD", SERVICES, _PORTALS),
    Jump("filter", "OUTPUT", SERVICES, _PORTALS),
    Jump("filter", "FORWARD", FORWARD, "kubernetes forwarding rules", new_only=False),
    Jump("filter", "INPUT", FIREWALL, _BALANCER),
    Jump("filter", "OUTPUT", FIREWALL, _BALANCER),
    Jump("filter", "FORWARD", FIREWALL, _BALANCER),
    Jump("nat", "OUTPUT", SERVICES, _PORTALS, new_only=False),
    Jump("nat", "PREROUTING", SERVICES, _PORTALS, new_only=False),
    Jump("nat", "POSTROUTING", POSTROUTING, "kubernetes postrouting rules", new_only=False),
)
#: Two of them tell whether the tables were flushed.
ENTRANCES: Final = tuple(
    jump for jump in JUMPS if (jump.source, jump.target) in (("PREROUTING", SERVICES), ("FORWARD", FORWARD))
)
LOCALHOST_JUMPS: Final = (
    Jump("filter", "INPUT", LOCALHOST, new_only=False),
    Jump("filter", "OUTPUT", LOCALHOST, new_only=False),
)


def fixed(*, mark: int, drop_invalid: bool, localhost_node_ports: bool) -> dict[str, dict[str, list[str]]]:
    """The common chains by table, with the rules that they have without any Service.

    Args:
        drop_invalid: a packet that connection tracking cannot place would reach its sender as the endpoint's,
            which resets the connection.
        localhost_node_ports: the kernel routes packets to 127.0.0.0/8 from elsewhere, so they are stopped.
    """
    found: dict[str, dict[str, list[str]]] = {
        table: {chain: [] for chain in names} for table, names in COMMON.items()
    }
    bit = f"0x{mark:x}"
    found["nat"][POSTROUTING] = [
        f"-m mark ! --mark {bit}/{bit} -j RETURN",
        f"-j MARK --xor-mark {bit}",
        '-m comment --comment "kubernetes service traffic requiring SNAT" -j MASQUERADE --random-fully',
    ]
    found["nat"][MARK] = [f"-j MARK --or-mark {bit}"]
    found["filter"][FORWARD] = [
        *(["-m conntrack --ctstate INVALID -j DROP"] if drop_invalid else ()),
        f'-m comment --comment "kubernetes forwarding rules" -m mark --mark {bit}/{bit} -j ACCEPT',
        '-m comment --comment "kubernetes forwarding conntrack rule" '
        "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
    ]
    if localhost_node_ports:
        found["filter"][LOCALHOST] = [
            '-m comment --comment "block incoming localnet connections" -d 127.0.0.0/8 ! -s 127.0.0.0/8 '
            "-m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP"
        ]
    return found
