"""The firewall rules for all clouds, which each component translates to its own resources.

Everything not listed is closed. The cloud-controller-manager opens node ports for each load balancer, and pod
traffic between nodes is encapsulated in VXLAN.
"""

from typing import Literal

import msgspec

from kubeforge.config import cloud, monitoring, network_plugins
from kubeforge.inventory.features import table as features

#: A machine role, or `balancer` for the cloud's API load balancer.
Role = Literal["control_plane", "workers", "load_balancer", "bastion", "balancer"]
#: A traffic source: a role, one of the network lists in `access`, the nodes' egress addresses (nodes also use
#: the API's public address), or Google's Identity-Aware Proxy.
Peer = Literal[
    "control_plane",
    "workers",
    "load_balancer",
    "bastion",
    "balancer",
    "ssh_from",
    "api_from",
    "nodes_outside",
    "nodes_from",
    "iap",
]

API = features.API_PORT
SSH = 22
VXLAN = network_plugins.VXLAN_PORT
_KUBELET, _METRICS_SERVER = str(features.KUBELET_PORT), str(monitoring.DIRECT_PORTS["metrics-server"])


class Rule(msgspec.Struct, frozen=True, kw_only=True):
    """Allows `source` to reach `to` on the ports `first` to `last`.

    `why` is the rule's description. AWS accepts only letters, digits, spaces and ._-:/()#,@[]+=&;{}!$* in it.
    """

    to: Role
    source: Peer
    protocol: Literal["tcp", "udp"]
    first: int
    last: int
    why: str
    default_port: int = 0
    """If a setting has moved the port, its default. That identifies the rule, so it is updated in place."""

    @property
    def name(self) -> str:
        port = self.default_port or self.first
        return f"{self.to}-from-{self.source}-{self.protocol}-{port}".replace("_", "-")


def _build_rule(
    target_role: Role, source: Peer, protocol: Literal["tcp", "udp"], ports: str, description: str
) -> Rule:
    first_port, _, last_port = ports.partition("-")
    return Rule(
        to=target_role,
        source=source,
        protocol=protocol,
        first=int(first_port),
        last=int(last_port or first_port),
        why=description,
    )


_NODE_ROLES: tuple[Role, ...] = ("control_plane", "workers")
_BASE_RULES = (
    _build_rule("control_plane", "control_plane", "tcp", features.ETCD_PORTS, "etcd: clients and peers"),
    _build_rule("control_plane", "control_plane", "tcp", f"{API}", "the API"),
    _build_rule("control_plane", "workers", "tcp", f"{API}", "the API"),
    *(
        _build_rule("control_plane", source, protocol, f"{port}", "cluster DNS")
        for port in features.DNS_PORTS
        for source in _NODE_ROLES
        for protocol in ("tcp", "udp")
    ),
    _build_rule(
        "control_plane", "control_plane", "tcp", _METRICS_SERVER, "the API servers reach metrics servers"
    ),
    *(
        _build_rule(target_role, "control_plane", "tcp", _KUBELET, "the API servers reach kubelets")
        for target_role in _NODE_ROLES
    ),
    *(
        _build_rule(target_role, source, "udp", f"{VXLAN}", "traffic of pods between nodes")
        for target_role in _NODE_ROLES
        for source in _NODE_ROLES
    ),
)
_METRICS_RULES = (
    *(
        _build_rule(target_role, "workers", "tcp", _KUBELET, "Prometheus scrapes kubelets")
        for target_role in _NODE_ROLES
    ),
    _build_rule("control_plane", "workers", "tcp", _METRICS_SERVER, "Prometheus scrapes metrics servers"),
    *(
        _build_rule(
            "control_plane", source, "tcp", features.CONTROLLER_PORTS, "Prometheus scrapes controllers"
        )
        for source in _NODE_ROLES
    ),
    *(
        _build_rule(target_role, source, "tcp", str(port), f"Prometheus scrapes {name}")
        for name, port in (
            ("node-exporter", features.NODE_EXPORTER_PORT),
            ("metrics-relay", monitoring.RELAY_PORT),
        )
        for target_role in _NODE_ROLES
        for source in _NODE_ROLES
    ),
)


def machine_roles(settings: cloud.CloudSettings) -> tuple[Role, ...]:
    """Return the roles that exist in this cluster."""
    result: list[Role] = ["control_plane", "workers"]
    result.append("load_balancer" if settings.api_load_balancer == "haproxy" else "balancer")
    if settings.access.mode == "bastion":
        result.append("bastion")
    return tuple(result)


def peer_cidrs(settings: cloud.CloudSettings, peer: Peer) -> list[str]:
    """Return the CIDRs of a peer that is an `access` setting, and none for other peers."""
    return [str(network) for network in getattr(settings.access, peer, ())]


def rules(settings: cloud.CloudSettings) -> tuple[Rule, ...]:
    """The whole table for one cluster."""
    result = [*_BASE_RULES, *(_METRICS_RULES if settings.access.metrics else ())]
    if isinstance(settings, cloud.CloudSettingsWithVxlanPort):
        moved = {"first": settings.vxlan_port, "last": settings.vxlan_port, "default_port": VXLAN}
        result = [msgspec.structs.replace(rule, **moved) if rule.first == VXLAN else rule for rule in result]
    # Traffic to a public address arrives from outside, even from machines in the same network.
    nodes: tuple[Peer, ...] = (
        ("control_plane", "workers") if settings.access.mode == "private" else ("nodes_outside",)
    )
    if settings.api_load_balancer == "haproxy":
        result += [
            _build_rule("load_balancer", "api_from", "tcp", f"{API}", "the API from outside"),
            *(_build_rule("load_balancer", node, "tcp", f"{API}", "nodes call the API") for node in nodes),
            _build_rule("control_plane", "load_balancer", "tcp", f"{API}", "HAProxy reaches the API servers"),
        ]
    else:
        result += [
            _build_rule("balancer", "api_from", "tcp", f"{API}", "the API from outside"),
            *(_build_rule("balancer", node, "tcp", f"{API}", "nodes call the API") for node in nodes),
            _build_rule("control_plane", "balancer", "tcp", f"{API}", "the API, balanced, and health checks"),
        ]
    if settings.access.nodes_from:
        result += [
            msgspec.structs.replace(rule, source="nodes_from") for rule in result if rule.source == "workers"
        ]
    for role in machine_roles(settings):
        if role == "bastion":
            result.append(_build_rule("bastion", "ssh_from", "tcp", f"{SSH}", "people reach the bastion"))
        elif role == "balancer":
            continue
        elif settings.access.mode == "ssm":
            continue  # the agent on the machine connects outbound
        elif settings.access.mode == "iap":
            result.append(
                _build_rule(role, "iap", "tcp", f"{SSH}", "people reach machines through Google's proxy")
            )
        elif settings.access.mode == "bastion":
            result.append(
                _build_rule(role, "bastion", "tcp", f"{SSH}", "people reach machines through the bastion")
            )
        else:
            result.append(_build_rule(role, "ssh_from", "tcp", f"{SSH}", "people reach machines"))
    return tuple(result)
