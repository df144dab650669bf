"""Distributes cache events to per-watch queues.

The store adds a batch synchronously, and each watch's task drains its queue. A watch whose queue overflows
ends with 410, so that a slow reader cannot hold memory or delay others.

Source: k8s.io/apiserver/pkg/storage/cacher (cache_watcher.go).
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from control_plane.api import errors, limits
from control_plane.apiserver.storage.interface import Event, Index, Interest, WatchEnded
from control_plane.apiserver.storage.watch_index import EVERYTHING

MAX_QUEUE = limits.WATCH_BACKLOG_EVENTS

TOO_SLOW_MESSAGE = "too many events are pending for this watch"
CACHE_REBUILT_MESSAGE = "the watch cache was rebuilt, start over from a list"


class WatcherTooSlow(errors.StatusError):
    """The watch was cut off because its reader is too slow."""


class CacheWatch:
    """Implements ``interface.Watch``; made by ``Fanout.open``."""

    __slots__ = (
        "_closed",
        "_delivered_revision",
        "_end_error",
        "_get_cache_revision",
        "_on_close",
        "_queue",
        "_waiter",
    )

    def __init__(
        self,
        backlog: list[Event],
        start: int,
        revision: Callable[[], int],
        close: Callable[[CacheWatch], None],
    ) -> None:
        self._queue = backlog
        self._delivered_revision = start
        self._get_cache_revision = revision
        self._on_close = close
        self._closed = False
        self._end_error: Exception | None = None
        self._waiter: asyncio.Future[bool] | None = None

    async def next(self, timeout: float | None = None) -> Sequence[Event]:
        while not self._queue:
            if self._end_error is not None:
                raise self._end_error
            if timeout is not None and timeout <= 0:
                return ()
            if not await self._wait_for_events(timeout) and not self._queue and self._end_error is None:
                return ()
        events, self._queue = self._queue, []
        self._delivered_revision = events[-1].entry.revision
        return events

    async def _wait_for_events(self, timeout: float | None) -> bool:
        """Whether something happened before the timeout."""
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[bool] = loop.create_future()
        self._waiter = waiter
        timer = loop.call_later(timeout, _resolve_waiter, waiter, False) if timeout is not None else None
        try:
            return await waiter
        finally:
            self._waiter = None
            if timer is not None:
                timer.cancel()

    @property
    def revision(self) -> int:
        return (
            self._delivered_revision
            if self._queue
            else max(self._delivered_revision, self._get_cache_revision())
        )

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._queue = []
            self._on_close(self)
            if self._end_error is not None:
                self._end_error.__traceback__ = None  # Its frames refer to this watch.

    # -- the store's side

    def add(self, events: list[Event]) -> bool:
        """Queues events; False: the watch has fallen behind and is cut off."""
        if events[0].entry.revision <= self._delivered_revision:  # it was opened ahead of the cache
            events = [event for event in events if event.entry.revision > self._delivered_revision]
            if not events:
                return True
        if len(self._queue) + len(events) > MAX_QUEUE and self._queue:
            self.end_with_error(WatcherTooSlow(410, "Expired", TOO_SLOW_MESSAGE))
            return False
        self._queue += events
        self._wake_reader()
        return True

    def end_with_error(self, error: Exception) -> None:
        self._queue = []
        self._end_error = error
        self._wake_reader()

    def _wake_reader(self) -> None:
        if self._waiter is not None:
            _resolve_waiter(self._waiter, True)


def _resolve_waiter(waiter: asyncio.Future[bool], has_events: bool) -> None:
    if not waiter.done():
        waiter.set_result(has_events)


class Fanout:
    """A resource's watches, indexed by interest and then by namespace, where "" means all."""

    def __init__(self) -> None:
        self._watches: dict[Index, dict[tuple[str, str], dict[CacheWatch, None]]] = {}

    def open_watch(
        self,
        namespace: str,
        backlog: list[Event],
        start: int,
        revision: Callable[[], int],
        interest: Interest = EVERYTHING,
    ) -> CacheWatch:
        index, bucket_key = interest.index, (interest.value, namespace)
        backlog = [event for event in backlog if interest.value in index.values(event)]
        watch = CacheWatch(backlog, start, revision, partial(self._remove_watch, index, bucket_key))
        self._watches.setdefault(index, {}).setdefault(bucket_key, {})[watch] = None
        return watch

    def _remove_watch(self, index: Index, bucket_key: tuple[str, str], watch: CacheWatch) -> None:
        buckets = self._watches.get(index, {})
        watches = buckets.get(bucket_key)
        if watches is not None:
            watches.pop(watch, None)
            if not watches:
                del buckets[bucket_key]
                if not buckets:
                    del self._watches[index]

    def publish(self, events: list[Event]) -> None:
        """Delivers an ordered batch of this resource's events to the interested watches."""
        for index, buckets in list(self._watches.items()):
            events_by_bucket: dict[tuple[str, str], list[Event]] = {}
            for event in events:
                namespace = event.entry.namespace
                for value in index.values(event):
                    if (bucket_key := (value, "")) in buckets:
                        events_by_bucket.setdefault(bucket_key, []).append(event)
                    if namespace and (bucket_key := (value, namespace)) in buckets:
                        events_by_bucket.setdefault(bucket_key, []).append(event)
            for bucket_key, group in events_by_bucket.items():
                for watch in [watch for watch in buckets[bucket_key] if not watch.add(group)]:
                    self._remove_watch(index, bucket_key, watch)

    def terminate_all_watches(self, message: str = CACHE_REBUILT_MESSAGE) -> None:
        for watch in self._all_watches():
            watch.end_with_error(errors.resource_expired(message))
        self._watches.clear()

    def close_all_watches(self) -> None:
        """Ends all watches without an error, so that their clients reconnect."""
        for watch in self._all_watches():
            watch.end_with_error(WatchEnded())
        self._watches.clear()

    def _all_watches(self) -> list[CacheWatch]:
        return [
            watch for buckets in self._watches.values() for bucket in buckets.values() for watch in bucket
        ]

    def __len__(self) -> int:
        return len(self._all_watches())
