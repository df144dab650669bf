"""Finds out whether a backup has the pod network that the nodes run. No I/O.

A CNI plugin's objects belong together with what it has set up on the nodes, so they cannot be adapted.
"""

import ipaddress
from collections.abc import Iterator, Mapping

import msgspec

from control_plane.api import meta, node_addresses
from control_plane.api.meta import Object
from kubeforge.config import families, network_plugins
from kubeforge.objects import manifests

DAEMON_SETS, NODES, POOLS = (
    f"/registry/{name}/" for name in ("daemonsets", "minions", "crd.projectcalico.org/ippools")
)
PREFIXES = (DAEMON_SETS, NODES, POOLS)


class Network(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's pod network. `other_plugin` and `phase` are those of an unfinished change of the plugin.

    `pod_cidrs` include the other ones of an unfinished change, and `addons` are the inventory's.
    """

    plugin: str
    pod_cidrs: tuple[families.Network, ...]
    addons: frozenset[str] = frozenset()
    other_plugin: str = ""
    phase: str = ""


def problems(objects: Mapping[str, Object], network: Network) -> Iterator[str]:
    """Yield why a backup of this cluster does not fit. `objects` are those below `PREFIXES`, by key."""
    daemon_sets, nodes, pools = (
        [obj for key, obj in objects.items() if key.startswith(prefix)] for prefix in PREFIXES
    )
    if network.plugin not in network_plugins.INTERCHANGEABLE or not nodes:
        return
    third_party = network_plugins.PLUGINS.keys() & set(network_plugins.INTERCHANGEABLE)
    installed = {meta.labels_of(item).get(manifests.ADDON_LABEL, "") for item in daemon_sets} & third_party
    labels = {meta.labels_of(node).get(network_plugins.NODE_LABEL) for node in nodes}
    # In the phase `add`, the inventory's plugin is the old one.
    is_missing = network.plugin in third_party - installed and not any(
        network.plugin in meta.name_of(item) for item in daemon_sets
    )
    if others := installed - {network.plugin, network.other_plugin, *network.addons}:
        yield f"it has network.plugin {' and '.join(sorted(others))}, but the nodes run {network.plugin}"
    elif is_missing:
        yield f"it is from before the change of network.plugin to {network.plugin}"
    elif not _labels_fit(labels, network):
        yield "it is from another step of a change of network.plugin"

    def is_in_pod_cidr(text: str) -> bool:
        cidr = ipaddress.ip_network(text, strict=False)
        return any(cidr.version == own.version and cidr.overlaps(own) for own in network.pod_cidrs)

    # Pools that never were in pod_cidr are the administrator's choice. The Nodes show that it has changed.
    has_moved = not any(is_in_pod_cidr(text) for node in nodes for text in node_addresses.pod_cidrs(node))
    cidrs = [pool["spec"]["cidr"] for pool in pools if not pool["spec"].get("disabled")]
    had_ranges = any(map(node_addresses.pod_cidrs, nodes))
    if had_ranges and has_moved and cidrs and not any(map(is_in_pod_cidr, cidrs)):
        yield f"its Calico pools {', '.join(cidrs)} are from before a change of pod_cidr"


def _labels_fit(labels: set[str | None], network: Network) -> bool:
    """Return whether the plugins' DaemonSets would run where they should, once `up` has continued."""
    if network.phase == "remove":
        return labels <= {network.plugin, None}
    if network.phase == "move":
        return labels != {None}
    # One node's label does not count, because a kubelet can set it.
    return bool(network.phase) or None in labels or labels == {network.plugin}
