"""What plug-ins of the cluster's own see and may answer: a pod, and all nodes as read-only columns.

Source: docs/scheduler-plugins.md.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from control_plane.api import v1
from control_plane.api.meta import annotations_of
from control_plane.api.selectors import from_object
from control_plane.scheduler.custom_plugins import OwnPlugin, PluginFault, load
from control_plane.scheduler.extenders import whole
from control_plane.scheduler.filters import View
from control_plane.scheduler.node_table import Ints, Mask, NodeTable, Reasons, in_namespace
from control_plane.scheduler.pod_info import PodInfo

log = logging.getLogger(__name__)

_MOST: Final = 100
#: Seconds that a plug-in may hold a pod back at most. Source: upstream's framework/runtime (maxTimeout).
PERMIT_SECONDS: Final = 15 * 60.0


class Pod(msgspec.Struct, frozen=True):
    """``requests``: cpu in thousandths, all others whole; ``object``: all of it, not to be changed."""

    name: str
    namespace: str
    uid: str
    labels: Mapping[str, str]
    annotations: Mapping[str, str]
    priority: int
    requests: Mapping[str, int]
    object: Mapping[str, Any]


class Nodes:
    """One row a node. Rows without a node are among them: they have no name, and what is said of them does
    not count."""

    def __init__(self, table: NodeTable) -> None:
        self._table = table

    def __len__(self) -> int:
        return len(self._table.alive)

    @property
    def names(self) -> Sequence[str]:
        return tuple(self._table.names)

    def allocatable(self, resource: str) -> Ints:
        """What each node has for pods."""
        return self._column(self._table.allocatable, resource)

    def requested(self, resource: str) -> Ints:
        """What its pods ask for."""
        return self._column(self._table.requested, resource)

    def free(self, resource: str) -> Ints:
        return self.allocatable(resource) - self.requested(resource)

    def has(self, label: str, value: str | None = None) -> Mask:
        """Nodes with a label, or with this value of it."""
        column = self._table.column(label)
        if value is None:
            return np.asarray(column.codes >= 0)
        return np.asarray(column.codes == column.numbers.get(value, -2))

    def groups(self, label: str) -> Ints:
        """A number for each value of a label; -1 for nodes that lack it."""
        return _read_only(self._table.column(label).codes)

    def pods(self, namespace: str, labels: Mapping[str, str]) -> Ints:
        """How many pods of a namespace with these labels each node has."""
        key = f"own {namespace} {msgspec.json.encode(dict(labels), order='sorted').decode()}"
        selector = from_object({"matchLabels": dict(labels)})
        return _read_only(self._table.counter(key, in_namespace(namespace, selector)).counts)

    def node(self, row: int) -> v1.Node:
        """The whole Node, not to be changed. Slow for many."""
        return self._table.nodes[row] or {}

    def _column(self, columns: Mapping[str, Ints], resource: str) -> Ints:
        column = columns.get(resource)
        return np.zeros(len(self), dtype=np.int64) if column is None else _read_only(column)


def _read_only(array: NDArray[Any]) -> NDArray[Any]:
    view = array.view()
    view.flags.writeable = False
    return view


def pod_of(info: PodInfo) -> Pod:
    pod = whole(info)
    return Pod(
        info.name,
        info.namespace,
        info.uid,
        info.labels,
        annotations_of(pod),
        info.priority,
        info.requests,
        pod,
    )


class Running:
    """A plug-in of a profile at work. One that cannot be loaded fails whatever it is asked."""

    def __init__(self, plugin: OwnPlugin) -> None:
        self.name = plugin.name
        self.weight = plugin.weight
        self._fault: PluginFault | None = None
        self._told = ""
        try:
            self._object = load(plugin)
        except PluginFault as fault:
            log.error("%s", fault, exc_info=fault.__cause__)
            self._fault = fault
        has = {point for point in plugin.points if self._fault or hasattr(self._object, point)}
        self.filters, self.scores, self.permits = (name in has for name in ("filter", "score", "permit"))

    def reasons(self, view: View, info: PodInfo) -> Reasons:
        """A filter like the others. Raises: PluginFault."""
        fits = np.asarray(self._ask("filter", info, Nodes(view.table)))
        if fits.dtype != np.bool_ or fits.shape != view.table.alive.shape:
            raise PluginFault(self.name, "filter", "the result is not one boolean for each row")
        reason = getattr(self._object, "reason", f"node(s) were rejected by {self.name}")
        return {str(reason): ~fits}

    def score(self, view: View, info: PodInfo, fits: Mask) -> Ints | int:
        """0 to 100 for each row. A fault is told, and gives no node any points."""
        try:
            points = np.asarray(self._ask("score", info, Nodes(view.table)))
            if points.shape not in ((), fits.shape) or points.dtype.kind not in "iufb":
                raise PluginFault(self.name, "score", "the result is not one number for each row")
            checked = points[fits] if points.shape else points
            if not ((checked >= 0) & (checked <= _MOST)).all():
                raise PluginFault(self.name, "score", f"a score is not between 0 and {_MOST}")
            return np.where(fits, points, 0).astype(np.int64)
        except PluginFault as fault:
            if str(fault) != self._told:
                self._told = str(fault)
                log.error("%s; its scores are ignored", fault, exc_info=fault.__cause__)
            return 0

    async def permit(self, info: PodInfo, node: str) -> str:
        """Empty, or why the pod must not go to this node now. Raises: PluginFault."""
        try:
            answer = self._ask("permit", info, node)
            if inspect.isawaitable(answer):
                async with asyncio.timeout(PERMIT_SECONDS):
                    answer = await answer
        except TimeoutError:
            return f"no response within {PERMIT_SECONDS:g} s"
        except (PluginFault, asyncio.CancelledError):
            raise
        except (Exception, SystemExit) as error:
            raise PluginFault(self.name, "permit", error) from error
        return str(answer or "")

    def _ask(self, point: str, info: PodInfo, about: object) -> Any:
        if self._fault is not None:
            raise self._fault
        try:
            return getattr(self._object, point)(pod_of(info), about)
        except (Exception, SystemExit) as error:
            raise PluginFault(self.name, point, error) from error
