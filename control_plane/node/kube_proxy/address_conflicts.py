"""Resolves conflicts when several Services use the same address and port.

The first Service keeps it, except that a ClusterIP always goes to its own Service. Otherwise, a user could
claim it in advance as an external IP and intercept a future Service's traffic.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

import msgspec

from control_plane.api.meta import ObjectKey
from control_plane.node.kube_proxy.services import ServicePort

log = logging.getLogger(__name__)

#: Address ("" for the node's), protocol and port.
Frontend = tuple[str, str, int]


def _own(port: ServicePort) -> Frontend:
    return port.cluster_ip, port.protocol, port.port


def _others(port: ServicePort) -> Iterable[Frontend]:
    for ip in (*port.external_ips, *port.load_balancer_ips):
        yield ip, port.protocol, port.port
    if port.node_port:
        yield "", port.protocol, port.node_port


class FrontendOwners:
    """Tracks which Service owns each frontend."""

    def __init__(self) -> None:
        self._owners: dict[Frontend, ObjectKey] = {}
        self._held: dict[ObjectKey, set[Frontend]] = {}
        self._refused: dict[Frontend, set[ObjectKey]] = {}

    def settle(
        self, key: ObjectKey, ports: tuple[ServicePort, ...]
    ) -> tuple[tuple[ServicePort, ...], set[ObjectKey]]:
        """Returns a Service's ports without conflicting frontends, and the Services to reconcile again."""
        own = {_own(port) for port in ports}
        wanted = own.union(*map(_others, ports))
        again: set[ObjectKey] = set()
        for frontend in self._held.pop(key, set()) - wanted:
            del self._owners[frontend]
            again |= self._refused.pop(frontend, set())
        held: set[Frontend] = set()
        for frontend in wanted:
            owner = self._owners.get(frontend, key)
            if owner != key and frontend in own:
                self._held[owner].discard(frontend)
                again.add(owner)
            elif owner != key:
                self._refuse(key, frontend, owner)
                continue
            self._owners[frontend] = key
            held.add(frontend)
        if held:
            self._held[key] = held
        if held != wanted:
            ports = tuple(_left(port, held) for port in ports)
        return ports, again - {key}

    def _refuse(self, key: ObjectKey, frontend: Frontend, owner: ObjectKey) -> None:
        refused = self._refused.setdefault(frontend, set())
        if key not in refused:
            address, protocol, port = frontend
            log.warning("%s:%d/%s of %s is already in use by %s", address, port, protocol, key, owner)
            refused.add(key)


def _left(port: ServicePort, held: set[Frontend]) -> ServicePort:
    def kept(addresses: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(ip for ip in addresses if (ip, port.protocol, port.port) in held)

    return msgspec.structs.replace(
        port,
        external_ips=kept(port.external_ips),
        load_balancer_ips=kept(port.load_balancer_ips),
        node_port=port.node_port if ("", port.protocol, port.node_port) in held else 0,
    )
