"""Score plugins, which rate all nodes at once from 0 to 100 for a weighted total.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins (imagelocality, tainttoleration, nodeaffinity,
podtopologyspread/scoring.go, interpodaffinity/scoring.go, dynamicresources, volumebinding/scorer.go).
"""

import math
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

import numpy as np

from control_plane.api import pvc_matching, quantity
from control_plane.scheduler import filters, resource_scores
from control_plane.scheduler.filters import View
from control_plane.scheduler.node_table import Ints, Mask
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.resource_scores import MAX_SCORE, Floats, score_curve
from control_plane.scheduler.volumes import ClaimOptions, plan_for_node

_MIN_IMAGE_BYTES = 23 * 1024 * 1024
_MAX_IMAGE_BYTES = 1000 * 1024 * 1024


def normalize_scores(raw: Ints, feasible: Mask, *, reverse: bool = False) -> Ints | int:
    """Scales scores so that the highest among feasible nodes becomes 100, or 0 with ``reverse``.

    Source: helper.DefaultNormalizeScore.
    """
    max_raw_score = int(raw.max(where=feasible, initial=0))
    if max_raw_score == 0:
        return MAX_SCORE if reverse else 0
    scaled_scores = raw * MAX_SCORE // max_raw_score
    return MAX_SCORE - scaled_scores if reverse else scaled_scores


def score_image_locality(view: View, info: PodInfo, feasible: Mask) -> Ints | int:
    """Favors nodes that already have the pod's images, especially large and widespread ones."""
    if not any(normalized_image_name(image) in view.table.image_sizes for image in info.images):
        return 0
    size = np.zeros(len(feasible), dtype=np.float64)
    nodes = max(len(view.table), 1)
    for image in info.images:
        sizes_by_row = view.table.image_sizes.get(normalized_image_name(image))
        if not sizes_by_row:
            continue
        spread_ratio = len(sizes_by_row) / nodes
        for row, value in sizes_by_row.items():
            size[row] += value * spread_ratio
    low_bytes, high_bytes = _MIN_IMAGE_BYTES, _MAX_IMAGE_BYTES * max(len(info.images), 1)
    return (MAX_SCORE * (np.clip(size, low_bytes, high_bytes) - low_bytes) / (high_bytes - low_bytes)).astype(
        np.int64
    )


def normalized_image_name(name: str) -> str:
    return name if ":" in name.rsplit("/", 1)[-1] else f"{name}:latest"


def score_taint_toleration(view: View, info: PodInfo, feasible: Mask) -> Ints | int:
    return normalize_scores(view.static_masks(info).prefer_taints, feasible, reverse=True)


def score_node_affinity(view: View, info: PodInfo, feasible: Mask) -> Ints | int:
    return normalize_scores(view.static_masks(info).prefer_affinity, feasible)


def score_pod_topology_spread(view: View, info: PodInfo, feasible: Mask) -> Ints | int:
    """Favors the domains with fewer matching pods, for ScheduleAnyway constraints."""
    soft_constraints = [item for item in info.spread if not item.hard]
    if not soft_constraints:
        return 0
    table = view.table
    missing_label: Mask | None = None
    for item in soft_constraints:
        if not item.default:
            unlabelled_mask = table.domain_codes(item.topology_key)[0] < 0
            missing_label = unlabelled_mask if missing_label is None else missing_label | unlabelled_mask
    scored_mask = feasible if missing_label is None else feasible & ~missing_label
    candidates = int(np.count_nonzero(scored_mask))
    if not candidates:
        return 0
    raw: Floats | float = 0.0
    for item in soft_constraints:
        codes, domain_count = table.domain_codes(item.topology_key)
        if item.topology_key == "kubernetes.io/hostname":
            counts = filters.spread_pod_counter(view, info, item).counts
            raw = raw + (counts * math.log(candidates + 2) + (item.max_skew - 1)) * (codes >= 0)
            continue
        eligible_mask = filters.spread_eligible_nodes(view, info, item)
        if missing_label is not None:
            eligible_mask = (
                table.live_rows_mask & ~missing_label
                if eligible_mask is None
                else eligible_mask & ~missing_label
            )
        totals = filters.spread_counts_by_domain(view, info, item, eligible_mask)
        # Nodes without the label count as one more domain, in the last element.
        domains = np.count_nonzero(filters.domains_with_nodes(codes, domain_count, scored_mask))
        scores = np.zeros(domain_count + 1)
        scores[:-1] = totals * math.log(domains + 2) + (item.max_skew - 1)
        raw = raw + scores[codes]
    values = np.floor(raw + 0.5)
    low_score = np.minimum.reduce(values, where=scored_mask, initial=np.inf)
    high_score = np.maximum.reduce(values, where=scored_mask, initial=0)
    if high_score == 0:
        return MAX_SCORE if missing_label is None else np.where(missing_label, 0, MAX_SCORE).astype(np.int64)
    # Float division is several times faster than integer division, and precise enough to truncate.
    result: Ints = ((high_score + low_score - values) * MAX_SCORE / high_score).astype(np.int64)
    return result if missing_label is None else np.where(missing_label, 0, result)


def score_inter_pod_affinity(view: View, info: PodInfo, feasible: Mask) -> Ints | int:
    """Scores by the pod's preferred affinity terms and by existing pods' terms that match it."""
    arguments = view.arguments.inter_pod_affinity
    if not info.preferred and (
        arguments.ignore_preferred_terms_of_existing_pods
        or not (view.table.preferred_terms or view.table.affinity_terms)
    ):
        return 0
    raw = np.zeros(len(feasible), dtype=np.int64)
    labels = view.namespace_labels(info.namespace)
    has_terms = False
    for term in info.preferred:
        _, totals = filters.pod_counts_by_domain(
            view, term.topology_key, filters.affinity_term_pod_counter(view, term)
        )
        raw += term.weight * totals
        has_terms = True
    for counter in view.table.preferred_terms.values():
        if counter.term.matches(info.namespace, info.labels, labels):
            _, totals = filters.pod_counts_by_domain(view, counter.term.topology_key, counter)
            raw += counter.term.weight * totals
            has_terms = True
    for counter in view.table.affinity_terms.values():
        if counter.term.matches(info.namespace, info.labels, labels):
            _, totals = filters.pod_counts_by_domain(view, counter.term.topology_key, counter)
            raw += arguments.hard_pod_affinity_weight * totals
            has_terms = True
    if not has_terms or not feasible.any():
        return 0
    low_score, high_score = int(raw[feasible].min()), int(raw[feasible].max())
    if high_score == low_score:
        return 0
    # Upstream divides first, which rounds some scores down.
    return (MAX_SCORE * ((raw - low_score) / (high_score - low_score))).astype(np.int64)


def score_volume_binding(view: View, info: PodInfo, feasible: Mask) -> Ints | int:
    """Scores nodes by how much storage the pod's unbound PVCs would leave free (KEP-4049)."""
    if not info.claims:
        return 0
    pvc_options = view.volumes.unbound_claim_options(info, view.table)
    if not any(pvc_option.free or pvc_option.capacity.any() for pvc_option in pvc_options):
        return 0
    curve = score_curve(view.arguments.volume_binding.shape)
    total = np.zeros(len(feasible), dtype=np.int64)
    for row in np.flatnonzero(feasible):
        total[row] = _storage_capacity_score(int(row), pvc_options, curve)
    return total


def _storage_capacity_score(row: int, pvc_options: Sequence[ClaimOptions], curve: Ints) -> int:
    """Returns a node's storage utilization score, averaged over StorageClasses.

    It uses the existing PVs that would be bound, or the CSI driver's capacity if there are none.
    """
    plan = plan_for_node(row, pvc_options)
    if plan is None:
        return 0
    requested_bytes: dict[str, int] = defaultdict(int)
    available_by_class: dict[str, int] = defaultdict(int)
    for claim, volume in plan.bindings:
        requested_bytes[pvc_matching.storage_class_of(claim)] += quantity.value(
            pvc_matching.requested_storage(claim)
        )
        available_by_class[pvc_matching.storage_class_of(claim)] += quantity.value(
            pvc_matching.pv_capacity(volume)
        )
    if not plan.bindings:
        for pvc_option in pvc_options:
            if pvc_option.capacity[row]:
                name = pvc_matching.storage_class_of(pvc_option.claim)
                requested_bytes[name] += quantity.value(pvc_matching.requested_storage(pvc_option.claim))
                available_by_class[name] = int(pvc_option.capacity[row])
    if not available_by_class:
        return 0
    utilizations = [
        requested_bytes[name] * MAX_SCORE // capacity
        if capacity and requested_bytes[name] <= capacity
        else MAX_SCORE
        for name, capacity in available_by_class.items()
    ]
    return math.floor(sum(int(curve[percent]) for percent in utilizations) / len(utilizations) + 0.5)


def score_dynamic_resources(view: View, info: PodInfo, feasible: Mask) -> Ints | int:
    """Favors the nodes where the pod's ResourceClaims get their preferred alternatives."""
    if not info.resource_claims:
        return 0
    args = view.arguments.dynamic_resources
    return normalize_scores(view.devices.score_nodes(info, view.table, feasible, args), feasible)


#: A plain integer means that all nodes have the same score.
type Score = Callable[[View, PodInfo, Mask], Ints | int]

SCORES: dict[str, Score] = {
    "TaintToleration": score_taint_toleration,
    "NodeAffinity": score_node_affinity,
    "PodTopologySpread": score_pod_topology_spread,
    "InterPodAffinity": score_inter_pod_affinity,
    "DynamicResources": score_dynamic_resources,
    "NodeResourcesFit": resource_scores.score_node_resources_fit,
    "NodeResourcesBalancedAllocation": resource_scores.score_balanced_allocation,
    "VolumeBinding": score_volume_binding,
    "ImageLocality": score_image_locality,
}


def run_scores(view: View, info: PodInfo, fits: Mask, weights: Mapping[str, int]) -> Ints:
    """Returns each node's weighted total score, or -1 if it is infeasible."""
    total = np.zeros(len(fits), dtype=np.int64)
    for name, weight in weights.items():
        score = SCORES[name](view, info, fits)
        if weight != 1:
            score = score * weight
        total += score
    return np.where(fits, total, -1)


def best_scoring_row(totals: Ints, random_choice: Callable[[Ints], int]) -> int:
    """Returns the row with the highest score, breaking ties at random."""
    best_rows = np.flatnonzero(totals == totals.max())
    return int(best_rows[0]) if len(best_rows) == 1 else random_choice(best_rows)
