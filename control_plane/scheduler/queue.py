"""The scheduling queue: pods to try now, pods that back off, pods that wait for the cluster to change.

Source: k8s.io/kubernetes/pkg/scheduler/backend/queue (scheduling_queue.go, active_queue.go): 1 s to 10 s
back-off, which ends early when nobody else is there; five minutes at most in the unschedulable pool.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections import deque
from collections.abc import Callable

import msgspec

from control_plane.lib.clock import Clock
from control_plane.scheduler.pod_info import PodInfo

_FIRST_BACKOFF = 1.0
_MAX_BACKOFF = 10.0
_MAX_UNSCHEDULABLE = 300.0
_LATEST = 1000


#: Stands among the plug-ins that rejected a pod for extenders and plug-ins of one's own, whose minds any
#: change may change.
EXTENDER = "Extender"


class Queued(msgspec.Struct, eq=False):
    """A pod in the queue. ``plugins``: which filters rejected it last; ``tried``: when its last try began;
    ``hurried``: it is to be tried again as soon as this try has ended."""

    info: PodInfo
    attempts: int = 0
    added: float = 0.0
    since: float = 0.0
    tried: float = 0.0
    plugins: frozenset[str] = frozenset()
    hurried: bool = False


def _helps(item: Queued, plugins: frozenset[str] | None) -> bool:
    """Whether a change may help a pod that waits: one that concerns these plug-ins, or all."""
    return plugins is None or bool(item.plugins & plugins) or EXTENDER in item.plugins


class SchedulingQueue:
    def __init__(
        self,
        clock: Clock,
        *,
        first_backoff: float = _FIRST_BACKOFF,
        max_backoff: float = _MAX_BACKOFF,
        max_unschedulable: float = _MAX_UNSCHEDULABLE,
    ) -> None:
        self._clock = clock
        self._first_backoff = first_backoff
        self._max_backoff = max_backoff
        self._max_unschedulable = max_unschedulable
        self._active: list[tuple[int, float, int, str]] = []
        #: Those that were rejected, and those that met an error.
        self._backoff: list[tuple[float, int, str]] = []
        self._errors: list[tuple[float, int, str]] = []
        self._pods: dict[str, Queued] = {}
        self._state: dict[str, str] = {}
        self._unschedulable: dict[str, Queued] = {}
        self._sequence = itertools.count()
        self._wake = asyncio.Event()
        self._flying: set[str] = set()
        self._moves = 0
        #: Whom the latest moves were for, the last one last.
        self._latest: deque[frozenset[str] | None] = deque(maxlen=_LATEST)
        #: Whether a pod is not to be tried yet, besides its scheduling gates.
        self.held: Callable[[PodInfo], bool] = lambda info: False

    def __len__(self) -> int:
        return len(self._pods)

    def counts(self) -> dict[str, int]:
        """Pods by sub-queue, for the metric ``scheduler_pending_pods``."""
        result = {"active": 0, "backoff": 0, "unschedulable": 0, "gated": 0}
        for state in self._state.values():
            if state in result:
                result[state] += 1
        return result

    @property
    def moves(self) -> int:
        """Counts cluster events: a pod that failed while one happened is not put aside, but tried again."""
        return self._moves

    def add(self, info: PodInfo) -> None:
        """A new pending pod, or a changed one."""
        known = self._pods.get(info.uid)
        if known is not None:
            known.info = info
            if self._state[info.uid] in ("unschedulable", "gated"):
                self._activate(known)
            return
        item = Queued(info, added=self._clock.monotonic())
        self._pods[info.uid] = item
        self._activate(item)

    def _activate(self, item: Queued) -> None:
        info = item.info
        self._unschedulable.pop(info.uid, None)
        if info.gated or self.held(info):
            self._state[info.uid] = "gated"
            return
        self._state[info.uid] = "active"
        heapq.heappush(self._active, (-info.priority, item.added, next(self._sequence), info.uid))
        self._wake.set()

    def delete(self, uid: str) -> None:
        self._pods.pop(uid, None)
        self._state.pop(uid, None)
        self._unschedulable.pop(uid, None)
        self._land(uid)

    def _fly(self, uid: str) -> Queued:
        """The pod is being tried from now on."""
        self._state[uid] = "in-flight"
        self._flying.add(uid)
        item = self._pods[uid]
        item.attempts += 1
        return item

    def _land(self, uid: str) -> None:
        self._flying.discard(uid)
        if not self._flying and self._backoff:
            self._wake.set()

    def get(self, uid: str) -> Queued | None:
        return self._pods.get(uid)

    def try_pop(self) -> Queued | None:
        """The next pod to try, highest priority first, or None."""
        while self._active:
            _, _, _, uid = heapq.heappop(self._active)
            if self._state.get(uid) == "active":
                return self._fly(uid)
        return None

    def _try_pop_early(self) -> Queued | None:
        """With nothing else to do there is no reason to let a pod that was rejected back off."""
        while self._backoff and not self._flying:
            _, _, uid = heapq.heappop(self._backoff)
            if self._state.get(uid) == "backoff":
                return self._fly(uid)
        return None

    def release(self, uid: str) -> None:
        """What ``held`` says of a pod may have changed."""
        if self._state.get(uid) == "gated":
            self._activate(self._pods[uid])

    def take(self, uid: str) -> Queued | None:
        """A pod that is to be tried now, whatever it waits for; None if it is being tried already."""
        if self._state.get(uid) not in ("active", "backoff", "unschedulable"):
            return None
        self._unschedulable.pop(uid, None)
        return self._fly(uid)

    async def pop(self) -> Queued:
        while True:
            item = self.try_pop() or self._try_pop_early()
            if item is not None:
                return item
            self._wake.clear()
            await self._wake.wait()

    def done(self, uid: str) -> None:
        """The pod is bound: forget it."""
        self.delete(uid)

    def requeue(self, item: Queued, plugins: frozenset[str], moves_before: int) -> None:
        """A pod that fits nowhere waits for the cluster to change; one that met an error backs off."""
        uid = item.info.uid
        if uid not in self._pods:
            return
        item.since = self._clock.monotonic()
        item.plugins = plugins
        hurried, item.hurried = item.hurried, False
        if hurried and plugins:
            self._activate(item)
        elif not plugins or self._may_have_helped(item, self._moves - moves_before):
            self._back_off(item)
        else:
            self._state[uid] = "unschedulable"
            self._unschedulable[uid] = item
        self._land(uid)

    def _may_have_helped(self, item: Queued, moves: int) -> bool:
        """Whether one of so many latest moves was for the pod."""
        latest = itertools.islice(reversed(self._latest), moves)
        return moves > len(self._latest) or any(_helps(item, plugins) for plugins in latest)

    def _back_off(self, item: Queued) -> None:
        delay = min(self._first_backoff * 2 ** (max(item.attempts, 1) - 1), self._max_backoff)
        due = item.since + delay
        if due <= self._clock.monotonic():
            self._activate(item)
            return
        self._unschedulable.pop(item.info.uid, None)
        self._state[item.info.uid] = "backoff"
        entry = due, next(self._sequence), item.info.uid
        heapq.heappush(self._backoff if item.plugins else self._errors, entry)
        if not self._flying:
            self._wake.set()

    def hurry(self, uid: str) -> None:
        """What the pod waits for has happened, or never will: it is tried without backing off."""
        state = self._state.get(uid)
        if state in ("unschedulable", "backoff"):
            self._activate(self._pods[uid])
        elif state == "in-flight":
            self._pods[uid].hurried = True

    def move_all(self, plugins: frozenset[str] | None = None) -> None:
        """Something changed that may help: pods rejected by one of ``plugins`` (or all) try again."""
        self._moves += 1
        self._latest.append(plugins)
        for item in list(self._unschedulable.values()):
            if _helps(item, plugins):
                self._back_off(item)

    async def run(self) -> None:
        """Moves pods on when their time has come."""
        while True:
            await self._clock.sleep(0.1 if self._backoff or self._errors else 0.5)
            now = self._clock.monotonic()
            for waiting in (self._backoff, self._errors):
                while waiting and waiting[0][0] <= now:
                    _, _, uid = heapq.heappop(waiting)
                    if self._state.get(uid) == "backoff":
                        self._activate(self._pods[uid])
            for item in list(self._unschedulable.values()):
                if now - item.since > self._max_unschedulable:
                    self._activate(item)
