"""A change wakes the watches that it concerns, and no others; a node's objects are found without a scan."""

from __future__ import annotations

import copy

import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.api import scheme
from control_plane.apiserver.registry import selection, strategies
from control_plane.apiserver.registry.strategies.core import node_fields
from control_plane.apiserver.storage import cache, watch_index
from control_plane.apiserver.storage.interface import Entry, Event
from control_plane.apiserver.storage.watch import Fanout

PODS = strategies.lookup(scheme.lookup("", "v1", "pods"), event_ttl=0)


def pod(name, node="", revision=1, namespace="n", **labels):
    key = f"/registry/pods/{namespace}/{name}"
    return Entry(key, namespace, name, revision, b"{}", labels, {"spec.nodeName": node})


def opened(fanout, *, labels="", fields="", namespace="", backlog=()):
    chosen = selection.select(labels, fields, PODS)
    return fanout.open(namespace, list(backlog), 0, lambda: 9, chosen.interest)


@pytest.mark.parametrize(
    ("labels", "fields"),
    [
        pytest.param("", "spec.nodeName=w{},status.phase!=Failed", id="node"),
        pytest.param("", "metadata.name=p{}", id="name"),
        pytest.param("!old,app=a{}", "", id="label"),
    ],
)
async def test_a_change_is_not_offered_to_the_watches_of_other_nodes_names_or_labels(labels, fields):
    fanout = Fanout()
    change = Event("ADDED", pod("p1", "w1", app="a1"), None)
    own, other = (opened(fanout, labels=labels.format(n), fields=fields.format(n)) for n in (1, 2))
    fanout.publish([change])
    late = opened(fanout, labels=labels.format(2), fields=fields.format(2), backlog=[change])
    assert [await watch.next(0) for watch in (own, other, late)] == [[change], (), ()]
    assert other.revision == 9, "its bookmarks move on all the same"
    for watch in (own, other, late):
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


def played(changes):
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
def test_no_change_that_a_selector_lets_pass_is_lost_doubled_or_out_of_order(changes, selector, namespace):
    _, events = played(changes)
    fanout = Fanout()
    watch = opened(fanout, labels=selector[0], fields=selector[1], namespace=namespace)
    fanout.publish(events)
    matches = selection.select(*selector, PODS).matches

    def seen(some):
        return [one for one in some if matches(one.entry) or (one.previous and matches(one.previous))]

    assert seen(watch._queue) == seen(one for one in events if namespace in ("", one.entry.namespace))


@given(steps, name, letter)
def test_what_is_found_by_its_node_is_what_a_scan_finds(changes, node, namespace):
    pods, _ = played(changes)
    scanned = [one for one in pods.scan(namespace) if one.fields["spec.nodeName"] == node]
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
async def test_who_skips_routine_hears_of_all_else(change, is_told):
    changed = copy.deepcopy(NODE)
    change(changed)
    old, new = (Entry("k", "", "w1", at, b"{}", {}, node_fields(n)) for at, n in ((1, NODE), (2, changed)))
    gone = Entry("k", "", "w1", 3, b"{}", {}, new.fields)
    events = [Event("MODIFIED", new, old), Event("DELETED", gone, new)]
    fanout = Fanout()
    skipping, all_ = (
        fanout.open("", [], 0, int, one) for one in (watch_index.NO_ROUTINE, watch_index.EVERYTHING)
    )
    fanout.publish(events)
    assert await skipping.next(0) == (events if is_told else events[1:])
    assert await all_.next(0) == events
