"""What the garbage collector does with an object, given what it knows of its owners."""

from typing import Any

import pytest

from control_plane.api.resources import CONFIG_MAPS, LEASES, PODS, REPLICA_SETS
from control_plane.client import paused_namespaces
from control_plane.controller_manager.lifecycle import garbage_graph
from control_plane.controller_manager.pod_adoption import remove_owner_patch
from tests.unit.control_plane.controller_manager.garbage_cluster import Cluster, owner_reference


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


async def test_gc_keeps_object_whose_owner_exists(cluster: Cluster) -> None:
    cluster.add("rs", resource=REPLICA_SETS)
    await cluster.collector.reconcile(cluster.add("pod", owner_reference("rs")))
    assert cluster.server.deleted == []


async def test_gc_deletes_object_with_missing_owner_in_background(cluster: Cluster) -> None:
    await cluster.collector.reconcile(cluster.add("pod", owner_reference("rs")))
    assert cluster.server.deleted == [("pod", "Background")]


async def test_gc_looks_up_owner_missing_from_graph(cluster: Cluster) -> None:
    cluster.server.put(REPLICA_SETS, {"metadata": {"name": "rs", "uid": "uid-rs"}})
    await cluster.collector.reconcile(cluster.add("pod", owner_reference("rs")))
    assert cluster.server.deleted == []


async def test_gc_treats_owner_with_same_name_but_other_uid_as_absent(cluster: Cluster) -> None:
    cluster.server.put(REPLICA_SETS, {"metadata": {"name": "rs", "uid": "another"}})
    await cluster.collector.reconcile(cluster.add("pod", owner_reference("rs")))
    assert cluster.server.deleted == [("pod", "Background")]


async def test_gc_treats_cross_namespace_owner_as_absent_and_emits_one_event(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    events: list[tuple[Any, ...]] = []
    monkeypatch.setattr(cluster.collector._recorder, "event", lambda *event: events.append(event))
    cluster.add("rs", resource=REPLICA_SETS, namespace="north")
    for _ in range(2):
        await cluster.collector.reconcile(cluster.add("pod", owner_reference("rs"), namespace="south"))
    assert cluster.server.deleted == [("pod", "Background")] * 2
    ((subject, *event),) = events
    assert subject["metadata"] == {"name": "pod", "namespace": "south", "uid": "uid-pod"}
    assert event == [
        "Warning",
        "OwnerRefInvalidNamespace",
        "ownerRef [apps/v1/ReplicaSet, namespace: south, name: rs, uid: uid-rs] does not exist in namespace "
        '"south"',
    ]


async def test_gc_absent_owner_cache_is_per_namespace(cluster: Cluster) -> None:
    """Until the owner is in the graph, only the API server knows its namespace."""
    meta = {"name": "rs", "namespace": "north", "uid": "uid-rs"}
    cluster.server.put(REPLICA_SETS, {"metadata": meta})
    await cluster.collector.reconcile(cluster.add("astray", owner_reference("rs"), namespace="south"))
    await cluster.collector.reconcile(cluster.add("at-home", owner_reference("rs"), namespace="north"))
    assert cluster.server.deleted == [("astray", "Background")]


async def test_gc_removes_only_dangling_reference_when_another_owner_exists(cluster: Cluster) -> None:
    cluster.add("lives", resource=REPLICA_SETS)
    await cluster.collector.reconcile(cluster.add("pod", owner_reference("gone"), owner_reference("lives")))
    assert cluster.server.deleted == []
    assert cluster.server.patched[0][1]["ownerReferences"] == [remove_owner_patch("uid-gone")]


async def test_gc_treats_owner_of_unknown_kind_as_present(cluster: Cluster) -> None:
    unknown_owner = {**owner_reference("x"), "apiVersion": "example.com/v1", "kind": "Widget"}
    await cluster.collector.reconcile(cluster.add("pod", unknown_owner))
    assert cluster.server.deleted == []


async def test_foreground_deletion_removes_blocking_dependents_before_finalizer(
    cluster: Cluster,
) -> None:
    rs = cluster.add("rs", resource=REPLICA_SETS, finalizers=("foregroundDeletion",), deleting=True)
    pod = cluster.add("pod", owner_reference("rs"))
    await cluster.collector.reconcile(rs)
    assert cluster.server.patched == []
    await cluster.collector.reconcile(pod)
    assert cluster.server.deleted == [("pod", "Background")]
    cluster.collector._on_object_deleted(pod)
    await cluster.collector.reconcile(rs)
    assert cluster.server.patched[0][0] == "rs"
    assert cluster.server.patched[0][1]["finalizers"] is None


async def test_foreground_deletion_propagates_to_dependent_with_dependents(cluster: Cluster) -> None:
    cluster.add("rs", resource=REPLICA_SETS, finalizers=("foregroundDeletion",), deleting=True)
    pod = cluster.add("pod", owner_reference("rs"))
    cluster.add("map", {**owner_reference("pod"), "kind": "Pod", "apiVersion": "v1"}, resource=CONFIG_MAPS)
    await cluster.collector.reconcile(pod)
    assert cluster.server.deleted == [("pod", "Foreground")]


async def test_gc_breaks_cycle_of_foreground_deletions(
    cluster: Cluster,
) -> None:
    cluster.add(
        "a", owner_reference("c"), resource=REPLICA_SETS, finalizers=("foregroundDeletion",), deleting=True
    )
    cluster.add(
        "b", owner_reference("a"), resource=REPLICA_SETS, finalizers=("foregroundDeletion",), deleting=True
    )
    last = cluster.add("c", owner_reference("b"), resource=REPLICA_SETS)
    await cluster.collector.reconcile(last)
    assert cluster.server.patched == [
        ("c", {"uid": last, "ownerReferences": [{"uid": "uid-b", "blockOwnerDeletion": False}]})
    ]
    assert cluster.server.deleted == [("c", "Foreground")]


async def test_orphan_deletion_removes_owner_references_from_dependents(cluster: Cluster) -> None:
    rs = cluster.add("rs", resource=REPLICA_SETS, finalizers=("orphan",), deleting=True)
    cluster.add("pod", owner_reference("rs"))
    await cluster.collector.reconcile(rs)
    assert [name for name, _ in cluster.server.patched] == ["pod", "rs"]
    assert cluster.server.patched[0][1]["ownerReferences"] == [remove_owner_patch(rs)]
    assert cluster.server.deleted == []


def test_gc_monitors_every_stored_resource_once() -> None:
    collected = garbage_graph.collected_resources()
    assert PODS in collected
    assert len({(item.group, item.resource) for item in collected}) == len(collected)
    assert LEASES in collected
    assert not any(item.resource == "events" for item in collected)


@pytest.mark.parametrize("finalizer", ["orphan", "foregroundDeletion"])
@pytest.mark.parametrize(("namespace", "waits"), [("", True), ("paused", True), ("ns", False)])
async def test_owner_keeps_its_finalizer_while_dependents_may_be_in_a_paused_namespace(
    cluster: Cluster, finalizer: str, namespace: str, waits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(paused_namespaces.reasons, "paused", "for a test")
    await cluster.collector.reconcile(
        cluster.add("owner", finalizers=(finalizer,), deleting=True, namespace=namespace)
    )
    assert [name for name, _ in cluster.server.patched] == ([] if waits else ["owner"])
