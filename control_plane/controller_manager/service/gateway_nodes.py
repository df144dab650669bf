"""Selects the nodes that receive gateway traffic, and builds their addresses and EndpointSlices."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from control_plane.api import v1
from control_plane.api.meta import ObjectKey, is_condition_true, labels_of, name_of, namespace_of
from control_plane.api.node_addresses import internal_ips, of_family
from control_plane.controller_manager.service.certificate_rbac import LABELS

_EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"
_SLICE = 100


class GatewayNode(msgspec.Struct, frozen=True):
    """A gateway node with its internal (``own``) and advertised (``told``) address for each IP family."""

    node: str
    own: tuple[str, ...]
    told: tuple[str, ...]


def select_nodes(nodes: Iterable[v1.Node]) -> list[GatewayNode]:
    """Returns the ready nodes that accept external traffic, or all ready nodes if each is excluded."""
    ready = sorted((one for one in nodes if is_condition_true(one, "Ready")), key=name_of)
    chosen = [one for one in ready if _EXCLUDED not in labels_of(one)] or ready
    return [
        GatewayNode(name_of(one), own, _advertised(one, own)) for one in chosen if (own := internal_ips(one))
    ]


def _advertised(node: v1.Node, own: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the advertised addresses, preferring the external address in each IP family."""
    external = tuple(
        str(item["address"]) for item in node["status"]["addresses"] if item["type"] == "ExternalIP"
    )
    return tuple(of_family(external, ipv6=":" in address) or address for address in own)


def addresses(entrances: Iterable[GatewayNode]) -> list[v1.LoadBalancerIngress]:
    """Returns the advertised addresses in the format of ``status.loadBalancer``."""
    return [{"ip": address} for one in entrances for address in one.told]


def families(entrances: Iterable[GatewayNode]) -> v1.ServiceSpec:
    """Returns the spec fields that make a Service dual-stack if the nodes are."""
    return {"ipFamilyPolicy": "PreferDualStack"} if any(len(one.own) > 1 for one in entrances) else {}


def has_families(service: v1.Service, wanted: v1.ServiceSpec) -> bool:
    """Returns False for a single-stack Service in a cluster that has become dual-stack."""
    return not wanted.get("ipFamilyPolicy") or service["spec"].get("ipFamilyPolicy") != "SingleStack"


def is_slice_of(item: v1.EndpointSlice, service: ObjectKey) -> bool:
    """Returns whether ``slices`` built this EndpointSlice for the Service."""
    labels = {**LABELS, "kubernetes.io/service-name": service.name}
    return namespace_of(item) == service.namespace and labels.items() <= labels_of(item).items()


def slices(
    entrances: Sequence[GatewayNode], service: ObjectKey, ports: Mapping[str, int]
) -> dict[str, v1.EndpointSlice]:
    """Builds a Service's EndpointSlices by name. ``ports`` maps port names to ports on the nodes."""
    found: dict[str, v1.EndpointSlice] = {}
    for family, prefix in (("IPv4", service.name), ("IPv6", f"{service.name}-ipv6")):
        endpoints: list[v1.Endpoint] = [
            {"addresses": [address], "nodeName": one.node, "conditions": {"ready": True}}
            for one in entrances
            if (address := of_family(one.own, ipv6=family == "IPv6"))
        ]
        for number, start in enumerate(range(0, len(endpoints), _SLICE)):
            name = f"{prefix}-{number}"
            labels = {
                **LABELS,
                "kubernetes.io/service-name": service.name,
                "endpointslice.kubernetes.io/managed-by": "gateway.kubeforge.io",
            }
            found[name] = {
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": {"name": name, "namespace": service.namespace, "labels": labels},
                "addressType": family,
                "endpoints": endpoints[start : start + _SLICE],
                "ports": [{"name": name, "protocol": "TCP", "port": port} for name, port in ports.items()],
            }
    return found
