"""Compiles Services to iptables rules, and rule changes to ``iptables-restore`` input.

A packet matches in KUBE-SERVICES or KUBE-NODEPORTS and jumps to the service port's chain. That picks an
endpoint chain, which applies DNAT. The filter table rejects traffic to Services without endpoints.

Source: k8s.io/kubernetes/pkg/proxy/iptables/proxier.go.
"""

import ipaddress
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from control_plane.node.kube_proxy.endpoint_selection import endpoints_by_policy
from control_plane.node.kube_proxy.iptables import chains
from control_plane.node.kube_proxy.mode import Entry, Node, allowed_sources
from control_plane.node.kube_proxy.services import Backends, Endpoint, ServicePort

#: Rules by table and chain. None marks an existing chain with unknown rules.
type Tables = Mapping[str, Mapping[str, tuple[str, ...] | None]]


class ServiceRules(msgspec.Struct, frozen=True):
    """One Service's rules. ``shared`` holds (table, chain, rule) entries, and ``own`` its nat chains."""

    shared: tuple[tuple[str, str, str], ...]
    own: Mapping[str, tuple[str, ...]]


def _comment(text: str) -> str:
    return f'-m comment --comment "{text}"'


class _PortChains:
    """The chain names and matches that a service port's rules share."""

    def __init__(self, port: ServicePort) -> None:
        self.protocol_match = f"-m {port.protocol} -p {port.protocol}"
        self.cluster_chain, self.local_chain, self.external_chain, self.firewall_chain = (
            chains.chain_name(prefix, port.key, port.protocol)
            for prefix in (
                chains.CLUSTER_POLICY,
                chains.LOCAL_POLICY,
                chains.EXTERNAL,
                chains.SOURCE_RANGES,
            )
        )
        self._service_port = port

    def destination_match(self, comment: str, ip: str) -> str:
        """Matches packets to one of the Service's addresses."""
        return (
            f"{_comment(f'{self._service_port.key} {comment}')} "
            f"{self.protocol_match} -d {ip} --dport {self._service_port.port}"
        )


class Compiler:
    """Compiles one Service. ``comments`` annotates endpoint rules, which is expensive in large clusters."""

    def __init__(self, *, node: Node, masquerade_all: bool, comments: bool = True) -> None:
        self._masquerade_all = masquerade_all
        self._emit_comments = comments
        self._node_settings = node
        self._pod_traffic_match = ""
        if node.pods:
            self._pod_traffic_match = (
                f"-i {node.pods.replace('*', '+')}" if node.by_interface else f"-s {node.pods}"
            )

    def compile(self, entries: Iterable[Entry]) -> ServiceRules:
        shared_rules: list[tuple[str, str, str]] = []
        nat_chains: dict[str, tuple[str, ...]] = {}
        for port, backends in entries:
            names = _PortChains(port)
            self._add_internal_rules(port, backends, names, shared_rules)
            if port.has_external_address:
                self._add_external_rules(port, backends, names, shared_rules, nat_chains)
            if port.health_check_node_port:
                text = f"{port.key} health check node port"
                rule = f"{_comment(text)} -m tcp -p tcp --dport {port.health_check_node_port} -j ACCEPT"
                shared_rules.append(("filter", chains.NODE_PORTS, rule))
            self._add_endpoint_chains(port, backends, names, nat_chains)
        return ServiceRules(tuple(shared_rules), nat_chains)

    def _add_internal_rules(
        self,
        port: ServicePort,
        backends: Backends,
        names: _PortChains,
        shared_rules: list[tuple[str, str, str]],
    ) -> None:
        if backends.local if port.internal_local else backends.any_endpoints:
            chain = names.local_chain if port.internal_local else names.cluster_chain
            rule = f"{names.destination_match('cluster IP', port.cluster_ip)} -j {chain}"
            shared_rules.append(("nat", chains.SERVICES, rule))
        else:
            comment, verdict = _no_endpoints_verdict(backends)
            rule = f"{names.destination_match(comment, port.cluster_ip)} -j {verdict}"
            shared_rules.append(("filter", chains.SERVICES, rule))

    def _add_external_rules(
        self,
        port: ServicePort,
        backends: Backends,
        names: _PortChains,
        shared_rules: list[tuple[str, str, str]],
        nat_chains: dict[str, tuple[str, ...]],
    ) -> None:
        has_source_ranges = bool(backends.any_endpoints and port.source_ranges and port.load_balancer_ips)
        if backends.any_endpoints:
            lb_chain = names.firewall_chain if has_source_ranges else names.external_chain
            shared_rules += [
                ("nat", chains.SERVICES, f"{names.destination_match(f'{ip_type} IP', ip)} -j {chain}")
                for ip_type, addresses, chain in (
                    ("external", port.external_ips, names.external_chain),
                    ("loadbalancer", port.load_balancer_ips, lb_chain),
                )
                for ip in addresses
            ]
            if port.node_port:
                rule = (
                    f"{_comment(port.key)} {names.protocol_match} "
                    f"--dport {port.node_port} -j {names.external_chain}"
                )
                shared_rules.append(("nat", chains.NODE_PORTS, rule))
            nat_chains[names.external_chain] = self._external_chain_rules(port, backends, names)
        if has_source_ranges:
            nat_chains[names.firewall_chain] = self._firewall_rules(port, names)
            text = f"traffic not accepted by {names.firewall_chain}"
            shared_rules += [
                ("filter", chains.FIREWALL, f"{names.destination_match(text, ip)} -j DROP")
                for ip in port.load_balancer_ips
            ]
        if not (backends.local if port.external_local else backends.any_endpoints):
            comment, verdict = _no_endpoints_verdict(backends)
            shared_rules += [
                ("filter", chains.EXTERNAL_SERVICES, f"{names.destination_match(comment, ip)} -j {verdict}")
                for ip in (*port.external_ips, *port.load_balancer_ips)
            ]
            if port.node_port:
                rule = (
                    f"{_comment(f'{port.key} {comment}')} -m addrtype "
                    f"--dst-type LOCAL {names.protocol_match} "
                    f"--dport {port.node_port} -j {verdict}"
                )
                shared_rules.append(("filter", chains.EXTERNAL_SERVICES, rule))

    def _external_chain_rules(
        self, port: ServicePort, backends: Backends, names: _PortChains
    ) -> tuple[str, ...]:
        def comment(text: str) -> str:
            return _comment(f"{text} for {port.key} external destinations")

        if not port.external_local:
            return (f"{comment('masquerade traffic')} -j {chains.MARK}", f"-j {names.cluster_chain}")
        # Pods and the node itself may reach any endpoint by an external address.
        local_match = "-m addrtype --src-type LOCAL"
        return (
            *(
                (f"{comment('pod traffic')} {self._pod_traffic_match} -j {names.cluster_chain}",)
                if self._pod_traffic_match
                else ()
            ),
            f"{comment('masquerade LOCAL traffic')} {local_match} -j {chains.MARK}",
            f"{comment('route LOCAL traffic')} {local_match} -j {names.cluster_chain}",
            *((f"-j {names.local_chain}",) if backends.local else ()),
        )

    def _firewall_rules(self, port: ServicePort, names: _PortChains) -> tuple[str, ...]:
        """Allows the load balancer's source ranges. Other traffic skips DNAT, and KUBE-PROXY-FIREWALL drops
        it.
        """
        comment = _comment(f"{port.key} loadbalancer IP")
        return (
            *(
                f"{comment} -s {source} -j {names.external_chain}"
                for source in allowed_sources(port, self._node_settings)
            ),
            _comment(f"other traffic to {port.key} will be dropped by {chains.FIREWALL}"),
        )

    def _add_endpoint_chains(
        self,
        port: ServicePort,
        backends: Backends,
        names: _PortChains,
        nat_chains: dict[str, tuple[str, ...]],
    ) -> None:
        policies = dict(
            zip((names.cluster_chain, names.local_chain), endpoints_by_policy(port, backends), strict=True)
        )
        internal_chain = names.local_chain if port.internal_local else names.cluster_chain
        for chain, endpoints in policies.items():
            if endpoints:
                masquerade_rules = self._masquerade_rules(port, names) if chain == internal_chain else ()
                nat_chains[chain] = (*masquerade_rules, *self._endpoint_selection_rules(port, endpoints))
        for endpoint in dict.fromkeys(item for endpoints in policies.values() for item in endpoints):
            chain = _endpoint_chain(port, endpoint)
            comment = f"{_comment(port.key)} " if self._emit_comments else ""
            affinity_match = f"-m recent --name {chain} --set " if port.affinity_seconds else ""
            nat_chains[chain] = (
                f"{comment}-s {endpoint.ip} -j {chains.MARK}",
                f"{comment}{affinity_match}{names.protocol_match} -j DNAT "
                f"--to-destination {_endpoint_address(endpoint)}",
            )

    def _masquerade_rules(self, port: ServicePort, names: _PortChains) -> tuple[str, ...]:
        """Masquerades non-pod traffic to the ClusterIP, so that replies return through this node."""
        cluster_ip_match = names.destination_match("cluster IP", port.cluster_ip)
        if self._masquerade_all:
            return (f"{cluster_ip_match} -j {chains.MARK}",)
        return (
            (f"{cluster_ip_match} ! {self._pod_traffic_match} -j {chains.MARK}",)
            if self._pod_traffic_match
            else ()
        )

    def _endpoint_selection_rules(self, port: ServicePort, endpoints: tuple[Endpoint, ...]) -> Iterable[str]:
        """Yields rules that select an endpoint by session affinity, or else at random."""
        targets = [
            (
                f"{_comment(f'{port.key} -> {_endpoint_address(endpoint)}')} " if self._emit_comments else "",
                _endpoint_chain(port, endpoint),
            )
            for endpoint in endpoints
        ]
        if port.affinity_seconds:
            for comment, chain in targets:
                recent_match = f"-m recent --name {chain} --rcheck --seconds {port.affinity_seconds} --reap"
                yield f"{comment}{recent_match} -j {chain}"
        for remaining_count, (comment, chain) in zip(range(len(targets), 0, -1), targets, strict=True):
            probability_match = (
                f"-m statistic --mode random --probability {1 / remaining_count:.10f} "
                if remaining_count > 1
                else ""
            )
            yield f"{comment}{probability_match}-j {chain}"


def _no_endpoints_verdict(backends: Backends) -> tuple[str, str]:
    """Returns the comment and verdict without usable endpoints. DROP lets a retry reach another node."""
    return ("has no local endpoints", "DROP") if backends.any_endpoints else ("has no endpoints", "REJECT")


def _endpoint_address(endpoint: Endpoint) -> str:
    return f"[{endpoint.ip}]:{endpoint.port}" if ":" in endpoint.ip else f"{endpoint.ip}:{endpoint.port}"


def _endpoint_chain(port: ServicePort, endpoint: Endpoint) -> str:
    return chains.chain_name(chains.ENDPOINT, port.key, port.protocol, _endpoint_address(endpoint))


_NODE_PORTS_COMMENT: Final = _comment(
    "kubernetes service nodeports; NOTE: this must be the last rule in this chain"
)


def node_port_rules(node: Node, *, ipv6: bool, localhost: bool) -> tuple[str, ...]:
    """Returns the final KUBE-SERVICES rules, which match NodePort addresses. ``localhost`` allows
    127.0.0.1.
    """
    if node.node_port_addresses is None:
        loopback_match = " ! -d ::1/128" if ipv6 else "" if localhost else " ! -d 127.0.0.0/8"
        return (f"{_NODE_PORTS_COMMENT} -m addrtype --dst-type LOCAL{loopback_match} -j {chains.NODE_PORTS}",)
    return tuple(
        f"{_NODE_PORTS_COMMENT} -d {ip} -j {chains.NODE_PORTS}"
        for ip in node.node_port_addresses
        if localhost or not ipaddress.ip_address(ip).is_loopback
    )


def build_shared_chains(
    fixed: Mapping[str, Mapping[str, Iterable[str]]], parts: Iterable[ServiceRules], last: tuple[str, ...]
) -> dict[str, dict[str, tuple[str, ...]]]:
    """Builds the shared chains. ``last`` is appended to KUBE-SERVICES."""
    tables = {table: {name: list[str]() for name in table_chains} for table, table_chains in fixed.items()}
    for service_rules in parts:
        for table, chain, rule in service_rules.shared:
            tables[table][chain].append(rule)
    tables["nat"][chains.SERVICES] += last
    return {
        table: {name: (*fixed[table][name], *rules) for name, rules in table_chains.items()}
        for table, table_chains in tables.items()
    }


def with_service_chains(tables: Tables, nat_chains: Mapping[str, tuple[str, ...]]) -> Tables:
    """Adds the per-Service chains to the shared ones."""
    return {**tables, "nat": {**tables["nat"], **nat_chains}}


def render_transaction(old: Tables, new: Tables, jumps: Iterable[chains.Jump] = ()) -> str:
    """Input for ``iptables-restore --noflush`` with the chains that differ; empty where none does."""
    jumps = tuple(jumps)
    text = ""
    for table in dict.fromkeys((*old, *new)):
        old_chains, new_chains = old.get(table, {}), new.get(table, {})
        changed_chains = {
            chain: rules or () for chain, rules in new_chains.items() if old_chains.get(chain) != rules
        }
        stale_chains = [chain for chain in old_chains if chain not in new_chains]
        missing_jumps = [jump.rule for jump in jumps if jump.table == table]
        if changed_chains or stale_chains or missing_jumps:
            lines = [f"*{table}"]
            # iptables inserts each chain into a sorted list by linear search, so reverse order is fastest.
            lines += [f":{chain} - [0:0]" for chain in sorted((*changed_chains, *stale_chains), reverse=True)]
            lines += [f"-A {chain} {rule}" for chain, rules in changed_chains.items() for rule in rules]
            lines += [f"-I {rule}" for rule in missing_jumps]
            lines += [f"-X {chain}" for chain in stale_chains]
            text += "\n".join((*lines, "COMMIT\n"))
    return text
