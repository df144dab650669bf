"""Loading the watch cache from a backend that is slow, fails or loses events."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Any, cast

import pytest

from control_plane.apiserver.storage import factory
from control_plane.apiserver.storage.interface import (
    Backend,
    BackendEvent,
    BackendPage,
    BackendUnavailable,
    EventsLost,
    RevisionCompacted,
    Store,
)

KEYS = [f"/registry/things/t{number:03}" for number in range(200)]


class UnreliableBackend:
    """A SQLite backend. ``before_list`` may raise, and the first watch only reports ``lost`` events."""

    def __init__(self, inner: Backend) -> None:
        self.inner = inner
        self.before_list: Callable[[str, int], None] = lambda start, limit: None
        self.lost = asyncio.Event()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    async def start(self) -> None:
        """The fixture has started it."""

    async def close(self) -> None:
        """The fixture closes it."""

    async def list(self, prefix: str, *, start: str = "", limit: int = 0, revision: int = 0) -> BackendPage:
        self.before_list(start, limit)
        return await self.inner.list(prefix, start=start, limit=limit, revision=revision)

    async def watch(self, start: int) -> AsyncIterator[Sequence[BackendEvent]]:
        if not self.lost.is_set():
            await self.lost.wait()
            raise EventsLost(start, start + 1)
        async with contextlib.aclosing(self.inner.watch(start)) as batches:  # type: ignore[type-var]
            async for batch in batches:
                yield batch


@pytest.fixture
async def backend(tmp_path: Path) -> AsyncIterator[UnreliableBackend]:
    inner = factory.create_backend(datastore_url=f"sqlite://{tmp_path}/store.db?_synchronous=OFF")
    await inner.start()
    for key in KEYS:
        await inner.create(
            key, b'{"kind":"Thing","apiVersion":"v1","metadata":{"name":"%b"}}' % key[-4:].encode()
        )
    yield UnreliableBackend(inner)
    await inner.close()


@pytest.fixture
async def store(backend: UnreliableBackend) -> AsyncIterator[Store]:
    store = factory.create_store(cast(Backend, backend))
    store.register("things", lambda obj: ({}, {}), namespaced=False)
    yield store
    await store.close()


async def delete_first(backend: UnreliableBackend) -> None:
    item, _ = await backend.inner.get(KEYS[0])
    assert item is not None
    await backend.inner.delete(item.key, item.revision)


async def test_timed_out_page_is_retried_smaller_without_restarting_list(
    backend: UnreliableBackend, store: Store
) -> None:
    starts = []

    def too_slow(start: str, limit: int) -> None:
        starts.append(start)
        if limit > 64:
            raise BackendUnavailable("no answer in time")

    backend.before_list = too_slow
    await store.start()
    assert store.count("things") == len(KEYS)
    assert starts.count("") == 1


@pytest.mark.parametrize("failure", [BackendUnavailable("down"), RevisionCompacted()])
async def test_failed_cache_load_leaves_no_deleted_object_behind(
    backend: UnreliableBackend, store: Store, failure: Exception
) -> None:
    def after_the_first_page(start: str, limit: int) -> None:
        if start:
            raise failure

    backend.before_list = after_the_first_page
    with pytest.raises(BackendUnavailable):
        await store.start()
    await delete_first(backend)
    backend.before_list = lambda start, limit: None
    await store.start()
    assert [entry.key for entry in store.scan("things")] == KEYS[1:]


async def test_watch_cache_recovers_after_lost_backend_events(
    backend: UnreliableBackend, store: Store
) -> None:
    await store.start()
    await delete_first(backend)
    backend.lost.set()
    await store.wait_until_fresh()
    assert [entry.key for entry in store.scan("things")] == KEYS[1:]
