"""Groups nodes into zones, and lowers the eviction rate in an unhealthy zone.

Source: kubernetes pkg/controller/nodelifecycle.
"""

from control_plane.api import v1
from control_plane.api.meta import (
    labels_of,
)
from control_plane.controller_manager.context import Options

ZONE = "topology.kubernetes.io/zone"
REGION = "topology.kubernetes.io/region"
_BETA_ZONE = "failure-domain.beta.kubernetes.io/zone"
_BETA_REGION = "failure-domain.beta.kubernetes.io/region"
EXCLUDE_DISRUPTION = "node.kubernetes.io/exclude-disruption"
#: The key under which the nodes of all zones are counted.
ALL_ZONES = "*"


def eviction_rate(members: int, unready: int, options: Options) -> float:
    """Returns a zone's eviction rate in nodes per second, which drops during a partial disruption.

    Source: node_lifecycle_controller.go (ComputeZoneState, setLimiterInZone).
    """
    if unready == members:
        return options.node_eviction_rate
    if unready > 2 and unready / members >= options.unhealthy_zone_threshold:
        is_large_cluster = members > options.large_cluster_size_threshold
        return options.secondary_node_eviction_rate if is_large_cluster else 0.0
    return options.node_eviction_rate


def zone_of(node: v1.Node) -> str:
    labels = labels_of(node)
    region = labels.get(_BETA_REGION, labels.get(REGION, ""))
    return f"{region}:{labels.get(_BETA_ZONE, labels.get(ZONE, ''))}"


def health_zone_keys(node: v1.Node) -> list[str]:
    """Returns the zone keys whose health depends on a node. An excluded node can still be tainted."""
    return [] if EXCLUDE_DISRUPTION in labels_of(node) else [zone_of(node), ALL_ZONES]
