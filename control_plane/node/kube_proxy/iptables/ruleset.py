"""Compiles Services to iptables rules, and rule changes to ``iptables-restore`` input.

A packet matches in KUBE-SERVICES or KUBE-NODEPORTS and jumps to the service port's chain. That picks an
endpoint chain, which applies DNAT. The filter table rejects traffic to Services without endpoints.

Source: k8s.io/kubernetes/pkg/proxy/iptables/proxier.go.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from control_plane.node.kube_proxy.endpoint_selection import by_policy
from control_plane.node.kube_proxy.iptables import chains
from control_plane.node.kube_proxy.mode import Entry, Node, allowed_sources
from control_plane.node.kube_proxy.services import Backends, Endpoint, ServicePort

#: Rules by table and chain. None marks an existing chain with unknown rules.
Tables = Mapping[str, Mapping[str, tuple[str, ...] | None]]


class Part(msgspec.Struct, frozen=True):
    """One Service's rules. ``shared`` holds (table, chain, rule) entries, and ``own`` its nat chains."""

    shared: tuple[tuple[str, str, str], ...]
    own: Mapping[str, tuple[str, ...]]


def _comment(text: str) -> str:
    return f'-m comment --comment "{text}"'


class _Port:
    """The chain names and matches that a service port's rules share."""

    def __init__(self, port: ServicePort) -> None:
        self.protocol = f"-m {port.protocol} -p {port.protocol}"
        self.cluster, self.local, self.external, self.firewall = (
            chains.name(prefix, port.key, port.protocol)
            for prefix in (
                chains.CLUSTER_POLICY,
                chains.LOCAL_POLICY,
                chains.EXTERNAL,
                chains.SOURCE_RANGES,
            )
        )
        self._port = port

    def to(self, comment: str, ip: str) -> str:
        """Matches packets to one of the Service's addresses."""
        return f"{_comment(f'{self._port.key} {comment}')} {self.protocol} -d {ip} --dport {self._port.port}"


class Compiler:
    """Compiles one Service. ``comments`` annotates endpoint rules, which is expensive in large clusters."""

    def __init__(self, *, node: Node, masquerade_all: bool, comments: bool = True) -> None:
        self._masquerade_all = masquerade_all
        self._comments = comments
        self._node = node
        self._pods = ""
        if node.pods:
            self._pods = f"-i {node.pods.replace('*', '+')}" if node.by_interface else f"-s {node.pods}"

    def compile(self, entries: Iterable[Entry]) -> Part:
        shared: list[tuple[str, str, str]] = []
        own: dict[str, tuple[str, ...]] = {}
        for port, backends in entries:
            names = _Port(port)
            self._internal(port, backends, names, shared)
            if port.is_external:
                self._external(port, backends, names, shared, own)
            if port.health_check_node_port:
                text = f"{port.key} health check node port"
                rule = f"{_comment(text)} -m tcp -p tcp --dport {port.health_check_node_port} -j ACCEPT"
                shared.append(("filter", chains.NODE_PORTS, rule))
            self._endpoints(port, backends, names, own)
        return Part(tuple(shared), own)

    def _internal(
        self, port: ServicePort, backends: Backends, names: _Port, shared: list[tuple[str, str, str]]
    ) -> None:
        if backends.local if port.internal_local else backends.any_endpoints:
            chain = names.local if port.internal_local else names.cluster
            rule = f"{names.to('cluster IP', port.cluster_ip)} -j {chain}"
            shared.append(("nat", chains.SERVICES, rule))
        else:
            comment, verdict = _unserved(backends)
            rule = f"{names.to(comment, port.cluster_ip)} -j {verdict}"
            shared.append(("filter", chains.SERVICES, rule))

    def _external(
        self,
        port: ServicePort,
        backends: Backends,
        names: _Port,
        shared: list[tuple[str, str, str]],
        own: dict[str, tuple[str, ...]],
    ) -> None:
        guarded = bool(backends.any_endpoints and port.source_ranges and port.load_balancer_ips)
        if backends.any_endpoints:
            balanced = names.firewall if guarded else names.external
            shared += [
                ("nat", chains.SERVICES, f"{names.to(f'{kind} IP', ip)} -j {chain}")
                for kind, addresses, chain in (
                    ("external", port.external_ips, names.external),
                    ("loadbalancer", port.load_balancer_ips, balanced),
                )
                for ip in addresses
            ]
            if port.node_port:
                rule = f"{_comment(port.key)} {names.protocol} --dport {port.node_port} -j {names.external}"
                shared.append(("nat", chains.NODE_PORTS, rule))
            own[names.external] = self._external_rules(port, backends, names)
        if guarded:
            own[names.firewall] = self._firewall(port, names)
            text = f"traffic not accepted by {names.firewall}"
            shared += [
                ("filter", chains.FIREWALL, f"{names.to(text, ip)} -j DROP") for ip in port.load_balancer_ips
            ]
        if not (backends.local if port.external_local else backends.any_endpoints):
            comment, verdict = _unserved(backends)
            shared += [
                ("filter", chains.EXTERNAL_SERVICES, f"{names.to(comment, ip)} -j {verdict}")
                for ip in (*port.external_ips, *port.load_balancer_ips)
            ]
            if port.node_port:
                rule = (
                    f"{_comment(f'{port.key} {comment}')} -m addrtype --dst-type LOCAL {names.protocol} "
                    f"--dport {port.node_port} -j {verdict}"
                )
                shared.append(("filter", chains.EXTERNAL_SERVICES, rule))

    def _external_rules(self, port: ServicePort, backends: Backends, names: _Port) -> tuple[str, ...]:
        def comment(text: str) -> str:
            return _comment(f"{text} for {port.key} external destinations")

        if not port.external_local:
            return (f"{comment('masquerade traffic')} -j {chains.MARK}", f"-j {names.cluster}")
        # Pods and the node itself may reach any endpoint by an external address.
        local = "-m addrtype --src-type LOCAL"
        return (
            *((f"{comment('pod traffic')} {self._pods} -j {names.cluster}",) if self._pods else ()),
            f"{comment('masquerade LOCAL traffic')} {local} -j {chains.MARK}",
            f"{comment('route LOCAL traffic')} {local} -j {names.cluster}",
            *((f"-j {names.local}",) if backends.local else ()),
        )

    def _firewall(self, port: ServicePort, names: _Port) -> tuple[str, ...]:
        """Allows the load balancer's source ranges. Other traffic skips DNAT, and KUBE-PROXY-FIREWALL drops
        it.
        """
        comment = _comment(f"{port.key} loadbalancer IP")
        return (
            *(f"{comment} -s {source} -j {names.external}" for source in allowed_sources(port, self._node)),
            _comment(f"other traffic to {port.key} will be dropped by {chains.FIREWALL}"),
        )

    def _endpoints(
        self, port: ServicePort, backends: Backends, names: _Port, own: dict[str, tuple[str, ...]]
    ) -> None:
        policies = dict(zip((names.cluster, names.local), by_policy(port, backends), strict=True))
        internal = names.local if port.internal_local else names.cluster
        for chain, endpoints in policies.items():
            if endpoints:
                masquerade = self._masquerade(port, names) if chain == internal else ()
                own[chain] = (*masquerade, *self._choose(port, endpoints))
        for endpoint in dict.fromkeys(item for endpoints in policies.values() for item in endpoints):
            chain = _endpoint_chain(port, endpoint)
            comment = f"{_comment(port.key)} " if self._comments else ""
            remember = f"-m recent --name {chain} --set " if port.affinity_seconds else ""
            own[chain] = (
                f"{comment}-s {endpoint.ip} -j {chains.MARK}",
                f"{comment}{remember}{names.protocol} -j DNAT --to-destination {_target(endpoint)}",
            )

    def _masquerade(self, port: ServicePort, names: _Port) -> tuple[str, ...]:
        """Masquerades non-pod traffic to the ClusterIP, so that replies return through this node."""
        to_cluster_ip = names.to("cluster IP", port.cluster_ip)
        if self._masquerade_all:
            return (f"{to_cluster_ip} -j {chains.MARK}",)
        return (f"{to_cluster_ip} ! {self._pods} -j {chains.MARK}",) if self._pods else ()

    def _choose(self, port: ServicePort, endpoints: tuple[Endpoint, ...]) -> Iterable[str]:
        """Yields rules that select an endpoint by session affinity, or else at random."""
        targets = [
            (
                f"{_comment(f'{port.key} -> {_target(endpoint)}')} " if self._comments else "",
                _endpoint_chain(port, endpoint),
            )
            for endpoint in endpoints
        ]
        if port.affinity_seconds:
            for comment, chain in targets:
                seen = f"-m recent --name {chain} --rcheck --seconds {port.affinity_seconds} --reap"
                yield f"{comment}{seen} -j {chain}"
        for left, (comment, chain) in zip(range(len(targets), 0, -1), targets, strict=True):
            chance = f"-m statistic --mode random --probability {1 / left:.10f} " if left > 1 else ""
            yield f"{comment}{chance}-j {chain}"


def _unserved(backends: Backends) -> tuple[str, str]:
    """Returns the comment and verdict without usable endpoints. DROP lets a retry reach another node."""
    return ("has no local endpoints", "DROP") if backends.any_endpoints else ("has no endpoints", "REJECT")


def _target(endpoint: Endpoint) -> str:
    return f"[{endpoint.ip}]:{endpoint.port}" if ":" in endpoint.ip else f"{endpoint.ip}:{endpoint.port}"


def _endpoint_chain(port: ServicePort, endpoint: Endpoint) -> str:
    return chains.name(chains.ENDPOINT, port.key, port.protocol, _target(endpoint))


_LAST: Final = _comment("kubernetes service nodeports; NOTE: this must be the last rule in this chain")


def node_ports(node: Node, *, ipv6: bool, localhost: bool) -> tuple[str, ...]:
    """Returns the final KUBE-SERVICES rules, which match NodePort addresses. ``localhost`` allows
    127.0.0.1.
    """
    if node.node_port_addresses is None:
        loopback = " ! -d ::1/128" if ipv6 else "" if localhost else " ! -d 127.0.0.0/8"
        return (f"{_LAST} -m addrtype --dst-type LOCAL{loopback} -j {chains.NODE_PORTS}",)
    return tuple(
        f"{_LAST} -d {ip} -j {chains.NODE_PORTS}"
        for ip in node.node_port_addresses
        if localhost or not ipaddress.ip_address(ip).is_loopback
    )


def common(
    fixed: Mapping[str, Mapping[str, Iterable[str]]], parts: Iterable[Part], last: tuple[str, ...]
) -> dict[str, dict[str, tuple[str, ...]]]:
    """Builds the shared chains. ``last`` is appended to KUBE-SERVICES."""
    tables = {table: {name: list[str]() for name in found} for table, found in fixed.items()}
    for part in parts:
        for table, chain, rule in part.shared:
            tables[table][chain].append(rule)
    tables["nat"][chains.SERVICES] += last
    return {
        table: {name: (*fixed[table][name], *rules) for name, rules in found.items()}
        for table, found in tables.items()
    }


def with_own(tables: Tables, own: Mapping[str, tuple[str, ...]]) -> Tables:
    """Adds the per-Service chains to the shared ones."""
    return {**tables, "nat": {**tables["nat"], **own}}


def transaction(old: Tables, new: Tables, jumps: Iterable[chains.Jump] = ()) -> str:
    """Input for ``iptables-restore --noflush`` with the chains that differ; empty where none does."""
    jumps = tuple(jumps)
    text = ""
    for table in dict.fromkeys((*old, *new)):
        before, after = old.get(table, {}), new.get(table, {})
        changed = {chain: rules or () for chain, rules in after.items() if before.get(chain) != rules}
        gone = [chain for chain in before if chain not in after]
        missing = [jump.rule for jump in jumps if jump.table == table]
        if changed or gone or missing:
            lines = [f"*{table}"]
            # iptables inserts each chain into a sorted list by linear search, so reverse order is fastest.
            lines += [f":{chain} - [0:0]" for chain in sorted((*changed, *gone), reverse=True)]
            lines += [f"-A {chain} {rule}" for chain, rules in changed.items() for rule in rules]
            lines += [f"-I {rule}" for rule in missing]
            lines += [f"-X {chain}" for chain in gone]
            text += "\n".join((*lines, "COMMIT\n"))
    return text
