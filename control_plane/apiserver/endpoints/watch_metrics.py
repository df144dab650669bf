"""Metrics for sent watch events, initial events and terminated watchers.

Source: k8s.io/apiserver/pkg/endpoints/metrics (WatchEvents), pkg/storage/cacher/metrics.
"""

from collections.abc import Callable

from prometheus_client import Counter

from control_plane.apiserver.request import RequestInfo

_EVENTS = Counter(
    "apiserver_watch_events",
    "Number of events sent in watch clients",
    ("group", "version", "resource"),
)
_INITIAL = Counter(
    "apiserver_init_events",
    "Counter of init events processed in watch cache broken by resource type.",
    ("group", "resource"),
)
_TERMINATED = Counter(
    "apiserver_terminated_watchers",
    "Counter of watchers closed due to unresponsiveness broken by resource type.",
    ("group", "resource"),
)
#: The group, version and resource of each existing series.
_counted: set[tuple[str, str, str]] = set()


def remove_stale_series(find: Callable[[str, str, str], object | None]) -> None:
    """Removes the series of resources that ``find`` no longer returns."""
    stale_labels = {labels for labels in _counted if find(*labels) is None}
    _counted.difference_update(stale_labels)
    for labels in stale_labels:
        _EVENTS.remove(*labels)
    counted_resources = {(group, resource) for group, _, resource in _counted}
    for pair in {(group, resource) for group, _, resource in stale_labels} - counted_resources:
        _INITIAL.remove(*pair)
        _TERMINATED.remove(*pair)


class WatchCounters:
    """The watch counters of one resource."""

    def __init__(self, info: RequestInfo) -> None:
        _counted.add((info.group, info.version, info.resource))
        self.count_sent_events = _EVENTS.labels(info.group, info.version, info.resource).inc
        self.count_initial_events = _INITIAL.labels(info.group, info.resource).inc
        self.count_terminated_watch = _TERMINATED.labels(info.group, info.resource).inc
