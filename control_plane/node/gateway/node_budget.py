"""Reduces the cluster's budgets on a node that has too little memory for them.

Refusing the whole configuration would let one namespace stop the changes of all others. A smaller budget
costs only the largest namespaces their newest objects, and some of their endpoints.
"""

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence

from prometheus_client import Gauge

from control_plane.api.meta import Object, namespace_of, uid_of
from control_plane.lib.clock import Clock
from control_plane.lib.gateway.model import Fault

log = logging.getLogger(__name__)

#: The search leaves some memory free, so that the next small change needs no further search.
_TARGET_USAGE = 0.95
#: The whole budgets are tried again once this long has passed, and this little of the memory is needed.
RESTORE_SECONDS, _RESTORE_USAGE = 300.0, 0.7
#: Every node records Events for this many objects of a namespace at a time.
_REPORTED_OBJECTS = 5

PERCENT = Gauge(
    "kubeforge_gateway_budget_percent", "The part of the cluster's budget for which this node has memory."
)


class NodeBudget:
    """``percent`` is the part of the cluster's budgets in use.

    A usage is the memory that a configuration needs, divided by the most that it can have.
    """

    def __init__(self, clock: Clock, record_event: Callable[[Object, str, str, str], None]) -> None:
        self._clock, self._record_event = clock, record_event
        self._reduced_at = 0.0
        self._refused_uids: set[str] = set()
        self.percent = 100
        PERCENT.set_function(lambda: self.percent)

    async def reduce(self, usage_at: Callable[[int], Awaitable[float]]) -> bool:
        """Finds the largest percentage that fits, below the current one. Returns False if there is none."""
        fitting, too_large = 0, self.percent
        while too_large - fitting > 1:
            middle = (fitting + too_large) // 2
            if await usage_at(middle) <= _TARGET_USAGE:
                fitting = middle
            else:
                too_large = middle
        if fitting:
            self.percent, self._reduced_at = fitting, self._clock.monotonic()
        return bool(fitting)

    def restore_if_due(self, usage: Callable[[], float]) -> bool:
        """Returns whether it has gone back to the whole budgets, to find out whether they fit now."""
        if self.percent == 100 or self._clock.monotonic() < self._reduced_at + RESTORE_SECONDS:
            return False
        if usage() > _RESTORE_USAGE:
            return False
        self.percent = 100
        return True

    def report(self, refusals: Sequence[Fault]) -> None:
        """Reports the objects that only this node leaves out, which the controller manager cannot know."""
        counts = Counter[str]()
        for fault in refusals:
            if uid_of(fault.about) not in self._refused_uids:
                counts[namespace := namespace_of(fault.about)] += 1
                if counts[namespace] <= _REPORTED_OBJECTS:
                    self._record_event(fault.about, "Warning", fault.reason, fault.message)
        for namespace, count in counts.items():
            log.warning(
                "%d more objects of namespace %s are not served, for lack of memory", count, namespace
            )
        self._refused_uids = {uid_of(fault.about) for fault in refusals}
