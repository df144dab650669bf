"""The API for custom plugins, which receive a pod and read-only columns for all nodes.

Source: docs/scheduler-plugins.md.
"""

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
from control_plane.api.selectors import from_label_selector
from control_plane.scheduler.custom_plugins import CustomPlugin, PluginError, load
from control_plane.scheduler.extenders import full_pod
from control_plane.scheduler.filters import View
from control_plane.scheduler.node_table import Ints, Mask, NodeTable, Reasons, namespace_selector_predicate
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.resource_columns import ResourceColumns

log = logging.getLogger(__name__)

_MAX_SCORE: Final = 100
#: The timeout of a permit plugin in seconds. Source: upstream's framework/runtime (maxTimeout).
PERMIT_SECONDS: Final = 15 * 60.0


class Pod(msgspec.Struct, frozen=True):
    """The pod that is being scheduled.

    ``requests`` has CPU in millicores and other resources in whole units. ``object`` is the full Pod and must
    not be modified.
    """

    name: str
    namespace: str
    uid: str
    labels: Mapping[str, str]
    annotations: Mapping[str, str]
    priority: int
    requests: Mapping[str, int]
    object: Mapping[str, Any]


class Nodes:
    """All nodes, one in each row. Unused rows have an empty name, and their results are ignored."""

    def __init__(self, table: NodeTable) -> None:
        self._node_table = table

    def __len__(self) -> int:
        return len(self._node_table.live_rows_mask)

    @property
    def names(self) -> Sequence[str]:
        return tuple(self._node_table.node_names)

    def allocatable(self, resource: str) -> Ints:
        """Returns each node's allocatable amount of a resource."""
        return self._resource_column(self._node_table.allocatable, resource)

    def requested(self, resource: str) -> Ints:
        """Returns how much of a resource the pods on each node request."""
        return self._resource_column(self._node_table.requested_resources, resource)

    def free(self, resource: str) -> Ints:
        return self.allocatable(resource) - self.requested(resource)

    def has(self, label: str, value: str | None = None) -> Mask:
        """Returns the nodes that have a label, optionally with a specific value."""
        column = self._node_table.label_column(label)
        if value is None:
            return np.asarray(column.codes >= 0)
        return np.asarray(column.codes == column.numbers.get(value, -2))

    def groups(self, label: str) -> Ints:
        """Returns a code for each node's value of a label, or -1 if the node lacks it."""
        return _read_only_view(self._node_table.label_column(label).codes)

    def pods(self, namespace: str, labels: Mapping[str, str]) -> Ints:
        """Counts the pods on each node that are in the namespace and have the labels."""
        key = f"own {namespace} {msgspec.json.encode(dict(labels), order='sorted').decode()}"
        selector = from_label_selector({"matchLabels": dict(labels)})
        return _read_only_view(
            self._node_table.pod_counter(key, namespace_selector_predicate(namespace, selector)).counts
        )

    def node(self, row: int) -> v1.Node:
        """Returns the full Node, which must not be modified. Calling this for many rows is slow."""
        return self._node_table.nodes[row] or {}

    def _resource_column(self, columns: ResourceColumns, resource: str) -> Ints:
        column = columns.get(resource)
        return np.zeros(len(self), dtype=np.int64) if column is None else _read_only_view(column)


def _read_only_view(array: NDArray[Any]) -> NDArray[Any]:
    view = array.view()
    view.flags.writeable = False
    return view


def to_plugin_pod(info: PodInfo) -> Pod:
    pod = full_pod(info)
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


class PluginRunner:
    """Calls a custom plugin and validates its results. If loading failed, every call fails."""

    def __init__(self, plugin: CustomPlugin) -> None:
        self.name = plugin.name
        self.weight = plugin.weight
        self._load_error: PluginError | None = None
        self._last_logged_error = ""
        try:
            self._plugin_object = load(plugin)
        except PluginError as plugin_error:
            log.error("%s", plugin_error, exc_info=plugin_error.__cause__)
            self._load_error = plugin_error
        implemented_points = {
            extension_point
            for extension_point in plugin.points
            if self._load_error or hasattr(self._plugin_object, extension_point)
        }
        self.has_filter, self.has_score, self.has_permit = (
            name in implemented_points for name in ("filter", "score", "permit")
        )

    def run_filter(self, view: View, info: PodInfo) -> Reasons:
        """Runs the plugin's filter and returns the result in the format of the built-in filters.

        Raises: PluginError.
        """
        feasible_mask = np.asarray(self._call_plugin("filter", info, Nodes(view.table)))
        if feasible_mask.dtype != np.bool_ or feasible_mask.shape != view.table.live_rows_mask.shape:
            raise PluginError(self.name, "filter", "the result is not one boolean for each row")
        reason = getattr(self._plugin_object, "reason", f"node(s) were rejected by {self.name}")
        return {str(reason): ~feasible_mask}

    def score(self, view: View, info: PodInfo, fits: Mask) -> Ints | int:
        """Returns a score from 0 to 100 for each row. After an error, it logs and returns zero."""
        try:
            scores = np.asarray(self._call_plugin("score", info, Nodes(view.table)))
            if scores.shape not in ((), fits.shape) or scores.dtype.kind not in "iufb":
                raise PluginError(self.name, "score", "the result is not one number for each row")
            feasible_points = scores[fits] if scores.shape else scores
            if not ((feasible_points >= 0) & (feasible_points <= _MAX_SCORE)).all():
                raise PluginError(self.name, "score", f"a score is not between 0 and {_MAX_SCORE}")
            return np.where(fits, scores, 0).astype(np.int64)
        except PluginError as plugin_error:
            if str(plugin_error) != self._last_logged_error:
                self._last_logged_error = str(plugin_error)
                log.error("%s; its scores are ignored", plugin_error, exc_info=plugin_error.__cause__)
            return 0

    async def permit(self, info: PodInfo, node: str) -> str:
        """Returns why the pod may not be bound to the node now, or an empty string.

        Raises: PluginError.
        """
        try:
            result = self._call_plugin("permit", info, node)
            if inspect.isawaitable(result):
                async with asyncio.timeout(PERMIT_SECONDS):
                    result = await result
        except TimeoutError:
            return f"no response within {PERMIT_SECONDS:g} s"
        except PluginError, asyncio.CancelledError:
            raise
        except (Exception, SystemExit) as error:
            raise PluginError(self.name, "permit", error) from error
        return str(result or "")

    def _call_plugin(self, extension_point: str, info: PodInfo, argument: object) -> Any:
        if self._load_error is not None:
            raise self._load_error
        try:
            return getattr(self._plugin_object, extension_point)(to_plugin_pod(info), argument)
        except (Exception, SystemExit) as error:
            raise PluginError(self.name, extension_point, error) from error
