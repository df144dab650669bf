"""The contract of ``Store``, run over etcd and SQLite alike."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.storage import cache, factory
from control_plane.apiserver.storage.interface import Backend, Entry, Event, KeyExists, Store
from tests.component.apiserver.storage.stores import attributes, names, running_store, set_spec_field
from tests.component.apiserver.storage.stores import backend as backend
from tests.component.apiserver.storage.stores import make_backend as make_backend
from tests.component.apiserver.storage.stores import store as store

type Made = tuple[Backend, Store]


def pod(name: str, namespace: str = "default", **spec: Any) -> Object:
    metadata = {"name": name, "namespace": namespace, "uid": f"uid-{name}", "resourceVersion": "77"}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


async def test_watch_cache_reflects_write_as_soon_as_it_returns(store: Store) -> None:
    created = await store.create("pods", "default", "a", pod("a", nodeName="n1"))
    assert store.peek("pods", "default", "a") == created
    assert created.fields == {"spec.nodeName": "n1"}
    assert created.decode()["metadata"]["resourceVersion"] == str(created.revision)
    updated = await store.update("pods", "default", "a", set_spec_field("nodeName", "n2"))
    assert store.peek("pods", "default", "a") == updated
    assert updated.revision > created.revision
    deleted = await store.delete("pods", "default", "a")
    assert store.peek("pods", "default", "a") is None
    assert deleted.decode()["metadata"]["resourceVersion"] == str(deleted.revision)
    assert deleted.decode()["spec"] == {"nodeName": "n2"}
    assert store.count("pods") == 0


async def test_stored_values_are_json_under_registry_without_resource_version(
    backend: Backend, store: Store
) -> None:
    await store.create("pods", "default", "a", pod("a"))
    await store.create("minions", "", "n", {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}})
    item, _ = await backend.get("/registry/pods/default/a")
    assert item is not None
    assert item.value == (
        b'{"kind":"Pod","apiVersion":"v1","metadata":{"name":"a","namespace":"default","uid":"uid-a"},"spec":{}}\n'
    )
    assert (await backend.get("/registry/minions/n"))[0] is not None


async def test_watch_delivers_each_change_once_with_previous_state(store: Store) -> None:
    start = store.revision
    watch, other_namespace = store.watch("pods"), store.watch("pods", "other")
    a = await store.create("pods", "default", "a", pod("a"))
    b = await store.update("pods", "default", "a", set_spec_field("nodeName", "n"))
    c = await store.delete("pods", "default", "a")
    await store.create("pods", "other", "x", pod("x", "other"))
    late_watch = store.watch("pods", start=start)
    for watcher in (watch, late_watch):
        events = [*await watcher.next(1)]
        assert [(event.type, event.entry.revision) for event in events[:3]] == [
            ("ADDED", a.revision),
            ("MODIFIED", b.revision),
            ("DELETED", c.revision),
        ]
        assert [event.previous and event.previous.revision for event in events[:3]] == [
            None,
            a.revision,
            b.revision,
        ]
        assert names(event.entry for event in events[3:]) == ["other/x"]
        assert watcher.revision == store.revision
        assert await watcher.next(0) == ()
    assert names(event.entry for event in await other_namespace.next(1)) == ["other/x"]


async def test_idle_watch_times_out_empty_and_advances_its_revision(store: Store) -> None:
    watch = store.watch("minions")
    await store.create("pods", "default", "a", pod("a"))
    assert await watch.next(0.01) == ()
    assert watch.revision == store.revision
    watch.close()
    watch.close()


async def test_watch_from_revision_older_than_history_returns_410(store: Store) -> None:
    await store.create("pods", "default", "a", pod("a"))
    clear_watch_history(store)
    with pytest.raises(StatusError) as expired:
        store.watch("pods", start=store.revision - 1)
    assert (expired.value.code, expired.value.reason) == (410, "Expired")
    assert expired.value.message == f"too old resource version: {store.revision - 1} ({store.revision})"


async def test_creating_existing_object_raises_key_exists(store: Store) -> None:
    await store.create("pods", "default", "a", pod("a"))
    with pytest.raises(KeyExists):
        await store.create("pods", "default", "a", pod("a"))


async def test_missing_objects_raise_key_error_unless_upserted(store: Store) -> None:
    with pytest.raises(KeyError):
        await store.delete("pods", "default", "a")
    with pytest.raises(KeyError):
        await store.update("pods", "default", "a", set_spec_field("x", "y"))

    async def build_pod(obj: Object | None, revision: int) -> Object:
        assert (obj, revision) == (None, 0)
        return pod("a")

    entry = await store.update("pods", "default", "a", build_pod, upsert=True)
    assert store.peek("pods", "default", "a") == entry


async def test_update_that_only_reorders_keys_is_not_written(store: Store) -> None:
    entry = await store.create("pods", "default", "a", pod("a", x="1", y="2"))

    async def reorder(obj: Object | None, revision: int) -> Object:
        return pod("a", y="2", x="1")

    assert await store.update("pods", "default", "a", reorder) == entry
    assert store.revision == entry.revision


async def test_concurrent_updates_all_take_effect(store: Store) -> None:
    await store.create("pods", "default", "a", pod("a", count=0))

    async def increment(obj: Object | None, revision: int) -> Object:
        assert obj is not None
        await asyncio.sleep(0)
        obj["spec"]["count"] += 1
        return obj

    await asyncio.gather(*(store.update("pods", "default", "a", increment) for _ in range(20)))
    entry = store.peek("pods", "default", "a")
    assert entry is not None
    assert entry.decode()["spec"]["count"] == 20


async def test_delete_validation_callback_can_reject_deletion(store: Store) -> None:
    await store.create("pods", "default", "a", pod("a"))

    async def refuse(obj: Object, revision: int) -> None:
        raise StatusError(409, "Conflict", f"{obj['metadata']['name']} at {revision}")

    with pytest.raises(StatusError, match="a at"):
        await store.delete("pods", "default", "a", refuse)
    assert store.peek("pods", "default", "a") is not None


async def test_store_list_paginates_in_key_order(store: Store) -> None:
    for namespace, name in (("ab", "x"), ("a-b", "x"), ("a", "y"), ("a", "x"), ("b", "x")):
        await store.create("pods", namespace, name, pod(name, namespace))
    all_names = ["a-b/x", "a/x", "a/y", "ab/x", "b/x"]
    assert names(store.scan("pods")) == all_names
    assert names(store.scan("pods", "a")) == ["a/x", "a/y"]
    page = await store.list("pods", limit=2)
    assert (names(page.entries), page.remaining) == (all_names[:2], 3)
    next_page = await store.list("pods", start_key=page.next_key, limit=3)
    assert (names(next_page.entries), next_page.next_key, next_page.remaining) == (all_names[2:], "", None)
    filtered = await store.list("pods", matches=lambda entry: entry.name == "x", limit=3)
    assert (names(filtered.entries), filtered.remaining) == (["a-b/x", "a/x", "ab/x"], None)
    last = await store.list(
        "pods", matches=lambda entry: entry.name == "x", limit=3, start_key=filtered.next_key
    )
    assert (names(last.entries), last.next_key) == (["b/x"], "")


async def test_exact_revision_list_is_served_from_history_or_backend(
    store: Store, make_backend: Callable[[], Backend], request: pytest.FixtureRequest
) -> None:
    await store.create("pods", "a", "x", pod("x", "a"))
    y = await store.create("pods", "b", "y", pod("y", "b"))
    past_revision = y.revision
    await store.delete("pods", "a", "x")
    await store.update("pods", "b", "y", set_spec_field("nodeName", "n"))
    await store.create("pods", "a", "z", pod("z", "a"))

    async def check() -> None:
        page = await store.list("pods", revision=past_revision, exact=True)
        assert (names(page.entries), page.revision) == (["a/x", "b/y"], past_revision)
        assert page.entries[1] == y
        first = await store.list("pods", revision=past_revision, exact=True, limit=1)
        assert names(first.entries) == ["a/x"]
        second = await store.list(
            "pods", revision=past_revision, exact=True, limit=1, start_key=first.next_key
        )
        assert (names(second.entries), second.next_key) == (["b/y"], "")
        assert names((await store.list("pods", "a", revision=past_revision, exact=True)).entries) == ["a/x"]
        filtered = await store.list(
            "pods", revision=past_revision, exact=True, matches=lambda entry: entry.name == "y"
        )
        assert names(filtered.entries) == ["b/y"]

    await check()
    clear_watch_history(store)
    await check()


def clear_watch_history(store: Any) -> None:
    replica = store._cache_replica
    for resource in replica.resources.values():
        resource.restart_history(replica.revision_gate.revision)


async def test_exact_list_at_a_compacted_revision_expires(backend: Backend, store: Store) -> None:
    first = await store.create("pods", "a", "x", pod("x", "a"))
    await store.update("pods", "a", "x", set_spec_field("nodeName", "n"))
    clear_watch_history(store)
    await backend.compact(store.revision)
    with pytest.raises(StatusError) as expired:
        await store.list("pods", revision=first.revision, exact=True)
    assert (expired.value.code, expired.value.reason) == (410, "Expired")


async def test_waiting_for_future_revision_times_out_with_504(store: Store) -> None:
    with pytest.raises(StatusError) as raised:
        await store.wait_for_revision(store.revision + 5, timeout=0.01)
    assert raised.value.code == 504
    assert "Too large resource version" in raised.value.message


async def test_subscribers_receive_existing_objects_and_changes(store: Store) -> None:
    await store.create("pods", "default", "a", pod("a"))
    events: list[Event] = []
    unsubscribe = store.subscribe("pods", events.append)
    await store.update("pods", "default", "a", set_spec_field("nodeName", "n"))
    await store.delete("pods", "default", "a")
    unsubscribe()
    await store.create("pods", "default", "b", pod("b"))
    assert [event.type for event in events] == ["ADDED", "MODIFIED", "DELETED"]


async def test_late_registered_resource_loads_previously_stored_objects(
    backend: Backend, store: Store
) -> None:
    widget = b'{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"w","namespace":"default"}}'
    await backend.create("/registry/example.com/widgets/default/w", widget)
    await store.wait_until_fresh()
    events: list[Event] = []
    store.subscribe("example.com/widgets", events.append)
    store.register("example.com/widgets", attributes, namespaced=True)
    assert names(store.scan("example.com/widgets")) == ["default/w"]
    assert names(event.entry for event in events) == ["default/w"]
    await store.delete("example.com/widgets", "default", "w")
    assert store.count("example.com/widgets") == 0


async def test_store_reads_external_json_and_reports_keys_of_undecodable_values(
    backend: Backend, store: Store, caplog: pytest.LogCaptureFixture
) -> None:
    go_encoded = (
        b'{"kind":"Pod","apiVersion":"v1","metadata":{"name":"go","namespace":"default"},"spec":{}}\n'
    )
    reordered = b'{"metadata":{"resourceVersion":"3","name":"odd"},"apiVersion":"v1","kind":"Pod"}'
    await backend.create("/registry/pods/default/go", go_encoded)
    await backend.create("/registry/pods/default/odd", reordered)
    await store.wait_until_fresh()
    for name in ("go", "odd"):
        entry = store.peek("pods", "default", name)
        assert entry is not None
        assert entry.decode()["metadata"]["resourceVersion"] == str(entry.revision)
        assert entry.data.count(b"resourceVersion") == 1
        assert entry.data.endswith(b"}")

    with caplog.at_level(logging.ERROR):
        revision = await backend.create("/registry/pods/default/proto", b"k8s\x00\n\x0b\n\x02v1")
        await backend.create("/registry/pods/sealed/a", b"k8s:enc:aescbc:v1:key1:\xff\xfe")
        await store.wait_until_fresh()
    assert "/registry/pods/default/proto cannot be read as protobuf" in caplog.text
    assert "/registry/pods/sealed/a is encrypted at rest" in caplog.text
    with pytest.raises(StatusError, match="/registry/pods/default/proto cannot be read as protobuf"):
        await store.get("pods", "default", "proto")
    with pytest.raises(StatusError, match="protobuf"):
        await store.list("pods", "default")
    assert (await store.list("pods", "elsewhere")).entries == []
    await backend.update("/registry/pods/default/proto", go_encoded, revision)
    await store.wait_until_fresh()
    assert names((await store.list("pods", "default")).entries) == [
        "default/go",
        "default/odd",
        "default/proto",
    ]


async def test_watch_cache_rebuild_emits_missed_changes_and_closes_watches(
    make_backend: Callable[[], Backend],
) -> None:
    """The backend loses changes that the watch needs, as when an outage outlasts compaction."""
    backend = InterruptibleBackend(make_backend())
    async with running_store(backend) as store:
        for name in ("kept", "changed", "gone"):
            await store.create("pods", "default", name, pod(name))
        received: list[tuple[str, str]] = []
        store.subscribe("pods", lambda event: received.append((event.type, event.entry.name)))
        received.clear()
        watch = store.watch("pods")
        backend.interrupt()
        # Other servers go on writing.
        changed, deleted = store.peek("pods", "default", "changed"), store.peek("pods", "default", "gone")
        assert changed is not None and deleted is not None
        await backend.inner.update(changed.key, changed.data.replace(b"{}", b'{"x":1}'), changed.revision)
        await backend.inner.delete(deleted.key, deleted.revision)
        await backend.inner.create("/registry/pods/default/new", changed.data.replace(b"changed", b"new"))
        await backend.inner.compact(await backend.inner.revision())
        backend.resume()
        await store.wait_until_fresh()
        assert sorted(received) == [("ADDED", "new"), ("DELETED", "gone"), ("MODIFIED", "changed")]
        with pytest.raises(StatusError) as expired:
            await watch.next(5)
        assert expired.value.code == 410
        assert names(store.scan("pods")) == ["default/changed", "default/kept", "default/new"]
        with pytest.raises(StatusError):
            store.watch("pods", start=changed.revision)
        entry = await store.update("pods", "default", "new", set_spec_field("y", "2"))
        assert store.peek("pods", "default", "new") == entry


class InterruptibleBackend:
    """A backend whose watch can be interrupted, and then resumes where it stopped."""

    def __init__(self, inner: Backend) -> None:
        self.inner = inner
        self._open = asyncio.Event()
        self._open.set()
        self._interrupted = asyncio.Event()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def interrupt(self) -> None:
        self._open.clear()
        self._interrupted.set()

    def resume(self) -> None:
        self._interrupted.clear()
        self._open.set()

    async def watch(self, start: int) -> AsyncIterator[Any]:
        while True:
            await self._open.wait()
            async with contextlib.aclosing(self.inner.watch(start)) as watch:  # type: ignore[type-var]
                while not self._interrupted.is_set():
                    batch = asyncio.ensure_future(anext(watch))
                    interruption = asyncio.ensure_future(self._interrupted.wait())
                    await asyncio.wait([batch, interruption], return_when=asyncio.FIRST_COMPLETED)
                    interruption.cancel()
                    if not batch.done():
                        batch.cancel()
                        await asyncio.gather(batch, return_exceptions=True)
                        break
                    start = batch.result()[-1].revision + 1
                    yield batch.result()


async def test_slow_watcher_is_terminated_without_affecting_others(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("control_plane.apiserver.storage.watch.MAX_QUEUE", 3)
    slow, quick = store.watch("pods"), store.watch("pods")
    for index in range(5):
        await store.create("pods", "default", f"p{index}", pod(f"p{index}"))
        assert len(await quick.next(1)) == 1
    with pytest.raises(StatusError) as expired:
        await slow.next(1)
    assert expired.value.code == 410


async def test_watch_history_per_resource_is_bounded(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    untyped_store: Any = store
    untyped_store._cache_replica._history = cache.History(per_resource=3)
    start = store.revision
    for index in range(5):
        await store.create("pods", "default", f"p{index}", pod(f"p{index}"))
    with pytest.raises(StatusError, match="too old resource version"):
        store.watch("pods", start=start)
    assert len(await store.watch("pods", start=start + 2).next(1)) == 3


async def test_two_servers_on_one_etcd_see_each_others_writes(etcd: Any) -> None:
    def backend() -> Backend:
        return factory.create_backend(etcd.endpoints, etcd.pki.cafile, etcd.pki.certfile, etcd.pki.keyfile)

    async with running_store(backend()) as store_a, running_store(backend()) as store_b:
        calls: list[int] = []

        async def once_bound(obj: Object | None, revision: int) -> Object:
            assert obj is not None
            calls.append(revision)
            if obj["spec"].get("nodeName") != "n":
                raise StatusError(409, "Conflict", "not bound yet")
            return obj

        for index in range(50):
            name = f"p{index}"
            created: Entry = await store_a.create("pods", "default", name, pod(name))
            entry = await store_b.get("pods", "default", name)
            assert entry == created
            bound = await store_b.update("pods", "default", name, set_spec_field("nodeName", "n"))
            calls.clear()
            # The first server's cache may be behind: what its own object said must not be the last word.
            assert await store_a.update("pods", "default", name, once_bound) == bound
            assert calls[-1] == bound.revision
            await store_a.delete("pods", "default", name)
            with pytest.raises(KeyError):
                await store_b.update("pods", "default", name, set_spec_field("nodeName", "m"))
