"""Decides which LoadBalancer Service gets each port of the nodes' own addresses; pure.

A Service keeps the ports in its status. Free ports go to the oldest Service that can have all it asks for.
"""

from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence

import msgspec

from control_plane.api import load_balancer_annotations, meta, node_load_balancers
from control_plane.api.meta import Object, ObjectKey
from control_plane.api.node_addresses import reported_ips
from control_plane.api.node_load_balancers import Port, port_of
from control_plane.cloud_controller_manager.providers.metal.config import ReservedPorts
from control_plane.lib.gateway.ingress_classes import CONTROLLER, STANDARD_PORTS

_MAX_NODES = 64
"""The most nodes that one Service's status lists."""
_MAX_NODE_ADDRESSES = 8
_MAX_PORTS = 10_000
_MAX_STATUS_PORTS = 20_000
"""The most ports in all entries of a status together. They take about 700 kB."""


class Grant(msgspec.Struct, frozen=True):
    """The ports that a Service gets, and why it does not get the others."""

    ports: frozenset[Port]
    problem: str = ""
    remedy: str = "choose another port"


def requested_ports(service: Object) -> set[Port]:
    return {port_of(item) for item in service["spec"].get("ports") or ()}


def held_ports(service: Object) -> set[Port]:
    return {port for _, port in node_load_balancers.granted_ports(service)}


def decide(
    services: Iterable[Object], reserved: Sequence[ReservedPorts], in_use: Mapping[Port, str]
) -> dict[ObjectKey, Grant]:
    """Returns each Service's grant. ``in_use`` describes the ports that pods and Gateways have."""
    ordered = sorted(services, key=lambda item: (item["metadata"]["creationTimestamp"], meta.key_of(item)))
    owners: dict[Port, ObjectKey] = {}
    for service in ordered:
        # A port stays its holder's until its status is updated, because the nodes serve it until then.
        for port in held_ports(service):
            owners.setdefault(port, meta.key_of(service))
    grants = {}
    for service in ordered:
        key, ports = meta.key_of(service), requested_ports(service)
        if len(ports) > _MAX_PORTS:
            held = frozenset(port for port in held_ports(service) & ports if owners[port] == key)
            problem = f"ports are limited to {_MAX_PORTS:,} for each Service"
            grants[key] = Grant(held, "" if held == ports else problem, "remove some")
            continue
        problems = {
            port: f"port {port} {reason}"
            for port in sorted(ports)
            if (reason := _obstacle(key, port, owners.get(port), reserved, in_use))
        }
        if problems:
            ports = {port for port in ports - problems.keys() if port in owners}
        owners |= dict.fromkeys(ports, key)
        grants[key] = Grant(frozenset(ports), next(iter(problems.values()), ""))
    return grants


def _obstacle(
    key: ObjectKey,
    port: Port,
    owner: ObjectKey | None,
    reserved: Sequence[ReservedPorts],
    in_use: Mapping[Port, str],
) -> str:
    for item in reserved:
        if item.protocol == port.protocol and item.first <= port.number <= item.last:
            return f"is reserved for {item.purpose}"
    if owner is None:
        return f"is in use by {in_use[port]}" if port in in_use else ""
    if owner.namespace != key.namespace:
        return "is in use by a Service of another namespace"
    return f"is in use by the Service {owner.name}" if owner != key else ""


def host_ports(pod: Object) -> Iterator[Port]:
    """Yields a pod's hostPorts. With hostNetwork, all of its container ports are hostPorts."""
    spec = pod.get("spec") or {}
    for container in (*(spec.get("containers") or ()), *(spec.get("initContainers") or ())):
        yield from (
            port_of(item, "hostPort") for item in container.get("ports") or () if item.get("hostPort")
        )


def gateway_ports(
    classes: Sequence[Object], gateways: Sequence[Object], listener_sets: Sequence[Object]
) -> Iterator[Port]:
    """Yields the ports that KubeForge's gateway opens for Gateways, besides those that it always has."""
    names = {meta.name_of(item) for item in classes if item["spec"]["controllerName"] == CONTROLLER}
    own_gateways = [item for item in gateways if item["spec"]["gatewayClassName"] in names]
    parents = set(map(meta.name_of, own_gateways))
    own_sets = [item for item in listener_sets if item["spec"]["parentRef"]["name"] in parents]
    for item in (*own_gateways, *own_sets):
        numbers = {listener["port"] for listener in item["spec"].get("listeners") or ()}
        yield from (Port(number, "TCP") for number in numbers.difference(STANDARD_PORTS))


def summarize_node(node: Object) -> Object:
    """Returns the little that ``node_addresses`` reads for each Service, of a status that may be large."""
    ips = reported_ips(node)
    addresses = [
        {"type": "InternalIP", "address": ip}
        for is_ipv6 in (False, True)
        for ip in [ip for ip in ips if (":" in ip) == is_ipv6][:_MAX_NODE_ADDRESSES]
    ]
    ready = {"type": "Ready", "status": str(meta.is_condition_true(node, "Ready"))}
    return {
        "metadata": {"name": meta.name_of(node)},
        "status": {"addresses": addresses, "conditions": [ready]},
    }


def node_addresses(nodes: Sequence[Object], service: Object, local_nodes: Container[str]) -> list[str]:
    """Returns the addresses of the ready nodes in the Service's IP families.

    ``local_nodes`` are those with endpoints, if traffic stays local. A condition that no node meets is
    dropped, so that the Service keeps its ports.
    """
    ready_nodes = [node for node in nodes if meta.is_condition_true(node, "Ready")]
    serving_nodes = [node for node in ready_nodes if meta.name_of(node) in local_nodes]
    families = service["spec"].get("ipFamilies") or ["IPv4"]
    addresses: list[str] = []
    for node in sorted(serving_nodes or ready_nodes or nodes, key=meta.name_of)[:_MAX_NODES]:
        own = [ip for ip in reported_ips(node) if ("IPv6" if ":" in ip else "IPv4") in families]
        addresses += own[:_MAX_NODE_ADDRESSES]
    return list(dict.fromkeys(addresses))


def status_entries(addresses: Sequence[str], ports: Collection[Port]) -> list[Object]:
    """Each entry repeats the ports, so a Service with many ports lists fewer addresses."""
    count = max(_MAX_STATUS_PORTS // len(ports), 1) if ports else 0
    return [node_load_balancers.ingress_entry(address, ports) for address in addresses[:count]]


def ignored_requests(service: Object) -> list[str]:
    """Returns the fields with which a Service asks for a certain address or pool."""
    annotations = meta.annotations_of(service)
    names = [name for name in annotations if name in load_balancer_annotations.REQUESTS]
    return [*(["loadBalancerIP"] if service["spec"].get("loadBalancerIP") else []), *sorted(names)]
