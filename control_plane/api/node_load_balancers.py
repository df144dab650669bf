"""The status of a LoadBalancer Service on the nodes' own addresses, which kube-proxy serves.

Its entries have ipMode Proxy, so that no kube-proxy intercepts traffic for another node's address. Their
``ports`` are those that the cloud-controller-manager has granted. A port that is only in the Service's spec,
which any user of the namespace can edit, is not served.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, NamedTuple

from control_plane.api.meta import Object


class Port(NamedTuple):
    """A port of the nodes. The protocol is in upper case, as in the API."""

    number: int
    protocol: str

    def __str__(self) -> str:
        return f"{self.number}/{self.protocol}"


def port_of(item: Mapping[str, Any], field: str = "port") -> Port:
    return Port(int(item[field]), item.get("protocol") or "TCP")


def ingress_entry(address: str, ports: Collection[Port]) -> Object:
    entries = [{"port": port.number, "protocol": port.protocol} for port in sorted(ports)]
    return {"ip": address, "ipMode": "Proxy", "ports": entries}


def granted_ports(service: Mapping[str, Any]) -> Iterator[tuple[str, Port]]:
    """Yields each address and port that a Service's status grants it."""
    for entry in ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ():
        if entry.get("ip") and entry.get("ipMode") == "Proxy":
            yield from ((entry["ip"], port_of(item)) for item in entry.get("ports") or ())
