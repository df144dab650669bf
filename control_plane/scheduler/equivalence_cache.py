"""The fast path for choosing a node, which reuses results across equivalent pods.

Most filters and scores depend only on a node's own resources, labels, taints and images. Their results are
cached for each equivalence class of pods, and only changed rows are evaluated again. The other plugins
(ports, volumes, spreading, pod affinity) always run, and return early if they do not apply. The outcome is
the same as with ``run_filters`` and ``run_scores``.
"""

from collections.abc import Callable, Mapping
from time import perf_counter
from typing import Any, cast

import msgspec
import numpy as np
from numpy.typing import NDArray

from control_plane.scheduler import filters, resource_scores, scores
from control_plane.scheduler.devices.claims import Devices
from control_plane.scheduler.filters import View
from control_plane.scheduler.metrics import record_extension_point
from control_plane.scheduler.node_table import Ints, Mask, NodeTable
from control_plane.scheduler.plugin_arguments import Arguments
from control_plane.scheduler.plugins import ProfileSettings
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.resource_columns import BASE_RESOURCES
from control_plane.scheduler.scores import SCORES, best_scoring_row

#: Filters that depend on a single node. The first four change only with ``static_version``.
_LOCAL_FILTERS = frozenset(
    ("NodeUnschedulable", "NodeName", "TaintToleration", "NodeAffinity", "NodeResourcesFit")
)
_LOCAL_SCORES = frozenset(("NodeResourcesFit", "NodeResourcesBalancedAllocation", "ImageLocality"))
#: Returns the weighted scores of the custom plugins.
type CustomScores = Callable[[PodInfo, Mask], Ints]
_MAX_EQUIVALENCE_CLASSES = 100
_MAX_CACHED_RESULTS = 10_000
#: Up to this many rows are faster to evaluate one by one. A DaemonSet pod has just one.
_MAX_INDIVIDUAL_ROWS = 4


class _CachedResult(msgspec.Struct, eq=False):
    """The cached feasible rows and scores (-1 if infeasible) for one equivalence class of pods.

    ``allowed`` and ``images`` do not depend on a node's pods. ``columns`` holds the inputs of a row's result,
    and ``judged`` memoizes results by those inputs, because many nodes are identical.
    """

    static_version: int
    image_versions: tuple[int, ...]
    seen: int
    allowed: Mask
    images: Ints | int
    fits: Mask
    totals: Ints
    columns: list[NDArray[Any]]
    judged: dict[tuple[Any, ...], tuple[bool, int]]
    #: The requested resources that are not in ``columns``.
    other_resources: tuple[str, ...] = ()


class _Rows(msgspec.Struct):
    """A slice of the node table with only the resource columns."""

    live_rows_mask: Mask
    allocatable: Mapping[str, Ints]
    requested_resources: Mapping[str, Ints]
    nonzero_cpu_requests: Ints
    nonzero_memory_requests: Ints


class _PartialView(msgspec.Struct):
    table: _Rows
    arguments: Arguments
    devices: Devices


class Placer:
    """Chooses nodes for the pods of one profile, using cached results."""

    def __init__(
        self, view: View, profile: ProfileSettings, custom_scores: CustomScores | None = None
    ) -> None:
        self._cluster_view = view
        self._profile = profile
        self._non_local_filters = [name for name in profile.filters if name not in _LOCAL_FILTERS]
        self._non_local_score_weights = {
            name: weight for name, weight in profile.scores.items() if name not in _LOCAL_SCORES
        }
        self._custom_scores = custom_scores
        self._result_cache: dict[object, _CachedResult] = {}

    def select_node(self, info: PodInfo, pick: Callable[[Ints], int]) -> int:
        """Returns the row of the best node, or -1 if none fits. ``pick`` breaks ties.

        It records no metrics if no node fits, because the caller then runs the filters again.
        """
        started_at = perf_counter()
        cached_result = self._get_cached_result(info)
        feasible_mask = cached_result.fits
        for name in self._non_local_filters:
            for failed_mask in self._cluster_view.filters[name](self._cluster_view, info).values():
                feasible_mask = feasible_mask & ~failed_mask
        if feasible_mask is not cached_result.fits and not feasible_mask.any():
            return -1
        filtered_at, profile = perf_counter(), info.scheduler_name
        expected_row = (
            self._cluster_view.table.row_by_node_name.get(info.nominated_node)
            if info.nominated_node
            else None
        )
        if expected_row is not None and feasible_mask[expected_row]:
            record_extension_point("Filter", profile, filtered_at - started_at)
            return expected_row
        totals = cached_result.totals
        for name, weight in self._non_local_score_weights.items():
            score = self._run_score_plugin(name, info, feasible_mask)
            if not isinstance(score, int):
                totals = totals + score * weight
        if self._custom_scores is not None:
            totals = totals + self._custom_scores(info, feasible_mask)
        if totals is not cached_result.totals or feasible_mask is not cached_result.fits:
            totals = np.where(feasible_mask, totals, -1)
        best_row = best_scoring_row(totals, pick)
        if totals.item(best_row) < 0:
            return -1
        record_extension_point("Filter", profile, filtered_at - started_at)
        record_extension_point("Score", profile, perf_counter() - filtered_at)
        return best_row

    def _run_score_plugin(self, name: str, info: PodInfo, feasible_mask: Mask) -> Ints | int:
        node_masks = self._cluster_view.static_masks(info)
        if name == "TaintToleration" and not node_masks.has_prefer_taints:
            return 0
        if name == "NodeAffinity" and not node_masks.has_prefer_affinity:
            return 0
        return SCORES[name](self._cluster_view, info, feasible_mask)

    def _get_cached_result(self, info: PodInfo) -> _CachedResult:
        table = self._cluster_view.table
        cached_result = self._result_cache.get(info.kind)
        versions = tuple(
            table.image_versions.get(scores.normalized_image_name(name), 0) for name in info.images
        )
        if (
            cached_result is None
            or cached_result.static_version != table.static_fields_version
            or cached_result.image_versions != versions
            or cached_result.seen < table.change_log_offset
        ):
            if len(self._result_cache) >= _MAX_EQUIVALENCE_CLASSES:
                self._result_cache.clear()
            cached_result = self._result_cache[info.kind] = self._compute_cached_result(info, versions)
        elif cached_result.seen < table.change_log_offset + len(table.row_change_log):
            self._refresh_changed_rows(cached_result, info)
        return cached_result

    def _compute_cached_result(self, info: PodInfo, versions: tuple[int, ...]) -> _CachedResult:
        table, enabled_filters = self._cluster_view.table, self._profile.filters
        static_filters = [
            name for name in enabled_filters if name in _LOCAL_FILTERS and name != "NodeResourcesFit"
        ]
        allowed_mask = filters.run_filters(self._cluster_view, info, static_filters).fits
        images: Ints | int = 0
        if "ImageLocality" in self._profile.scores:
            images = (
                scores.score_image_locality(self._cluster_view, info, allowed_mask)
                * self._profile.scores["ImageLocality"]
            )
        columns: list[NDArray[Any]] = [
            allowed_mask,
            table.nonzero_cpu_requests,
            table.nonzero_memory_requests,
        ]
        for name in BASE_RESOURCES:
            columns += [table.allocatable[name], table.requested_resources[name]]
        if not isinstance(images, int):
            columns.append(images)
        cached_result = _CachedResult(
            table.static_fields_version,
            versions,
            table.change_log_offset + len(table.row_change_log),
            allowed_mask,
            images,
            np.zeros(len(allowed_mask), dtype=np.bool_),
            np.full(len(allowed_mask), -1, dtype=np.int64),
            columns,
            {},
            tuple(name for name in info.requests if name not in BASE_RESOURCES),
        )
        rows = np.flatnonzero(allowed_mask)
        if len(rows) > _MAX_INDIVIDUAL_ROWS:
            cached_result.fits, cached_result.totals = self._run_node_local_plugins(
                self._cluster_view, info, allowed_mask, images
            )
        for row in rows if len(rows) <= _MAX_INDIVIDUAL_ROWS else ():
            cached_result.fits[row], cached_result.totals[row] = self._evaluate_row(
                cached_result, info, int(row)
            )
        return cached_result

    def _refresh_changed_rows(self, cached_result: _CachedResult, info: PodInfo) -> None:
        """Re-evaluates the rows that have changed."""
        table = self._cluster_view.table
        if len(cached_result.judged) > _MAX_CACHED_RESULTS:
            cached_result.judged.clear()
        for row in set(table.row_change_log[cached_result.seen - table.change_log_offset :]):
            state = tuple([column.item(row) for column in cached_result.columns])
            if cached_result.other_resources:
                state += _offered_and_used(table, cached_result.other_resources, row)
            row_result = cached_result.judged.get(state)
            if row_result is None:
                row_result = cached_result.judged[state] = self._evaluate_row(cached_result, info, row)
            cached_result.fits[row], cached_result.totals[row] = row_result
        cached_result.seen = table.change_log_offset + len(table.row_change_log)

    def _evaluate_row(self, cached_result: _CachedResult, info: PodInfo, row: int) -> tuple[bool, int]:
        rows = slice(row, row + 1)
        images = cached_result.images if isinstance(cached_result.images, int) else cached_result.images[rows]
        row_view = cast(
            View,
            _PartialView(
                _slice_node_table(self._cluster_view.table, info, rows),
                self._cluster_view.arguments,
                self._cluster_view.devices,
            ),
        )
        feasible_mask, totals = self._run_node_local_plugins(
            row_view, info, cached_result.allowed[rows], images
        )
        return bool(feasible_mask[0]), int(totals[0])

    def _run_node_local_plugins(
        self, view: View, info: PodInfo, allowed_mask: Mask, images: Ints | int
    ) -> tuple[Mask, Ints]:
        """Returns the feasible rows and their scores according to the node-local plugins."""
        feasible_mask = allowed_mask.copy()
        if "NodeResourcesFit" in self._profile.filters:
            for failed_mask in filters.filter_node_resources_fit(view, info).values():
                feasible_mask &= ~failed_mask
        totals = np.zeros(len(allowed_mask), dtype=np.int64) + images
        for name, score in (
            ("NodeResourcesFit", resource_scores.score_node_resources_fit),
            ("NodeResourcesBalancedAllocation", resource_scores.score_balanced_allocation),
        ):
            if name in self._profile.scores:
                totals += score(view, info, allowed_mask) * self._profile.scores[name]
        return feasible_mask, np.where(feasible_mask, totals, -1)


def _offered_and_used(table: NodeTable, names: tuple[str, ...], row: int) -> tuple[int, ...]:
    """Reads a row from the columns that cannot be kept across changes."""
    return tuple(
        columns[name].item(row) if name in columns else 0
        for name in names
        for columns in (table.allocatable, table.requested_resources)
    )


def _relevant_resource_names(info: PodInfo) -> set[str]:
    """Returns the names of the resources that affect the pod's placement."""
    return {*BASE_RESOURCES, *info.requests}


def _slice_node_table(table: NodeTable, info: PodInfo, rows: slice) -> _Rows:
    names = _relevant_resource_names(info)
    return _Rows(
        table.live_rows_mask[rows],
        {name: table.allocatable[name][rows] for name in names if name in table.allocatable},
        {name: table.requested_resources[name][rows] for name in names if name in table.allocatable},
        table.nonzero_cpu_requests[rows],
        table.nonzero_memory_requests[rows],
    )
