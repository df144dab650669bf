"""Compiles NetworkPolicies to nftables chains.

A policy has one chain for each direction that it isolates. Rules match peers through sets, so pod changes
update only set elements. Each distinct selector or named port has one set per IP family, shared by all
policies. A named port is looked up with the destination address, so it resolves per pod.

Source: networking.k8s.io/v1 NetworkPolicy; kubernetes.io/docs/concepts/services-networking/network-policies.
"""

import hashlib
import ipaddress
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from control_plane.api import selectors, validation_names
from control_plane.api.meta import Object, name_of, namespace_of
from control_plane.api.selectors import LabelSelector
from control_plane.component_base.nftables import Ruleset
from control_plane.node.network.policy import families, limits
from control_plane.node.network.policy.families import Family

INGRESS, EGRESS = "ingress", "egress"
DIRECTIONS = (INGRESS, EGRESS)
#: Policies allow DNS by selecting its pods, but our cluster DNS runs on the hosts. Its endpoints therefore
#: count as pods with these labels, on the DNS Service's ports only.
DNS_NAMESPACE, DNS_SERVICE, DNS_LABELS = "kube-system", "kube-dns", {"k8s-app": "kube-dns"}
#: Policies also name this port, whereas our cluster DNS may listen on another one.
_DNS_PORT: Final = 53
#: For each direction: the field with the rules, the field with the peers, and the peer's address in nftables.
_FIELDS: Final = {INGRESS: ("ingress", "from", "saddr"), EGRESS: ("egress", "to", "daddr")}


class PodSelection(msgspec.Struct, frozen=True):
    """Pods of one namespace, or of all that ``namespaces`` selects."""

    pods: LabelSelector
    namespace: str = ""
    namespaces: LabelSelector | None = None

    def matches(self, namespace: str, namespace_labels: Mapping[str, str], labels: Mapping[str, str]) -> bool:
        if self.namespaces is None:
            return namespace == self.namespace and self.pods.matches(labels)
        return self.namespaces.matches(namespace_labels) and self.pods.matches(labels)

    @property
    def can_select_dns_pods(self) -> bool:
        return self.namespaces is not None or self.namespace == DNS_NAMESPACE

    @property
    def dns_set_name(self) -> str:
        return f"dns-{self.nft_set_name}"

    @property
    def nft_set_name(self) -> str:
        scope = self.namespace if self.namespaces is None else f"[{self.namespaces}]"
        return f"pods-{_digest(f'{scope}/{self.pods}')}"


class NamedPort(msgspec.Struct, frozen=True):
    """A named container port, matched through a set of pod addresses and port numbers."""

    protocol: str
    name: str

    @property
    def nft_set_name(self) -> str:
        return f"port-{self.protocol}-{self.name}"


#: The endpoints of cluster DNS by protocol, which an egress rule for port 53 allows on whichever port they
#: have. No container port has such a name.
DNS_PORTS: Final = {protocol: NamedPort(protocol, str(_DNS_PORT)) for protocol in ("tcp", "udp")}


class Policy(msgspec.Struct, frozen=True):
    """A compiled policy. ``chains`` names the chain of allow rules for each isolated direction."""

    pods: LabelSelector
    chains: Mapping[str, str]


class Policies(msgspec.Struct, frozen=True):
    """All compiled policies, with the selectors and named ports that pods are matched against."""

    by_namespace: Mapping[str, Sequence[Policy]]
    selections: frozenset[PodSelection]
    named_ports: frozenset[NamedPort]
    ruleset: Ruleset
    rejected: Sequence[tuple[Object, str]] = ()
    """Policies that allow nothing because they cannot be compiled, with the reason."""
    peers_by_namespace: Mapping[str, Sequence[PodSelection]] = {}
    """``selections`` by the one namespace that they apply to; "" for those with a namespaceSelector."""


#: A match expression with its IP family, or None if it applies to both.
type Match = tuple[Family | None, str]
_ANY: Final[list[Match]] = [(None, "")]
#: A rule with more IP blocks than this matches them as one set.
_MAX_INLINE_BLOCKS: Final = 8
#: nft builds a new set for each repetition of a list of ports.
_MAX_REPEATED_PORT_BYTES: Final = 4096


class _ResourceUsage:
    """Tracks the rules and sets that policies need, to enforce the limits."""

    def __init__(self, cluster: Sequence[Family]) -> None:
        self.families = cluster
        self.pod_selections: set[PodSelection] = set()
        self.named_ports: set[NamedPort] = set()
        self.dns_ports: set[NamedPort] = set()
        self.rule_count = 0
        self.rule_bytes = 0

    def add(self, other: _ResourceUsage) -> None:
        self.pod_selections |= other.pod_selections
        self.named_ports |= other.named_ports
        self.dns_ports |= other.dns_ports
        self.rule_count += other.rule_count
        self.rule_bytes += other.rule_bytes

    def check(self, used: _ResourceUsage) -> None:
        """Checks one policy's needs, given what its namespace has ``used``. Raises: ValueError."""
        if self.rule_count > limits.POLICY_RULES:
            raise ValueError(f"its peers times its ports exceed {limits.POLICY_RULES} rules")
        selections, ports = self.pod_selections - used.pod_selections, self.named_ports - used.named_ports
        set_count = len(used.pod_selections) + len(used.named_ports) + len(selections) + len(ports)
        cluster_peers = 0
        if any(selection.namespaces is not None for selection in selections):
            cluster_peers = sum(item.namespaces is not None for item in (*used.pod_selections, *selections))
        for count, limit, noun in (
            (used.rule_count + self.rule_count, limits.NAMESPACE_POLICY_RULES, "rules"),
            (used.rule_bytes + self.rule_bytes, limits.NAMESPACE_POLICY_BYTES, "bytes of rules"),
            (set_count, limits.NAMESPACE_POLICY_SETS, "distinct peer selectors and named ports"),
            (cluster_peers, limits.NAMESPACE_CLUSTER_PEERS, "distinct peers with a namespaceSelector"),
        ):
            if count > limit:
                raise ValueError(f"the policies of its namespace would have more than {limit} {noun}")


def compile_policies(objects: Iterable[Object], cluster: Sequence[Family] = (families.IPV4,)) -> Policies:
    """Compiles all policies for the IP families in ``cluster``.

    A policy that is invalid or beyond a limit still isolates its pods, but allows nothing.
    """
    usage_by_namespace: dict[str, _ResourceUsage] = {}
    by_namespace: dict[str, list[Policy]] = {}
    chains: dict[str, tuple[str, ...]] = {}
    rejected_policies: list[tuple[Object, str]] = []
    for obj in sorted(
        objects, key=lambda item: (str(item["metadata"].get("creationTimestamp")), name_of(item))
    ):
        spec, namespace = obj.get("spec") or {}, namespace_of(obj)
        chain_names = {direction: _chain_name(direction, obj) for direction in isolated_directions(spec)}
        pods = selectors.EVERYTHING
        try:
            pods = selectors.from_label_selector(spec.get("podSelector") or {})
            chains |= _build_policy_chains(
                chain_names,
                spec,
                namespace,
                usage_by_namespace.setdefault(namespace, _ResourceUsage(cluster)),
            )
        except ValueError as error:
            chains |= dict.fromkeys(chain_names.values(), ())
            rejected_policies.append((obj, str(error)))
        by_namespace.setdefault(namespace, []).append(Policy(pods, chain_names))
    usage = _ResourceUsage(cluster)
    for namespace_usage in usage_by_namespace.values():
        usage.add(namespace_usage)
    peers: dict[str, list[PodSelection]] = {}
    for selection in usage.pod_selections:
        peers.setdefault(selection.namespace, []).append(selection)
    set_declarations: dict[str, str] = {}
    for ip_family in cluster:
        for selection in usage.pod_selections:
            set_declarations[selection.nft_set_name + ip_family.suffix] = f"type {ip_family.address};"
            if selection.can_select_dns_pods:
                set_type = f"type {ip_family.address} . inet_proto . inet_service;"
                set_declarations[selection.dns_set_name + ip_family.suffix] = set_type
        for port in usage.named_ports | usage.dns_ports:
            set_declarations[port.nft_set_name + ip_family.suffix] = (
                f"type {ip_family.address} . inet_service;"
            )
    return Policies(
        by_namespace,
        frozenset(usage.pod_selections),
        frozenset(usage.named_ports | usage.dns_ports),
        Ruleset(chains, set_declarations),
        rejected_policies,
        peers,
    )


def isolated_directions(spec: Mapping[str, Any]) -> tuple[str, ...]:
    """Returns ``policyTypes``, which defaults to ingress, plus egress if there are egress rules."""
    types = spec.get("policyTypes") or (["Ingress", "Egress"] if spec.get("egress") else ["Ingress"])
    return tuple(direction for direction in DIRECTIONS if direction.capitalize() in types)


def _build_policy_chains(
    names: Mapping[str, str], spec: Mapping[str, Any], namespace: str, total_usage: _ResourceUsage
) -> dict[str, tuple[str, ...]]:
    """A policy's chains, by ``names`` for each direction. They are counted before they are expanded, and
    added to what the namespace has in ``total_usage``. Raises: ValueError."""
    usage = _ResourceUsage(total_usage.families)
    matches_by_direction = {
        name: list(_peer_and_port_matches(direction, spec, namespace, usage))
        for direction, name in names.items()
    }
    usage.check(total_usage)
    total_usage.add(usage)
    chains: dict[str, tuple[str, ...]] = {}
    for name, rule_matches in matches_by_direction.items():
        chains[name] = tuple(rule for peers, ports in rule_matches for rule in _rules(peers, ports, chains))
    return chains


def _rules(peers: list[Match], ports: list[Match], chains: dict[str, tuple[str, ...]]) -> list[str]:
    """One rule for each peer and port. Many ports go into a chain instead, which is added to ``chains``."""
    if len(peers) > 1 and len(peers) * sum(len(port) for _, port in ports) > _MAX_REPEATED_PORT_BYTES:
        port_rules = tuple(f"{port} accept" for _, port in ports)
        name = f"ports-{hashlib.sha256(repr(port_rules).encode()).hexdigest()[:40]}"
        chains[name] = port_rules
        return [f"{peer} jump {name}" for _, peer in peers]
    return [
        " ".join(filter(None, (peer, port, "accept")))
        for peer_family, peer in peers
        for port_family, port in ports
        if None in (peer_family, port_family) or peer_family == port_family
    ]


def _peer_and_port_matches(
    direction: str, spec: Mapping[str, Any], namespace: str, usage: _ResourceUsage
) -> Iterable[tuple[list[Match], list[Match]]]:
    """The peers and ports of each rule in one direction. An empty or missing list allows everything. A list
    with only IP blocks of a family that the cluster lacks allows nothing."""
    rules_field, peers_field, addr_field = _FIELDS[direction]
    for rule in spec.get(rules_field) or ():
        peers = (
            _peer_list_matches(rule[peers_field], addr_field, namespace, usage)
            if rule.get(peers_field)
            else _ANY
        )
        ports = list(dict.fromkeys(_port_matches(rule["ports"], usage))) if rule.get("ports") else _ANY
        usage.rule_count += len(peers) * len(ports)
        usage.rule_bytes += sum(len(text) for _, text in peers) * len(ports)
        usage.rule_bytes += sum(len(text) for _, text in ports) * len(peers)
        yield peers, ports
        # These do not count towards the limits, so that a policy which earlier releases accepted still fits.
        if direction == EGRESS and (dns_ports := _allowed_dns_ports(rule.get("ports") or ())):
            usage.dns_ports.update(dns_ports)
            yield peers, [match for port in dns_ports for match in _named_port_matches(port, usage.families)]


def _allowed_dns_ports(ports: Sequence[Mapping[str, Any]]) -> list[NamedPort]:
    protocols = {
        (item.get("protocol") or "TCP").lower()
        for item in ports
        if isinstance(port := item.get("port"), int) and port <= _DNS_PORT <= (item.get("endPort") or port)
    }
    return [port for protocol, port in DNS_PORTS.items() if protocol in protocols]


def _named_port_matches(port: NamedPort, cluster: Sequence[Family]) -> list[Match]:
    return [
        (family, f"{family.name} daddr . {port.protocol} dport @{port.nft_set_name}{family.suffix}")
        for family in cluster
    ]


def _peer_list_matches(
    peers: Sequence[Mapping[str, Any]], addr_field: str, namespace: str, usage: _ResourceUsage
) -> list[Match]:
    matches: list[Match] = []
    blocks = [peer["ipBlock"]["cidr"] for peer in peers if _is_ip_block_without_except(peer)]
    if len(blocks) > _MAX_INLINE_BLOCKS:
        peers = [peer for peer in peers if not _is_ip_block_without_except(peer)]
        for family in usage.families:
            if cidrs := [cidr for cidr in blocks if families.family_of(cidr) == family]:
                matches.append((family, f"{family.name} {addr_field} {_network_set(cidrs)}"))
    matches.extend(match for peer in peers for match in _peer_matches(peer, addr_field, namespace, usage))
    return list(dict.fromkeys(matches))


def _is_ip_block_without_except(peer: Mapping[str, Any]) -> bool:
    return bool(peer.get("ipBlock")) and not peer["ipBlock"].get("except")


def _peer_matches(
    peer: Mapping[str, Any], addr_field: str, namespace: str, usage: _ResourceUsage
) -> Iterable[Match]:
    if peer.get("ipBlock"):
        family = families.family_of(peer["ipBlock"]["cidr"])
        if family in usage.families:
            yield family, _ip_block_match(peer["ipBlock"], f"{family.name} {addr_field}")
        return
    pods = selectors.from_label_selector(peer.get("podSelector") or {})
    if peer.get("namespaceSelector") is None:
        selection = PodSelection(pods, namespace)
    else:
        selection = PodSelection(pods, namespaces=selectors.from_label_selector(peer["namespaceSelector"]))
    usage.pod_selections.add(selection)
    for family in usage.families:
        yield family, f"{family.name} {addr_field} @{selection.nft_set_name}{family.suffix}"
        if addr_field == "daddr" and selection.can_select_dns_pods:
            name = selection.dns_set_name + family.suffix
            yield family, f"{family.name} daddr . meta l4proto . th dport @{name}"


def _ip_block_match(block: Mapping[str, Any], addr_field: str) -> str:
    match = f"{addr_field} {_parse_network(block['cidr'])}"
    # An exception of the other family excludes nothing, and nft would reject it.
    except_cidrs = [
        cidr
        for cidr in block.get("except") or ()
        if families.family_of(cidr) == families.family_of(block["cidr"])
    ]
    return f"{match} {addr_field} != {_network_set(except_cidrs)}" if except_cidrs else match


def _network_set(cidrs: Iterable[str]) -> str:
    """An anonymous set of networks of one family, which must not overlap."""
    networks: list[Any] = [_parse_network(cidr) for cidr in cidrs]
    return f"{{ {', '.join(map(str, ipaddress.collapse_addresses(networks)))} }}"


def _parse_network(cidr: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    """Parses as the API server does, which has accepted leading zeros. Raises: ValueError."""
    network = validation_names.parse_cidr(cidr)
    if network is None or (network.version == 6) != (":" in cidr):
        raise ValueError(f"{cidr!r} is not a valid CIDR")
    return network


def _port_matches(ports: Sequence[Mapping[str, Any]], usage: _ResourceUsage) -> list[Match]:
    """A match for all numbers of a protocol, and one for each name."""
    ranges: dict[str, list[tuple[int, int]]] = {}
    all_port_protocols: set[str] = set()
    matches: list[Match] = []
    for item in ports:
        protocol = (item.get("protocol") or "TCP").lower()
        port = item.get("port")
        if port is None:
            all_port_protocols.add(protocol)
        elif isinstance(port, str):
            named_port = NamedPort(protocol, port)
            usage.named_ports.add(named_port)
            matches.extend(_named_port_matches(named_port, usage.families))
        else:
            ranges.setdefault(protocol, []).append((port, item.get("endPort") or port))
    matches.extend(
        (None, f"{protocol} dport {{ {', '.join(_merge_port_ranges(port_ranges))} }}")
        for protocol, port_ranges in ranges.items()
    )
    matches.extend((None, f"meta l4proto {protocol}") for protocol in sorted(all_port_protocols))
    return matches


def _merge_port_ranges(ranges: Iterable[tuple[int, int]]) -> Iterable[str]:
    """Merges port ranges, because the ranges in a set must not overlap."""
    merged_ranges: list[tuple[int, int]] = []
    for first_port, last_port in sorted(ranges):
        if merged_ranges and first_port <= merged_ranges[-1][1] + 1:
            merged_ranges[-1] = (merged_ranges[-1][0], max(last_port, merged_ranges[-1][1]))
        else:
            merged_ranges.append((first_port, last_port))
    return (
        str(first_port) if first_port == last_port else f"{first_port}-{last_port}"
        for first_port, last_port in merged_ranges
    )


def _chain_name(direction: str, obj: Object) -> str:
    """Returns a readable chain name with a hash for uniqueness, within nft's 127 characters."""
    text = f"{namespace_of(obj)}/{name_of(obj)}"
    return f"{direction}-{_digest(text)}-{text}"[:120]


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]
