"""Filter plugins, which decide which nodes can run a pod.

``FILTERS`` lists them in order. Each evaluates all nodes at once, has no side effects, and returns a mask of
rejected nodes for each reason. The reasons make up the message for an unschedulable pod.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins (nodename, nodeunschedulable, tainttoleration,
nodeaffinity, nodeports, noderesources, podtopologyspread, interpodaffinity, nodedeclaredfeatures).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec
import numpy as np

from control_plane.api import v1
from control_plane.scheduler import node_matching as nodes
from control_plane.scheduler import volume_filters
from control_plane.scheduler.custom_plugins import PluginError
from control_plane.scheduler.devices.claims import Devices, FatalReason
from control_plane.scheduler.node_table import (
    Counter,
    Ints,
    Mask,
    NodeTable,
    Reasons,
    TermCounter,
    by_term,
    by_terms,
    declared_features,
    in_namespace,
)
from control_plane.scheduler.plugin_arguments import Arguments
from control_plane.scheduler.pod_info import PodInfo, Spread, Term
from control_plane.scheduler.queue import EXTENDER
from control_plane.scheduler.requests import Resources
from control_plane.scheduler.volumes import Volumes

NO_PORTS = "node(s) didn't have free ports for the requested pod ports"
TOO_MANY_PODS = "Too many pods"
_NOT_NAMED = "node(s) didn't satisfy plugin(s) [NodeAffinity]"
_AFFINITY_MISMATCH = "node(s) didn't match pod affinity rules"
_NO_DOMAIN = "node(s) didn't match pod topology spread constraints (missing required label)"


class StaticMasks(msgspec.Struct, frozen=True):
    """Cached node constraints for one equivalence class of pods and one version of the nodes."""

    version: int
    node_name: Mask
    unschedulable: Mask
    taints: Mask
    affinity: Mask
    added_affinity: Mask
    prefer_taints: Ints
    prefer_affinity: Ints
    #: Whether ``affinity`` or ``taints`` excludes any node.
    has_affinity: bool
    has_taints: bool
    has_prefer_taints: bool
    has_prefer_affinity: bool


class View:
    """The cluster state and plugin arguments that one profile's filters and scores read.

    ``own`` holds custom filters in addition to ``FILTERS``.
    """

    def __init__(
        self,
        table: NodeTable,
        namespace_labels: Callable[[str], Mapping[str, str]],
        known_volumes: Volumes | None = None,
        arguments: Arguments | None = None,
        known_devices: Devices | None = None,
        own: Mapping[str, Filter] | None = None,
    ) -> None:
        #: The filters by name, in evaluation order.
        self.filters: Mapping[str, Filter] = {**FILTERS, **(own or {})}
        self.own = frozenset(own or ())
        self.table = table
        self.arguments = arguments or Arguments()
        self._added_affinity = self.arguments.node_affinity.wire()
        self.volumes = known_volumes or Volumes()
        self.devices = known_devices or Devices()
        self.namespace_labels = namespace_labels
        self._static: dict[bytes, StaticMasks] = {}

    def static(self, info: PodInfo) -> StaticMasks:
        cached = self._static.get(info.static_key)
        if cached is not None and cached.version == self.table.static_version:
            return cached
        if len(self._static) > 200:
            self._static.clear()
        found = self._static[info.static_key] = _static_masks(self.table, info, self._added_affinity)
        return found


def _static_masks(table: NodeTable, info: PodInfo, added: v1.NodeAffinity) -> StaticMasks:
    size = len(table.alive)
    named = np.ones(size, dtype=np.bool_)
    if info.node_name:
        named[:] = False
        if info.node_name in table.index:
            named[table.index[info.node_name]] = True
    tolerated, prefer_taints = nodes.taint_masks(info, table)
    prefer_affinity = nodes.preferences(info.node_affinity, table) + nodes.preferences(added, table)
    affinity = nodes.node_mask(info, table)
    schedulable = ~table.unschedulable
    if nodes.tolerates_unschedulable(info):
        schedulable[:] = True
    return StaticMasks(
        table.static_version,
        named,
        schedulable,
        tolerated,
        affinity,
        nodes.required_mask(added, table),
        prefer_taints,
        prefer_affinity,
        bool((table.alive & ~affinity).any()),
        bool((table.alive & ~tolerated).any()),
        bool(prefer_taints.any()),
        bool(prefer_affinity.any()),
    )


def node_unschedulable(view: View, info: PodInfo) -> Reasons:
    return {"node(s) were unschedulable": ~view.static(info).unschedulable}


def node_name(view: View, info: PodInfo) -> Reasons:
    return {"node(s) didn't match the requested node name": ~view.static(info).node_name}


def taint_toleration(view: View, info: PodInfo) -> Reasons:
    return {"node(s) had untolerated taint(s)": ~view.static(info).taints}


def node_affinity(view: View, info: PodInfo) -> Reasons:
    static = view.static(info)
    return {
        "node(s) didn't match scheduler-enforced node affinity": ~static.added_affinity,
        "node(s) didn't match Pod's node affinity/selector": static.added_affinity & ~static.affinity,
    }


def node_ports(view: View, info: PodInfo) -> Reasons:
    if not info.ports:
        return {}
    taken = np.zeros(len(view.table.alive), dtype=np.bool_)
    for row in view.table.index.values():
        used = view.table.ports[row]
        taken[row] = any(port.clashes(other) for port in info.ports for other in used)
    return {NO_PORTS: taken}


def resources(view: View, info: PodInfo) -> Reasons:
    table = view.table
    reasons: Reasons = {
        TOO_MANY_PODS: table.requested["pods"] + 1 > table.allocatable["pods"],
    }
    claimed = view.devices.claimed(info) if info.extended else ()
    for name, wanted in counted_requests(view, info).items():
        allocatable = table.allocatable.get(name)
        if allocatable is None:
            reasons[f"Insufficient {name}"] = np.full(len(table.alive), name not in claimed)
        else:
            short = table.requested[name] + wanted > allocatable
            # If a node lacks the resource, DynamicResources decides whether a device can provide it.
            reasons[f"Insufficient {name}"] = short & (allocatable > 0) if name in claimed else short
    return reasons


def counted_requests(view: View, info: PodInfo) -> Resources:
    """Returns the resources that must be free on a node for the pod to fit."""
    ignores = view.arguments.node_resources_fit.ignores
    return {name: wanted for name, wanted in info.requests.items() if wanted > 0 and not ignores(name)}


def too_small(view: View, info: PodInfo) -> Mask:
    """Returns the nodes that would be too small for the pod even if they were empty."""
    mask = np.zeros(len(view.table.alive), dtype=np.bool_)
    claimed = view.devices.claimed(info)
    for name, wanted in counted_requests(view, info).items():
        allocatable = view.table.allocatable.get(name, 0)
        mask |= (allocatable < wanted) & ((allocatable > 0) | (name not in claimed))
    return mask


def spread_eligible(view: View, info: PodInfo, item: Spread) -> Mask | None:
    """Returns the nodes whose pods count toward a constraint, or None if all do."""
    static = view.static(info)
    eligible = static.affinity if item.honor_affinity and static.has_affinity else None
    if item.honor_taints and static.has_taints:
        eligible = static.taints if eligible is None else eligible & static.taints
    return None if eligible is None else eligible & view.table.alive


def spread_counter(view: View, info: PodInfo, item: Spread) -> Counter:
    return view.table.counter(f"spread {item.key}", in_namespace(info.namespace, item.selector))


def spread_totals(view: View, info: PodInfo, item: Spread, eligible: Mask | None) -> Ints:
    """Counts the matching pods on eligible nodes in each topology domain."""
    counter = spread_counter(view, info, item)
    if eligible is None:
        return view.table.per_domain(counter, item.topology_key)
    codes, domains = view.table.domains(item.topology_key)
    chosen = eligible & (codes >= 0)
    return np.bincount(codes[chosen], weights=counter.counts[chosen], minlength=domains).astype(np.int64)


def domains_with_nodes(codes: Ints, known: int, among: Mask | None) -> Mask:
    """Returns which domains contain a node. The last element is for nodes without the label."""
    found = np.zeros(known + 1, dtype=np.bool_)
    found[codes if among is None else codes[among]] = True
    return found


def pod_topology_spread(view: View, info: PodInfo) -> Reasons:
    hard = [item for item in info.spread if item.hard]
    if not hard:
        return {}
    table = view.table
    labelled = table.alive
    for item in hard:
        labelled = labelled & (table.domains(item.topology_key)[0] >= 0)
    all_labelled = np.count_nonzero(labelled) == len(table)
    skewed, reached = np.zeros(len(table.alive), dtype=np.bool_), table.alive
    for item in hard:
        codes, known = table.domains(item.topology_key)
        eligible = spread_eligible(view, info, item)
        if not all_labelled:
            eligible = labelled if eligible is None else eligible & labelled
        totals = spread_totals(view, info, item, eligible)
        found = totals[domains_with_nodes(codes, known, eligible)[:-1]]
        least = int(found.min()) if len(found) >= max(item.min_domains, 1) else 0
        own = 1 if item.selector.matches(info.labels) else 0
        # The last element is for nodes without the label, whose code is -1.
        full = np.zeros(known + 1, dtype=np.bool_)
        full[:-1] = totals + own - least > item.max_skew
        # A node reports the first constraint that it violates.
        skewed |= full[codes] if all_labelled else full[codes] & reached
        if not all_labelled:
            reached = reached & (codes >= 0)
    return {
        _NO_DOMAIN: ~(labelled | skewed),
        "node(s) didn't match pod topology spread constraints": skewed,
    }


def domain_totals(view: View, topology_key: str, counter: Counter | TermCounter) -> tuple[Ints, Ints]:
    """Returns each row's domain code and its domain's total, which is 0 without the label."""
    codes, _ = view.table.domains(topology_key)
    # The last element is for rows without the label, whose code is -1.
    totals = np.append(view.table.per_domain(counter, topology_key), 0)
    return codes, totals[codes]


def term_counter(view: View, term: Term) -> Counter:
    matches = by_term(term, view.namespace_labels)
    return view.table.counter(f"term {term.key}", matches, term.namespace_selector is not None)


def inter_pod_affinity(view: View, info: PodInfo) -> Reasons:
    """Applies required pod affinity and anti-affinity.

    Each node gets only its first reason, since mutual anti-affinity would otherwise report two.
    """
    reasons: Reasons = {}
    if info.affinity:
        reasons[_AFFINITY_MISMATCH] = ~_affinity_mask(view, info)
    if info.anti_affinity:
        repelled = np.zeros(len(view.table.alive), dtype=np.bool_)
        for term in info.anti_affinity:
            _, totals = domain_totals(view, term.topology_key, term_counter(view, term))
            repelled |= totals > 0
        reasons["node(s) didn't match pod anti-affinity rules"] = _excluding(repelled, reasons)
    existing = _existing_anti_affinity(view, info)
    if existing is not None:
        reasons["node(s) didn't satisfy existing pods anti-affinity rules"] = _excluding(existing, reasons)
    return reasons


def _excluding(mask: Mask, told: Reasons) -> Mask:
    for other in told.values():
        mask = mask & ~other
    return mask


def _affinity_mask(view: View, info: PodInfo) -> Mask:
    """Returns the nodes whose domain for each term has a pod that matches all terms."""
    key = "terms " + " ".join(term.key for term in info.affinity)
    selective = any(term.namespace_selector is not None for term in info.affinity)
    counter = view.table.counter(key, by_terms(info.affinity, view.namespace_labels), selective)
    attracted, labelled = view.table.alive.copy(), view.table.alive.copy()
    anywhere = 0
    for term in info.affinity:
        codes, totals = domain_totals(view, term.topology_key, counter)
        anywhere += int(view.table.per_domain(counter, term.topology_key).sum())
        attracted &= totals > 0
        labelled &= codes >= 0
    # The first pod of a group with affinity to itself may use any node with the topology keys.
    labels = view.namespace_labels(info.namespace)
    if anywhere == 0 and all(term.matches(info.namespace, info.labels, labels) for term in info.affinity):
        return labelled
    return attracted


def _existing_anti_affinity(view: View, info: PodInfo) -> Mask | None:
    """Returns the nodes that the anti-affinity of existing pods forbids for this pod."""
    result: Mask | None = None
    labels = view.namespace_labels(info.namespace)
    for counter in view.table.anti_terms.values():
        if counter.term.matches(info.namespace, info.labels, labels):
            _, totals = domain_totals(view, counter.term.topology_key, counter)
            result = totals > 0 if result is None else result | (totals > 0)
    return result


def node_declared_features(view: View, info: PodInfo) -> Reasons:
    if not info.features:
        return {}
    lacking = np.zeros(len(view.table.alive), dtype=np.bool_)
    for row in view.table.index.values():
        lacking[row] = not info.features.issubset(declared_features(view.table.nodes[row]))
    return {"node(s) didn't match Pod's required features": lacking}


def dynamic_resources(view: View, info: PodInfo) -> Reasons:
    return view.devices.refusals(info, view.table, view.arguments.dynamic_resources)


Filter = Callable[[View, PodInfo], Reasons]

FILTERS: dict[str, Filter] = {
    "NodeUnschedulable": node_unschedulable,
    "NodeName": node_name,
    "TaintToleration": taint_toleration,
    "NodeAffinity": node_affinity,
    "NodePorts": node_ports,
    "NodeResourcesFit": resources,
    "VolumeRestrictions": volume_filters.volume_restrictions,
    "NodeVolumeLimits": volume_filters.node_volume_limits,
    "VolumeBinding": volume_filters.volume_binding,
    "VolumeZone": volume_filters.volume_zone,
    "PodTopologySpread": pod_topology_spread,
    "InterPodAffinity": inter_pod_affinity,
    "DynamicResources": dynamic_resources,
    "NodeDeclaredFeatures": node_declared_features,
}

#: Plugins whose rejections preemption cannot resolve.
UNRESOLVABLE = frozenset(
    (
        "NodeUnschedulable",
        "NodeName",
        "TaintToleration",
        "NodeAffinity",
        "VolumeBinding",
        "VolumeZone",
        "DynamicResources",
        "NodeDeclaredFeatures",
    )
)
#: Unresolvable reasons from plugins whose other rejections can be resolved.
_UNRESOLVABLE_REASONS = frozenset((_AFFINITY_MISMATCH, _NO_DOMAIN))


class FilterResult(msgspec.Struct, frozen=True):
    """The feasible nodes (``fits``) and why the others were rejected.

    ``unresolvable`` marks the nodes where preemption cannot help.
    """

    fits: Mask
    reasons: dict[str, int]
    unresolvable: Mask
    plugins: frozenset[str]


def run_filters(view: View, info: PodInfo, enabled: Sequence[str], only: Mask | None = None) -> FilterResult:
    """Runs the enabled filters on all nodes, or on those in ``only``.

    As in upstream, a node reports the reasons of the first filter that it fails.

    Raises: PluginError if a plugin fails or the pod's request is invalid.
    """
    fits = view.table.alive.copy() if only is None else view.table.alive & only
    unresolvable = ~view.table.alive
    reasons: dict[str, int] = {}
    plugins: set[str] = set()
    named = nodes.named_nodes(info.node_affinity)
    if named is not None and "NodeAffinity" in enabled:
        # The other nodes' taints and resources say nothing about why, say, a DaemonSet's pod is pending.
        others = fits.copy()
        others[[view.table.index[node] for node in named if node in view.table.index]] = False
        if count := int(np.count_nonzero(others)):
            reasons[_NOT_NAMED] = count
        plugins.add("NodeAffinity")
        unresolvable |= others
        fits &= ~others
    for name in enabled:
        failed_here = np.zeros(len(fits), dtype=np.bool_)
        for reason, failed in view.filters[name](view, info).items():
            hit = failed & fits
            count = int(np.count_nonzero(hit))
            if count:
                if isinstance(reason, FatalReason):
                    raise PluginError(name, "filter", reason)
                reasons[reason] = reasons.get(reason, 0) + count
                failed_here |= hit
                if name in UNRESOLVABLE or reason in _UNRESOLVABLE_REASONS or name in view.own:
                    unresolvable |= hit
        if failed_here.any():
            # A custom plugin's inputs are unknown, so any cluster change must requeue the pod.
            plugins.add(EXTENDER if name in view.own else name)
            if name == "NodeResourcesFit":
                unresolvable |= failed_here & too_small(view, info)
            fits &= ~failed_here
            if not fits.any():
                break
    return FilterResult(fits, reasons, unresolvable, frozenset(plugins))
