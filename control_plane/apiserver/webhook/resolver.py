"""Resolves a Service to its cluster IP or to one of its ready endpoints.

Source: k8s.io/kube-aggregator/pkg/apiserver/resolvers.go, k8s.io/apiserver/pkg/util/proxy/proxy.go.
"""

import random
from collections.abc import Iterator, Mapping
from typing import Any, Protocol

from control_plane.api import errors
from control_plane.api.endpoint_slices import usable_ports
from control_plane.api.meta import Object
from control_plane.apiserver.storage.interface import Store

SERVICES = "services/specs"
ENDPOINT_SLICES = "endpointslices"
SERVICE_NAME_LABEL = "kubernetes.io/service-name"
_ROUTABLE = ("ClusterIP", "LoadBalancer", "NodePort")


class ServiceResolver(Protocol):
    """Resolves a Service port to an address.

    Raises: StatusError 404 for a missing Service, 503 for a missing port or endpoint, or 500 for an
    unroutable type.
    """

    def resolve(self, namespace: str, name: str, port: int) -> tuple[str, int]: ...

    def has_route_override(self, namespace: str, name: str) -> bool:
        """Whether the Service's address is overridden by a route out of the cluster."""


class StoreResolver:
    """Resolves Services from the watch cache.

    ``endpoints`` (``--enable-aggregator-routing``) bypasses cluster IPs on hosts that cannot route them. The
    ``kubernetes`` Service resolves to ``loopback``. ``routes`` overrides the addresses of Services, which
    then need not exist.
    """

    def __init__(
        self,
        store: Store,
        *,
        endpoints: bool = False,
        loopback: tuple[str, int] | None = None,
        routes: Mapping[tuple[str, str], tuple[str, int]] | None = None,
    ) -> None:
        self._route_overrides = routes or {}
        self._store = store
        self._use_endpoints = endpoints
        self._loopback_address = loopback

    def has_route_override(self, namespace: str, name: str) -> bool:
        return (namespace, name) in self._route_overrides

    def resolve(self, namespace: str, name: str, port: int) -> tuple[str, int]:
        if self._loopback_address is not None and (namespace, name, port) == ("default", "kubernetes", 443):
            return self._loopback_address
        if self.has_route_override(namespace, name):
            return self._route_overrides[namespace, name]
        entry = self._store.peek(SERVICES, namespace, name)
        if entry is None:
            raise errors.not_found("service", name)
        spec: Object = entry.decode().get("spec") or {}
        service_type = spec.get("type") or "ClusterIP"
        if self._use_endpoints:
            return self._pick_ready_endpoint(namespace, name, spec, service_type, port)
        if service_type == "ExternalName":
            return str(spec.get("externalName") or ""), port
        if service_type == "ClusterIP" and spec.get("clusterIP") == "None":
            raise _unroutable_error('cannot route to service with ClusterIP "None"')
        if service_type not in _ROUTABLE:
            raise _unroutable_error(f'unsupported service type "{service_type}"')
        return str(spec.get("clusterIP") or ""), int(service_port(spec, name, port)["port"])

    def _pick_ready_endpoint(
        self, namespace: str, name: str, spec: Object, service_type: str, port: int
    ) -> tuple[str, int]:
        if service_type not in _ROUTABLE:
            raise _unroutable_error(f'unsupported service type "{service_type}"')
        port_name = service_port(spec, name, port).get("name") or ""
        endpoints = [
            (address, port_number)
            for slice_ in endpoint_slices_of(self._store, namespace, name)
            for port_number in _port_numbers(slice_, port_name)
            for address in _ready_addresses(slice_)
        ]
        if not endpoints:
            raise errors.service_unavailable(f'no endpoints available for service "{name}"')
        return random.choice(endpoints)


def _unroutable_error(message: str) -> errors.StatusError:
    return errors.StatusError(500, "InternalError", message)


def service_port(spec: Object, name: str, port: int) -> Object:
    """Returns the Service's entry for a port number.

    Raises: StatusError 503.
    """
    for item in spec.get("ports") or ():
        if item.get("port") == port:
            return dict(item)
    raise errors.service_unavailable(f'no service port {port} found for service "{name}"')


def endpoint_slices_of(store: Store, namespace: str, name: str) -> Iterator[Object]:
    for entry in store.scan(ENDPOINT_SLICES, namespace):
        if entry.labels.get(SERVICE_NAME_LABEL) == name:
            yield entry.decode()


def _port_numbers(slice_: Object, name: str) -> list[int]:
    return [int(item["port"]) for item in usable_ports(slice_) if (item.get("name") or "") == name]


def _ready_addresses(slice_: Object) -> Iterator[Any]:
    for endpoint in slice_.get("endpoints") or ():
        if (endpoint.get("conditions") or {}).get("ready") is not False:
            yield from endpoint.get("addresses") or ()


def has_ready_endpoint(store: Store, namespace: str, name: str, port_name: str) -> bool:
    """Whether any ready address serves the port of this name."""
    return any(
        _port_numbers(slice_, port_name) and next(_ready_addresses(slice_), None) is not None
        for slice_ in endpoint_slices_of(store, namespace, name)
    )
