"""The NodeResourcesFit and NodeResourcesBalancedAllocation scores, for all nodes at once.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/noderesources (resource_allocation.go,
least_allocated.go, most_allocated.go, requested_to_capacity_ratio.go, balanced_allocation.go).
"""

from collections.abc import Iterator, Sequence
from functools import cache

import numpy as np
from numpy.typing import NDArray

from control_plane.scheduler.filters import View
from control_plane.scheduler.node_table import Ints, Mask
from control_plane.scheduler.plugin_arguments import CPU_AND_MEMORY, ResourceSpec, Shape
from control_plane.scheduler.pod_info import PodInfo

MAX_SCORE = 100
Floats = NDArray[np.float64]


@cache
def score_curve(shape: Shape) -> Ints:
    """Returns the score for each utilization percentage by linear interpolation."""
    curve_points = [(point.utilization, point.score * 10) for point in shape]
    scores = []
    for percent in range(101):
        upper_index = next(
            (index for index, (utilization, _) in enumerate(curve_points) if percent <= utilization),
            len(curve_points),
        )
        if upper_index in (0, len(curve_points)):
            scores.append(curve_points[min(upper_index, len(curve_points) - 1)][1])
            continue
        (left_utilization, low_score), (right, high_score) = (
            curve_points[upper_index - 1],
            curve_points[upper_index],
        )
        # Truncate toward zero, like integer division in Go.
        scores.append(
            low_score
            + int((high_score - low_score) * (percent - left_utilization) / (right - left_utilization))
        )
    return np.array(scores, dtype=np.int64)


def _resource_usages(
    view: View, info: PodInfo, resources: Sequence[ResourceSpec], *, assumed: bool
) -> Iterator[tuple[Ints, Ints, int, int]]:
    """Yields the allocatable amounts, requested amounts, pod request and weight of each resource.

    With ``assumed``, containers without CPU or memory requests count with default values.
    """
    table = view.table
    for resource in resources:
        name = resource.name
        pod_request = info.requests.get(name, 0)
        node_requested = table.requested_resources[name] if name in table.allocatable else None
        if assumed and name == "cpu":
            pod_request, node_requested = info.nonzero_cpu, table.nonzero_cpu_requests
        elif assumed and name == "memory":
            pod_request, node_requested = info.nonzero_memory, table.nonzero_memory_requests
        elif not pod_request and name not in ("cpu", "memory", "ephemeral-storage"):
            continue
        if name in info.extended and (device_class := view.devices.dra_extended_resources(info).get(name)):
            yield (
                *view.devices.extended_resource_usage(name, device_class, table),
                pod_request,
                resource.weight or 1,
            )
        elif node_requested is not None:
            yield table.allocatable[name], node_requested, pod_request, resource.weight or 1


def score_node_resources_fit(view: View, info: PodInfo, feasible: Mask) -> Ints | int:
    """Scores nodes by LeastAllocated, MostAllocated or RequestedToCapacityRatio."""
    strategy = view.arguments.node_resources_fit.scoring_strategy
    total = np.zeros(len(feasible), dtype=np.int64)
    weights = np.zeros(len(feasible), dtype=np.int64)
    ratio = strategy.requested_to_capacity_ratio
    for capacity, node_requested, pod_request, weight in _resource_usages(
        view, info, strategy.resources or CPU_AND_MEMORY, assumed=True
    ):
        # Float division is several times faster than integer division, and precise enough to truncate.
        divisor = np.maximum(capacity, 1)
        if strategy.type == "LeastAllocated":
            resource_score = np.maximum(
                (capacity - node_requested - pod_request) * MAX_SCORE / divisor, 0
            ).astype(np.int64)
        else:
            resource_score = (
                np.minimum(node_requested + pod_request, capacity) * MAX_SCORE / divisor
            ).astype(np.int64)
        has_capacity = capacity > 0
        if ratio is not None:
            resource_score = np.where(has_capacity, score_curve(ratio.shape)[resource_score], 0)
            has_capacity = resource_score > 0
        total += resource_score if weight == 1 else resource_score * weight
        weights += has_capacity if weight == 1 else has_capacity * weight
    weighted_mean = total / np.maximum(weights, 1)
    scores: Ints = (np.floor(weighted_mean + 0.5) if ratio is not None else weighted_mean).astype(np.int64)
    return scores


def score_balanced_allocation(view: View, info: PodInfo, feasible: Mask) -> Ints | int:
    """Favors nodes whose resource usage the pod would balance. No change scores 75."""
    resources = view.arguments.node_resources_balanced_allocation.resources or CPU_AND_MEMORY
    if not any(info.requests.get(resource.name) for resource in resources):
        return 0
    usages = list(_resource_usages(view, info, resources, assumed=False))
    score_after = _balance_score(
        [(capacity, node_requested + pod_request) for capacity, node_requested, pod_request, _ in usages]
    )
    score_before = _balance_score([(capacity, node_requested) for capacity, node_requested, _, _ in usages])
    return MAX_SCORE // 2 + ((MAX_SCORE // 2 + score_after - score_before) >> 1)


def _balance_score(usages: Sequence[tuple[Ints, Ints]]) -> Ints | int:
    """Returns 100 minus the standard deviation of the utilization percentages.

    Resources that a node lacks are ignored.
    """
    if len(usages) < 2:
        return MAX_SCORE
    has_capacity = [capacity > 0 for capacity, _ in usages]
    fractions = [
        np.minimum(node_requested / np.maximum(capacity, 1), 1.0) for capacity, node_requested in usages
    ]
    if len(usages) == 2:
        deviation = np.abs((fractions[0] - fractions[1]) / 2) * (has_capacity[0] & has_capacity[1])
    else:
        resource_count = np.maximum(sum(has_capacity), 1)
        mean = (
            sum(fraction * is_included for fraction, is_included in zip(fractions, has_capacity, strict=True))
            / resource_count
        )
        squares = sum(
            (fraction - mean) ** 2 * is_included
            for fraction, is_included in zip(fractions, has_capacity, strict=True)
        )
        deviation = np.sqrt(squares / resource_count)
    scores: Ints = ((1 - deviation) * MAX_SCORE).astype(np.int64)
    return scores
