"""Resolves a Service port to its endpoints."""

from collections import Counter
from collections.abc import Callable, Iterable

from control_plane.api.endpoint_slices import usable_ports
from control_plane.api.meta import Object, ObjectKey, key_of
from control_plane.lib.gateway import limits
from control_plane.lib.gateway.model import Backend, Endpoint, Protocol, ServicePort

#: Each backend keeps this many endpoints, whatever the budget for servers.
MIN_ENDPOINTS = 4
_FAMILIES = ("IPv4", "IPv6")
_PROTOCOLS: dict[str, Protocol] = {"kubernetes.io/h2c": "h2c", "https": "https"}


def find_service_port(service: Object, backend_port: Object) -> Object | None:
    """The port that a ServiceBackendPort means, by name or number."""
    for port in (service.get("spec") or {}).get("ports") or ():
        port_name = backend_port.get("name")
        if (port.get("name") == port_name) if port_name else (port.get("port") == backend_port.get("number")):
            return dict(port) if port.get("protocol", "TCP") == "TCP" else None
    return None


def build_backend(
    service: Object, port: Object, slices: Iterable[Object], limit: int | None = None
) -> Backend:
    """Builds a backend from the ready endpoints, or else from those that are terminating but serving.

    It stops at ``limit`` endpoints.

    Source: KEP-1669, as kube-proxy has it.
    """
    slice_list = list(slices)
    # Use the first IP family that has endpoints, or dual-stack pods would be listed twice.
    by_family = (
        _usable_endpoints(port, slice_list, family, limit)
        for family in service["spec"].get("ipFamilies") or _FAMILIES
    )
    meta = service["metadata"]
    protocol = _PROTOCOLS.get(str(port.get("appProtocol") or "").lower(), "http")
    return Backend(
        # No name in the API has an underscore.
        f"{meta['namespace']}_{meta['name']}_{port['port']}",
        next(filter(None, by_family), ()),
        protocol,
        source=ServicePort(key_of(service), port["port"]),
    )


def _usable_endpoints(
    port: Object, slices: Iterable[Object], family: str, limit: int | None
) -> tuple[Endpoint, ...]:
    ready_endpoints: set[Endpoint] = set()
    terminating_endpoints: set[Endpoint] = set()
    for item in slices:
        if item.get("addressType") != family:
            continue
        port_number = _slice_port_number(item, str(port.get("name") or ""))
        if not port_number:
            continue
        for endpoint in item.get("endpoints") or ():
            if limit is not None and len(ready_endpoints) >= limit:
                return tuple(sorted(ready_endpoints))
            conditions = endpoint.get("conditions") or {}
            candidates = {Endpoint(address, port_number) for address in (endpoint.get("addresses") or ())[:1]}
            if conditions.get("ready") is not False:
                ready_endpoints |= candidates
            elif conditions.get("serving") and conditions.get("terminating"):
                terminating_endpoints |= candidates
    return tuple(sorted(ready_endpoints or terminating_endpoints))[:limit]


def _slice_port_number(item: Object, name: str) -> int:
    for port in usable_ports(item):
        if (port.get("name") or "") == name and port.get("protocol", "TCP") == "TCP":
            return int(port["port"])
    return 0


type SlicesOf = Callable[[str, str], Iterable[Object]]
"""The EndpointSlices of a Service, by its namespace and name."""


class ServiceBackends:
    """Resolves each Service port once, however many paths and rules name it."""

    def __init__(self, slices_of: SlicesOf) -> None:
        self._slices_of = slices_of
        self._ports: dict[ObjectKey, dict[object, Object]] = {}
        self._backends: dict[tuple[ObjectKey, int], Backend] = {}
        self._endpoint_counts: Counter[str] = Counter()

    def find_port(self, service: Object, backend_port: Object) -> Object | None:
        """As ``find_service_port``."""
        if (key := key_of(service)) not in self._ports:
            listed = (service.get("spec") or {}).get("ports") or ()
            ports = [port for port in reversed(listed) if port.get("protocol", "TCP") == "TCP"]
            self._ports[key] = {name: port for port in ports for name in (port.get("name"), port.get("port"))}
        wanted = backend_port.get("name") or backend_port.get("number")
        return self._ports[key].get(wanted) if wanted else None

    def backend(self, service: Object, port: Object) -> Backend:
        """As ``build_backend``. A namespace that has used up its servers gets a few for each further port."""
        key = key_of(service)
        if (key, port["port"]) not in self._backends:
            # One more than fits, so that the excess is noticed and reported when servers are assigned.
            remaining = limits.NAMESPACE_SERVERS + 1 - self._endpoint_counts[key.namespace]
            backend = build_backend(service, port, self._slices_of(*key), max(remaining, MIN_ENDPOINTS))
            self._endpoint_counts[key.namespace] += len(backend.endpoints)
            self._backends[key, port["port"]] = backend
        return self._backends[key, port["port"]]
