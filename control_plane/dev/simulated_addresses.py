"""Keeps the development cluster from dialing its simulated addresses on the real network.

Nothing listens on a simulated Service, pod or node. But this computer may route the same addresses to a real
cluster, for example over a VPN, which would then get webhook calls with their objects.
"""

import ipaddress
from collections.abc import Collection, Iterable, Iterator

from control_plane.api.meta import Object
from control_plane.apiserver.storage.interface import Store

#: DNS names of Services. Inside a real cluster's pod, they resolve to that cluster.
_CLUSTER_DOMAINS = (".svc", ".cluster.local")
#: The fields with addresses, by the datastore's prefix. Restored objects can have any address.
_ADDRESS_FIELDS = {
    "services/specs": ("spec.clusterIP", "spec.clusterIPs"),
    "pods": ("status.podIP", "status.podIPs.ip", "status.hostIP"),
    "minions": ("status.addresses.address",),
}
_RANGE_FIELDS = {"minions": "spec.podCIDRs", "servicecidrs": "spec.cidrs"}


class SimulatedAddresses:
    """Decides which addresses are simulated: those in ``networks``, and those of the objects in ``store``.

    ``routed`` has the hosts and ports that the user has named as real.
    """

    def __init__(self, store: Store, networks: Iterable[str], routed: Collection[tuple[str, int]]) -> None:
        self._store = store
        self._simulated_cidrs = tuple(networks)
        self._routed_endpoints = routed

    def check(self, host: str, address: str, port: int) -> None:
        """A ``sockets.DialGuard``. Raises: ConnectionError for a simulated host or address."""
        if (host, port) in self._routed_endpoints or (address, port) in self._routed_endpoints:
            return
        if (
            self._is_simulated_address(address, port)
            if address
            else host.rstrip(".").endswith(_CLUSTER_DOMAINS)
        ):
            raise ConnectionError(
                f"{address or host} is simulated, so nothing is dialed; "
                "route a Service to your own server with --service namespace/name=[host:]port"
            )

    def _is_simulated_address(self, text: str, port: int) -> bool:
        address = ipaddress.ip_address(text.partition("%")[0])
        address = getattr(address, "ipv4_mapped", None) or address
        if address.is_loopback or address.is_unspecified:
            # This run's kubelet port is routed. A Node with another one leads to some other program.
            ports = self._field_values(
                "minions", "status.daemonEndpoints.kubeletEndpoint.Port", b":%d" % port
            )
            return port in ports
        ranges = (cidr for prefix, path in _RANGE_FIELDS.items() for cidr in self._field_values(prefix, path))
        if any(
            address in ipaddress.ip_network(str(cidr), strict=False)
            for cidr in (*self._simulated_cidrs, *ranges)
        ):
            return True
        return any(
            str(address) in self._field_values(prefix, path, f'"{address}"'.encode())
            for prefix, paths in _ADDRESS_FIELDS.items()
            for path in paths
        )

    def _field_values(self, prefix: str, path: str, marker: bytes = b"") -> Iterator[object]:
        """Yields a field's values in all objects whose JSON contains ``marker``."""
        for entry in self._store.scan(prefix, ""):
            if marker in entry.data:
                yield from _values_at_path(entry.decode(), path.split("."))


def _values_at_path(value: Object | list[Object] | None, path: list[str]) -> Iterator[object]:
    if isinstance(value, list):
        for item in value:
            yield from _values_at_path(item, path)
    elif value is not None:
        yield from _values_at_path(value.get(path[0]), path[1:]) if path else (value,)
