"""Parses a Service into the Google Cloud resources of its load balancer.

Source: github.com/kubernetes/cloud-provider-gcp providers/gce/gce_annotations.go, gce_loadbalancer*.go;
github.com/kubernetes/ingress-gce pkg/l4/resources (backend services instead of target pools).
"""

import hashlib
import json
from collections.abc import Mapping
from typing import Any, Literal

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers import service_options
from control_plane.cloud_controller_manager.providers.service_options import Port

EXTERNAL_CLASS = "networking.gke.io/l4-regional-external"
INTERNAL_CLASS = "networking.gke.io/l4-regional-internal"
_TYPE_ANNOTATIONS = ("networking.gke.io/load-balancer-type", "cloud.google.com/load-balancer-type")
_GLOBAL_ACCESS = "networking.gke.io/internal-load-balancer-allow-global-access"
_SUBNET = "networking.gke.io/internal-load-balancer-subnet"
_TIER = "cloud.google.com/network-tier"
_RBS = "cloud.google.com/l4-rbs"
#: Unsupported load balancer annotations.
_UNSUPPORTED_ANNOTATIONS = (
    "alpha.cloud.google.com/load-balancer-backend-share",
    "cloud.google.com/load-balancer-backend-share",
    "cloud.google.com/load-balancer-resource-labels",
    "networking.gke.io/load-balancer-ip-addresses",
    "networking.gke.io/weighted-load-balancing",
)
#: kube-proxy's health port, which is checked for externalTrafficPolicy Cluster.
_KUBE_PROXY_PORT = 10256
#: The maximum number of individual ports in a forwarding rule.
_MAX_PORTS_PER_RULE = 5
#: Google's health checkers, of internal and of external load balancers.
HEALTH_CHECK_SOURCE_RANGES = {
    "INTERNAL": ("130.211.0.0/22", "35.191.0.0/16"),
    "EXTERNAL": ("209.85.152.0/22", "209.85.204.0/22", "35.191.0.0/16"),
}

type Scheme = Literal["EXTERNAL", "INTERNAL"]


class LoadBalancerSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The desired load balancer.

    ``sources`` are the client CIDRs, ``sticky`` is client IP affinity, and ``address`` is the requested
    loadBalancerIP.
    """

    name: str
    service: str
    scheme: Scheme
    ports: tuple[Port, ...]
    tier: str
    subnet: str
    global_access: bool
    address: str
    sources: tuple[str, ...]
    sticky: bool
    local_health_port: int

    @property
    def description(self) -> str:
        return json.dumps({"kubernetes.io/service-name": self.service})

    @property
    def health_check_port(self) -> int:
        return self.local_health_port or _KUBE_PROXY_PORT

    @property
    def protocols(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(port.protocol for port in self.ports))

    def port_numbers(self, protocol: str) -> list[int]:
        return sorted(port.port for port in self.ports if port.protocol == protocol)

    def forwarding_rule_name(self, protocol: str) -> str:
        """Returns a forwarding rule's name. Only the second protocol gets a suffix."""
        return self.name if protocol == self.protocols[0] else f"{self.name}-{protocol.lower()}"

    def endpoint_group_name(self, subnetwork: str) -> str:
        """Returns the name of a subnetwork's endpoint group, which is the same in each zone."""
        return f"{self.name}-{hashlib.sha256(subnetwork.encode()).hexdigest()[:8]}"

    # -- resources, as far as they are the Service's alone

    def health_check(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "description": self.description,
            "type": "HTTP",
            "httpHealthCheck": {"port": self.health_check_port, "requestPath": "/healthz"},
            "checkIntervalSec": 8,
            "timeoutSec": 1,
            "healthyThreshold": 1,
            "unhealthyThreshold": 3,
        }

    def backend_service(self, health_check: str, groups: list[str]) -> dict[str, Any]:
        return {
            "name": self.name,
            "description": self.description,
            "protocol": "UNSPECIFIED",  # The TCP and UDP rules share this backend service.
            "loadBalancingScheme": self.scheme,
            "sessionAffinity": "CLIENT_IP" if self.sticky else "NONE",
            "healthChecks": [health_check],
            "backends": [{"group": group, "balancingMode": "CONNECTION"} for group in groups],
        }

    def forwarding_rule(self, protocol: str, address: str, backend: str) -> dict[str, Any]:
        port_numbers = self.port_numbers(protocol)
        body: dict[str, Any] = {
            "name": self.forwarding_rule_name(protocol),
            "description": self.description,
            "IPAddress": address,
            "IPProtocol": protocol,
            "loadBalancingScheme": self.scheme,
            "backendService": backend,
        }
        if len(port_numbers) <= _MAX_PORTS_PER_RULE:
            body["ports"] = [str(port_number) for port_number in port_numbers]
        elif self.scheme == "INTERNAL":
            body["allPorts"] = True
        else:
            # The firewall allows only the requested ports within this range.
            body["portRange"] = f"{port_numbers[0]}-{port_numbers[-1]}"
        if self.scheme == "INTERNAL":
            body["allowGlobalAccess"] = self.global_access
        else:
            body["networkTier"] = self.tier
        return body

    def firewall_rules(self, network: str, address: str, tags: list[str]) -> list[dict[str, Any]]:
        """Returns the firewall rules for clients and health checks. Packets keep the load balancer IP."""
        common_fields = {"network": network, "targetTags": tags, "description": self.description}
        return [
            {
                **common_fields,
                "name": f"k8s-fw-{self.name}",
                "sourceRanges": list(self.sources or ("0.0.0.0/0",)),
                "destinationRanges": [address],
                "allowed": [
                    {
                        "IPProtocol": protocol.lower(),
                        "ports": [str(port_number) for port_number in self.port_numbers(protocol)],
                    }
                    for protocol in self.protocols
                ],
            },
            {
                **common_fields,
                "name": f"k8s-{self.name}-http-hc",
                "sourceRanges": list(HEALTH_CHECK_SOURCE_RANGES[self.scheme]),
                "allowed": [{"IPProtocol": "tcp", "ports": [str(self.health_check_port)]}],
            },
        ]


def read(service: Object) -> LoadBalancerSpec:
    """Builds the spec for a Service. Raises: CloudError for an unsupported annotation or field."""
    spec = service.get("spec") or {}
    annotations = meta.annotations_of(service)
    for name in _UNSUPPORTED_ANNOTATIONS:
        if name in annotations:
            raise CloudError(f"annotation {name} is not supported")
    if annotations.get(_RBS, "enabled") != "enabled":
        raise CloudError(
            f"annotation {_RBS}: only enabled is supported, because target pools are not created"
        )
    service_options.require_ipv4(service, "Google Cloud")
    network_tier = annotations.get(_TIER, "Premium")
    if network_tier not in ("Premium", "Standard"):
        raise CloudError(f'unsupported network tier: "{network_tier}"')
    return LoadBalancerSpec(
        name=service_options.load_balancer_name(service),
        service=service_options.namespaced_name(service),
        scheme=_load_balancing_scheme(spec, annotations),
        ports=service_options.parse_ports(service, "Google Cloud"),
        tier=network_tier.upper(),
        subnet=annotations.get(_SUBNET, ""),
        global_access=service_options.boolean_annotation(annotations, _GLOBAL_ACCESS),
        address=str(spec.get("loadBalancerIP") or ""),
        sources=service_options.source_ranges(service),
        sticky=service_options.has_client_ip_affinity(service),
        local_health_port=service_options.health_check_node_port(service),
    )


def _load_balancing_scheme(spec: Object, annotations: Mapping[str, str]) -> Scheme:
    """Returns INTERNAL or EXTERNAL, from loadBalancerClass or else the annotation."""
    lb_class = spec.get("loadBalancerClass")
    if lb_class is not None:
        return "INTERNAL" if lb_class == INTERNAL_CLASS else "EXTERNAL"
    for name in _TYPE_ANNOTATIONS:
        if name in annotations:
            if annotations[name].lower() == "internal":
                return "INTERNAL"
            if annotations[name].lower() != "external":
                raise CloudError(f"annotation {name}: {annotations[name]!r} is neither Internal nor External")
            break
    return "EXTERNAL"


def node_network_tags(instances: list[Any], configured: tuple[str, ...], prefix: str) -> list[str]:
    """Returns the network tags that firewall rules target.

    Unless they are configured, each instance contributes its longest tag that is a prefix of its name.

    Raises: CloudError.
    """
    if configured:
        return sorted(configured)
    target_tags = set()
    for instance in instances:
        if not instance["name"].startswith(prefix):
            continue
        tags = [
            tag for tag in (instance.get("tags") or {}).get("items") or () if instance["name"].startswith(tag)
        ]
        if not tags:
            raise CloudError(
                f"instance {instance['name']} has no tag that is a prefix of its name; set "
                "node-tags in the cloud configuration"
            )
        target_tags.add(max(tags, key=len))
    if not target_tags:
        raise CloudError("no instances found: set node-tags in the cloud configuration")
    return sorted(target_tags)
