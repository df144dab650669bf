"""Records Events, with deduplication and rate limiting.

Recording never blocks or fails. Events wait in a bounded queue until ``run`` writes them.

Source: k8s.io/client-go/tools/record (event.go, events_cache.go).
"""

import asyncio
import contextlib
import logging
import random
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any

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
#: A write is repeated while the API server is unavailable, for about two minutes in all.
_ATTEMPTS = 12
_RETRY_SECONDS = 10.0
#: This leaves room for the output of a probe, and bounds the memory of the queue.
_MESSAGE_LENGTH = 16 * 1024
_IDENTITY_FIELDS = ("kind", "namespace", "name", "uid")


class _StoredEvent(msgspec.Struct):
    """An Event and its repeats. ``count`` includes unwritten ones, and the first write sets ``name``."""

    first_timestamp: str
    at: float
    count: int = 0
    name: str = ""


class _Bucket(msgspec.Struct):
    tokens: float
    at: float


class _SimilarEvents(msgspec.Struct):
    message_hashes: set[int]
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
        self._queue: asyncio.Queue[tuple[Object, _StoredEvent]] = asyncio.Queue(limit)
        self._stored_events: OrderedDict[tuple[object, ...], _StoredEvent] = OrderedDict()
        self._rate_limit_buckets: OrderedDict[tuple[object, ...], _Bucket] = OrderedDict()
        self._similar_events: OrderedDict[tuple[object, ...], _SimilarEvents] = OrderedDict()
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
        subject = (*map(reference.get, _IDENTITY_FIELDS), event_type)
        message = message[:_MESSAGE_LENGTH]
        similar_key = (*subject, reference.get("fieldPath"), reason)
        is_combined = self._is_combined(similar_key, message)
        stored_event = self._count_event((*similar_key, None if is_combined else hash(message)))
        if not self._take_rate_limit_token(subject):
            return
        if is_combined:
            message = f"(combined from similar events): {message}"
        body = self._build_event(reference, event_type, reason, message, host or self._host)
        body |= {"count": stored_event.count, "firstTimestamp": stored_event.first_timestamp}
        if annotations:
            body["metadata"]["annotations"] = dict(annotations)
        try:
            self._queue.put_nowait((body, stored_event))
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

    def _take_rate_limit_token(self, key: tuple[object, ...]) -> bool:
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

    def _is_combined(self, key: tuple[object, ...], message: str) -> bool:
        """From the tenth different message for one reason on, new ones are combined into one Event."""
        now = self._clock.monotonic()
        similar_events = self._similar_events.pop(key, None) or _SimilarEvents(set(), now)
        similar_events.at = now
        self._similar_events[key] = similar_events
        if len(self._similar_events) > _CACHE_SIZE:
            self._similar_events.popitem(last=False)
        if len(similar_events.message_hashes) < _AGGREGATE_AFTER - 1:
            similar_events.message_hashes.add(hash(message))
        return hash(message) not in similar_events.message_hashes

    def _count_event(self, key: tuple[object, ...]) -> _StoredEvent:
        now = self._clock.monotonic()
        stored_event = self._stored_events.pop(key, None) or _StoredEvent(format_time(self._clock.now()), now)
        stored_event.count += 1
        stored_event.at = now
        self._stored_events[key] = stored_event
        if len(self._stored_events) > _CACHE_SIZE:
            self._stored_events.popitem(last=False)
        return stored_event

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
            "message": message,
            "source": source,
            "lastTimestamp": now,
            "type": event_type,
            "reportingComponent": self._source_component,
            "reportingInstance": host,
        }

    async def run(self) -> None:
        """Writes queued events until cancelled; what is still queued then gets a short last chance."""
        try:
            while True:
                body, stored_event = await self._queue.get()
                for attempt in range(1, _ATTEMPTS + 1):
                    if await self._write_event(body, stored_event) or attempt == _ATTEMPTS:
                        break
                    # The first pause is random, so that all nodes do not retry at the same moment.
                    await self._clock.sleep(_RETRY_SECONDS * (random.random() if attempt == 1 else 1))
        finally:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(1.0):
                    while not self._queue.empty():
                        await self._write_event(*self._queue.get_nowait())

    async def _write_event(self, body: Object, stored_event: _StoredEvent) -> bool:
        """Returns whether the API server has responded. An Event that it rejects is dropped."""
        try:
            await self._create_or_update_event(body, stored_event)
        except (StatusError, Unavailable) as error:
            log.info("could not write event %s: %s", body["metadata"]["name"], error)
            return isinstance(error, StatusError)
        return True

    async def _create_or_update_event(self, body: Object, stored_event: _StoredEvent) -> None:
        if stored_event.name:
            patch = {field: body[field] for field in ("count", "lastTimestamp", "message")}
            try:
                await self._client.patch(EVENTS, stored_event.name, patch, namespace_of(body))
            except StatusError as error:
                if not is_not_found(error):
                    raise
            else:
                return
        # If the outcome of the creation is unknown, the next write tries to update it first.
        stored_event.name = name_of(body)
        await self._client.create(EVENTS, body)


def _drop_oldest_while[Entry](cache: OrderedDict[Any, Entry], is_expired: Callable[[Entry], bool]) -> None:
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
