"""The contract of ``Backend``, run against etcd and SQLite alike."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from control_plane.apiserver.storage import compaction, factory, paging, sqlite
from control_plane.apiserver.storage.interface import (
    PAGE_BYTES,
    Backend,
    BackendEvent,
    BackendUnavailable,
    KeyExists,
    RevisionCompacted,
    RevisionMismatch,
)
from control_plane.lib import clock as clocks

ROOT = "/registry/things/"


@pytest.fixture(params=["sqlite", "sqlite-on-the-loop", "etcd"])
async def backend(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Backend]:
    if request.param != "etcd":
        waits = "FULL" if request.param == "sqlite" else "OFF"
        backend = factory.create_backend(datastore_url=f"sqlite://{tmp_path}/store.db?_synchronous={waits}")
    else:
        etcd = request.getfixturevalue("etcd")
        pki = etcd.pki
        backend = factory.create_backend(etcd.endpoints, pki.cafile, pki.certfile, pki.keyfile)
    await backend.start()
    yield backend
    await backend.close()


async def next_events(watch: Any, count: int) -> list[BackendEvent]:
    """The next ``count`` events."""
    events: list[BackendEvent] = []
    async with asyncio.timeout(15):
        while len(events) < count:
            batch: Sequence[BackendEvent] = await anext(watch)
            events += batch
    return events


async def test_created_key_is_read_back_with_its_revision(backend: Backend) -> None:
    revision = await backend.create(ROOT + "a", b"1")
    item, newest = await backend.get(ROOT + "a")
    assert item is not None
    assert (item.value, item.revision, item.create_revision) == (b"1", revision, revision)
    assert newest == revision == await backend.revision()
    assert (await backend.get(ROOT + "b"))[0] is None


async def test_creating_existing_key_raises_key_exists(backend: Backend) -> None:
    await backend.create(ROOT + "a", b"1")
    with pytest.raises(KeyExists):
        await backend.create(ROOT + "a", b"2")


async def test_update_with_stale_revision_fails_and_reports_current_value(backend: Backend) -> None:
    first = await backend.create(ROOT + "a", b"1")
    second = await backend.update(ROOT + "a", b"2", first)
    assert second > first
    with pytest.raises(RevisionMismatch) as mismatch:
        await backend.update(ROOT + "a", b"3", first)
    assert mismatch.value.current_value is not None
    assert (mismatch.value.current_value.value, mismatch.value.current_value.revision) == (b"2", second)
    with pytest.raises(RevisionMismatch) as missing:
        await backend.update(ROOT + "b", b"3", first)
    assert missing.value.current_value is None


async def test_delete_needs_the_expected_revision(backend: Backend) -> None:
    first = await backend.create(ROOT + "a", b"1")
    second = await backend.update(ROOT + "a", b"2", first)
    with pytest.raises(RevisionMismatch):
        await backend.delete(ROOT + "a", first)
    assert await backend.delete(ROOT + "a", second) > second
    assert (await backend.get(ROOT + "a"))[0] is None
    with pytest.raises(RevisionMismatch) as missing:
        await backend.delete(ROOT + "a", second)
    assert missing.value.current_value is None


async def test_paginated_list_stays_at_its_revision_during_writes(backend: Backend) -> None:
    for name in ("ab/x", "a-b/x", "a/x", "b/x"):
        await backend.create(ROOT + name, name.encode())
    await backend.create("/registry/thingsx/a", b"another resource")
    page = await backend.list(ROOT, limit=3)
    assert [item.key.removeprefix(ROOT) for item in page.items] == ["a-b/x", "a/x", "ab/x"]
    assert page.more
    await backend.create(ROOT + "c/x", b"too late")
    next_page = await backend.list(ROOT, start=page.items[-1].key + "\0", limit=3, revision=page.revision)
    assert [item.key for item in next_page.items] == [ROOT + "b/x"]
    assert not next_page.more
    assert next_page.revision == page.revision


async def test_watch_delivers_past_and_future_changes_once_in_order(backend: Backend) -> None:
    first = await backend.create(ROOT + "a", b"1")
    second = await backend.update(ROOT + "a", b"2", first)
    async with contextlib.aclosing(backend.watch(first)) as watch:  # type: ignore[type-var]
        events = await next_events(watch, 2)
        third = await backend.delete(ROOT + "a", second)
        fourth = await backend.create("compact_rev_key", b"outside of the registry")
        events += await next_events(watch, 2)
    received = [(event.key, event.value, event.revision, event.deleted, event.created) for event in events]
    assert received == [
        (ROOT + "a", b"1", first, False, True),
        (ROOT + "a", b"2", second, False, False),
        (ROOT + "a", b"", third, True, False),
        ("compact_rev_key", b"outside of the registry", fourth, False, True),
    ]


async def test_concurrent_writes_get_distinct_revisions(backend: Backend) -> None:
    start = await backend.revision() + 1
    revisions = await asyncio.gather(*(backend.create(f"{ROOT}{index}", b"x") for index in range(200)))
    assert sorted(revisions) == list(range(start, start + 200))
    async with contextlib.aclosing(backend.watch(start)) as watch:  # type: ignore[type-var]
        events = await next_events(watch, 200)
    assert [event.revision for event in events] == list(range(start, start + 200))
    assert {event.key: event.revision for event in events} == {
        f"{ROOT}{index}": revision for index, revision in enumerate(revisions)
    }


async def test_only_one_concurrent_update_of_same_revision_succeeds(backend: Backend) -> None:
    first = await backend.create(ROOT + "a", b"0")
    outcomes = await asyncio.gather(
        *(backend.update(ROOT + "a", b"%d" % index, first) for index in range(20)), return_exceptions=True
    )
    assert sum(isinstance(outcome, int) for outcome in outcomes) == 1
    assert sum(isinstance(outcome, RevisionMismatch) for outcome in outcomes) == 19


async def test_compacted_revisions_are_rejected_and_newer_ones_readable(backend: Backend) -> None:
    first = await backend.create(ROOT + "a", b"1")
    b_revision = await backend.create(ROOT + "b", b"1")
    second = await backend.update(ROOT + "a", b"2", first)
    c_revision = await backend.create(ROOT + "c", b"1")
    await backend.delete(ROOT + "c", c_revision)
    newest = await backend.revision()
    await backend.compact(newest)
    with pytest.raises(RevisionCompacted):
        await backend.list(ROOT, revision=second)
    async with contextlib.aclosing(backend.watch(second)) as watch:  # type: ignore[type-var]
        with pytest.raises(RevisionCompacted):
            await next_events(watch, 1)
    page = await backend.list(ROOT, revision=newest)
    assert [(item.key, item.revision) for item in page.items] == [
        (ROOT + "a", second),
        (ROOT + "b", b_revision),
    ]
    assert await backend.revision() == newest


async def test_key_with_ttl_expires_and_emits_delete_event(backend: Backend) -> None:
    first = await backend.create(ROOT + "kept", b"1", ttl=1)
    await backend.update(ROOT + "kept", b"2", first)  # without a lifetime from now on
    created = await backend.create(ROOT + "short", b"1", ttl=1)
    async with contextlib.aclosing(backend.watch(created + 1)) as watch:  # type: ignore[type-var]
        (event,) = await next_events(watch, 1)
    assert (event.key, event.deleted) == (ROOT + "short", True)
    assert [item.key for item in (await backend.list(ROOT)).items] == [ROOT + "kept"]


async def test_sqlite_data_survives_restart(tmp_path: Path) -> None:
    backend = sqlite.SQLiteBackend(tmp_path / "store.db")
    await backend.start()
    first = await backend.create(ROOT + "a", b"1")
    second = await backend.update(ROOT + "a", b"2", first)
    await backend.delete(ROOT + "b", await backend.create(ROOT + "b", b"1"))
    newest = await backend.revision()
    await backend.compact(newest)
    await backend.close()

    restarted = sqlite.SQLiteBackend(tmp_path / "store.db")
    await restarted.start()
    try:
        assert await restarted.revision() == newest
        item, _ = await restarted.get(ROOT + "a")
        assert item is not None
        assert (item.value, item.revision, item.create_revision) == (b"2", second, first)
        with pytest.raises(RevisionMismatch):
            await restarted.update(ROOT + "b", b"2", first)
    finally:
        await restarted.close()
    with pytest.raises(BackendUnavailable):
        await restarted.create(ROOT + "c", b"1")


async def test_sqlite_rejects_second_process_opening_datastore(tmp_path: Path) -> None:
    backend = sqlite.SQLiteBackend(tmp_path / "store.db")
    await backend.start()
    try:
        with pytest.raises(
            sqlite.DatastoreLocked, match=r"store\.db is in use by another process \(pid \d+\)"
        ):
            await sqlite.SQLiteBackend(tmp_path / "store.db").start()
    finally:
        await backend.close()


async def test_sqlite_rejects_file_that_is_not_a_database(tmp_path: Path) -> None:
    (tmp_path / "store.db").write_bytes(b"this is no database" * 100)
    with pytest.raises(BackendUnavailable, match="cannot open the datastore"):
        await sqlite.SQLiteBackend(tmp_path / "store.db").start()


async def test_concurrent_compactors_compact_once_to_previous_round_revision(backend: Backend) -> None:
    compactor_a, compactor_b = compaction.Compactor(backend), compaction.Compactor(backend)
    first = await backend.create(ROOT + "a", b"1")
    await backend.update(ROOT + "a", b"2", first)
    assert await compactor_a.round() == 0  # the first round only notes where the store is
    recorded = await backend.revision()
    assert await compactor_b.round() == 0
    later = await backend.create(ROOT + "b", b"1")
    assert await compactor_a.round() == recorded
    assert await compactor_b.round() == 0  # it sees that another was quicker
    with pytest.raises(RevisionCompacted):
        await backend.list(ROOT, revision=first)
    assert len((await backend.list(ROOT, revision=later)).items) == 2
    assert await compactor_b.round() > later


async def test_compaction_runs_periodically_and_survives_outage(backend: Backend) -> None:
    clock = clocks.FakeClock()
    rounds: asyncio.Queue[None] = asyncio.Queue()

    class Counted(compaction.Compactor):
        async def round(self) -> int:
            rounds.put_nowait(None)
            if rounds.qsize() == 1:
                raise BackendUnavailable("down")
            return 0

    task = asyncio.create_task(Counted(backend, interval=300, clock=clock).run())
    await clock.settle()
    assert rounds.qsize() == 1
    await clock.advance(299)
    assert rounds.qsize() == 1
    await clock.advance(1)
    assert rounds.qsize() == 2
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


@pytest.mark.parametrize(
    ("servers", "url", "message"),
    [
        ((), "", "--etcd-servers must be specified"),
        (("https://127.0.0.1:2379",), "sqlite:///x", "cannot be used together"),
        ((), "postgres://x", "is not of the form sqlite:///path/to/file"),
        ((), "sqlite:///", "is not of the form sqlite:///path/to/file"),
    ],
)
def test_conflicting_datastore_flags_are_rejected(servers: tuple[str, ...], url: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        factory.create_backend(servers, datastore_url=url)


async def test_sqlite_expires_keys_by_its_clock_also_after_a_restart(tmp_path: Path) -> None:
    clock = clocks.FakeClock()
    backend = sqlite.SQLiteBackend(tmp_path / "store.db", clock=clock)
    await backend.start()
    await backend.create(ROOT + "short", b"1", ttl=10)
    await backend.create(ROOT + "long", b"1", ttl=3600)
    await clock.advance(9)
    assert len((await backend.list(ROOT)).items) == 2
    await backend.close()
    await clock.advance(2)
    restarted = sqlite.SQLiteBackend(tmp_path / "store.db", clock=clock)
    await restarted.start()
    try:
        async with contextlib.aclosing(restarted.watch(1)) as watch:  # type: ignore[type-var]
            events = await next_events(watch, 3)
        assert (events[-1].key, events[-1].deleted) == (ROOT + "short", True)
        assert [item.key for item in (await restarted.list(ROOT)).items] == [ROOT + "long"]
    finally:
        await restarted.close()


async def test_list_pages_are_bounded_in_bytes_when_value_sizes_jump(backend: Backend) -> None:
    values = {f"{ROOT}a{number:03}": b"small" for number in range(100)}
    values |= {f"{ROOT}b{number:03}": bytes([number]) * 1_000_000 for number in range(20)}
    await asyncio.gather(*(backend.create(key, value) for key, value in values.items() if len(value) < 10))
    for key in list(values)[100:]:
        await backend.create(key, values[key])
    pages = [page async for page in paging.iter_pages(backend, ROOT)]
    assert [(item.key, item.value) for page in pages for item in page.items] == list(values.items())
    assert max(sum(len(item.value) for item in page.items) for page in pages) <= PAGE_BYTES
