"""Parses a Service into its part of the shared Azure load balancer.

With floating IP, which is upstream's default, packets reach kube-proxy with the frontend's address and port.
The security rules therefore match those.

Source: github.com/kubernetes-sigs/cloud-provider-azure pkg/consts, pkg/provider (azure_loadbalancer.go).
"""

import ipaddress
from collections.abc import Mapping
from typing import Any

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers import service_options
from control_plane.cloud_controller_manager.providers.azure import probes
from control_plane.cloud_controller_manager.providers.azure.config import Config
from control_plane.cloud_controller_manager.providers.azure.probes import Probe
from control_plane.cloud_controller_manager.providers.service_options import Port

PREFIX = "service.beta.kubernetes.io/azure-"
_INTERNAL = f"{PREFIX}load-balancer-internal"
_SUBNET = f"{PREFIX}load-balancer-internal-subnet"
_IDLE = f"{PREFIX}load-balancer-tcp-idle-timeout"
_ADDRESS = f"{PREFIX}load-balancer-ipv4"
_LABEL = f"{PREFIX}dns-label-name"
_PUBLIC = f"{PREFIX}pip-name"
_RANGES = f"{PREFIX}allowed-ip-ranges"
_TAGS = f"{PREFIX}allowed-service-tags"
_DENY = f"{PREFIX}deny-all-except-load-balancer-source-ranges"
_SUPPORTED_ANNOTATIONS = (_INTERNAL, _SUBNET, _IDLE, _ADDRESS, _LABEL, _PUBLIC, _RANGES, _TAGS, _DENY)


class LoadBalancerSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The desired load balancer settings of a Service.

    ``sources`` are client CIDRs and service tags, and ``checks`` has each port's probe. ``public_name`` names
    an existing public IP. ``disable_snat`` disables outbound SNAT through the load balancer. ``idle`` is in
    minutes.
    """

    name: str
    service: str
    internal: bool
    subnet: str
    ports: tuple[Port, ...]
    checks: tuple[Probe, ...]
    sources: tuple[str, ...]
    deny_others: bool
    sticky: bool
    disable_snat: bool
    address: str
    public_name: str
    label: str
    idle: int

    def port_rule_name(self, port: Port) -> str:
        return f"{self.name}-{port.protocol}-{port.port}"

    def owns_entry(self, name: str) -> bool:
        return name == self.name or name.startswith(f"{self.name}-")

    def probes(self) -> dict[str, dict[str, Any]]:
        """Returns the probe resources by name."""
        by_name = {f"{self.name}-{probe.name}": probe.to_arm_properties for probe in self.checks}
        return {name: {"name": name, "properties": settings} for name, settings in by_name.items()}

    def load_balancing_rules(self, balancer: str, pool: str) -> list[dict[str, Any]]:
        """Returns the load balancing rules. ``balancer`` and ``pool`` are resource IDs."""
        frontend = {"id": f"{balancer}/frontendIPConfigurations/{self.name}"}
        result = []
        for port, probe in zip(self.ports, self.checks, strict=True):
            settings: dict[str, Any] = {
                "protocol": port.protocol.capitalize(),
                "frontendIPConfiguration": frontend,
                "backendAddressPool": {"id": pool},
                "probe": {"id": f"{balancer}/probes/{self.name}-{probe.name}"},
                "frontendPort": port.port,
                "backendPort": port.port,
                "enableFloatingIP": True,
                "disableOutboundSnat": self.disable_snat,
                "loadDistribution": "SourceIP" if self.sticky else "Default",
            }
            if port.protocol == "TCP":
                settings |= {"enableTcpReset": True, "idleTimeoutInMinutes": self.idle}
            result.append({"name": self.port_rule_name(port), "properties": settings})
        return result

    def security_rules(self, address: str) -> dict[str, dict[str, Any]]:
        """Returns the security rules for the frontend address by name, without priorities."""
        result: dict[str, dict[str, Any]] = {}
        for protocol in dict.fromkeys(port.protocol for port in self.ports):
            port_numbers = sorted(port.port for port in self.ports if port.protocol == protocol)
            for source in self.sources:
                source_name = source.replace("/", "_")
                result[f"{self.name}-{protocol}-{source_name}"] = {
                    "description": self.service,
                    "protocol": protocol.capitalize(),
                    "access": "Allow",
                    "direction": "Inbound",
                    "sourcePortRange": "*",
                    "sourceAddressPrefix": source,
                    "destinationPortRanges": [str(port_number) for port_number in port_numbers],
                    "destinationAddressPrefix": address,
                }
        if self.deny_others:
            result[f"{self.name}-deny_all"] = {
                "description": self.service,
                "protocol": "*",
                "access": "Deny",
                "direction": "Inbound",
                "sourcePortRange": "*",
                "sourceAddressPrefix": "*",
                "destinationPortRange": "*",
                "destinationAddressPrefix": address,
            }
        return result


def read(service: Object, config: Config) -> LoadBalancerSpec:
    """Builds the spec for a Service. Raises: CloudError for an unsupported annotation or field."""
    spec = service.get("spec") or {}
    annotations = meta.annotations_of(service)
    for name in sorted(annotations):
        is_azure_annotation = name.startswith((PREFIX, "service.beta.kubernetes.io/port_"))
        if (
            is_azure_annotation
            and name not in _SUPPORTED_ANNOTATIONS
            and not probes.is_probe_annotation(name)
        ):
            raise CloudError(f"annotation {name} is not supported")
    service_options.require_ipv4(service, "Azure")
    ports = service_options.parse_ports(service, "Azure")
    checks = probes.read(
        spec["ports"],
        annotations,
        local=service_options.health_check_node_port(service),
        shared=config.uses_shared_probe,
    )
    if not all(probe.port for probe in checks):
        raise CloudError(
            "a Service without node ports needs clusterServiceLoadBalancerHealthProbeMode: shared"
        )
    is_internal = service_options.boolean_annotation(annotations, _INTERNAL)
    sources = (
        *service_options.source_ranges(service, also=_RANGES),
        *service_options.split_comma_list(annotations.get(_TAGS, "")),
    )
    subnet = annotations.get(_SUBNET, "") or config.subnetName
    if is_internal and not subnet:
        raise CloudError("an internal load balancer needs subnetName in the cloud configuration")
    address = annotations.get(_ADDRESS, "") or str(spec.get("loadBalancerIP") or "")
    try:
        if address:
            ipaddress.IPv4Address(address)
    except ValueError as error:
        raise CloudError(f"load balancer address: {error}") from error
    return LoadBalancerSpec(
        name=service_options.load_balancer_name(service),
        service=service_options.namespaced_name(service),
        internal=is_internal,
        subnet=subnet,
        ports=ports,
        checks=checks,
        # Azure's default rules allow the virtual network, but the nodes' group may override them.
        sources=sources or (("VirtualNetwork",) if is_internal else ("Internet",)),
        deny_others=service_options.boolean_annotation(annotations, _DENY),
        sticky=service_options.has_client_ip_affinity(service),
        disable_snat=config.disableOutboundSNAT,
        address=address,
        public_name=annotations.get(_PUBLIC, ""),
        label=annotations.get(_LABEL, ""),
        idle=_parse_int_annotation(annotations, _IDLE, 4, 4, 100),
    )


def _parse_int_annotation(
    annotations: Mapping[str, str], name: str, default: int, minimum: int, maximum: int
) -> int:
    text = annotations.get(name, str(default))
    if not (text.isascii() and text.isdigit() and minimum <= int(text) <= maximum):
        raise CloudError(f"annotation {name}: {text!r} is not a number from {minimum} to {maximum}")
    return int(text)


def assign_priorities(existing: Mapping[str, int], names: list[str]) -> dict[str, int]:
    """Assigns security rule priorities, with allow rules before deny rules.

    ``existing`` has the priorities of the group's existing rules by name, which are kept.

    Raises: CloudError if no priority is free.
    """
    used_priorities = set(existing.values())
    assigned_priorities = {}
    for name in names:
        if name in existing:
            assigned_priorities[name] = existing[name]
            continue
        numbers = range(4095, 499, -1) if name.endswith("-deny_all") else range(500, 4096)
        free_priority = next((number for number in numbers if number not in used_priorities), None)
        if free_priority is None:
            raise CloudError("securityGroup priorities are exhausted")
        used_priorities.add(free_priority)
        assigned_priorities[name] = free_priority
    return assigned_priorities
