"""Selects the endpoints that get a port's traffic, by traffic policy, readiness and topology hints.

Source: k8s.io/kubernetes/pkg/proxy/topology.go.
"""

from collections.abc import Iterable

from control_plane.node.kube_proxy.services import Backends, Endpoint, ServicePort


def endpoints_by_policy(
    port: ServicePort, backends: Backends
) -> tuple[tuple[Endpoint, ...], tuple[Endpoint, ...]]:
    """The endpoints that this port's rules lead to under the policies Cluster and Local."""
    # In-cluster traffic to an external address reaches all endpoints under either policy.
    needs_cluster = port.has_external_address or not port.internal_local
    needs_local = port.internal_local or (port.has_external_address and port.external_local)
    return backends.cluster if needs_cluster else (), backends.local if needs_local else ()


def categorize_endpoints(
    port: ServicePort, endpoints: Iterable[Endpoint], node_name: str, zone: str
) -> Backends:
    """Which endpoints serve which traffic on this node. Source: topology.go CategorizeEndpoints."""
    all_endpoints = list(endpoints)
    hinted_endpoints = _apply_topology_hints([item for item in all_endpoints if item.ready], node_name, zone)
    cluster = hinted_endpoints or _serving_terminating_endpoints(all_endpoints)
    local_endpoints = [item for item in all_endpoints if item.node == node_name]
    usable_local = [item for item in local_endpoints if item.ready] or _serving_terminating_endpoints(
        local_endpoints
    )
    return Backends(tuple(cluster), tuple(usable_local), bool(cluster), tuple(all_endpoints))


def _apply_topology_hints(ready_endpoints: list[Endpoint], node_name: str, zone: str) -> list[Endpoint]:
    """Applies topology hints: returns the endpoints for this node, else for its zone, else all."""
    if all(item.nodes for item in ready_endpoints):
        hinted_for_node = [item for item in ready_endpoints if node_name in item.nodes]
        if hinted_for_node:
            return hinted_for_node
    if zone and all(item.zones for item in ready_endpoints):
        return [item for item in ready_endpoints if zone in item.zones] or ready_endpoints
    return ready_endpoints


def _serving_terminating_endpoints(endpoints: list[Endpoint]) -> list[Endpoint]:
    """Returns the terminating endpoints that are still serving. Topology hints do not apply to them."""
    return [item for item in endpoints if item.serving and item.terminating]
