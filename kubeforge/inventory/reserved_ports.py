"""Lists the nodes' ports that LoadBalancer Services and the gateway must not take."""

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from kubeforge.config import gateway
from kubeforge.inventory import dns_port as dns_ports
from kubeforge.inventory import model
from kubeforge.inventory.features import table as features

_SSH_PORT = 22
#: All of our services' ports for health checks and metrics, so that turning one on displaces no Service.
_SERVICE_PORTS = "10248-10269"


def for_cloud_config(inventory: model.Inventory, dns_port: int) -> list[dict[str, Any]]:
    """Return the ports in the format of the cloud-controller-manager's configuration."""
    purposes: dict[tuple[str, int, int], str] = {}
    for text, purpose in _ports_with_purposes(inventory, dns_port, inventory.cluster):
        protocol, _, ports = text.partition(" ")
        first, _, last = ports.partition("-")
        if protocol in ("tcp", "udp") and first:
            purposes.setdefault((protocol.upper(), int(first), int(last or first)), purpose)
    return [
        {"protocol": protocol, "first": first, "last": last, "purpose": purpose}
        for (protocol, first, last), purpose in sorted(purposes.items())
    ]


def gateway_port_problems(inventory: model.Inventory) -> Iterator[tuple[str, str]]:
    """Yield each of the gateway's port settings that names another service's port, with the error."""
    settings = inventory.settings.gateway
    if not settings.enabled or settings.ports == gateway.PORTS:
        return
    without_gateway = msgspec.structs.replace(inventory.settings, gateway=gateway.GatewaySettings())
    reserved = for_cloud_config(
        msgspec.structs.replace(inventory, settings=without_gateway), features.DNS_PORT
    )
    for name, port in zip(("http_port", "https_port"), settings.ports, strict=True):
        for item in reserved:
            if item["protocol"] == "TCP" and item["first"] <= port <= item["last"]:
                yield name, f"port {port} is reserved for {item['purpose']}; choose another one"
                break


def for_listeners(inventory: model.Inventory) -> str:
    """Return the TCP ports that the gateway's nodes need, for the annotation of its IngressClass."""
    nodes = [machine for machine in inventory.cluster if inventory.runs_gateway(machine)]
    settings = msgspec.structs.replace(inventory.settings, gateway=gateway.GatewaySettings())
    without_gateway = msgspec.structs.replace(inventory, settings=settings)
    port = dns_ports.choose(inventory, predates_setting=inventory.predates_dns_port)
    texts = (text for text, _ in _ports_with_purposes(without_gateway, port, nodes))
    ranges = {text.removeprefix("tcp ") for text in texts if text.startswith("tcp ")}
    return ",".join(sorted(ranges, key=lambda text: [int(port) for port in text.split("-")]))


def _ports_with_purposes(
    inventory: model.Inventory, dns_port: int, nodes: Sequence[model.Machine]
) -> Iterator[tuple[str, str]]:
    for port in (_SSH_PORT, *(machine.ssh_port for machine in nodes)):
        yield f"tcp {port}", "SSH"
    yield f"tcp {_SERVICE_PORTS}", "the cluster's services"
    for protocol in ("tcp", "udp"):
        yield f"{protocol} {inventory.settings.node_port_range}", "NodePorts"
    for feature in features.FEATURES:
        # A node-local DNS cache has a dedicated address.
        if feature.name == "node-local-dns" or not any(feature.runs(inventory, machine) for machine in nodes):
            continue
        if feature.name == "cluster-dns":
            purpose = "cluster DNS (see the setting dns.port)"
            yield from ((f"{protocol} {dns_port}", purpose) for protocol in ("tcp", "udp"))
            continue
        for traffic in feature.traffic(inventory):
            yield from ((text, f"the cluster ({traffic.purpose})") for text in traffic.protocols)
