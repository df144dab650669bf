"""Selects the endpoints that get a port's traffic, by traffic policy, readiness and topology hints.

Source: k8s.io/kubernetes/pkg/proxy/topology.go.
"""

from __future__ import annotations

from collections.abc import Iterable

from control_plane.node.kube_proxy.services import Backends, Endpoint, ServicePort


def by_policy(port: ServicePort, backends: Backends) -> tuple[tuple[Endpoint, ...], tuple[Endpoint, ...]]:
    """The endpoints that this port's rules lead to under the policies Cluster and Local."""
    # In-cluster traffic to an external address reaches all endpoints under either policy.
    needs_cluster = port.is_external or not port.internal_local
    needs_local = port.internal_local or (port.is_external and port.external_local)
    return backends.cluster if needs_cluster else (), backends.local if needs_local else ()


def choose(port: ServicePort, endpoints: Iterable[Endpoint], node_name: str, zone: str) -> Backends:
    """Which endpoints serve which traffic on this node. Source: topology.go CategorizeEndpoints."""
    every = list(endpoints)
    near = _near([item for item in every if item.ready], node_name, zone)
    cluster = near or _last_resort(every)
    here = [item for item in every if item.node == node_name]
    local = [item for item in here if item.ready] or _last_resort(here)
    return Backends(tuple(cluster), tuple(local), bool(cluster), tuple(every))


def _near(ready: list[Endpoint], node_name: str, zone: str) -> list[Endpoint]:
    """Applies topology hints: returns the endpoints for this node, else for its zone, else all."""
    if all(item.nodes for item in ready):
        here = [item for item in ready if node_name in item.nodes]
        if here:
            return here
    if zone and all(item.zones for item in ready):
        return [item for item in ready if zone in item.zones] or ready
    return ready


def _last_resort(endpoints: list[Endpoint]) -> list[Endpoint]:
    """Returns the terminating endpoints that are still serving. Topology hints do not apply to them."""
    return [item for item in endpoints if item.serving and item.terminating]
