"""Records Events, with deduplication and rate limiting.

Recording never blocks or fails. Events wait in a bounded queue until ``run`` writes them.

Source: k8s.io/client-go/tools/record (event.go, events_cache.go).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import msgspec

from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object, format_time, name_of, namespace_of, resource_version_of, uid_of
from control_plane.api.resources import EVENTS
from control_plane.client.rest import Client, Unavailable
from control_plane.lib.clock import Clock, RealClock

log = logging.getLogger(__name__)

_QUEUE_SIZE = 1000
_CACHE_SIZE = 4096
_BURST = 25
_REFILL_SECONDS = 300.0
_AGGREGATE_AFTER = 10
_AGGREGATE_WINDOW = 600.0
#: The API server's default for ``--event-ttl``, in seconds.
_EVENT_TTL = 3600.0

_Entry = TypeVar("_Entry")


class _StoredEvent(msgspec.Struct):
    """A stored Event whose count is incremented on repeats."""

    name: str
    namespace: str
    count: int
    at: float


class _Bucket(msgspec.Struct):
    tokens: float
    at: float


class _SimilarEvents(msgspec.Struct):
    messages: set[str]
    at: float


class EventRecorder:
    """Records the Events of the component ``source`` on the node ``host``. ``limit`` is the queue size."""

    def __init__(
        self,
        client: Client,
        source: str,
        *,
        host: str = "",
        clock: Clock | None = None,
        limit: int = _QUEUE_SIZE,
    ) -> None:
        self._client = client
        self._source_component = source
        self._host = host
        self._clock: Clock = clock or RealClock()
        self._queue: asyncio.Queue[Object] = asyncio.Queue(limit)
        self._stored_events: OrderedDict[tuple[str, ...], _StoredEvent] = OrderedDict()
        self._rate_limit_buckets: OrderedDict[str, _Bucket] = OrderedDict()
        self._similar_events: OrderedDict[tuple[str, ...], _SimilarEvents] = OrderedDict()
        self._last_event_nanos = 0

    def event(
        self,
        obj: Mapping[str, object],
        event_type: str,
        reason: str,
        message: str,
        *,
        field_path: str = "",
        annotations: Mapping[str, str] | None = None,
        host: str = "",
    ) -> None:
        """Queues an Event for ``obj``, which must have apiVersion and kind or be a reference.

        ``host`` overrides the recorder's, for recorders that several nodes share.
        """
        self._forget_expired()
        reference = reference_to(obj)
        if field_path:
            reference["fieldPath"] = field_path
        if not self._take_rate_limit_token(f"{reference.get('uid') or reference.get('name')}/{event_type}"):
            return
        message = self._aggregate_message(reference, event_type, reason, message)
        body = self._build_event(reference, event_type, reason, message, host or self._host)
        if annotations:
            body["metadata"]["annotations"] = dict(annotations)
        try:
            self._queue.put_nowait(body)
        except asyncio.QueueFull:
            log.warning("event queue is full, dropping %s of %s", reason, reference.get("name"))

    def _forget_expired(self) -> None:
        """Drops the oldest entries that no longer have an effect, or the caches would grow for hours."""
        now = self._clock.monotonic()
        _drop_oldest_while(self._stored_events, lambda event: now - event.at > _EVENT_TTL)
        _drop_oldest_while(self._similar_events, lambda events: now - events.at > _AGGREGATE_WINDOW)
        _drop_oldest_while(
            self._rate_limit_buckets,
            lambda bucket: bucket.tokens + (now - bucket.at) / _REFILL_SECONDS >= _BURST,
        )

    def _take_rate_limit_token(self, key: str) -> bool:
        """A token bucket per object and event type: 25 at once, one every five minutes after."""
        now = self._clock.monotonic()
        bucket = self._rate_limit_buckets.pop(key, None) or _Bucket(_BURST, now)
        bucket.tokens = min(_BURST, bucket.tokens + (now - bucket.at) / _REFILL_SECONDS)
        bucket.at = now
        self._rate_limit_buckets[key] = bucket
        if len(self._rate_limit_buckets) > _CACHE_SIZE:
            self._rate_limit_buckets.popitem(last=False)
        if bucket.tokens < 1:
            return False
        bucket.tokens -= 1
        return True

    def _aggregate_message(self, reference: Object, event_type: str, reason: str, message: str) -> str:
        """After ten different messages for one reason, later ones are combined into one."""
        now = self._clock.monotonic()
        key = (str(reference.get("uid")), str(reference.get("fieldPath")), event_type, reason)
        similar_events = self._similar_events.pop(key, None)
        if similar_events is None or now - similar_events.at > _AGGREGATE_WINDOW:
            similar_events = _SimilarEvents(set(), now)
        self._similar_events[key] = similar_events
        if len(self._similar_events) > _CACHE_SIZE:
            self._similar_events.popitem(last=False)
        similar_events.messages.add(message)
        if len(similar_events.messages) < _AGGREGATE_AFTER:
            return message
        return f"(combined from similar events): {message}"

    def _build_event(
        self, reference: Object, event_type: str, reason: str, message: str, host: str
    ) -> Object:
        timestamp = self._clock.now()
        now = format_time(timestamp)
        event_nanos = max(int(timestamp.timestamp() * 1e9), self._last_event_nanos + 1)
        self._last_event_nanos = event_nanos
        source: Object = {"component": self._source_component}
        if host:
            source["host"] = host
        name = str(reference.get("name") or "unknown")[:200].rstrip("-.")
        return {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {
                "name": f"{name}.{event_nanos:x}",
                "namespace": reference.get("namespace") or "default",
            },
            "involvedObject": reference,
            "reason": reason,
            "message": message[:1024],
            "source": source,
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
            "type": event_type,
            "reportingComponent": self._source_component,
            "reportingInstance": host,
        }

    async def run(self) -> None:
        """Writes queued events until cancelled; what is still queued then gets a short last chance."""
        try:
            while True:
                await self._write_event(await self._queue.get())
        finally:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(1.0):
                    while not self._queue.empty():
                        await self._write_event(self._queue.get_nowait())

    async def _write_event(self, body: Object) -> None:
        try:
            await self._create_or_update_event(body)
        except (StatusError, Unavailable) as error:
            log.info("could not write event %s: %s", body["metadata"]["name"], error)

    async def _create_or_update_event(self, body: Object) -> None:
        reference = body["involvedObject"]
        key = (
            reference.get("uid") or reference.get("name") or "",
            reference.get("fieldPath") or "",
            body["type"],
            body["reason"],
            "" if body["message"].startswith("(combined") else body["message"],
        )
        stored_event = self._stored_events.pop(key, None)
        if stored_event is not None:
            patch = {
                "count": stored_event.count + 1,
                "lastTimestamp": body["lastTimestamp"],
                "message": body["message"],
            }
            try:
                await self._client.patch(EVENTS, stored_event.name, patch, stored_event.namespace)
            except StatusError as error:
                if not is_not_found(error):
                    raise
            else:
                stored_event.count += 1
                stored_event.at = self._clock.monotonic()
                self._stored_events[key] = stored_event
                return
        await self._client.create(EVENTS, body)
        self._stored_events[key] = _StoredEvent(
            body["metadata"]["name"], body["metadata"]["namespace"], 1, self._clock.monotonic()
        )
        if len(self._stored_events) > _CACHE_SIZE:
            self._stored_events.popitem(last=False)


def _drop_oldest_while(cache: OrderedDict[Any, _Entry], is_expired: Callable[[_Entry], bool]) -> None:
    while cache and is_expired(next(iter(cache.values()))):
        cache.popitem(last=False)


def reference_to(obj: Mapping[str, object]) -> Object:
    """An ObjectReference to an object, or the reference itself if it is one."""
    if "metadata" not in obj:
        return dict(obj)
    reference: Object = {
        "apiVersion": obj.get("apiVersion") or "",
        "kind": obj.get("kind") or "",
        "name": name_of(obj),
        "uid": uid_of(obj),
        "resourceVersion": resource_version_of(obj),
    }
    if namespace_of(obj):
        reference["namespace"] = namespace_of(obj)
    return {key: value for key, value in reference.items() if value}
