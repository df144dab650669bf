"""The fast path for choosing a node, which reuses results across equivalent pods.

Most filters and scores depend only on a node's own resources, labels, taints and images. Their results are
cached for each equivalence class of pods, and only changed rows are evaluated again. The other plugins
(ports, volumes, spreading, pod affinity) always run, and return early if they do not apply. The outcome is
the same as with ``run_filters`` and ``run_scores``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, cast

import msgspec
import numpy as np
from numpy.typing import NDArray

from control_plane.scheduler import filters, resource_scores, scores
from control_plane.scheduler.devices.claims import Devices
from control_plane.scheduler.filters import View
from control_plane.scheduler.node_table import Ints, Mask, NodeTable
from control_plane.scheduler.plugin_arguments import Arguments
from control_plane.scheduler.plugins import ProfileSettings
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.scores import SCORES, best_row

#: Filters that depend on a single node. The first four change only with ``static_version``.
_LOCAL_FILTERS = frozenset(
    ("NodeUnschedulable", "NodeName", "TaintToleration", "NodeAffinity", "NodeResourcesFit")
)
_LOCAL_SCORES = frozenset(("NodeResourcesFit", "NodeResourcesBalancedAllocation", "ImageLocality"))
#: Returns the weighted scores of the custom plugins.
OwnScores = Callable[[PodInfo, Mask], Ints]
_KINDS = 100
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


class _Rows(msgspec.Struct):
    """A slice of the node table with only the resource columns."""

    alive: Mask
    allocatable: Mapping[str, Ints]
    requested: Mapping[str, Ints]
    nonzero_cpu: Ints
    nonzero_memory: Ints


class _PartialView(msgspec.Struct):
    table: _Rows
    arguments: Arguments
    devices: Devices


class Placer:
    """Chooses nodes for the pods of one profile, using cached results."""

    def __init__(self, view: View, profile: ProfileSettings, own: OwnScores | None = None) -> None:
        self._view = view
        self._profile = profile
        self._filters = [name for name in profile.filters if name not in _LOCAL_FILTERS]
        self._scores = {name: weight for name, weight in profile.scores.items() if name not in _LOCAL_SCORES}
        self._own = own
        self._known: dict[object, _CachedResult] = {}

    def place(self, info: PodInfo, pick: Callable[[Ints], int]) -> int:
        """Returns the row of the best node, or -1 if none fits. ``pick`` breaks ties."""
        known = self._look_up(info)
        fits = known.fits
        for name in self._filters:
            for failed in self._view.filters[name](self._view, info).values():
                fits = fits & ~failed
        if fits is not known.fits and not fits.any():
            return -1
        expected = self._view.table.index.get(info.nominated_node) if info.nominated_node else None
        if expected is not None and fits[expected]:
            return expected
        totals = known.totals
        for name, weight in self._scores.items():
            score = self._score(name, info, fits)
            if not isinstance(score, int):
                totals = totals + score * weight
        if self._own is not None:
            totals = totals + self._own(info, fits)
        if totals is not known.totals or fits is not known.fits:
            totals = np.where(fits, totals, -1)
        best = best_row(totals, pick)
        return best if totals.item(best) >= 0 else -1

    def _score(self, name: str, info: PodInfo, fits: Mask) -> Ints | int:
        static = self._view.static(info)
        if name == "TaintToleration" and not static.has_prefer_taints:
            return 0
        if name == "NodeAffinity" and not static.has_prefer_affinity:
            return 0
        return SCORES[name](self._view, info, fits)

    def _look_up(self, info: PodInfo) -> _CachedResult:
        table = self._view.table
        known = self._known.get(info.kind)
        versions = tuple(table.image_versions.get(scores.normalized_image(name), 0) for name in info.images)
        if (
            known is None
            or known.static_version != table.static_version
            or known.image_versions != versions
            or known.seen < table.changes_from
        ):
            if len(self._known) >= _KINDS:
                self._known.clear()
            known = self._known[info.kind] = self._learn(info, versions)
        elif known.seen < table.changes_from + len(table.changes):
            self._catch_up(known, info)
        return known

    def _learn(self, info: PodInfo, versions: tuple[int, ...]) -> _CachedResult:
        table, enabled = self._view.table, self._profile.filters
        static = [name for name in enabled if name in _LOCAL_FILTERS and name != "NodeResourcesFit"]
        allowed = filters.run_filters(self._view, info, static).fits
        images: Ints | int = 0
        if "ImageLocality" in self._profile.scores:
            images = scores.image_locality(self._view, info, allowed) * self._profile.scores["ImageLocality"]
        columns: list[NDArray[Any]] = [allowed, table.nonzero_cpu, table.nonzero_memory]
        for name in _names(info):
            columns += [column[name] for column in (table.allocatable, table.requested) if name in column]
        if not isinstance(images, int):
            columns.append(images)
        known = _CachedResult(
            table.static_version,
            versions,
            table.changes_from + len(table.changes),
            allowed,
            images,
            np.zeros(len(allowed), dtype=np.bool_),
            np.full(len(allowed), -1, dtype=np.int64),
            columns,
            {},
        )
        rows = np.flatnonzero(allowed)
        if len(rows) > _MAX_INDIVIDUAL_ROWS:
            known.fits, known.totals = self._evaluate(self._view, info, allowed, images)
        for row in rows if len(rows) <= _MAX_INDIVIDUAL_ROWS else ():
            known.fits[row], known.totals[row] = self._evaluate_row(known, info, int(row))
        return known

    def _catch_up(self, known: _CachedResult, info: PodInfo) -> None:
        """Re-evaluates the rows that have changed."""
        table = self._view.table
        if len(known.judged) > _MAX_CACHED_RESULTS:
            known.judged.clear()
        for row in set(table.changes[known.seen - table.changes_from :]):
            state = tuple([column.item(row) for column in known.columns])
            judged = known.judged.get(state)
            if judged is None:
                judged = known.judged[state] = self._evaluate_row(known, info, row)
            known.fits[row], known.totals[row] = judged
        known.seen = table.changes_from + len(table.changes)

    def _evaluate_row(self, known: _CachedResult, info: PodInfo, row: int) -> tuple[bool, int]:
        rows = slice(row, row + 1)
        images = known.images if isinstance(known.images, int) else known.images[rows]
        part = cast(
            View, _PartialView(_rows(self._view.table, info, rows), self._view.arguments, self._view.devices)
        )
        fits, totals = self._evaluate(part, info, known.allowed[rows], images)
        return bool(fits[0]), int(totals[0])

    def _evaluate(self, view: View, info: PodInfo, allowed: Mask, images: Ints | int) -> tuple[Mask, Ints]:
        """Returns the feasible rows and their scores according to the node-local plugins."""
        fits = allowed.copy()
        if "NodeResourcesFit" in self._profile.filters:
            for failed in filters.resources(view, info).values():
                fits &= ~failed
        totals = np.zeros(len(allowed), dtype=np.int64) + images
        for name, score in (
            ("NodeResourcesFit", resource_scores.fit),
            ("NodeResourcesBalancedAllocation", resource_scores.balanced_allocation),
        ):
            if name in self._profile.scores:
                totals += score(view, info, allowed) * self._profile.scores[name]
        return fits, np.where(fits, totals, -1)


def _names(info: PodInfo) -> set[str]:
    """Returns the names of the resources that affect the pod's placement."""
    return {"cpu", "memory", "ephemeral-storage", "pods", *info.requests}


def _rows(table: NodeTable, info: PodInfo, rows: slice) -> _Rows:
    names = _names(info)
    return _Rows(
        table.alive[rows],
        {name: table.allocatable[name][rows] for name in names if name in table.allocatable},
        {name: table.requested[name][rows] for name in names if name in table.requested},
        table.nonzero_cpu[rows],
        table.nonzero_memory[rows],
    )
