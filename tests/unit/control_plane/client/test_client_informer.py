"""Informers: the local copy follows the server, whatever happens to the watch."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from control_plane.api import errors
from control_plane.api.meta import Object, ObjectKey
from control_plane.api.resources import CONFIG_MAPS, DEVICE_TAINT_RULES, PODS
from control_plane.client.informer import Informer, Lister
from control_plane.client.rest import WatchEvent
from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.client.fake_server import FakeServer, expired_error, unavailable_error


def pod(name: str, version: str = "", **labels: str) -> Object:
    meta: Object = {"name": name, "namespace": "ns", "labels": labels, "managedFields": [1]}
    if version:
        meta["resourceVersion"] = version
    return {"apiVersion": "v1", "kind": "Pod", "metadata": meta}


class RunningInformer:
    def __init__(self) -> None:
        self.server = FakeServer()
        self.clock = FakeClock()
        client: Any = self.server
        self.informer = Informer(client, PODS, clock=self.clock)
        self.notifications: list[str] = []
        self.informer.add_handler(
            on_add=lambda obj: self.notifications.append(f"+{obj['metadata']['name']}"),
            on_update=lambda _, new: self.notifications.append(f"~{new['metadata']['name']}"),
            on_delete=lambda obj: self.notifications.append(f"-{obj['metadata']['name']}"),
        )

    def take_notifications(self) -> list[str]:
        notifications, self.notifications = self.notifications, []
        return notifications


@pytest.fixture
async def running() -> AsyncIterator[RunningInformer]:
    running_informer = RunningInformer()
    running_informer.server.store(PODS, pod("a"), "ADDED")
    task = asyncio.create_task(running_informer.informer.run())
    await running_informer.informer.wait_for_sync()
    await running_informer.clock.settle()
    yield running_informer
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_listed_and_watched_objects_are_delivered_in_order(running: RunningInformer) -> None:
    running.server.store(PODS, pod("b"), "ADDED")
    running.server.store(PODS, pod("a"))
    running.server.remove(PODS, "a", "ns")
    await running.clock.settle()
    assert running.take_notifications() == ["+a", "+b", "~a", "-a"]
    assert running.informer.lister.keys() == [ObjectKey("ns", "b")]
    cached = running.informer.lister.get("b", "ns")
    assert cached is not None
    assert "managedFields" not in cached["metadata"]


async def test_expired_watch_triggers_relist_that_delivers_only_differences(
    running: RunningInformer,
) -> None:
    running.take_notifications()
    running.server.watchers[0].put_nowait(expired_error())
    watcher = running.server.watchers.pop()
    running.server.store(PODS, pod("c"), "ADDED")
    running.server.watchers.append(watcher)
    await running.clock.settle()
    assert running.server.lists == 2
    assert running.take_notifications() == ["+c"]


async def test_object_missing_from_relist_is_delivered_as_deleted(running: RunningInformer) -> None:
    running.take_notifications()
    del running.server.objects["pods", "ns", "a"]
    running.server.send_event(expired_error())
    await running.clock.settle()
    assert running.take_notifications() == ["-a"]


async def test_watch_resumes_from_last_resource_version_after_outage(running: RunningInformer) -> None:
    running.server.send_event(unavailable_error())
    await running.clock.advance(0.2)
    assert (running.server.lists, len(running.server.watchers)) == (1, 1)
    running.server.store(PODS, pod("d"), "ADDED")
    await running.clock.settle()
    assert "+d" in running.take_notifications()


async def test_bookmark_only_advances_resource_version(running: RunningInformer) -> None:
    running.take_notifications()
    running.server.send_event(WatchEvent("BOOKMARK", {"metadata": {"resourceVersion": "99"}}))
    await running.clock.settle()
    assert running.informer.resource_version == "99"
    assert running.take_notifications() == []


async def test_own_writes_are_cached_immediately_and_delivered_once(running: RunningInformer) -> None:
    running.take_notifications()
    watchers, running.server.watchers = running.server.watchers, []
    stored = running.server.store(PODS, pod("w"), "ADDED")
    running.informer.cache_own_write(stored)
    assert running.take_notifications() == ["+w"]
    running.server.watchers = watchers
    running.server.send_event(WatchEvent("ADDED", stored))
    await running.clock.settle()
    assert running.take_notifications() == []


async def test_stale_write_response_does_not_resurrect_deleted_object(running: RunningInformer) -> None:
    stored = running.server.store(PODS, pod("w"), "ADDED")
    running.server.remove(PODS, "w", "ns")
    await running.clock.settle()
    running.take_notifications()
    running.informer.cache_own_write(stored)
    assert running.take_notifications() == []
    assert running.informer.lister.get("w", "ns") is None


async def test_older_watch_event_does_not_overwrite_cached_write(running: RunningInformer) -> None:
    older = pod("a", "50", state="old")
    running.informer.cache_own_write(pod("a", "60", state="new"))
    running.server.send_event(WatchEvent("MODIFIED", older))
    await running.clock.settle()
    cached = running.informer.lister.get("a", "ns")
    assert cached is not None
    assert cached["metadata"]["labels"] == {"state": "new"}


async def test_recreated_object_is_delivered_as_delete_then_add(running: RunningInformer) -> None:
    """Consumers that track expectations by name then start over."""
    first, second = pod("w", "50"), pod("w", "60")
    first["metadata"]["uid"], second["metadata"]["uid"] = "first", "second"
    running.informer.cache_own_write(first)
    running.take_notifications()
    running.informer.cache_own_write(second)
    assert running.take_notifications() == ["-w", "+w"]
    running.server.send_event(WatchEvent("DELETED", first))
    await running.clock.settle()
    assert running.take_notifications() == []
    assert running.informer.lister.get("w", "ns") is not None


async def test_failing_informer_handler_does_not_block_other_handlers(running: RunningInformer) -> None:
    def failing_handler(_: Object) -> None:
        raise RuntimeError("broken")

    running.informer.add_handler(on_delete=failing_handler)
    received: list[str] = []
    running.informer.on_change(lambda obj: received.append(obj["metadata"]["name"]))
    running.server.remove(PODS, "a", "ns")
    await running.clock.settle()
    assert received == ["a", "a"]


def test_informer_index_is_updated_when_indexed_value_changes() -> None:
    lister = Lister()
    lister.put(pod("a", app="x"))
    lister.add_index("app", lambda obj: [obj["metadata"]["labels"].get("app", "")])
    assert len(lister.by_index("app", "x")) == 1
    lister.put(pod("a", app="y"))
    assert lister.by_index("app", "x") == []
    assert len(lister.by_index("app", "y")) == 1
    lister.remove(ObjectKey("ns", "a"))
    assert lister.by_index("app", "y") == []
    assert lister.list("ns") == []
    assert CONFIG_MAPS.path("ns", "x") == "/api/v1/namespaces/ns/configmaps/x"


@pytest.mark.parametrize("answers", [[], [expired_error()]], ids=["ends-at-once", "too-old-again"])
async def test_immediately_failing_watch_is_retried_with_backoff(
    answers: list[Exception],
) -> None:
    class Curt(FakeServer):
        request_count = 0

        async def watch(self, *_: Any, **__: Any) -> AsyncIterator[WatchEvent]:
            self.request_count += 1
            # One that asks without a pause would keep the loop to itself.
            await asyncio.sleep(0)
            for item in answers:
                raise item
            for event in ():
                yield event

    server, clock = Curt(), FakeClock()
    client: Any = server
    task = asyncio.create_task(Informer(client, PODS, clock=clock).run())
    await clock.advance(60)
    task.cancel()
    assert 5 < server.request_count < 20


@pytest.mark.parametrize(("resource", "synced"), [(DEVICE_TAINT_RULES, True), (PODS, False)])
async def test_informer_treats_404_as_empty_list_only_for_newer_resources(resource, synced):
    class OlderServer:
        async def list(self, resource, *arguments, **options):
            raise errors.not_found(resource.resource, "")

    clock = FakeClock()
    informer = Informer(OlderServer(), resource, clock=clock)
    task = asyncio.create_task(informer.run())
    await clock.settle()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert informer.has_synced == synced


async def test_relist_after_a_restore_replaces_objects_with_newer_versions(running: RunningInformer) -> None:
    running.informer.cache_own_write(pod("a", "900", state="lost"))
    running.take_notifications()
    await running.informer._relist()
    assert running.informer.lister.get("a", "ns")["metadata"]["labels"] == {}
    assert running.take_notifications() == ["~a"]


async def test_own_writes_during_a_relist_outlast_the_older_list(running: RunningInformer) -> None:
    list_now, may_reply = running.server.list, asyncio.Event()

    async def list_slowly(*arguments, **options):
        page = await list_now(*arguments, **options)
        await may_reply.wait()
        return page

    running.server.list = list_slowly
    running.server.send_event(errors.StatusError(410, "Expired", "too old resource version"))
    await running.clock.settle()
    running.take_notifications()
    running.informer.cache_own_write(pod("a", "60", state="new"))
    running.informer.cache_own_write(pod("w", "61"))
    assert running.take_notifications() == ["~a", "+w"]
    may_reply.set()
    await running.clock.settle()
    assert running.informer.resource_version
    assert running.take_notifications() == []
