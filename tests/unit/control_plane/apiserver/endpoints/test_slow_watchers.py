"""A watcher that does not read is disconnected and counted, and does not slow down the others."""

import asyncio
import time
import weakref
from collections.abc import Sequence

import pytest
from prometheus_client import REGISTRY

from control_plane.api import scheme
from control_plane.api.meta import GroupVersionKind
from control_plane.apiserver.endpoints import negotiation, representations, watch, watch_metrics, watch_output
from control_plane.apiserver.registry.interface import OpenWatch
from control_plane.apiserver.request import RequestInfo
from control_plane.apiserver.storage import watch as storage_watch
from control_plane.apiserver.storage.interface import Entry, Event

KIND = GroupVersionKind("", "v1", "ConfigMap")


def make_events(start: int, count: int) -> list[Event]:
    data = b'{"kind":"ConfigMap","apiVersion":"v1","metadata":{"name":"a"}}'
    return [
        Event("MODIFIED", Entry("/registry/configmaps/n/a", "n", "a", index, data, {}, {}), None)
        for index in range(start, start + count)
    ]


class Output:
    """A client whose reading the test holds back."""

    def __init__(self) -> None:
        self.frames: list[representations.Frame] = []
        self.reading = asyncio.Event()
        self.waiting = asyncio.Event()
        self._awaited_count: tuple[int, asyncio.Event] = (0, asyncio.Event())

    async def send(self, frames: Sequence[representations.Frame]) -> None:
        self.waiting.set()
        await self.reading.wait()
        self.frames += frames
        if len(self.frames) >= self._awaited_count[0]:
            self._awaited_count[1].set()

    async def wait_for_frames(self, count: int) -> None:
        """Waits until this many frames have arrived."""
        self._awaited_count = (count, asyncio.Event())
        if len(self.frames) < count:
            await asyncio.wait_for(self._awaited_count[1].wait(), 10)

    def end(self, last: Sequence[representations.Frame] = ()) -> None: ...


def start_event_sender(
    fanout: storage_watch.Fanout, output: Output, initial: Sequence[Entry] = ()
) -> asyncio.Task[None]:
    resource = scheme.lookup_resource("", "v1", "configmaps")
    assert resource is not None
    open_watch = OpenWatch(list(initial), 0, False, fanout.open_watch("", [], 0, lambda: 0), None)
    info = RequestInfo(is_resource_request=True, path="", verb="watch", version="v1", resource="configmaps")
    counters = watch_metrics.WatchCounters(info)
    rendering = representations.Renderer(KIND, resource, negotiation.PLAIN)
    sender = watch._EventSender(open_watch, rendering, output, time.monotonic() + 60, False, counters)  # type: ignore[arg-type]
    return asyncio.create_task(sender.run())


def terminated_watchers_count() -> float:
    labels = {"group": "", "resource": "configmaps"}
    return REGISTRY.get_sample_value("apiserver_terminated_watchers_total", labels) or 0.0


async def test_slow_watcher_is_terminated_and_others_get_all_events() -> None:
    fanout = storage_watch.Fanout()
    slow, fast = Output(), Output()
    fast.reading.set()
    before = terminated_watchers_count()
    slow_pump, quick_pump = start_event_sender(fanout, slow), start_event_sender(fanout, fast)
    await asyncio.sleep(0)
    fanout.publish(make_events(1, 1))
    await slow.waiting.wait()
    step = 1000
    for start in range(2, 2 + storage_watch.MAX_QUEUE + 2 * step, step):
        fanout.publish(make_events(start, step))
        await fast.wait_for_frames(start + step - 1)
    slow.reading.set()
    await asyncio.wait_for(slow_pump, 10)
    assert terminated_watchers_count() == before + 1
    assert len(slow.frames) == 2, "the event that it was stuck with, and the error"
    assert b'"code":410' in b"".join(slow.frames[-1]) and b"ERROR" in slow.frames[-1][0]
    assert not quick_pump.done() and len(fast.frames) >= storage_watch.MAX_QUEUE
    quick_pump.cancel()
    with pytest.raises(asyncio.CancelledError):
        await quick_pump


async def test_watch_keeps_no_reference_to_sent_objects() -> None:
    """A watch lasts an hour, and could otherwise retain every pod as it was when the watch began."""
    fanout, output = storage_watch.Fanout(), Output()
    output.reading.set()
    events = make_events(1, 2)
    for event in events:
        event.entry.labels["mark"] = asyncio.Event()
    weak_refs = [weakref.ref(event.entry.labels["mark"]) for event in events]
    running = start_event_sender(fanout, output, [events[0].entry])
    fanout.publish(events[1:])
    del events, event
    await output.wait_for_frames(2)
    assert [ref() for ref in weak_refs] == [None, None]
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running


def test_slow_watch_client_error_is_treated_as_disconnect() -> None:
    from control_plane.apiserver import http

    assert issubclass(watch_output.SlowClientError, http.Disconnected)
