from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.apiserver.storage import cache, store
from control_plane.apiserver.storage.interface import Entry, Event


def resource_cache(namespaced: bool = True) -> cache.ResourceCache:
    return cache.ResourceCache("things", lambda obj: ({}, {}), namespaced=namespaced)


def entry(cached: cache.ResourceCache, namespace: str, name: str, revision: int, size: int = 2) -> Entry:
    return Entry(cached.key(namespace, name), namespace, name, revision, b"x" * size, {}, {})


segment = st.text(alphabet="ab-.", min_size=1, max_size=3)


@given(st.lists(st.tuples(segment, segment, st.booleans())))
def test_watch_cache_matches_sorted_table_model(steps: list[tuple[str, str, bool]]) -> None:
    cached = resource_cache()
    table: dict[str, Entry] = {}
    for revision, (namespace, name, is_put) in enumerate(steps, 1):
        key = cached.key(namespace, name)
        if is_put:
            new = entry(cached, namespace, name, revision)
            assert cached.put(new) is table.get(key)
            table[key] = new
        else:
            assert cached.remove(namespace, name) is table.pop(key, None)
        assert cached.object_count == len(table)
    ordered = [table[key] for key in sorted(table, key=str.encode)]
    assert cached.scan() == ordered
    for namespace in {namespace for namespace, _, _ in steps}:
        assert cached.scan(namespace) == [item for item in ordered if item.namespace == namespace]
    for item in ordered:
        assert cached.scan_from_key("", item.key)[0] is item
        assert cached.get(item.namespace, item.name) is item


@given(st.lists(st.tuples(segment, segment, st.booleans()), max_size=30), st.integers(0, 30))
def test_watch_cache_serves_every_revision_in_its_history(
    steps: list[tuple[str, str, bool]], at: int
) -> None:
    cached = resource_cache()
    states: list[list[Entry]] = [[]]
    table: dict[str, Entry] = {}
    cached.restart_history(0)
    for revision, (namespace, name, is_put) in enumerate(steps, 1):
        new = entry(cached, namespace, name, revision)
        previous = cached.put(new) if is_put else cached.remove(namespace, name)
        if is_put:
            table[new.key] = new
        else:
            table.pop(new.key, None)
        if is_put or previous:
            kind: Any = "DELETED" if not is_put else "MODIFIED" if previous else "ADDED"
            cached.record_event(Event(kind, new, previous))
        states.append([table[key] for key in sorted(table, key=str.encode)])
    at = min(at, len(steps))
    assert cached.scan_at_revision("", "", at) == states[at]
    assert cached.scan_at_revision("a", "", at) == [item for item in states[at] if item.namespace == "a"]
    assert [event.entry.revision for event in cached.events_since(at, "")] == [
        event.entry.revision for event in cached.history if event.entry.revision > at
    ]


@pytest.mark.parametrize(
    ("key", "namespaced", "place"),
    [
        ("/registry/things/ns/n", True, ("ns", "n")),
        ("/registry/things/n", True, None),
        ("/registry/things/n", False, ("", "n")),
        ("/registry/things/ns/n", False, None),
        ("/registry/things/ns/n/more", True, None),
        ("/registry/things/ns/", True, None),
        ("/registry/things/", False, None),
    ],
)
def test_watch_cache_split_key_accepts_only_keys_of_its_resource(
    key: str, namespaced: bool, place: tuple[str, str] | None
) -> None:
    assert resource_cache(namespaced).split_key(key) == place


def test_watch_history_is_bounded_per_resource_in_total_and_in_bytes() -> None:
    busy, quiet = resource_cache(), resource_cache()
    history = cache.History(per_resource=10, total=25, total_bytes=1000)

    def change(cached: cache.ResourceCache, revision: int, size: int = 10) -> None:
        history.record_event(
            cached, Event("ADDED", entry(cached, "ns", f"n{revision}", revision, size), None)
        )

    change(quiet, 1)
    for revision in range(2, 22):
        change(busy, revision)
    assert (len(busy.history), busy.history_floor_revision) == (10, 11)
    assert (len(quiet.history), quiet.history_floor_revision) == (1, 0)
    for revision in range(22, 30):
        change(busy, revision)
    assert (len(quiet.history), quiet.history_floor_revision) == (
        0,
        1,
    )  # the oldest of all went when 25 were exceeded
    change(quiet, 30, size=950)
    assert sum(len(item.entry.data) for item in [*busy.history, *quiet.history]) <= 1000
    assert len(quiet.history) == 1
    assert busy.history_floor_revision == 24


def test_watch_history_expiry_keeps_latest_changes_of_each_resource() -> None:
    busy, quiet = resource_cache(), resource_cache()
    history = cache.History()
    history.record_event(quiet, Event("ADDED", entry(quiet, "ns", "n", 1), None))
    for revision in range(2, 402):
        history.record_event(busy, Event("ADDED", entry(busy, "ns", f"n{revision}", revision), None))

    history.forget_until_revision(200)
    assert (len(quiet.history), quiet.history_floor_revision) == (1, 0)
    assert (len(busy.history), busy.history_floor_revision) == (201, 200)
    assert [event.entry.revision for event in busy.events_since(200, "")] == list(range(201, 402))

    history.forget_until_revision(401)
    assert (len(busy.history), busy.history_floor_revision) == (cache.HISTORY_LATEST, 301)
    history.record_event(busy, Event("ADDED", entry(busy, "ns", "new", 402), None))
    history.forget_until_revision(402)
    assert (len(busy.history), busy.history_floor_revision) == (cache.HISTORY_LATEST, 302)


def test_watch_history_expiry_drops_large_objects() -> None:
    secrets, history = resource_cache(), cache.History()
    for revision in range(1, 11):
        large = msgspec.structs.replace(entry(secrets, "ns", "n", revision), data=bytes(100_000))
        history.record_event(secrets, Event("DELETED", large, large))
    history.forget_until_revision(8)
    assert (len(secrets.history), secrets.history_floor_revision) == (2, 8)
    history.forget_until_revision(10)
    assert (len(secrets.history), secrets.history_floor_revision) == (0, 10)


def test_pagination_returns_next_key_and_remaining_count() -> None:
    cached = resource_cache()
    entries = [entry(cached, "ns", name, 1) for name in "abcde"]
    page = store.paginate(entries, 7, None, 2)
    assert (page.entries, page.next_key, page.remaining) == (entries[:2], entries[1].key + "\0", 3)
    assert store.paginate(entries, 7, None, 5).next_key == ""
    filtered = store.paginate(entries, 7, lambda item: item.name in "ace", 2)
    assert (filtered.entries, filtered.next_key, filtered.remaining) == (
        [entries[0], entries[2]],
        entries[2].key + "\0",
        None,
    )
    assert store.paginate(entries[3:], 7, lambda item: item.name in "ace", 2).next_key == ""
