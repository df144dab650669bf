"""Resources that are registered, changed and removed while the store is running."""

import asyncio
import gc
import weakref
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.apiserver.storage.interface import Backend, Store, WatchEnded
from tests.component.apiserver.storage.stores import (
    attributes,
    backend,
    make_backend,
    names,
    running_store,
    set_spec_field,
    store,
)

__all__ = ["backend", "make_backend", "store"]  # fixtures
PREFIX = "example.com/widgets"


def widget(name: str, **spec: Any) -> Object:
    return {
        "apiVersion": "example.com/v1",
        "kind": "Widget",
        "metadata": {"name": name, "namespace": "default"},
        "spec": spec,
    }


def with_default(obj: Object) -> Object | None:
    if "size" in obj["spec"]:
        return None
    return {**obj, "spec": {**obj["spec"], "size": 1}}


async def test_resource_read_transform_is_applied_to_stored_objects(store: Store, backend: Backend) -> None:
    store.register(PREFIX, attributes, namespaced=True)
    first = await store.create(PREFIX, "default", "a", widget("a"))
    await store.create(PREFIX, "default", "b", widget("b", size=2))
    watch = store.watch(PREFIX)
    store.register(PREFIX, attributes, namespaced=True, normalize=with_default)
    with pytest.raises(WatchEnded):
        await watch.next(1.0)
    entries = store.scan(PREFIX)
    assert [entry.decode()["spec"] for entry in entries] == [{"size": 1}, {"size": 2}]
    assert entries[0].revision == first.revision
    stored, _ = await backend.get(f"/registry/{PREFIX}/default/a")
    assert stored is not None and b"size" not in stored.value

    async def unchanged(obj: Object | None, revision: int) -> Object:
        assert obj is not None
        return obj

    # What readers see is written by an update that changes nothing, once.
    written = await store.update(PREFIX, "default", "a", unchanged)
    assert written.revision > first.revision
    assert (await store.update(PREFIX, "default", "a", unchanged)).revision == written.revision
    untouched = store.peek(PREFIX, "default", "b")
    assert untouched is not None
    assert (await store.update(PREFIX, "default", "b", unchanged)).revision == untouched.revision
    store.register(PREFIX, attributes, namespaced=True)
    assert [entry.decode()["spec"] for entry in store.scan(PREFIX)] == [{"size": 1}, {"size": 2}]


async def test_removing_resource_read_transform_restores_original_objects(store: Store) -> None:
    store.register(PREFIX, attributes, namespaced=True)
    await store.create(PREFIX, "default", "a", widget("a", size=3))
    store.register(PREFIX, attributes, namespaced=True, normalize=lambda obj: {**obj, "spec": {}})
    assert store.scan(PREFIX)[0].decode()["spec"] == {}
    store.register(PREFIX, attributes, namespaced=True)
    assert store.scan(PREFIX)[0].decode()["spec"] == {"size": 3}


async def test_reregistered_resource_keeps_its_objects(store: Store) -> None:
    store.register(PREFIX, attributes, namespaced=True)
    await store.create(PREFIX, "default", "a", widget("a"))
    watch = store.watch(PREFIX)
    store.unregister(PREFIX)
    with pytest.raises(WatchEnded):
        await watch.next(1.0)
    store.register(PREFIX, attributes, namespaced=True)
    assert names(store.scan(PREFIX)) == ["default/a"]
    await store.delete(PREFIX, "default", "a")
    store.unregister(PREFIX)
    assert not store.is_registered(PREFIX)
    with pytest.raises(ValueError, match="no resource is registered"):
        store.scan(PREFIX)


async def test_unregistered_resource_is_garbage_collected(store: Store) -> None:
    def form(obj: Object) -> Object | None:
        return None

    store.register(PREFIX, attributes, namespaced=True, normalize=form)
    await store.create(PREFIX, "default", "a", widget("a"))
    await store.delete(PREFIX, "default", "a")
    await store.wait_until_fresh()
    store.unregister(PREFIX)
    reference = weakref.ref(form)
    del form
    # The store's own thread may still hold what it gave last.
    async with asyncio.timeout(10):
        while reference() is not None:
            gc.collect()
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("make_backend", ["etcd"], indirect=True)  # SQLite has one server only
async def test_writes_by_other_server_during_reregistration_are_visible(
    store: Store, backend: Backend, make_backend: Any
) -> None:
    async with running_store(make_backend()) as other_store:
        other_store.register(PREFIX, attributes, namespaced=True)
        await other_store.create(PREFIX, "default", "a", widget("a"))
        await other_store.create(PREFIX, "default", "b", widget("b"))
        await store.wait_until_fresh()
        store.register(PREFIX, attributes, namespaced=True, normalize=with_default)
        assert names(store.scan(PREFIX)) == ["default/a", "default/b"]
        watch = store.watch(PREFIX)
        await other_store.update(PREFIX, "default", "b", set_spec_field("color", "red"))
        (event,) = await watch.next(5.0)
        assert event.entry.decode()["spec"] == {"color": "red", "size": 1}
