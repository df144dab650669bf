from __future__ import annotations

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.apiserver.storage import cache, store
from control_plane.apiserver.storage.interface import Entry, Event


def resource(namespaced: bool = True) -> cache.ResourceCache:
    return cache.ResourceCache("things", lambda obj: ({}, {}), namespaced=namespaced)


def entry(things: cache.ResourceCache, namespace: str, name: str, revision: int, size: int = 2) -> Entry:
    return Entry(things.key(namespace, name), namespace, name, revision, b"x" * size, {}, {})


segment = st.text(alphabet="ab-.", min_size=1, max_size=3)


@given(st.lists(st.tuples(segment, segment, st.booleans())))
def test_cache_holds_what_a_sorted_table_would(steps: list[tuple[str, str, bool]]) -> None:
    things = resource()
    table: dict[str, Entry] = {}
    for revision, (namespace, name, keep) in enumerate(steps, 1):
        key = things.key(namespace, name)
        if keep:
            new = entry(things, namespace, name, revision)
            assert things.put(new) is table.get(key)
            table[key] = new
        else:
            assert things.remove(namespace, name) is table.pop(key, None)
        assert things.count == len(table)
    ordered = [table[key] for key in sorted(table, key=str.encode)]
    assert things.scan() == ordered
    for namespace in {namespace for namespace, _, _ in steps}:
        assert things.scan(namespace) == [each for each in ordered if each.namespace == namespace]
    for each in ordered:
        assert things.scan_from("", each.key)[0] is each
        assert things.get(each.namespace, each.name) is each


@given(st.lists(st.tuples(segment, segment, st.booleans()), max_size=30), st.integers(0, 30))
def test_cache_remembers_every_state_in_its_history(steps: list[tuple[str, str, bool]], at: int) -> None:
    things = resource()
    states: list[list[Entry]] = [[]]
    table: dict[str, Entry] = {}
    things.restart_history(0)
    for revision, (namespace, name, keep) in enumerate(steps, 1):
        new = entry(things, namespace, name, revision)
        previous = things.put(new) if keep else things.remove(namespace, name)
        if keep:
            table[new.key] = new
        else:
            table.pop(new.key, None)
        if keep or previous:
            kind: Any = "DELETED" if not keep else "MODIFIED" if previous else "ADDED"
            things.record(Event(kind, new, previous))
        states.append([table[key] for key in sorted(table, key=str.encode)])
    at = min(at, len(steps))
    assert things.scan_at("", "", at) == states[at]
    assert things.scan_at("a", "", at) == [each for each in states[at] if each.namespace == "a"]
    assert [event.entry.revision for event in things.since(at, "")] == [
        event.entry.revision for event in things.history if event.entry.revision > at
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
def test_keys_of_another_form_are_not_this_resources(
    key: str, namespaced: bool, place: tuple[str, str] | None
) -> None:
    assert resource(namespaced).split(key) == place


def test_history_is_bounded_for_each_resource_in_total_and_in_bytes() -> None:
    busy, rare = resource(), resource()
    history = cache.History(per_resource=10, total=25, total_bytes=1000)

    def change(things: cache.ResourceCache, revision: int, size: int = 10) -> None:
        history.record(things, Event("ADDED", entry(things, "ns", f"n{revision}", revision, size), None))

    change(rare, 1)
    for revision in range(2, 22):
        change(busy, revision)
    assert (len(busy.history), busy.floor) == (10, 11)
    assert (len(rare.history), rare.floor) == (1, 0)
    for revision in range(22, 30):
        change(busy, revision)
    assert (len(rare.history), rare.floor) == (0, 1)  # the oldest of all went when 25 were exceeded
    change(rare, 30, size=950)
    assert sum(len(each.entry.data) for each in [*busy.history, *rare.history]) <= 1000
    assert len(rare.history) == 1
    assert busy.floor == 24


def test_old_changes_are_forgotten_but_for_the_latest_of_each_resource() -> None:
    busy, rare = resource(), resource()
    history = cache.History()
    history.record(rare, Event("ADDED", entry(rare, "ns", "n", 1), None))
    for revision in range(2, 402):
        history.record(busy, Event("ADDED", entry(busy, "ns", f"n{revision}", revision), None))

    history.forget_until(200)
    assert (len(rare.history), rare.floor) == (1, 0)
    assert (len(busy.history), busy.floor) == (201, 200)
    assert [event.entry.revision for event in busy.since(200, "")] == list(range(201, 402))

    history.forget_until(401)
    assert (len(busy.history), busy.floor) == (cache.HISTORY_LATEST, 301)
    history.record(busy, Event("ADDED", entry(busy, "ns", "new", 402), None))
    history.forget_until(402)
    assert (len(busy.history), busy.floor) == (cache.HISTORY_LATEST, 302)


def test_old_changes_of_large_objects_are_not_kept() -> None:
    secrets, history = resource(), cache.History()
    for revision in range(1, 11):
        large = msgspec.structs.replace(entry(secrets, "ns", "n", revision), data=bytes(100_000))
        history.record(secrets, Event("DELETED", large, large))
    history.forget_until(8)
    assert (len(secrets.history), secrets.floor) == (2, 8)
    history.forget_until(10)
    assert (len(secrets.history), secrets.floor) == (0, 10)


def test_pages_tell_where_to_go_on_and_what_remains() -> None:
    things = resource()
    entries = [entry(things, "ns", name, 1) for name in "abcde"]
    page = store.paginate(entries, 7, None, 2)
    assert (page.entries, page.next_key, page.remaining) == (entries[:2], entries[1].key + "\0", 3)
    assert store.paginate(entries, 7, None, 5).next_key == ""
    odd = store.paginate(entries, 7, lambda each: each.name in "ace", 2)
    assert (odd.entries, odd.next_key, odd.remaining) == (
        [entries[0], entries[2]],
        entries[2].key + "\0",
        None,
    )
    assert store.paginate(entries[3:], 7, lambda each: each.name in "ace", 2).next_key == ""
