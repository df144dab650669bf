"""A change wakes the watches that it concerns, and no others; a node's objects are found without a scan."""

import copy

import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.api import scheme
from control_plane.apiserver.registry import selection, strategies
from control_plane.apiserver.registry.strategies.core import node_selectable_fields
from control_plane.apiserver.storage import cache, watch_index
from control_plane.apiserver.storage.interface import Entry, Event
from control_plane.apiserver.storage.watch import Fanout

PODS = strategies.strategy_for(scheme.lookup_resource("", "v1", "pods"), event_ttl=0)


def pod(name, node="", revision=1, namespace="n", **labels):
    key = f"/registry/pods/{namespace}/{name}"
    return Entry(key, namespace, name, revision, b"{}", labels, {"spec.nodeName": node})


def open_watch(fanout, *, labels="", fields="", namespace="", backlog=()):
    selected = selection.parse_selectors(labels, fields, PODS)
    return fanout.open_watch(namespace, list(backlog), 0, lambda: 9, selected.interest)


@pytest.mark.parametrize(
    ("labels", "fields"),
    [
        pytest.param("", "spec.nodeName=w{},status.phase!=Failed", id="node"),
        pytest.param("", "metadata.name=p{}", id="name"),
        pytest.param("!old,app=a{}", "", id="label"),
    ],
)
async def test_event_is_not_sent_to_watches_of_other_nodes_names_or_labels(labels, fields):
    fanout = Fanout()
    change = Event("ADDED", pod("p1", "w1", app="a1"), None)
    matching, unrelated = (
        open_watch(fanout, labels=labels.format(n), fields=fields.format(n)) for n in (1, 2)
    )
    fanout.publish([change])
    late = open_watch(fanout, labels=labels.format(2), fields=fields.format(2), backlog=[change])
    assert [await watch.next(0) for watch in (matching, unrelated, late)] == [[change], (), ()]
    assert unrelated.revision == 9, "its bookmarks move on all the same"
    for watch in (matching, unrelated, late):
        watch.close()
    assert not fanout._watches


letter = st.sampled_from(["", "a", "b"])
name = st.sampled_from(["a", "b"])
steps = st.lists(st.tuples(name, name, st.none() | st.tuples(letter, st.none() | letter)), max_size=12)
SELECTORS = [
    ("", "spec.nodeName=a"),
    ("", "spec.nodeName="),
    ("", "spec.nodeName!=a"),
    ("", "metadata.name=a"),
    ("app=a", ""),
    ("app=", ""),
    ("app in (a,b)", ""),
    ("app!=a", "spec.nodeName=b"),
]


def replay_changes(changes):
    """The cache after these changes, and their events."""
    pods = cache.ResourceCache("pods", lambda obj: ({}, {}), namespaced=True)
    events = []
    for revision, (namespace, called, state) in enumerate(changes, 1):
        if state is not None:
            labels = {} if state[1] is None else {"app": state[1]}
            new = pod(called, state[0], revision, namespace, **labels)
            previous = pods.put(new)
            events.append(Event("MODIFIED" if previous else "ADDED", new, previous))
        elif previous := pods.remove(namespace, called):
            last = pod(called, previous.fields["spec.nodeName"], revision, namespace, **previous.labels)
            events.append(Event("DELETED", last, previous))
    return pods, events


@given(steps, st.sampled_from(SELECTORS), letter)
def test_selector_watch_gets_every_matching_event_once_and_in_order(changes, selector, namespace):
    _, events = replay_changes(changes)
    fanout = Fanout()
    watch = open_watch(fanout, labels=selector[0], fields=selector[1], namespace=namespace)
    fanout.publish(events)
    matches = selection.parse_selectors(*selector, PODS).matches

    def matching_events(candidates):
        return [
            event
            for event in candidates
            if matches(event.entry) or (event.previous and matches(event.previous))
        ]

    assert matching_events(watch._queue) == matching_events(
        event for event in events if namespace in ("", event.entry.namespace)
    )


@given(steps, name, letter)
def test_node_index_lookup_matches_full_scan(changes, node, namespace):
    pods, _ = replay_changes(changes)
    scanned = [item for item in pods.scan(namespace) if item.fields["spec.nodeName"] == node]
    assert pods.scan(namespace, node) == scanned


NODE = {
    "metadata": {"name": "w1", "labels": {"zone": "a"}},
    "spec": {"podCIDRs": ["10.244.0.0/24"]},
    "status": {"conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": "1"}]},
}


@pytest.mark.parametrize(
    ("change", "is_told"),
    [
        pytest.param(lambda n: n["status"]["conditions"][0].update(lastHeartbeatTime="2"), False, id="beat"),
        pytest.param(lambda n: n["status"].update(images=[{"names": ["x"]}]), False, id="images"),
        pytest.param(lambda n: n["status"].update(volumesInUse=["v"]), False, id="volumes"),
        pytest.param(lambda n: n["status"]["conditions"][0].update(status="Unknown"), True, id="not-ready"),
        pytest.param(lambda n: n["status"].update(addresses=[{"address": "::1"}]), True, id="address"),
        pytest.param(lambda n: n["spec"].update(taints=[{"key": "k"}]), True, id="taint"),
        pytest.param(lambda n: n["metadata"].update(annotations={"key": "k"}), True, id="annotation"),
    ],
)
async def test_watch_that_ignores_routine_node_updates_gets_all_other_events(change, is_told):
    changed = copy.deepcopy(NODE)
    change(changed)
    old, new = (
        Entry("k", "", "w1", revision, b"{}", {}, node_selectable_fields(n))
        for revision, n in ((1, NODE), (2, changed))
    )
    deleted = Entry("k", "", "w1", 3, b"{}", {}, new.fields)
    events = [Event("MODIFIED", new, old), Event("DELETED", deleted, new)]
    fanout = Fanout()
    skipping, all_ = (
        fanout.open_watch("", [], 0, int, interest)
        for interest in (watch_index.SKIP_ROUTINE_UPDATES, watch_index.EVERYTHING)
    )
    fanout.publish(events)
    assert await skipping.next(0) == (events if is_told else events[1:])
    assert await all_.next(0) == events
