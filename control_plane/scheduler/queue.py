"""The scheduling queue, with its active, backoff and unschedulable pods.

By default, backoff grows from 1 to 10 seconds. It ends early when the scheduler is idle, unless it follows an
error. An unschedulable pod waits for a cluster change, but for at most five minutes.

Source: k8s.io/kubernetes/pkg/scheduler/backend/queue (scheduling_queue.go, active_queue.go).
"""

import asyncio
import functools
import heapq
import itertools
import math
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from control_plane.lib.backoff import exponential_delay
from control_plane.lib.clock import Clock
from control_plane.scheduler.metrics import INCOMING_PODS
from control_plane.scheduler.pod_info import PodInfo

_INITIAL_BACKOFF = 1.0
_MAX_BACKOFF = 10.0
_MAX_UNSCHEDULABLE_SECONDS = 300.0
_MAX_RECENT_EVENTS = 1000
#: Returns the counter for a queue and an event. Events are named as in upstream's metrics.
_incoming_pods = functools.cache(INCOMING_PODS.labels)
_FAILURE = "ScheduleAttemptFailure"


#: The plugin name recorded for rejections by extenders and custom plugins. Any cluster change requeues such a
#: pod.
EXTENDER = "Extender"


class QueuedPod(msgspec.Struct, eq=False):
    """A pending pod and its scheduling history.

    ``plugins`` rejected it in its last attempt, which began at ``tried``. ``hurried`` requests a retry as
    soon as the current attempt ends. ``errors`` counts the attempts in a row that ended in an error, and
    ``rejections`` all those that found no node. ``gated_seconds`` is how long gates held it back.
    ``has_external_change`` is set if something that only extenders read has changed since that attempt began.
    """

    info: PodInfo
    attempts: int = 0
    added: float = 0.0
    since: float = 0.0
    tried: float = 0.0
    plugins: frozenset[str] = frozenset()
    hurried: bool = False
    errors: int = 0
    rejections: int = 0
    gated_seconds: float = 0.0
    has_external_change: bool = False


class _BackoffEntry(NamedTuple):
    """A heap entry. Among the rejected pods that are due in the same second, priority decides."""

    window: float
    negated_priority: int
    sequence: int
    due: float
    uid: str


def _could_event_help(item: QueuedPod, plugins: frozenset[str] | None) -> bool:
    """Returns whether a change that affects these plugins (None for all) could help the pod."""
    return plugins is None or bool(item.plugins & plugins) or EXTENDER in item.plugins


class SchedulingQueue:
    """Hands out pending pods by priority and decides when failed pods are retried."""

    def __init__(
        self,
        clock: Clock,
        *,
        first_backoff: float = _INITIAL_BACKOFF,
        max_backoff: float = _MAX_BACKOFF,
        max_unschedulable: float = _MAX_UNSCHEDULABLE_SECONDS,
    ) -> None:
        self._clock = clock
        self._initial_backoff_seconds = first_backoff
        self._max_backoff_seconds = max_backoff
        self._max_unschedulable_seconds = max_unschedulable
        self._active_queue: list[tuple[int, float, int, str]] = []
        #: Backoff heaps for rejected pods and for pods whose attempt ended in an error.
        self._backoff_queue: list[_BackoffEntry] = []
        self._error_backoff_queue: list[_BackoffEntry] = []
        self._queued_pods: dict[str, QueuedPod] = {}
        self._sub_queue_by_uid: dict[str, str] = {}
        self._unschedulable_pods: dict[str, QueuedPod] = {}
        self._sequence_counter = itertools.count()
        self._wake_event = asyncio.Event()
        self._in_flight_uids: set[str] = set()
        self._event_count = 0
        #: The plugins that each recent cluster event affects, oldest first.
        self._recent_events: deque[frozenset[str] | None] = deque(maxlen=_MAX_RECENT_EVENTS)
        #: An additional gate: a pod is not scheduled while this returns True.
        self.is_gated: Callable[[PodInfo], bool] = lambda info: False

    def __len__(self) -> int:
        return len(self._queued_pods)

    def pending_pod_counts(self) -> dict[str, int]:
        """Pods by sub-queue, for the metric ``scheduler_pending_pods``."""
        result = {"active": 0, "backoff": 0, "unschedulable": 0, "gated": 0}
        for state in self._sub_queue_by_uid.values():
            if state in result:
                result[state] += 1
        return result

    @property
    def cluster_event_count(self) -> int:
        """Counts cluster events, so that a pod is retried if one occurred during its attempt."""
        return self._event_count

    def add(self, info: PodInfo) -> None:
        """Adds or updates a pending pod."""
        existing_item = self._queued_pods.get(info.uid)
        if existing_item is not None:
            event = (
                "UpdatePodSchedulingGatesEliminated" if existing_item.info.gated > info.gated else "Update"
            )
            existing_item.info = info
            if self._sub_queue_by_uid[info.uid] in ("unschedulable", "gated"):
                self._move_to_active_queue(existing_item, f"TargetPod{event}")
            elif self.is_in_flight(info.uid):
                existing_item.hurried = True  # The current attempt has not seen this update.
            return
        item = QueuedPod(info, added=self._clock.monotonic())
        self._queued_pods[info.uid] = item
        self._move_to_active_queue(item, "UnscheduledPodAdd")

    def _move_to_active_queue(self, item: QueuedPod, event: str) -> None:
        info = item.info
        self._unschedulable_pods.pop(info.uid, None)
        was_gated = self._sub_queue_by_uid.get(info.uid) == "gated"
        if info.gated or self.is_gated(info):
            if not was_gated:
                _incoming_pods("unschedulable", event).inc()
            self._sub_queue_by_uid[info.uid] = "gated"
            return
        if was_gated and not item.attempts:
            item.gated_seconds = self._clock.monotonic() - item.added
        _incoming_pods("active", event).inc()
        self._sub_queue_by_uid[info.uid] = "active"
        # A retried pod goes behind those that were already waiting, so that it cannot starve them.
        queued_at = max(item.added, item.since)
        heapq.heappush(
            self._active_queue, (-info.priority, queued_at, next(self._sequence_counter), info.uid)
        )
        self._wake_event.set()

    def delete(self, uid: str) -> None:
        self._queued_pods.pop(uid, None)
        self._sub_queue_by_uid.pop(uid, None)
        self._unschedulable_pods.pop(uid, None)
        self._clear_in_flight(uid)

    def _mark_in_flight(self, uid: str) -> QueuedPod:
        """Marks the pod as in flight and counts the attempt."""
        self._sub_queue_by_uid[uid] = "in-flight"
        self._in_flight_uids.add(uid)
        item = self._queued_pods[uid]
        item.attempts += 1
        item.has_external_change = False
        return item

    def _clear_in_flight(self, uid: str) -> None:
        self._in_flight_uids.discard(uid)
        if not self._in_flight_uids and self._backoff_queue:
            self._wake_event.set()

    def get(self, uid: str) -> QueuedPod | None:
        return self._queued_pods.get(uid)

    def is_in_flight(self, uid: str) -> bool:
        """Returns whether an attempt to schedule the pod is under way, including its API writes."""
        return uid in self._in_flight_uids

    def try_pop(self) -> QueuedPod | None:
        """The next pod to try, highest priority first, or None."""
        while self._active_queue:
            _, _, _, uid = heapq.heappop(self._active_queue)
            if self._sub_queue_by_uid.get(uid) == "active":
                return self._mark_in_flight(uid)
        return None

    def _try_pop_from_backoff(self) -> QueuedPod | None:
        """Ends a rejected pod's backoff early if no other pod is in flight."""
        while self._backoff_queue and not self._in_flight_uids:
            uid = heapq.heappop(self._backoff_queue).uid
            if self._sub_queue_by_uid.get(uid) == "backoff":
                _incoming_pods("active", "PopFromBackoffQ").inc()
                return self._mark_in_flight(uid)
        return None

    def recheck_gated_pod(self, uid: str) -> None:
        """Re-evaluates ``is_gated`` for a gated pod."""
        if self._sub_queue_by_uid.get(uid) == "gated":
            self._move_to_active_queue(self._queued_pods[uid], "ForceActivate")

    def pop_by_uid(self, uid: str) -> QueuedPod | None:
        """Takes a pod out of turn. Returns None if it is in flight, gated or unknown."""
        if self._sub_queue_by_uid.get(uid) not in ("active", "backoff", "unschedulable"):
            return None
        self._unschedulable_pods.pop(uid, None)
        return self._mark_in_flight(uid)

    async def pop(self) -> QueuedPod:
        while True:
            item = self.try_pop() or self._try_pop_from_backoff()
            if item is not None:
                return item
            self._wake_event.clear()
            await self._wake_event.wait()

    def remove_bound_pod(self, uid: str) -> None:
        """Removes a pod that has been bound."""
        self.delete(uid)

    def requeue(self, item: QueuedPod, plugins: frozenset[str], moves_before: int) -> None:
        """Requeues a failed pod. It waits for a cluster change if unschedulable, or else backs off."""
        uid = item.info.uid
        if uid not in self._queued_pods:
            return
        item.since = self._clock.monotonic()
        item.plugins = plugins
        item.errors = 0 if plugins else item.errors + 1
        item.rejections += bool(plugins)
        skip_backoff, item.hurried = item.hurried, False
        if skip_backoff and plugins:
            self._move_to_active_queue(item, _FAILURE)
        elif not plugins or self._recent_events_could_help(item, self._event_count - moves_before):
            self._move_to_backoff(item, _FAILURE)
        else:
            _incoming_pods("unschedulable", _FAILURE).inc()
            self._sub_queue_by_uid[uid] = "unschedulable"
            self._unschedulable_pods[uid] = item
        self._clear_in_flight(uid)

    def _recent_events_could_help(self, item: QueuedPod, event_count: int) -> bool:
        """Returns whether any of the last ``event_count`` cluster events could help the pod."""
        latest_events = itertools.islice(reversed(self._recent_events), event_count)
        return event_count > len(self._recent_events) or any(
            _could_event_help(item, plugins) for plugins in latest_events
        )

    def _backoff_end(self, item: QueuedPod) -> float:
        failures = item.errors or item.rejections
        return item.since + exponential_delay(
            self._initial_backoff_seconds, self._max_backoff_seconds, max(failures - 1, 0)
        )

    def _move_to_backoff(self, item: QueuedPod, event: str) -> None:
        ready_at = self._backoff_end(item)
        if ready_at <= self._clock.monotonic():
            self._move_to_active_queue(item, event)
            return
        _incoming_pods("backoff", event).inc()
        self._unschedulable_pods.pop(item.info.uid, None)
        self._sub_queue_by_uid[item.info.uid] = "backoff"
        window = math.floor(ready_at) if item.plugins else ready_at
        entry = _BackoffEntry(
            window, -item.info.priority, next(self._sequence_counter), ready_at, item.info.uid
        )
        heapq.heappush(self._backoff_queue if item.plugins else self._error_backoff_queue, entry)
        if not self._in_flight_uids:
            self._wake_event.set()

    def retry_without_backoff(self, uid: str) -> None:
        """Retries a pod without backoff, because it has nothing left to wait for."""
        state = self._sub_queue_by_uid.get(uid)
        if state in ("unschedulable", "backoff"):
            self._move_to_active_queue(self._queued_pods[uid], "ForceActivate")
        elif state == "in-flight":
            self._queued_pods[uid].hurried = True

    def requeue_unschedulable_pods(
        self, plugins: frozenset[str] | None = None, *, event: str = "AssignedPodDelete"
    ) -> None:
        """Requeues the pods that one of ``plugins`` rejected, or all unschedulable pods if None.

        ``event`` is the cause for the metrics. The default stands for any capacity that a pod gave up.
        """
        self._event_count += 1
        self._recent_events.append(plugins)
        for item in list(self._unschedulable_pods.values()):
            if _could_event_help(item, plugins):
                self._move_to_backoff(item, event)

    def record_external_change(self, uid: str | None = None) -> None:
        """Has one pod, or all, retried after the full backoff if an extender rejected it.

        The extender may have made the change itself, so an earlier retry could repeat without a pause.
        """
        for pod_uid in (*self._unschedulable_pods, *self._in_flight_uids) if uid is None else (uid,):
            if item := self._queued_pods.get(pod_uid):
                item.has_external_change = True

    async def run(self) -> None:
        """Activates pods when their backoff or their time as unschedulable expires."""
        while True:
            await self._clock.sleep(0.1 if self._backoff_queue or self._error_backoff_queue else 0.5)
            now = self._clock.monotonic()
            for backoff_queue in (self._backoff_queue, self._error_backoff_queue):
                while backoff_queue and backoff_queue[0].due <= now:
                    uid = heapq.heappop(backoff_queue).uid
                    if self._sub_queue_by_uid.get(uid) == "backoff":
                        self._move_to_active_queue(self._queued_pods[uid], "BackoffComplete")
            for item in list(self._unschedulable_pods.values()):
                if now - item.since > self._max_unschedulable_seconds:
                    self._move_to_active_queue(item, "UnschedulableTimeout")
                elif item.has_external_change and EXTENDER in item.plugins and self._backoff_end(item) <= now:
                    self._move_to_active_queue(item, "BackoffComplete")
