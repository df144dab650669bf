"""Streams watch events from the cache to clients.

Each event is encoded once per format. Bursts are batched for a few milliseconds, because a write costs more
than its frames, while a single event is sent immediately. A client that stops reading is dropped to free its
backlog.

Source: k8s.io/apiserver/pkg/endpoints/handlers/watch.go, pkg/storage/cacher.
"""

import asyncio
import random
import time
from collections.abc import Callable, Sequence

import msgspec

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver import http, offloading
from control_plane.apiserver.endpoints import (
    options,
    pod_redaction,
    representations,
    responses,
    warning_headers,
    watch_metrics,
    watch_output,
)
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry.interface import OpenWatch
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage import watch as storage_watch
from control_plane.apiserver.storage.interface import Entry, Event, WatchEnded

BOOKMARK_INTERVAL = 60.0
#: The last bookmark comes this long before the end, so that the client resumes at a fresh revision.
BOOKMARK_BEFORE_END = 2.0
#: The batching delay after a write in seconds: for each event written, and at most.
BATCH_DELAY_SECONDS = 0.005
MAX_BATCH_DELAY_SECONDS = 0.03


class WatchSettings(msgspec.Struct, frozen=True):
    """Watch settings. A watch times out after one to two times ``min_request_timeout`` seconds."""

    min_request_timeout: float = 1800.0


async def watch(
    request: http.Request,
    context: RequestContext,
    query: options.Query,
    target: Target,
    settings: WatchSettings,
) -> None:
    response_format = target.negotiate_format(request, query, is_list=True, watch=True)
    seconds = options.int_param(query, "timeoutSeconds") or 0
    if seconds <= 0:
        seconds = int(settings.min_request_timeout * (1 + random.random()))
    watch_options = options.parse_watch_options(query, context.info.name)
    renderer = target.renderer(response_format)
    counters = watch_metrics.WatchCounters(context.info)
    open_watch: OpenWatch | None = None
    refusal: Object | None = None
    try:
        open_watch = await target.registry.watch(context, target.storage_namespace(context), watch_options)
    except errors.StatusError as error:
        if error.code != 410:
            raise
        # Clients expect an expired resourceVersion as an ERROR event in a started watch.
        refusal = error.status
    if context.fault_hooks is not None and open_watch is not None:
        context.fault_hooks.on_watch_started(open_watch.watch)
    try:
        warning_headers.add_warnings(request, context)
        if open_watch is not None and open_watch.initial:
            context.after_initial_events = []
        output = watch_output.open_watch_output(request, response_format)
        if open_watch is None:
            assert refusal is not None
            await output.run(output.send([renderer.error_frame(refusal)]))
        else:
            deadline = time.monotonic() + seconds
            phase = request.connection.jitter_fraction
            event_sender = _EventSender(
                open_watch,
                renderer,
                output,
                deadline,
                watch_options.allow_bookmarks,
                counters,
                phase,
                context.user.name,
                context.after_initial_events or (),
                redacts_pods=pod_redaction.applies_to(context),
            )
            try:
                await output.run(event_sender.run())
            except asyncio.CancelledError:
                if request.connection.server.is_draining:
                    output.end(event_sender.final_bookmark_frames())
                raise
        output.end()
    except watch_output.SlowClientError:
        counters.count_terminated_watch()
        raise
    finally:
        if open_watch is not None:
            open_watch.watch.close()


class _EventSender:
    """One watcher's loop."""

    def __init__(
        self,
        open_watch: OpenWatch,
        rendering: representations.Renderer,
        output: watch_output.Output,
        deadline: float,
        bookmarks: bool,
        counters: watch_metrics.WatchCounters,
        phase: float = 0.0,
        user: str = "",
        after_initial_events: Sequence[Callable[[], None]] = (),
        *,
        redacts_pods: bool = False,
    ) -> None:
        self._redacts_pods = redacts_pods
        self._after_initial_events = after_initial_events
        self._user = user
        self._max_inline_bytes = responses.max_inline_bytes(rendering.response_format)
        self._bookmark_phase = phase
        self._open_watch = open_watch
        self._event_renderer = rendering
        self._output = output
        self._deadline = deadline
        self._allow_bookmarks = bookmarks
        self._include_table_columns = True
        self._watch_counters = counters
        self._is_following = False

    async def run(self) -> None:
        """Sends events until the deadline or a failure."""
        await self._send_initial_events()
        for callback in self._after_initial_events:
            callback()
        self._is_following = True
        watch, matches = self._open_watch.watch, self._open_watch.matches
        now = time.monotonic()
        last_write = gather_seconds = 0.0
        bookmark_at = next_bookmark_time(now, self._deadline, self._bookmark_phase)
        while now < self._deadline:
            wake_at = min(bookmark_at, self._deadline) if self._allow_bookmarks else self._deadline
            if now - last_write < gather_seconds:
                await asyncio.sleep(gather_seconds)
            try:
                events = await watch.next(max(wake_at - now, 0.0))
            except errors.StatusError as error:
                if isinstance(error, storage_watch.WatcherTooSlow):
                    self._watch_counters.count_terminated_watch()
                self._is_following = False
                await self._output.send([self._event_renderer.error_frame(error.status)])
                return
            except WatchEnded:
                return
            now = time.monotonic()
            size = (
                len(events[0].entry.data)
                if len(events) == 1
                else sum(len(event.entry.data) for event in events)
            )
            if size > responses.CHUNK_BYTES:
                sent_count = await self._send_in_slices(events, matches)
            else:
                frames = self._event_frames(events, matches)
                sent_count = len(frames)
                if frames:
                    self._is_following = False  # The output may wait before it accepts the frames.
                    await self._output.send(frames)
                    self._is_following = True
                del frames
            del events  # The next event may be an hour away.
            if sent_count:
                self._watch_counters.count_sent_events(sent_count)
                last_write, gather_seconds = (
                    now,
                    min(BATCH_DELAY_SECONDS * sent_count, MAX_BATCH_DELAY_SECONDS),
                )
            elif self._allow_bookmarks and now >= bookmark_at:
                await self._output.send([self._event_renderer.bookmark_frame(watch.revision, False)])
                bookmark_at = next_bookmark_time(now, self._deadline, self._bookmark_phase)

    def final_bookmark_frames(self) -> list[representations.Frame]:
        """Returns a final bookmark after ``run`` is cancelled.

        A freshly restarted server has no history, so clients that reconnect with an older revision would have
        to relist.
        """
        if not (self._allow_bookmarks and self._is_following):
            return []
        return [self._event_renderer.bookmark_frame(self._open_watch.watch.revision, False)]

    async def _send_initial_events(self) -> None:
        initial_entries = self._open_watch.initial
        if self._redacts_pods:
            initial_entries[:] = await pod_redaction.redact_all(initial_entries)
        pacer = offloading.Pacer()
        for group, size in representations.batch_entries(initial_entries):
            is_large_batch = size > self._max_inline_bytes
            await self._output.send(
                await offloading.offload(self._user, self._initial_event_frames, group)
                if is_large_batch
                else self._initial_event_frames(group)
            )
            self._watch_counters.count_initial_events(len(group))
            self._watch_counters.count_sent_events(len(group))
            if pacer.is_pause_due:
                await pacer.pause()
        initial_entries.clear()  # Do not keep outdated versions of the objects alive.
        if self._open_watch.send_initial_bookmark:
            await self._output.send(
                [self._event_renderer.bookmark_frame(self._open_watch.initial_revision, True)]
            )

    def _initial_event_frames(self, entries: Sequence[Entry]) -> list[representations.Frame]:
        frames = []
        for entry in entries:
            frames.append(self._event_renderer.initial_event_frame(entry, self._include_table_columns))
            self._include_table_columns = False
        return frames

    async def _send_in_slices(self, events: Sequence[Event], matches: Callable[[Entry], bool] | None) -> int:
        """Sends a backlog or large events without stalling the loop. Returns the number of frames."""
        # The watch's revision is ahead of what has been sent, so a last bookmark would skip events.
        self._is_following = False
        pacer = offloading.Pacer()
        start = sent_count = 0
        for group, size in representations.batch_entries([event.entry for event in events]):
            event_batch, start = events[start : start + len(group)], start + len(group)
            if size > self._max_inline_bytes:
                frames = await offloading.offload(self._user, self._event_frames, event_batch, matches)
            else:
                frames = self._event_frames(event_batch, matches)
            if frames:
                await self._output.send(frames)
                sent_count += len(frames)
            if pacer.is_pause_due:
                await pacer.pause()
        self._is_following = True
        return sent_count

    def _event_frames(
        self, events: Sequence[Event], matches: Callable[[Entry], bool] | None
    ) -> list[representations.Frame]:
        frames: list[representations.Frame] = []
        for event in events:
            event_type: str | None = event.type
            if matches is not None:
                event_type = _filtered_event_type(event, matches)
                if event_type is None:
                    continue
            visible_event = (
                pod_redaction.redact_event(event, with_previous=event_type != event.type)
                if self._redacts_pods
                else event
            )
            frames.append(
                self._event_renderer.event_frame(visible_event, event_type or "", self._include_table_columns)
            )
            self._include_table_columns = False
        return frames


def next_bookmark_time(now: float, deadline: float, phase: float) -> float:
    """Returns the next bookmark time, aligned so that a connection's watches share one write."""
    earliest_time = now + BOOKMARK_INTERVAL / 4
    scheduled_time = earliest_time + (phase * BOOKMARK_INTERVAL - earliest_time) % BOOKMARK_INTERVAL
    last_bookmark_time = deadline - BOOKMARK_BEFORE_END
    return min(scheduled_time, last_bookmark_time) if now < last_bookmark_time else scheduled_time


def _filtered_event_type(event: Event, matches: Callable[[Entry], bool]) -> str | None:
    """Returns the event's type for a filtered watch, or None if it is invisible there."""
    matched_before = event.previous is not None and matches(event.previous)
    if event.type == "DELETED":
        return "DELETED" if matched_before or (event.previous is None and matches(event.entry)) else None
    matches_now = matches(event.entry)
    if matches_now:
        return "MODIFIED" if matched_before else "ADDED"
    return "DELETED" if matched_before else None
