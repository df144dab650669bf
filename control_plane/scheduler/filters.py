"""Filter plugins, which decide which nodes can run a pod.

``FILTERS`` lists them in order. Each evaluates all nodes at once, has no side effects, and returns a mask of
rejected nodes for each reason. The reasons make up the message for an unschedulable pod.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins (nodename, nodeunschedulable, tainttoleration,
nodeaffinity, nodeports, noderesources, podtopologyspread, interpodaffinity, nodedeclaredfeatures).
"""

from collections.abc import Callable, Mapping, Sequence

import msgspec
import numpy as np

from control_plane.api import v1
from control_plane.scheduler import node_matching as nodes
from control_plane.scheduler import volume_filters
from control_plane.scheduler.custom_plugins import PluginError
from control_plane.scheduler.devices.claims import Devices
from control_plane.scheduler.devices.device_requests import FatalReason
from control_plane.scheduler.node_table import (
    Counter,
    Ints,
    Mask,
    NodeTable,
    Reasons,
    TermCounter,
    all_terms_predicate,
    declared_features,
    namespace_selector_predicate,
    term_predicate,
)
from control_plane.scheduler.plugin_arguments import Arguments
from control_plane.scheduler.pod_info import PodInfo, Spread, Term
from control_plane.scheduler.queue import EXTENDER
from control_plane.scheduler.requests import Resources
from control_plane.scheduler.volumes import Volumes

NO_PORTS = "node(s) didn't have free ports for the requested pod ports"
TOO_MANY_PODS = "Too many pods"
_NODE_NOT_IN_AFFINITY = "node(s) didn't satisfy plugin(s) [NodeAffinity]"
_AFFINITY_MISMATCH = "node(s) didn't match pod affinity rules"
_MISSING_TOPOLOGY_LABEL = "node(s) didn't match pod topology spread constraints (missing required label)"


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

    ``custom`` holds the filters that run in addition to ``FILTERS``.
    """

    def __init__(
        self,
        table: NodeTable,
        namespace_labels: Callable[[str], Mapping[str, str]],
        known_volumes: Volumes | None = None,
        arguments: Arguments | None = None,
        known_devices: Devices | None = None,
        custom: Mapping[str, Filter] | None = None,
    ) -> None:
        #: The filters by name, in evaluation order.
        self.filters: Mapping[str, Filter] = {**FILTERS, **(custom or {})}
        self.custom_filter_names = frozenset(custom or ())
        self.table = table
        self.arguments = arguments or Arguments()
        self._added_affinity = self.arguments.node_affinity.as_node_affinity()
        self.volumes = known_volumes or Volumes()
        self.devices = known_devices or Devices()
        self.namespace_labels = namespace_labels
        self._static_masks_cache: dict[bytes, StaticMasks] = {}

    def static_masks(self, info: PodInfo) -> StaticMasks:
        node_masks = self._static_masks_cache.get(info.static_key)
        if node_masks is not None and node_masks.version == self.table.static_fields_version:
            return node_masks
        if len(self._static_masks_cache) > 200:
            self._static_masks_cache.clear()
        masks = self._static_masks_cache[info.static_key] = _compute_static_masks(
            self.table, info, self._added_affinity
        )
        return masks


def _compute_static_masks(table: NodeTable, info: PodInfo, added_affinity: v1.NodeAffinity) -> StaticMasks:
    size = len(table.live_rows_mask)
    name_matches = np.ones(size, dtype=np.bool_)
    if info.node_name:
        name_matches[:] = False
        if info.node_name in table.row_by_node_name:
            name_matches[table.row_by_node_name[info.node_name]] = True
    tolerated_mask, prefer_taints = nodes.taint_masks(info, table)
    prefer_affinity = nodes.preferred_affinity_weights(
        info.node_affinity, table
    ) + nodes.preferred_affinity_weights(added_affinity, table)
    affinity = nodes.selector_and_affinity_mask(info, table)
    schedulable_mask = ~table.unschedulable_mask
    if nodes.tolerates_unschedulable(info):
        schedulable_mask[:] = True
    return StaticMasks(
        table.static_fields_version,
        name_matches,
        schedulable_mask,
        tolerated_mask,
        affinity,
        nodes.required_affinity_mask(added_affinity, table),
        prefer_taints,
        prefer_affinity,
        bool((table.live_rows_mask & ~affinity).any()),
        bool((table.live_rows_mask & ~tolerated_mask).any()),
        bool(prefer_taints.any()),
        bool(prefer_affinity.any()),
    )


def filter_node_unschedulable(view: View, info: PodInfo) -> Reasons:
    return {"node(s) were unschedulable": ~view.static_masks(info).unschedulable}


def filter_node_name(view: View, info: PodInfo) -> Reasons:
    return {"node(s) didn't match the requested node name": ~view.static_masks(info).node_name}


def filter_taint_toleration(view: View, info: PodInfo) -> Reasons:
    return {"node(s) had untolerated taint(s)": ~view.static_masks(info).taints}


def filter_node_affinity(view: View, info: PodInfo) -> Reasons:
    node_masks = view.static_masks(info)
    return {
        "node(s) didn't match scheduler-enforced node affinity": ~node_masks.added_affinity,
        "node(s) didn't match Pod's node affinity/selector": node_masks.added_affinity & ~node_masks.affinity,
    }


def filter_node_ports(view: View, info: PodInfo) -> Reasons:
    if not info.ports:
        return {}
    conflicts = np.zeros(len(view.table.live_rows_mask), dtype=np.bool_)
    for row in view.table.row_by_node_name.values():
        used_ports = view.table.used_host_ports[row]
        conflicts[row] = any(
            port.conflicts_with(used_port) for port in info.ports for used_port in used_ports
        )
    return {NO_PORTS: conflicts}


def filter_node_resources_fit(view: View, info: PodInfo) -> Reasons:
    table = view.table
    reasons: Reasons = {
        TOO_MANY_PODS: table.requested_resources["pods"] + 1 > table.allocatable["pods"],
    }
    dra_resources = view.devices.dra_extended_resources(info) if info.extended else ()
    for name, amount in counted_requests(view, info).items():
        allocatable = table.allocatable.get(name)
        if allocatable is None:
            reasons[f"Insufficient {name}"] = np.full(len(table.live_rows_mask), name not in dra_resources)
        else:
            insufficient_mask = table.requested_resources[name] + amount > allocatable
            # If a node lacks the resource, DynamicResources decides whether a device can provide it.
            reasons[f"Insufficient {name}"] = (
                insufficient_mask & (allocatable > 0) if name in dra_resources else insufficient_mask
            )
    return reasons


def counted_requests(view: View, info: PodInfo) -> Resources:
    """Returns the resources that must be free on a node for the pod to fit."""
    ignores_resource = view.arguments.node_resources_fit.ignores_resource
    return {
        name: amount for name, amount in info.requests.items() if amount > 0 and not ignores_resource(name)
    }


def too_small_nodes(view: View, info: PodInfo) -> Mask:
    """Returns the nodes that would be too small for the pod even if they were empty."""
    mask = np.zeros(len(view.table.live_rows_mask), dtype=np.bool_)
    dra_resources = view.devices.dra_extended_resources(info)
    for name, amount in counted_requests(view, info).items():
        allocatable = view.table.allocatable.get(name, 0)
        mask |= (allocatable < amount) & ((allocatable > 0) | (name not in dra_resources))
    return mask


def spread_eligible_nodes(view: View, info: PodInfo, item: Spread) -> Mask | None:
    """Returns the nodes whose pods count toward a constraint, or None if all do."""
    node_masks = view.static_masks(info)
    eligible_mask = node_masks.affinity if item.honor_affinity and node_masks.has_affinity else None
    if item.honor_taints and node_masks.has_taints:
        eligible_mask = node_masks.taints if eligible_mask is None else eligible_mask & node_masks.taints
    return None if eligible_mask is None else eligible_mask & view.table.live_rows_mask


def spread_pod_counter(view: View, info: PodInfo, item: Spread) -> Counter:
    return view.table.pod_counter(
        f"spread {item.key}",
        namespace_selector_predicate(info.namespace, item.selector),
        namespace=info.namespace,
    )


def spread_counts_by_domain(view: View, info: PodInfo, item: Spread, eligible: Mask | None) -> Ints:
    """Counts the matching pods on eligible nodes in each topology domain."""
    counter = spread_pod_counter(view, info, item)
    if eligible is None:
        return view.table.totals_per_domain(counter, item.topology_key)
    codes, domains = view.table.domain_codes(item.topology_key)
    included_mask = eligible & (codes >= 0)
    return np.bincount(codes[included_mask], weights=counter.counts[included_mask], minlength=domains).astype(
        np.int64
    )


def domains_with_nodes(codes: Ints, known: int, among: Mask | None) -> Mask:
    """Returns which domains contain a node. The last element is for nodes without the label."""
    has_node = np.zeros(known + 1, dtype=np.bool_)
    has_node[codes if among is None else codes[among]] = True
    return has_node


def filter_pod_topology_spread(view: View, info: PodInfo) -> Reasons:
    hard_constraints = [item for item in info.spread if item.hard]
    if not hard_constraints:
        return {}
    table = view.table
    labelled_mask = table.live_rows_mask
    for item in hard_constraints:
        labelled_mask = labelled_mask & (table.domain_codes(item.topology_key)[0] >= 0)
    all_labelled = np.count_nonzero(labelled_mask) == len(table)
    skewed_mask, remaining_mask = np.zeros(len(table.live_rows_mask), dtype=np.bool_), table.live_rows_mask
    for item in hard_constraints:
        codes, domain_count = table.domain_codes(item.topology_key)
        eligible_mask = spread_eligible_nodes(view, info, item)
        if not all_labelled:
            eligible_mask = labelled_mask if eligible_mask is None else eligible_mask & labelled_mask
        totals = spread_counts_by_domain(view, info, item, eligible_mask)
        domain_counts = totals[domains_with_nodes(codes, domain_count, eligible_mask)[:-1]]
        min_count = int(domain_counts.min()) if len(domain_counts) >= max(item.min_domains, 1) else 0
        self_match = 1 if item.selector.matches(info.labels) else 0
        # The last element is for nodes without the label, whose code is -1.
        full_mask = np.zeros(domain_count + 1, dtype=np.bool_)
        full_mask[:-1] = totals + self_match - min_count > item.max_skew
        # A node reports the first constraint that it violates.
        skewed_mask |= full_mask[codes] if all_labelled else full_mask[codes] & remaining_mask
        if not all_labelled:
            remaining_mask = remaining_mask & (codes >= 0)
    return {
        _MISSING_TOPOLOGY_LABEL: ~(labelled_mask | skewed_mask),
        "node(s) didn't match pod topology spread constraints": skewed_mask,
    }


def pod_counts_by_domain(view: View, topology_key: str, counter: Counter | TermCounter) -> tuple[Ints, Ints]:
    """Returns each row's domain code and its domain's total, which is 0 without the label."""
    codes, _ = view.table.domain_codes(topology_key)
    # The last element is for rows without the label, whose code is -1.
    totals = np.append(view.table.totals_per_domain(counter, topology_key), 0)
    return codes, totals[codes]


def affinity_term_pod_counter(view: View, term: Term) -> Counter:
    matches = term_predicate(term, view.namespace_labels)
    return view.table.pod_counter(f"term {term.key}", matches, term.namespace_selector is not None)


def filter_inter_pod_affinity(view: View, info: PodInfo) -> Reasons:
    """Applies required pod affinity and anti-affinity.

    Each node gets only its first reason, since mutual anti-affinity would otherwise report two.
    """
    reasons: Reasons = {}
    if info.affinity:
        reasons[_AFFINITY_MISMATCH] = ~_affinity_mask(view, info)
    if info.anti_affinity:
        anti_affinity_mask = np.zeros(len(view.table.live_rows_mask), dtype=np.bool_)
        for term in info.anti_affinity:
            _, totals = pod_counts_by_domain(view, term.topology_key, affinity_term_pod_counter(view, term))
            anti_affinity_mask |= totals > 0
        reasons["node(s) didn't match pod anti-affinity rules"] = _without_rejected_nodes(
            anti_affinity_mask, reasons
        )
    existing_mask = _existing_anti_affinity_mask(view, info)
    if existing_mask is not None:
        reasons["node(s) didn't satisfy existing pods anti-affinity rules"] = _without_rejected_nodes(
            existing_mask, reasons
        )
    return reasons


def _without_rejected_nodes(mask: Mask, reasons: Reasons) -> Mask:
    for rejected_mask in reasons.values():
        mask = mask & ~rejected_mask
    return mask


def _affinity_mask(view: View, info: PodInfo) -> Mask:
    """Returns the nodes whose domain for each term has a pod that matches all terms."""
    key = "terms " + " ".join(term.key for term in info.affinity)
    has_namespace_selector = any(term.namespace_selector is not None for term in info.affinity)
    counter = view.table.pod_counter(
        key, all_terms_predicate(info.affinity, view.namespace_labels), has_namespace_selector
    )
    affinity_mask, labelled_mask = view.table.live_rows_mask.copy(), view.table.live_rows_mask.copy()
    total_matches = 0
    for term in info.affinity:
        codes, totals = pod_counts_by_domain(view, term.topology_key, counter)
        total_matches += int(view.table.totals_per_domain(counter, term.topology_key).sum())
        affinity_mask &= totals > 0
        labelled_mask &= codes >= 0
    # The first pod of a group with affinity to itself may use any node with the topology keys.
    labels = view.namespace_labels(info.namespace)
    if total_matches == 0 and all(
        term.matches(info.namespace, info.labels, labels) for term in info.affinity
    ):
        return labelled_mask
    return affinity_mask


def _existing_anti_affinity_mask(view: View, info: PodInfo) -> Mask | None:
    """Returns the nodes that the anti-affinity of existing pods forbids for this pod."""
    result: Mask | None = None
    labels = view.namespace_labels(info.namespace)
    for counter in view.table.anti_affinity_terms.values():
        if counter.term.matches(info.namespace, info.labels, labels):
            _, totals = pod_counts_by_domain(view, counter.term.topology_key, counter)
            result = totals > 0 if result is None else result | (totals > 0)
    return result


def filter_node_declared_features(view: View, info: PodInfo) -> Reasons:
    if not info.features:
        return {}
    unsupported_mask = np.zeros(len(view.table.live_rows_mask), dtype=np.bool_)
    for row in view.table.row_by_node_name.values():
        unsupported_mask[row] = not info.features.issubset(declared_features(view.table.nodes[row]))
    return {"node(s) didn't match Pod's required features": unsupported_mask}


def filter_dynamic_resources(view: View, info: PodInfo) -> Reasons:
    return view.devices.rejected_nodes_by_reason(info, view.table, view.arguments.dynamic_resources)


type Filter = Callable[[View, PodInfo], Reasons]

FILTERS: dict[str, Filter] = {
    "NodeName": filter_node_name,
    "NodeUnschedulable": filter_node_unschedulable,
    "TaintToleration": filter_taint_toleration,
    "NodeAffinity": filter_node_affinity,
    "NodePorts": filter_node_ports,
    "NodeResourcesFit": filter_node_resources_fit,
    "VolumeRestrictions": volume_filters.filter_volume_restrictions,
    "NodeVolumeLimits": volume_filters.filter_node_volume_limits,
    "VolumeBinding": volume_filters.filter_volume_binding,
    "VolumeZone": volume_filters.filter_volume_zone,
    "PodTopologySpread": filter_pod_topology_spread,
    "InterPodAffinity": filter_inter_pod_affinity,
    "DynamicResources": filter_dynamic_resources,
    "NodeDeclaredFeatures": filter_node_declared_features,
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
_UNRESOLVABLE_REASONS = frozenset((_AFFINITY_MISMATCH, _MISSING_TOPOLOGY_LABEL))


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
    feasible_mask = view.table.live_rows_mask.copy() if only is None else view.table.live_rows_mask & only
    unresolvable_mask = ~view.table.live_rows_mask
    reasons: dict[str, int] = {}
    plugins: set[str] = set()
    named_nodes = nodes.nodes_named_by_affinity(info.node_affinity)
    if named_nodes is not None and "NodeAffinity" in enabled:
        # The other nodes' taints and resources say nothing about why, say, a DaemonSet's pod is pending.
        unnamed_mask = feasible_mask.copy()
        unnamed_mask[
            [view.table.row_by_node_name[node] for node in named_nodes if node in view.table.row_by_node_name]
        ] = False
        if count := int(np.count_nonzero(unnamed_mask)):
            reasons[_NODE_NOT_IN_AFFINITY] = count
        plugins.add("NodeAffinity")
        unresolvable_mask |= unnamed_mask
        feasible_mask &= ~unnamed_mask
    for name in enabled:
        filter_failures = np.zeros(len(feasible_mask), dtype=np.bool_)
        for reason, failed_mask in view.filters[name](view, info).items():
            rejected_mask = failed_mask & feasible_mask
            count = int(np.count_nonzero(rejected_mask))
            if count:
                if isinstance(reason, FatalReason):
                    raise PluginError(name, "filter", reason)
                reasons[reason] = reasons.get(reason, 0) + count
                filter_failures |= rejected_mask
                if (
                    name in UNRESOLVABLE
                    or reason in _UNRESOLVABLE_REASONS
                    or name in view.custom_filter_names
                ):
                    unresolvable_mask |= rejected_mask
        if filter_failures.any():
            # A custom plugin's inputs are unknown, so any cluster change must requeue the pod.
            plugins.add(EXTENDER if name in view.custom_filter_names else name)
            if name == "NodeResourcesFit":
                unresolvable_mask |= filter_failures & too_small_nodes(view, info)
            feasible_mask &= ~filter_failures
            if not feasible_mask.any():
                break
    return FilterResult(feasible_mask, reasons, unresolvable_mask, frozenset(plugins))
