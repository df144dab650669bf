"""Compiles Services to nftables chains, verdict maps and sets.

The layout follows upstream's. One verdict map lookup leads to the service port's chain, which picks an
endpoint chain that applies DNAT. ``render_transaction`` turns the difference between two rulesets into an
atomic ``nft -f`` script, so the cost is proportional to the change.

Source: k8s.io/kubernetes/pkg/proxy/nftables (proxier.go, README.md).
"""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from control_plane.component_base import nftables
from control_plane.node.kube_proxy.endpoint_selection import endpoints_by_policy
from control_plane.node.kube_proxy.mode import Entry, Node, allowed_sources
from control_plane.node.kube_proxy.nftables.table import TABLE
from control_plane.node.kube_proxy.services import Backends, Endpoint, ServicePort

_MAX_LINEAR_CHAINS: Final = 32


class Ruleset(msgspec.Struct, frozen=True):
    """An immutable set of nftables objects.

    ``chains`` holds rules by chain name, and ``maps`` elements by map name, with empty values for sets.
    ``affinity`` holds the dynamic sets' timeouts in seconds.
    """

    chains: Mapping[str, tuple[str, ...]]
    maps: Mapping[str, Mapping[str, str]]
    affinity: Mapping[str, int]


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8].upper()


def chain_name(kind: str, port: ServicePort, tail: str = "") -> str:
    """Returns a readable chain name with a hash for uniqueness. nft allows 127 characters."""
    text = f"{port.namespace}/{port.name}/{port.protocol}/{port.port_name}{tail}"
    safe_name = f"{kind}-{_digest(text)}-{text}".replace(":", ".").replace("[", "").replace("]", "")
    return safe_name[:120]


def _map_key(ip: str, port: ServicePort) -> str:
    """Returns the map key for a Service address and port."""
    return f"{ip} . {port.protocol} . {port.port}"


class _Maps:
    """Elements being collected, by map."""

    def __init__(self, elements: dict[str, dict[str, str]]) -> None:
        self._elements = elements

    def put(self, name: str, key: str, value: str) -> None:
        self._elements.setdefault(name, {})[key] = value


class Compiler:
    """Builds a ``Ruleset`` from service ports. ``family``: "ip" or "ip6"."""

    def __init__(self, *, family: str, node: Node, masquerade_all: bool) -> None:
        self._family = family
        # Non-pod traffic to ClusterIPs is masqueraded.
        self._pod_traffic_match, self._non_pod_traffic_match = pod_traffic_matches(family, node)
        self._masquerade_all = masquerade_all
        self._node_settings = node

    def compile(self, services: Iterable[Entry]) -> Ruleset:
        chains: dict[str, tuple[str, ...]] = {}
        maps: dict[str, dict[str, str]] = {}
        affinity: dict[str, int] = {}
        for port, backends in services:
            self._add_service_rules(port, backends, chains, _Maps(maps), affinity)
        return Ruleset(chains, maps, affinity)

    def _add_service_rules(
        self,
        port: ServicePort,
        backends: Backends,
        chains: dict[str, tuple[str, ...]],
        maps: _Maps,
        affinity: dict[str, int],
    ) -> None:
        maps.put("cluster-ips", port.cluster_ip, "")
        policies = dict(zip(("service", "local"), endpoints_by_policy(port, backends), strict=True))
        for endpoint in dict.fromkeys((*policies["service"], *policies["local"])):
            self._add_endpoint_chain(port, endpoint, chains, affinity)
        internal_chain_kind = "local" if port.internal_local else "service"
        for policy, endpoints in policies.items():
            if endpoints:
                masquerade_rules = self._masquerade_rules(port) if policy == internal_chain_kind else ()
                chains[chain_name(policy, port)] = (
                    *masquerade_rules,
                    *self._endpoint_selection_rules(port, endpoints),
                )
        key = _map_key(port.cluster_ip, port)
        if policies[internal_chain_kind]:
            maps.put("service-ips", key, f"goto {chain_name(internal_chain_kind, port)}")
        elif backends.any_endpoints:
            maps.put("no-endpoint-services", key, "drop")
        else:
            maps.put("no-endpoint-services", key, "goto reject-chain")
        if port.has_external_address:
            self._add_external_rules(port, backends, chains, maps)

    def _add_external_rules(
        self,
        port: ServicePort,
        backends: Backends,
        chains: dict[str, tuple[str, ...]],
        maps: _Maps,
    ) -> None:
        keys = [_map_key(ip, port) for ip in (*port.external_ips, *port.load_balancer_ips)]
        node_key = f"{port.protocol} . {port.node_port}" if port.node_port else ""
        if backends.any_endpoints:
            chain = chain_name("external", port)
            chains[chain] = self._external_chain_rules(port, backends)
            for key in keys:
                maps.put("service-ips", key, f"goto {chain}")
            if node_key:
                maps.put("service-nodeports", node_key, f"goto {chain}")
        if port.source_ranges and port.load_balancer_ips:
            self._add_firewall_chain(port, chains, maps)
        if not (backends.local if port.external_local else backends.cluster):
            # With policy Local the node itself still reaches endpoints elsewhere.
            verdict = "goto drop-from-outside" if backends.any_endpoints else "goto reject-chain"
            for key in keys:
                maps.put("no-endpoint-services", key, verdict)
            if node_key:
                maps.put("no-endpoint-nodeports", node_key, verdict)

    def _external_chain_rules(self, port: ServicePort, backends: Backends) -> tuple[str, ...]:
        service = chain_name("service", port)
        if not port.external_local:
            return ("jump mark-for-masquerade", f"goto {service}")
        # Pods and the node itself may reach any endpoint by an external address.
        return (
            *((f"{self._pod_traffic_match} goto {service}",) if self._pod_traffic_match else ()),
            "fib saddr type local jump mark-for-masquerade",
            f"fib saddr type local goto {service}",
            *((f"goto {chain_name('local', port)}",) if backends.local else ()),
        )

    def _add_firewall_chain(
        self,
        port: ServicePort,
        chains: dict[str, tuple[str, ...]],
        maps: _Maps,
    ) -> None:
        chain = chain_name("firewall", port)
        sources = ", ".join(allowed_sources(port, self._node_settings))
        chains[chain] = (f"{self._family} saddr != {{ {sources} }} drop",)
        for ip in port.load_balancer_ips:
            maps.put("firewall-ips", _map_key(ip, port), f"goto {chain}")

    def _masquerade_rules(self, port: ServicePort) -> tuple[str, ...]:
        address = f"{self._family} daddr {port.cluster_ip}"
        if self._masquerade_all:
            return (f"{address} jump mark-for-masquerade",)
        if self._non_pod_traffic_match:
            return (f"{address} {self._non_pod_traffic_match} jump mark-for-masquerade",)
        return ()

    def _endpoint_selection_rules(
        self, port: ServicePort, endpoints: tuple[Endpoint, ...]
    ) -> tuple[str, ...]:
        """Returns rules that select an endpoint by session affinity, or else at random."""
        names = [chain_name("endpoint", port, f"__{item.ip}/{item.port}") for item in endpoints]
        rules: list[str] = []
        if port.affinity_seconds and len(names) > 1:
            rules.extend(
                f"{self._family} saddr @{_affinity_set_name(port, name)} goto {name}" for name in names
            )
        return (*rules, *_random_goto_rules(names))

    def _add_endpoint_chain(
        self,
        port: ServicePort,
        endpoint: Endpoint,
        chains: dict[str, tuple[str, ...]],
        affinity: dict[str, int],
    ) -> None:
        name = chain_name("endpoint", port, f"__{endpoint.ip}/{endpoint.port}")
        rules = [f"{self._family} saddr {endpoint.ip} jump mark-for-masquerade"]
        if port.affinity_seconds:
            affinity[_affinity_set_name(port, name)] = port.affinity_seconds
            rules.append(f"update @{_affinity_set_name(port, name)} {{ {self._family} saddr }}")
        target = f"[{endpoint.ip}]" if ":" in endpoint.ip else endpoint.ip
        rules.append(f"meta l4proto {port.protocol} dnat to {target}:{endpoint.port}")
        chains[name] = tuple(rules)


def _random_goto_rules(chains: list[str]) -> list[str]:
    """Returns rules that pick one of the chains with equal probability.

    Each anonymous map makes the kernel scan the whole transaction, and thousands took half a minute. So short
    lists use sequential rules, which only a connection's first packet traverses.
    """
    if len(chains) > _MAX_LINEAR_CHAINS:
        choices = ", ".join(f"{number} : goto {name}" for number, name in enumerate(chains))
        return [f"numgen random mod {len(chains)} vmap {{ {choices} }}"]
    *leading_chains, last_chain = chains
    remaining_counts = range(len(chains), 1, -1)
    goto_rules = [
        f"numgen random mod {count} == 0 goto {name}"
        for count, name in zip(remaining_counts, leading_chains, strict=True)
    ]
    return [*goto_rules, f"goto {last_chain}"]


def _affinity_set_name(port: ServicePort, chain: str) -> str:
    """Names an affinity set. The name includes the timeout, which cannot be changed on an existing set."""
    return f"affinity-{port.affinity_seconds}-{chain.removeprefix('endpoint-')}"[:120]


def pod_traffic_matches(family: str, node: Node) -> tuple[str, str]:
    """Returns the matches for pod and non-pod traffic. Both are empty if it cannot be detected."""
    if not node.pods:
        return "", ""
    if node.by_interface:
        return f'iifname "{node.pods}"', f'iifname != "{node.pods}"'
    return f"{family} saddr {node.pods}", f"{family} saddr != {node.pods}"


EMPTY = Ruleset({}, {}, {})


def merge_rulesets(parts: Iterable[Ruleset]) -> Ruleset:
    """Merges rulesets. For duplicate map keys, the first element wins."""
    chains: dict[str, tuple[str, ...]] = {}
    maps: dict[str, dict[str, str]] = {}
    affinity: dict[str, int] = {}
    for ruleset in parts:
        chains.update(ruleset.chains)
        affinity.update(ruleset.affinity)
        for name, elements in ruleset.maps.items():
            merged_map = maps.setdefault(name, {})
            for key, value in elements.items():
                merged_map.setdefault(key, value)
    return Ruleset(chains, maps, affinity)


def node_port_address_set(addresses: Iterable[str]) -> Ruleset:
    """Builds the set of NodePort addresses."""
    return Ruleset({}, {"nodeport-ips": dict.fromkeys(addresses, "")}, {})


def service_cidr_set(cidrs: Iterable[str]) -> Ruleset:
    """Builds the set of Service CIDRs, in which traffic to an address without a Service is dropped."""
    return Ruleset({}, {"service-cidrs": dict.fromkeys(cidrs, "")}, {})


def render_transaction(old: Ruleset, new: Ruleset, *, family: str) -> str:
    """An ``nft -f`` script that leads from ``old`` to ``new`` atomically; empty when they are equal."""
    return nftables.render_transaction(
        f"{family} {TABLE}", _to_generic_ruleset(old, family), _to_generic_ruleset(new, family)
    )


def _to_generic_ruleset(ruleset: Ruleset, family: str) -> nftables.Ruleset:
    ip = "ipv6" if family == "ip6" else "ipv4"
    sets = {
        name: f"type {ip}_addr; flags dynamic,timeout; timeout {seconds}s;"
        for name, seconds in ruleset.affinity.items()
    }
    return nftables.Ruleset(ruleset.chains, sets, ruleset.maps)
