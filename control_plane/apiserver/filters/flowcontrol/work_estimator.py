"""Estimates the cost of a request in seats.

Source: k8s.io/apiserver/pkg/util/flowcontrol/request (list_work_estimator.go, mutating_work_estimator.go).
"""

import contextlib
import math
from collections.abc import Callable

from control_plane.api import go_numbers
from control_plane.apiserver.filters.exchange import Exchange

MINIMUM_SEATS = 1
MAXIMUM_SEATS = 10
BYTES_PER_SEAT = 100_000
#: Applies if the size of the objects is unknown.
OBJECTS_PER_SEAT = 100
WATCHES_PER_SEAT = 10
#: Seconds that delivering one event to a seat's worth of watchers takes. Upstream says 5 ms; here an event is
#: encoded once and written to 125,000 watchers a second and more, so that a tenth of that is ample.
EVENT_SECONDS = 0.0005
#: The largest fraction of a level's nominal seats that one request can take.
MAX_LEVEL_FRACTION = 0.15

_MUTATING = frozenset(("create", "update", "patch", "delete"))
#: Returns the count or the total bytes of the objects of a group, version and resource, or None if unknown.
type ObjectCounter = Callable[[str, str, str], int | None]
_MINIMUM_ESTIMATE = (MINIMUM_SEATS, 0, 0.0)


def max_seats_per_request(nominal: int, hand_size: int = 1) -> int:
    """Returns the seat limit for a single request in a level with queues.

    A flow can be served from every queue of its hand at once, and must not fill the level that way.
    """
    return max(
        MINIMUM_SEATS, min(MAXIMUM_SEATS, math.ceil(nominal * MAX_LEVEL_FRACTION), nominal // hand_size)
    )


class WatchCounts:
    """Counts the watchers that a write notifies.

    Watches with a field selector, such as a kubelet's pods, are excluded unless it selects one name, because
    an event rarely reaches more than one of them.
    """

    def __init__(self) -> None:
        self._watcher_counts: dict[tuple[str, str, str, str], int] = {}

    @staticmethod
    def watch_key(exchange: Exchange) -> tuple[str, str, str, str] | None:
        info = exchange.info
        if info.field_selector and not info.name:
            return None
        return (info.group, info.resource, info.namespace, info.name)

    def add(self, key: tuple[str, str, str, str]) -> None:
        self._watcher_counts[key] = self._watcher_counts.get(key, 0) + 1

    def remove(self, key: tuple[str, str, str, str]) -> None:
        remaining_watchers = self._watcher_counts.get(key, 0) - 1
        if remaining_watchers > 0:
            self._watcher_counts[key] = remaining_watchers
        else:
            self._watcher_counts.pop(key, None)

    def interested_watch_count(self, exchange: Exchange) -> int:
        info, counts = exchange.info, self._watcher_counts
        group, resource = info.group, info.resource
        total = counts.get((group, resource, "", ""), 0)
        if info.namespace:
            total += counts.get((group, resource, info.namespace, ""), 0)
        if info.name:
            total += counts.get((group, resource, info.namespace, info.name), 0)
        return total


class Estimator:
    """Charges lists by the size of their objects and writes by their watcher count."""

    def __init__(
        self, count: ObjectCounter, watches: WatchCounts, *, size: ObjectCounter | None = None
    ) -> None:
        self._count_objects, self._measure_objects = count, size
        self._watch_counts = watches

    def __call__(self, exchange: Exchange, most: int) -> tuple[int, int, float]:
        """Returns the initial seats, the final seats and the seconds for which those are held."""
        info = exchange.info
        verb = info.verb
        if verb == "get" or not info.is_resource_request:
            return _MINIMUM_ESTIMATE
        if verb == "list":
            return (self._estimate_list_seats(exchange, most), 0, 0.0)
        if verb == "watch":
            return (self._estimate_watch_seats(exchange, most), 0, 0.0)
        if verb in _MUTATING:
            if verb == "create" and info.subresource == "token":
                return _MINIMUM_ESTIMATE
            watcher_count = self._watch_counts.interested_watch_count(exchange)
            if watcher_count < WATCHES_PER_SEAT:
                return _MINIMUM_ESTIMATE
            needed_seats = -(-watcher_count // WATCHES_PER_SEAT)
            seats = min(needed_seats, most)
            return (MINIMUM_SEATS, seats, EVENT_SECONDS * needed_seats / seats)
        return _MINIMUM_ESTIMATE

    def _estimate_list_seats(self, exchange: Exchange, max_seats: int) -> int:
        info, query = exchange.info, exchange.query
        resource = (info.group, info.version, info.resource)
        object_count = self._count_objects(*resource)
        if not object_count:
            return MINIMUM_SEATS
        total_bytes = self._measure_objects(*resource) if self._measure_objects else None
        limit = query.get("limit") if query else None
        objects = 1 if info.name else object_count
        # A selector makes the server examine more objects, but not send more.
        if limit and (total_bytes or not info.label_selector):
            with contextlib.suppress(ValueError):  # The handler rejects an invalid limit.
                if (page_size := go_numbers.parse(limit[0])) > 0:
                    objects = min(objects, page_size)
        seats = (
            objects * total_bytes / object_count / BYTES_PER_SEAT
            if total_bytes
            else objects / OBJECTS_PER_SEAT
        )
        return max(MINIMUM_SEATS, min(max_seats, math.ceil(seats)))

    def _estimate_watch_seats(self, exchange: Exchange, max_seats: int) -> int:
        """A watch that begins with a list costs that list; one that resumes takes one seat."""
        version = exchange.query.get("resourceVersion")
        is_watch_list = exchange.query.get("sendInitialEvents", ("false",))[0].lower() not in ("false", "0")
        if version and version[0] not in ("", "0") and not is_watch_list:
            return MINIMUM_SEATS
        return self._estimate_list_seats(exchange, max_seats)
