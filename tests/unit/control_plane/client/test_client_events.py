"""Events are counted when identical, aggregated when similar and rate-limited when frequent."""

import asyncio
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.client.events import EventRecorder
from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.client.fake_server import FakeServer, unavailable_error

POD: Object = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "ns", "uid": "u"}}


class Recording:
    def __init__(self) -> None:
        self.server = FakeServer()
        self.clock = FakeClock()
        client: Any = self.server
        self.recorder = EventRecorder(client, "kubelet", host="n1", clock=self.clock)

    async def flush_events(self) -> list[Object]:
        """Flushes the recorder and returns the Events."""
        task = asyncio.create_task(self.recorder.run())
        await self.clock.settle(200)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        return list(self.server.objects.values())


@pytest.fixture
def recording() -> Recording:
    return Recording()


async def test_event_records_reason_source_and_involved_object(recording: Recording) -> None:
    recording.recorder.event(POD, "Normal", "Pulled", "Image pulled", field_path="spec.containers{c}")
    [event] = await recording.flush_events()
    assert event["involvedObject"] == {
        "apiVersion": "v1",
        "kind": "Pod",
        "name": "p",
        "namespace": "ns",
        "uid": "u",
        "fieldPath": "spec.containers{c}",
    }
    assert (event["reason"], event["message"], event["count"]) == ("Pulled", "Image pulled", 1)
    assert event["source"] == {"component": "kubelet", "host": "n1"}
    assert event["metadata"]["namespace"] == "ns"


async def test_identical_events_are_aggregated_with_count(recording: Recording) -> None:
    for _ in range(3):
        recording.recorder.event(POD, "Warning", "BackOff", "Back-off restarting")
    [event] = await recording.flush_events()
    assert event["count"] == 3


async def test_similar_events_are_combined_after_ten_distinct_messages(recording: Recording) -> None:
    for number in range(15):
        recording.recorder.event(POD, "Warning", "Unhealthy", f"probe failed {number}")
    events = await recording.flush_events()
    assert len(events) == 10
    combined = [event for event in events if event["message"].startswith("(combined from similar events)")]
    assert [event["count"] for event in combined] == [6]


async def test_event_spam_filter_is_per_object(recording: Recording) -> None:
    for _ in range(100):
        recording.recorder.event(POD, "Warning", "BackOff", "again")
    other_pod = {**POD, "metadata": {**POD["metadata"], "name": "q", "uid": "v"}}
    recording.recorder.event(other_pod, "Normal", "Started", "Started")
    events = {event["involvedObject"]["name"]: event["count"] for event in await recording.flush_events()}
    assert events == {"p": 25, "q": 1}


@pytest.mark.parametrize(
    ("failures", "reasons"),
    [
        pytest.param([unavailable_error()] * 11, ["First", "Second"], id="outage"),
        pytest.param([unavailable_error()] * 12, ["Second"], id="long-outage"),
        pytest.param([StatusError(403, "Forbidden", "no")], ["Second"], id="rejected"),
    ],
)
async def test_event_is_repeated_while_the_server_is_unavailable(
    recording: Recording, failures: list[Exception], reasons: list[str]
) -> None:
    def fail(_: str) -> None:
        if failures:
            raise failures.pop()

    recording.server.fail = fail
    recording.recorder.event(POD, "Normal", "First", "first")
    recording.recorder.event(POD, "Normal", "Second", "second")
    task = asyncio.create_task(recording.recorder.run())
    for _ in range(13):
        await recording.clock.advance(10)
    task.cancel()
    assert [event["reason"] for event in recording.server.objects.values()] == reasons


async def test_event_count_includes_the_repeats_that_were_rate_limited(recording: Recording) -> None:
    for _ in range(100):
        recording.recorder.event(POD, "Warning", "Unhealthy", "Readiness probe failed")
    await recording.flush_events()
    await recording.clock.advance(301)
    recording.recorder.event(POD, "Warning", "Unhealthy", "Readiness probe failed")
    assert [event["count"] for event in await recording.flush_events()] == [101]


async def test_event_keeps_the_end_of_a_long_message(recording: Recording) -> None:
    message = "Readiness probe failed: " + "x" * 10240
    recording.recorder.event(POD, "Warning", "Unhealthy", message)
    assert [event["message"] for event in await recording.flush_events()] == [message]


async def test_events_of_objects_without_uid_are_kept_apart(recording: Recording) -> None:
    for number in range(30):
        reference = {"kind": "Endpoints", "name": "web", "namespace": f"ns{number}"}
        recording.recorder.event(reference, "Warning", "Failed", f"failed {number % 15}")
    messages = [event["message"] for event in await recording.flush_events()]
    assert messages == [f"failed {number % 15}" for number in range(30)]


async def test_event_expired_on_server_is_recreated(recording: Recording) -> None:
    recording.recorder.event(POD, "Normal", "Pulled", "pulled")
    await recording.flush_events()
    recording.server.objects.clear()
    recording.recorder.event(POD, "Normal", "Pulled", "pulled")
    [event] = await recording.flush_events()
    assert event["count"] == 2


async def test_a_flood_of_warnings_does_not_hide_normal_events(recording: Recording) -> None:
    for _ in range(30):
        recording.recorder.event(POD, "Warning", "Unhealthy", "Readiness probe failed")
    recording.recorder.event(POD, "Normal", "Killing", "Stopping container c")
    assert [event["reason"] for event in await recording.flush_events()] == ["Unhealthy", "Killing"]


async def test_event_caches_forget_objects_without_recent_events(recording: Recording) -> None:
    recorder = recording.recorder
    for number in range(5):
        recorder.event({**POD, "metadata": {"name": "p", "uid": str(number)}}, "Normal", "Started", "Started")
        await recording.flush_events()
        await recording.clock.advance(2000)
    caches = recorder._stored_events, recorder._similar_events, recorder._rate_limit_buckets
    assert [len(cache) for cache in caches] == [2, 1, 1]
