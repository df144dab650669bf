"""Finds what prevents a change of the CNI plugin, and what it will cost. It changes nothing."""

import collections
import ipaddress
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from control_plane.api import meta, selectors
from control_plane.api.meta import Object
from control_plane.api.resources import (
    NAMESPACES,
    NETWORK_POLICIES,
    NODES,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    POD_DISRUPTION_BUDGETS,
    GroupVersionResource,
)
from control_plane.client import rest
from kubeforge import api_lists
from kubeforge.addons import cni_manifests, sources
from kubeforge.config import network_plugins
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.effects import scheduler_filters
from kubeforge.inventory import model
from kubeforge.migrations import network_plugin_addons as addons
from kubeforge.migrations import network_plugin_addresses as addresses
from kubeforge.migrations import network_plugin_calico as calico
from kubeforge.migrations import node_by_node
from kubeforge.migrations.network_plugin_steps import block_size, can_take_any_pod
from kubeforge.preflight import facts
from kubeforge.workloads import controllers, drain, recovery

_AFTERWARDS = "change it before or after network.plugin, in a separate run"
_GENERATED_KINDS = ("BlockAffinity", "ClusterInformation", "IPAMBlock", "IPAMHandle", "IPPool")
_GENERATED_OBJECTS = {
    *((kind, "default") for kind in ("FelixConfiguration", "IPAMConfig", "KubeControllersConfiguration")),
    *(("Tier", name) for name in ("default", "kube-admin", "kube-baseline")),
    ("IPReservation", calico.RESERVATION),
}
"""What Calico or the migration creates, and nobody would miss."""
_FIXED_ADDRESSES = {"cni.projectcalico.org/ipAddrs", "cni.projectcalico.org/ipAddrsNoIpam"}
_UNSUPPORTED_FELIX_OPTIONS = {
    "bpfEnabled": "its eBPF data plane would bypass the temporary routes",
    "wireguardEnabled": "the temporary routes would bypass its encryption",
}
_OWN_CNI_TYPES = {
    *("bridge", "host-local", "kubeforge-ipam", "portmap", "bandwidth", "tuning", "firewall"),
    *("flannel", "calico", "calico-ipam", "k8s"),
}
"""The values of `type` in the configurations that the plugins write themselves."""
_DNS_BUDGET = meta.ObjectKey("kube-system", "coredns")


class Cluster(msgspec.Struct, frozen=True, kw_only=True):
    """What the checks need to know. `old_objects` are the old plugin's DaemonSets, ConfigMaps and CRDs."""

    nodes: list[Object]
    pods: list[Object]
    policies: list[Object]
    old_objects: list[Object]
    custom_objects: list[Object]
    plan: addresses.AddressPlan
    budgets: Sequence[Object] = ()
    volumes: Sequence[Object] = ()
    claims: Sequence[Object] = ()
    namespaces: Sequence[Object] = ()

    def custom(self, resource: GroupVersionResource) -> list[Object]:
        return [obj for obj in self.custom_objects if obj["kind"] == resource.kind]


async def read_cluster(api: rest.Client, old: str, new_addon: sources.Addon | None) -> Cluster:
    nodes, pods = (await api.list(NODES)).items, await api_lists.pods(api)
    old_objects = await addons.live_objects(api, old, "DaemonSet", "ConfigMap", addons.CRDS.kind)
    custom_objects = []
    for spec in (obj["spec"] for obj in old_objects if obj["kind"] == addons.CRDS.kind):
        version = next(version["name"] for version in spec["versions"] if version["storage"])
        resource = GroupVersionResource(
            spec["group"], version, spec["names"]["plural"], spec["names"]["kind"]
        )
        custom_objects += [{**obj, "kind": resource.kind} for obj in await calico.list_objects(api, resource)]
    plan = addresses.plan_without_calico(nodes)
    if calico.NAME in (old, new_addon and new_addon.name):
        new_objects = [manifest.object for manifest in new_addon.manifests] if new_addon else []
        plan = await calico.read_plan(api, block_size([*old_objects, *new_objects]))
    return Cluster(
        nodes=nodes,
        pods=[pod for pod in pods if controllers.is_running(pod) and not meta.is_deleting(pod)],
        policies=(await api.list(NETWORK_POLICIES)).items,
        old_objects=old_objects,
        custom_objects=custom_objects,
        plan=plan,
        budgets=(await api.list(POD_DISRUPTION_BUDGETS)).items,
        volumes=(await api.list(PERSISTENT_VOLUMES)).items,
        claims=(await api.list(PERSISTENT_VOLUME_CLAIMS)).items,
        namespaces=(await api.list(NAMESPACES)).items,
    )


def problems(
    old: str,
    inventory: model.Inventory,
    cluster: Cluster,
    listed: Sequence[sources.Addon],
    consent: Consent = NO_CONSENT,
) -> Iterator[str]:
    """Yield why the cluster cannot change from `old` to this inventory, whose add-ons are `listed`."""
    yield from node_by_node.problems(cluster.nodes)
    if not consent.downtime:
        yield from _budget_problems(cluster)
    node_names = set(map(meta.name_of, cluster.nodes))
    if unlisted := node_names - {machine.name for machine in inventory.cluster}:
        yield (
            "these nodes are not in the inventory, so their plugin cannot be changed: "
            f"{controllers.list_names(unlisted)}; add them, or remove them in a separate run"
        )
    fixed = [meta.key_of(pod) for pod in cluster.pods if _FIXED_ADDRESSES & meta.annotations_of(pod).keys()]
    if fixed and calico.NAME in (old, inventory.settings.network.plugin):
        yield (
            "these pods ask Calico for fixed addresses, which cannot be kept: "
            f"{controllers.list_names(fixed)}; remove their annotation cni.projectcalico.org/ipAddrs*"
        )
    if names := cluster.plan.nodes_without_blocks:
        yield (
            f"Calico has no free block in the pod CIDRs of {controllers.list_names(names)}; they must be at "
            "least as large as its blocks, and not be taken up by other nodes"
        )
    if unknown := node_names - cluster.plan.nodes.keys():
        yield f"these nodes have no spec.podCIDR or no InternalIP: {controllers.list_names(unknown)}"
    if outside := [
        name
        for name, node in cluster.plan.nodes.items()
        if not all(ipaddress.ip_network(cidr)[0] in inventory.settings.pod_cidr for cidr in node.pod_cidrs)
    ]:
        yield f"the spec.podCIDR of {controllers.list_names(outside)} is not in pod_cidr; {_AFTERWARDS}"
    if static_pods := list(filter(controllers.is_static, cluster.plan.misplaced_pods(cluster.pods))):
        yield (
            "these static pods have addresses that another node needs, and cannot be evicted: "
            f"{controllers.list_names(map(meta.key_of, static_pods))}; remove their manifests for now"
        )
    if old != network_plugins.BUILT_IN:
        yield from _old_addon_problems(old, inventory, cluster)
        yield from _dependent_addon_problems(old, cluster, listed)


def chained_plugin_problems(members: Mapping[str, facts.Facts]) -> Iterator[str]:
    """Pods would start on the new network before an add-on has chained its plugin into it again."""
    chained = {name: set(member.cni_types) - _OWN_CNI_TYPES for name, member in members.items()}
    if types := set().union(*chained.values()):
        names = controllers.list_names(name for name in chained if chained[name])
        yield (
            f"pods would start without the chained CNI plugins {controllers.list_names(types)} on "
            f"{names}; for the time of the change, uninstall "
            "the add-ons that chain them, and let a service mesh use its init containers instead"
        )


def _budget_problems(cluster: Cluster) -> Iterator[str]:
    """All pods on a node stop when its plugin changes, so those that cannot move are down together."""
    unmovable = _unmovable_pods(cluster) if cluster.budgets else {}
    for budget in cluster.budgets:
        selector = selectors.from_pdb_selector(budget["spec"].get("selector"))
        stranded = collections.Counter(
            pod["spec"]["nodeName"]
            for pod in cluster.pods
            if meta.namespace_of(pod) == meta.namespace_of(budget) and selector.matches(meta.labels_of(pod))
            if meta.is_condition_true(pod, "Ready") and unmovable.get(meta.uid_of(pod))
        )
        allowed = (budget.get("status") or {}).get("disruptionsAllowed", 0)
        if names := [name for name, count in stranded.items() if count > allowed]:
            remedy = (
                "set dns.replicas: 1 in a run before"
                if meta.key_of(budget) == _DNS_BUDGET
                else "relax it for"
            )
            yield (
                f"the PodDisruptionBudget {meta.key_of(budget)} allows {allowed} disruptions, but "
                f"more of its pods cannot leave {controllers.list_names(names)}, and must stop when the "
                f"plugin changes there; add a node for them, {remedy} the change, or add "
                f"{recovery.DOWNTIME_FLAG}"
            )


def _unmovable_pods(cluster: Cluster) -> dict[str, str]:
    """Return the pods that get no node while their own is cordoned, by UID."""
    return scheduler_filters.run(
        nodes=cluster.nodes,
        pods=cluster.pods,
        claims=cluster.claims,
        volumes=cluster.volumes,
        namespaces={meta.name_of(item): meta.labels_of(item) for item in cluster.namespaces},
        drained=[
            meta.uid_of(pod)
            for pod in cluster.pods
            if addresses.uses_pod_network(pod) and drain.needs_eviction(pod)
        ],
    )


def _old_addon_problems(old: str, inventory: model.Inventory, cluster: Cluster) -> Iterator[str]:
    """The old plugin keeps its configuration, so the settings must still suit it."""
    settings = inventory.settings
    if not any(obj["kind"] == "DaemonSet" for obj in cluster.old_objects):
        yield f"the add-on {old} is not installed; run kubeforge up with network.plugin: {old} first"
        return
    values = cni_manifests.configured_values(cluster.old_objects)
    cidrs = {values[key] for key in ("Network", "IPv6Network") if key in values}
    cidrs |= {pool["spec"]["cidr"] for pool in cluster.custom(calico.POOLS)}
    wanted = {str(network) for network in settings.pod_cidr.all_networks}
    # flannel's manifest has an IPv4 network even if it is disabled.
    if (cidrs if settings.pod_cidr.ipv4 else {cidr for cidr in cidrs if ":" in cidr}) != wanted:
        yield f"{old} uses {', '.join(sorted(cidrs))}, but pod_cidr is {settings.pod_cidr}; {_AFTERWARDS}"
    port = values.get("FELIX_VXLANPORT") or values.get("Backend.Port")
    if values.get("Backend.Type") == "vxlan":
        port = port or str(network_plugins.VXLAN_PORT)
    if port and port != str(settings.network.vxlan_port):
        yield f"{old} uses port {port}, not network.vxlan_port {settings.network.vxlan_port}; {_AFTERWARDS}"
    specs = [configuration.get("spec") or {} for configuration in cluster.custom(calico.FELIX)]
    for option, reason in _UNSUPPORTED_FELIX_OPTIONS.items():
        if any(spec.get(option) for spec in specs) or values.get(f"FELIX_{option.upper()}") == "true":
            yield f"Calico has {option}, and {reason}; turn it off first"


def _dependent_addon_problems(old: str, cluster: Cluster, listed: Sequence[sources.Addon]) -> Iterator[str]:
    lost_kinds = {
        (obj["spec"]["group"], obj["spec"]["names"]["kind"])
        for obj in cluster.old_objects
        if obj["kind"] == addons.CRDS.kind
    }
    for addon in listed:
        for manifest in addon.manifests:
            if (str(manifest.object["apiVersion"]).partition("/")[0], manifest.kind) in lost_kinds:
                yield f"add-on {addon.name}: {manifest.display_name} needs a CRD of {old}; remove it"


def risks(old: str, inventory: model.Inventory, cluster: Cluster) -> Iterator[str]:
    """Yield what the change interrupts, stops enforcing or deletes."""
    settings = inventory.settings
    new, policies = settings.network.plugin, controllers.list_names(map(meta.key_of, cluster.policies))
    if new == "flannel":
        yield "flannel enforces no NetworkPolicies" + (
            f". These will allow all traffic, on each node as it changes: {policies}" if policies else ""
        )
    elif old == "flannel" and policies:
        yield f"flannel ignored these NetworkPolicies, and {new} will enforce them: {policies}"
    lost: dict[str, list[object]] = {}
    for obj in cluster.custom_objects:
        if obj["kind"] not in _GENERATED_KINDS and (obj["kind"], meta.name_of(obj)) not in _GENERATED_OBJECTS:
            lost.setdefault(obj["kind"], []).append(meta.key_of(obj))
    for kind, keys in sorted(lost.items()):
        yield (
            f"{old}'s {kind} objects stop applying on each node as it changes, and are then deleted: "
            f"{controllers.list_names(keys)}"
        )
    yield from node_by_node.risks(cluster.nodes)
    if sum(map(can_take_any_pod, cluster.nodes)) < 2:
        yield "interruption: pods have no other node to move to, and are down while their node changes"
    if names := [meta.name_of(node) for node in cluster.nodes if cluster.plan.misplaced_tunnels(node)]:
        yield (
            f"interruption: Calico's tunnel needs another address on {controllers.list_names(names)}, "
            "which can cut off the pods there for a few seconds"
        )
    if settings.network.mode == "vxlan":
        yield from _tunnel_risks(old, new, cluster)
    if new == calico.NAME and inventory.prefers_dns_pods:
        yield (
            f"DNS moves to CoreDNS pods, from {settings.dns.image}, as in a new cluster with Calico. "
            "NetworkPolicies that allow DNS only by the machines' addresses will block it; "
            "dns.provider: kubeforge prevents the move"
        )
    elif network_plugins.needs_dns_pods(settings):
        yield network_plugins.dns_label_warning(settings)


def _tunnel_risks(old: str, new: str, cluster: Cluster) -> Iterator[str]:
    yield "open connections from nodes to other nodes' pods, as through a NodePort, are reset twice"
    names = [
        meta.key_of(policy)
        for policy in cluster.policies
        if any(
            "ipBlock" in peer
            for rule in policy["spec"].get("ingress") or ()
            for peer in rule.get("from") or ()
        )
    ]
    if names and calico.NAME in (old, new):
        yield (
            "the nodes' tunnel addresses change. Until the end, each is the first address of the Node's "
            f"spec.podCIDR. Check the ipBlocks of these NetworkPolicies: {controllers.list_names(names)}"
        )
