"""Finds what prevents a change of the pod CIDR, and what the administrator has to know before it."""

import contextlib
import ipaddress
from collections.abc import Iterable, Iterator, Mapping, Sequence

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import API_SERVICES, NETWORK_POLICIES, NODES, SERVICES
from control_plane.client import rest
from kubeforge.config import families, network_plugins
from kubeforge.inventory import clouds, model, upstream
from kubeforge.migrations import interface, node_by_node
from kubeforge.migrations import pod_cidr_calico as calico
from kubeforge.migrations import pod_cidr_nodes as nodes_api
from kubeforge.migrations import pod_cidr_ranges as ranges
from kubeforge.preflight import cidr_overlaps, facts
from kubeforge.workloads import controllers

_VIA_BUILT_IN = f"switch network.plugin to {network_plugins.BUILT_IN} first, and back afterwards"
_UNSUPPORTED_PLUGINS = {
    "cilium": "Cilium's agents route and masquerade for one range, and KubeForge does not manage their IPAM",
    network_plugins.NONE: "KubeForge does not know how your CNI plugin assigns and routes addresses",
}


def calico_cidrs(change: interface.Change) -> tuple[calico.Network, calico.Network]:
    """Return the old and the new CIDR. Validation allows Calico only IPv4."""
    return calico.Network(change.old[ranges.CIDR]), calico.Network(change.new[ranges.CIDR])


def is_in_old_cidr_only(pod: Object, old: ranges.Target, new: ranges.Target) -> bool:
    return any(old.has_address(ip) and not new.has_address(ip) for ip in ranges.pod_addresses(pod))


def setting_problems(
    change: interface.Change, inventory: model.Inventory, members: Mapping[str, facts.Facts]
) -> Iterator[str]:
    """Yield the problems that the inventory and the machines' facts show."""
    settings = inventory.settings
    old, new = ranges.Target.of(change.old, settings), ranges.Target.of(change.new, settings)
    if reason := _UNSUPPORTED_PLUGINS.get(settings.network.plugin):
        yield f"pod_cidr cannot be changed with network.plugin {settings.network.plugin}: {reason}"
    if len(inventory.cluster) > min(2 ** (old.masks[cidr.version] - cidr.prefixlen) for cidr in old.cidrs):
        yield f"pod_cidr {change.old[ranges.CIDR]} is too small for the new machines; add them afterwards"
    if old.cidrs == new.cidrs:
        return
    if settings.proxy_config.get("clusterCIDR"):
        yield "proxy_config sets clusterCIDR, which would not follow pod_cidr; remove it"
    yield from cidr_overlaps.new_pod_cidr_errors(inventory, members, old.cidrs)


async def cluster_problems(
    api: rest.Client, change: interface.Change, inventory: model.Inventory
) -> list[str]:
    settings = inventory.settings
    new = ranges.Target.of(change.new, settings)
    nodes = (await api.list(NODES)).items
    found = await calico.problems(api, *calico_cidrs(change)) if settings.network.plugin == "calico" else []
    if unknown := set(map(meta.name_of, nodes)) - {machine.name for machine in inventory.cluster}:
        found.append(
            f"these nodes are not in the inventory, and would not learn the new pod_cidr: "
            f"{controllers.list_names(unknown)}; remove them first"
        )
    if ranges.is_growth(change, settings):
        return found
    due = [node for node in nodes if new.is_due(node)]
    if due and settings.network.plugin == "flannel":
        return [
            "with flannel, pod_cidr must keep containing every node's range, because flannel serves one "
            f"network and does not start on a node outside it; {_VIA_BUILT_IN}"
        ]
    if due and clouds.is_cloud_provider(settings):
        return [
            "in a cloud, pod_cidr must keep containing every node's range, because the cloud controller "
            "manager would drop the routes to a node's old pods"
        ]
    if due and upstream.uses_upstream(inventory, "kube-apiserver"):
        found += _recreation_problems(due, (await api.list(API_SERVICES)).items)
    return [*found, *node_by_node.problems(nodes), *new.capacity_problems(nodes)]


def _recreation_problems(due: Sequence[Object], api_services: Sequence[Object]) -> Iterator[str]:
    """Upstream's API server cannot change a Node's podCIDRs."""
    if guarded := [meta.name_of(node) for node in due if node["metadata"].get("finalizers")]:
        yield (
            f"these Nodes have to be recreated, but have finalizers: {controllers.list_names(guarded)}; "
            "stop the controller that set them, and remove them"
        )
    if down := [
        meta.name_of(item)
        for item in api_services
        if nodes_api.may_store_objects(item) and not meta.is_condition_true(item, "Available")
    ]:
        yield (
            "these APIServices are unavailable, so the objects there that belong to a Node would be deleted "
            f"when it is recreated: {controllers.list_names(down)}; repair or delete them"
        )


async def risks(api: rest.Client, change: interface.Change, inventory: model.Inventory) -> list[str]:
    settings = inventory.settings
    old, new = ranges.Target.of(change.old, settings), ranges.Target.of(change.new, settings)
    pairs = [(before, after) for before, after in zip(old.cidrs, new.cidrs, strict=True) if before != after]
    found = []
    policies = (await api.list(NETWORK_POLICIES)).items
    if names := [meta.key_of(policy) for policy in policies if _tell_apart(_ip_blocks(policy), pairs)]:
        found.append(
            "an ipBlock treats the old and the new pod_cidr differently in these NetworkPolicies, so they "
            f"will allow or block other pods: {controllers.list_names(names)}; name both ranges first"
        )
    if names := [
        meta.key_of(service)
        for service in (await api.list(SERVICES)).items
        if _tell_apart(service["spec"].get("loadBalancerSourceRanges") or (), pairs)
    ]:
        found.append(
            "loadBalancerSourceRanges treats the old and the new pod_cidr differently in these Services: "
            f"{controllers.list_names(names)}"
        )
    if _tell_apart(map(str, settings.gateway.trusted_proxies), pairs):
        found.append("gateway.trusted_proxies treats the old and the new pod_cidr differently")
    if pairs and (settings.network.bgp.peers or not settings.manage_firewall):
        found.append(
            f"your routers and firewalls must accept both {change.old[ranges.CIDR]} and {settings.pod_cidr}"
        )
    due = [node for node in (await api.list(NODES)).items if new.is_due(node)]
    if due and not ranges.is_growth(change, settings):
        found.append(
            f"the nodes {controllers.list_names(map(meta.name_of, due))} get new ranges, one at a time, and "
            "their pods are replaced. Open connections through a node's tunnel may break once"
        )
        if upstream.uses_upstream(inventory, "kube-apiserver"):
            found.append(
                "interruption: upstream's API server cannot change spec.podCIDR, so each Node is deleted and "
                "recreated. Pods that cannot move leave their Services for that moment, or until the next "
                "run if this one is interrupted"
            )
        found += node_by_node.risks(due)
    return found


def _ip_blocks(policy: Object) -> Iterator[str]:
    for direction, key in (("ingress", "from"), ("egress", "to")):
        for rule in policy["spec"].get(direction) or ():
            for peer in rule.get(key) or ():
                if block := peer.get("ipBlock"):
                    yield from (block["cidr"], *(block.get("except") or ()))


def _tell_apart(texts: Iterable[str], pairs: Sequence[tuple[families.Network, families.Network]]) -> bool:
    """Return whether these ranges, taken together, match some addresses of the two CIDRs but not all."""
    networks = []
    for text in texts:
        with contextlib.suppress(ValueError):  # Older API servers accepted leading zeros.
            networks.append(ipaddress.ip_network(text.strip(), strict=False))
    for pair in pairs:
        # A range that covers both is neutral, and so are two that cover one each.
        partial = [
            network
            for network in networks
            if any(ranges.overlaps(network, cidr) for cidr in pair)
            and not all(ranges.contains(network, cidr) for cidr in pair)
        ]
        if partial and not all(any(ranges.contains(network, cidr) for network in partial) for cidr in pair):
            return True
    return False
