"""Resolves conflicts when several Services use the same address and port.

The first Service keeps it, except that a ClusterIP always goes to its own Service. Otherwise, a user could
claim it in advance as an external IP and intercept a future Service's traffic.

Two Services have the same ClusterIP while the installer moves one of them. The alias then waits for it.
"""

import logging
from collections.abc import Iterable

import msgspec

from control_plane.api import address_reassignment
from control_plane.api.meta import ObjectKey
from control_plane.node.kube_proxy.services import ServicePort

log = logging.getLogger(__name__)

#: Address ("" for the node's), protocol and port.
type Frontend = tuple[str, str, int]


def _cluster_ip_frontend(port: ServicePort) -> Frontend:
    return port.cluster_ip, port.protocol, port.port


def _external_frontends(port: ServicePort) -> Iterable[Frontend]:
    for ip in (*port.external_ips, *port.load_balancer_ips):
        yield ip, port.protocol, port.port
    if port.node_port:
        yield "", port.protocol, port.node_port


class FrontendOwners:
    """Tracks which Service owns each frontend."""

    def __init__(self) -> None:
        self._owner_by_frontend: dict[Frontend, ObjectKey] = {}
        self._frontends_by_service: dict[ObjectKey, set[Frontend]] = {}
        self._rejected_services: dict[Frontend, set[ObjectKey]] = {}
        self._cluster_frontends: set[Frontend] = set()
        """The frontends that are their owner's ClusterIP."""

    def resolve_conflicts(
        self, key: ObjectKey, ports: tuple[ServicePort, ...]
    ) -> tuple[tuple[ServicePort, ...], set[ObjectKey]]:
        """Returns a Service's ports without conflicting frontends, and the Services to reconcile again."""
        cluster_frontends = {_cluster_ip_frontend(port) for port in ports}
        requested_frontends = cluster_frontends.union(*map(_external_frontends, ports))
        to_requeue: set[ObjectKey] = set()
        for frontend in self._frontends_by_service.pop(key, set()) - requested_frontends:
            del self._owner_by_frontend[frontend]
            self._cluster_frontends.discard(frontend)
            to_requeue |= self._rejected_services.pop(frontend, set())
        granted_frontends: set[Frontend] = set()
        for frontend in requested_frontends:
            owner = self._owner_by_frontend.get(frontend, key)
            if owner != key and frontend in cluster_frontends and self._takes_over(key, frontend, owner):
                self._frontends_by_service[owner].discard(frontend)
                to_requeue.add(owner)
            elif owner != key:
                self._record_conflict(key, frontend, owner)
                continue
            self._owner_by_frontend[frontend] = key
            granted_frontends.add(frontend)
        self._cluster_frontends -= granted_frontends
        self._cluster_frontends |= granted_frontends & cluster_frontends
        if granted_frontends:
            self._frontends_by_service[key] = granted_frontends
        if granted_frontends != requested_frontends:
            ports = tuple(
                _with_granted_frontends(port, granted_frontends)
                for port in ports
                if _cluster_ip_frontend(port) in granted_frontends
            )
        return ports, to_requeue - {key}

    def _takes_over(self, key: ObjectKey, frontend: Frontend, owner: ObjectKey) -> bool:
        """Whether a Service gets its ClusterIP from the present owner."""
        is_alias = owner.name in address_reassignment.alias_names(key.name)
        return is_alias or frontend not in self._cluster_frontends

    def _record_conflict(self, key: ObjectKey, frontend: Frontend, owner: ObjectKey) -> None:
        rejected_services = self._rejected_services.setdefault(frontend, set())
        if key not in rejected_services:
            address, protocol, port = frontend
            log.warning("%s:%d/%s of %s is already in use by %s", address, port, protocol, key, owner)
            rejected_services.add(key)


def _with_granted_frontends(port: ServicePort, granted_frontends: set[Frontend]) -> ServicePort:
    def granted_addresses(addresses: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(ip for ip in addresses if (ip, port.protocol, port.port) in granted_frontends)

    return msgspec.structs.replace(
        port,
        external_ips=granted_addresses(port.external_ips),
        load_balancer_ips=granted_addresses(port.load_balancer_ips),
        node_port=port.node_port if ("", port.protocol, port.node_port) in granted_frontends else 0,
    )
