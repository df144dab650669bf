"""Selects the nodes that receive gateway traffic, and builds their addresses and EndpointSlices."""

from collections.abc import Container, Iterable, Mapping, Sequence

import msgspec

from control_plane.api import v1
from control_plane.api.load_balancer_exclusion import is_excluded
from control_plane.api.meta import ObjectKey, is_condition_true, labels_of, name_of, namespace_of
from control_plane.api.node_addresses import first_address_of_family, first_ips, internal_ips
from control_plane.controller_manager.service.certificate_rbac import LABELS

_ENDPOINTS_PER_SLICE = 100


class GatewayNode(msgspec.Struct, frozen=True):
    """A gateway node with its internal (``own``) and advertised (``told``) address for each IP family."""

    node: str
    own: tuple[str, ...]
    told: tuple[str, ...]


def select_gateway_nodes(nodes: Iterable[v1.Node], names: Container[str] | None = None) -> list[GatewayNode]:
    """Returns the ready nodes that accept external traffic, or all ready nodes if each is excluded.

    ``names`` has the nodes that run the gateway, unless all do.
    """
    candidates = (node for node in nodes if names is None or name_of(node) in names)
    ready_nodes = sorted((node for node in candidates if is_condition_true(node, "Ready")), key=name_of)
    selected_nodes = [node for node in ready_nodes if not is_excluded(node)] or ready_nodes
    return [
        GatewayNode(name_of(node), node_ips, _advertised_addresses(node, node_ips))
        for node in selected_nodes
        if (node_ips := internal_ips(node))
    ]


def may_change_selection(old: v1.Node, new: v1.Node) -> bool:
    """Returns whether an update of one node can change what ``select_gateway_nodes`` returns for all."""
    is_label_changed = is_excluded(old) != is_excluded(new)
    return is_label_changed or select_gateway_nodes([old]) != select_gateway_nodes([new])


def _advertised_addresses(node: v1.Node, node_ips: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the advertised addresses, preferring the external address in each IP family."""
    external_ips = first_ips(node, "ExternalIP")
    return tuple(
        first_address_of_family(external_ips, ipv6=":" in address) or address for address in node_ips
    )


def load_balancer_addresses(entrances: Iterable[GatewayNode]) -> list[v1.LoadBalancerIngress]:
    """Returns the advertised addresses in the format of ``status.loadBalancer``."""
    return [{"ip": address} for gateway_node in entrances for address in gateway_node.told]


def ip_family_spec(entrances: Iterable[GatewayNode]) -> v1.ServiceSpec:
    """Returns the spec fields that make a Service dual-stack if the nodes are."""
    return (
        {"ipFamilyPolicy": "PreferDualStack"}
        if any(len(gateway_node.own) > 1 for gateway_node in entrances)
        else {}
    )


def satisfies_ip_family_policy(service: v1.Service, desired: v1.ServiceSpec) -> bool:
    """Returns False for a single-stack Service in a cluster that has become dual-stack."""
    return not desired.get("ipFamilyPolicy") or service["spec"].get("ipFamilyPolicy") != "SingleStack"


def is_slice_of_service(item: v1.EndpointSlice, service: ObjectKey) -> bool:
    """Returns whether ``build_endpoint_slices`` built this EndpointSlice for the Service."""
    labels = {**LABELS, "kubernetes.io/service-name": service.name}
    return namespace_of(item) == service.namespace and labels.items() <= labels_of(item).items()


def build_endpoint_slices(
    entrances: Sequence[GatewayNode], service: ObjectKey, ports: Mapping[str, int]
) -> dict[str, v1.EndpointSlice]:
    """Builds a Service's EndpointSlices by name. ``ports`` maps port names to ports on the nodes."""
    by_name: dict[str, v1.EndpointSlice] = {}
    for family, prefix in (("IPv4", service.name), ("IPv6", f"{service.name}-ipv6")):
        endpoints: list[v1.Endpoint] = [
            {"addresses": [address], "nodeName": gateway_node.node, "conditions": {"ready": True}}
            for gateway_node in entrances
            if (address := first_address_of_family(gateway_node.own, ipv6=family == "IPv6"))
        ]
        for number, start in enumerate(range(0, len(endpoints), _ENDPOINTS_PER_SLICE)):
            name = f"{prefix}-{number}"
            labels = {
                **LABELS,
                "kubernetes.io/service-name": service.name,
                "endpointslice.kubernetes.io/managed-by": "gateway.kubeforge.io",
            }
            by_name[name] = {
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": {"name": name, "namespace": service.namespace, "labels": labels},
                "addressType": family,
                "endpoints": endpoints[start : start + _ENDPOINTS_PER_SLICE],
                "ports": [{"name": name, "protocol": "TCP", "port": port} for name, port in ports.items()],
            }
    return by_name
