"""Which custom resources the garbage collector watches, and how it edits their owner references."""

import asyncio
import contextlib
from unittest.mock import AsyncMock, Mock

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.resources import PODS, REPLICA_SETS, GroupVersionResource
from control_plane.client.rest import Unavailable
from control_plane.controller_manager import discovery
from control_plane.controller_manager.lifecycle.garbage_collector import GarbageCollector
from tests.support import builders
from tests.unit.control_plane.controller_manager.aggregated_api import BOOKS
from tests.unit.control_plane.controller_manager.garbage_cluster import Cluster, owner_reference
from tests.unit.control_plane.controller_manager.world import World

VERBS = frozenset({"list", "watch", "delete"})
SHELVES = GroupVersionResource("furniture.example", "v1", "shelves", "Shelf")


@pytest.fixture
def served(monkeypatch):
    result = discovery.Discovered({BOOKS: VERBS}, {})

    async def discover_resources(client):
        if "all" in result.failures:
            raise Unavailable("refused")
        return result

    monkeypatch.setattr(discovery, "discover_resources", discover_resources)
    return result


def book(name, *owners, **metadata):
    return {"metadata": {"name": name, "namespace": "ns", "ownerReferences": list(owners), **metadata}}


@pytest.mark.parametrize(
    ("verbs", "remaining"), [(VERBS, ["plain"]), (VERBS - {"watch"}, ["ownerless", "plain"])]
)
async def test_gc_collects_only_resources_that_it_can_watch(served, verbs, remaining):
    world = World()
    served.resources[BOOKS] = verbs
    world.store(BOOKS, book("plain"))
    world.store(BOOKS, book("ownerless", owner_reference("gone")))
    async with world.running(GarbageCollector):
        assert world.names(BOOKS) == remaining


@pytest.mark.parametrize("finalizer", ["orphan", "foregroundDeletion"])
async def test_gc_finishes_deletions_that_began_before_its_start(served, finalizer):
    world = World()
    world.store(
        REPLICA_SETS, book("rs", uid="uid-rs", finalizers=[finalizer], deletionTimestamp=builders.TIMESTAMP)
    )
    world.store(PODS, book("p", uid="uid-p"))
    other = {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "uid-p"}
    world.store(BOOKS, book("shared", owner_reference("rs"), other))
    world.store(BOOKS, book("owned", owner_reference("rs")))
    async with world.running(GarbageCollector):
        assert (world.names(REPLICA_SETS), "owned" in world.names(BOOKS)) == ([], finalizer == "orphan")
        assert world.find(BOOKS, "shared")["metadata"]["ownerReferences"] == [other]


@pytest.mark.parametrize(
    ("failure", "watched"), [("other/v1", []), (BOOKS.api_version, ["books"]), ("all", ["books", "shelves"])]
)
async def test_gc_forgets_a_resource_only_if_discovery_proves_it_gone(served, failure, watched):
    world = World()
    collector = GarbageCollector(world.context)
    served.resources[SHELVES] = VERBS
    async with asyncio.TaskGroup() as group:
        await collector._sync_resource_informers(group)
        for resource in (BOOKS, SHELVES):
            collector._on_object(resource, book("a", uid=resource.resource))
        served.resources.clear()
        served.failures[failure] = "failed"
        await collector._sync_resource_informers(group)
        tasks = collector._custom_informer_tasks
        assert sorted(resource.resource for resource in tasks) == sorted(collector._graph) == watched
        for task in tasks.values():
            task.cancel()


@pytest.mark.parametrize(("kinds", "deleted"), [((), []), ((BOOKS.kind,), [("dependent", "Background")])])
async def test_gc_keeps_dependents_when_an_aggregated_api_has_just_been_unregistered(
    served, monkeypatch, kinds, deleted
):
    cluster = Cluster()
    read = cluster.server.get

    async def get(resource, name, namespace=""):
        if resource.resource == BOOKS.resource:
            raise StatusError(404, "NotFound", "404 page not found")
        return await read(resource, name, namespace)

    monkeypatch.setattr(cluster.server, "get", get)
    monkeypatch.setattr(discovery, "discover_kinds", AsyncMock(return_value=frozenset(kinds)))
    await cluster.collector._sync_resource_informers(Mock(create_task=lambda work, name: work.close()))
    uid = cluster.add(
        "dependent", {"apiVersion": BOOKS.api_version, "kind": BOOKS.kind, "name": "b", "uid": "b"}
    )
    with contextlib.suppress(StatusError):
        await cluster.collector.reconcile(uid)
    assert cluster.server.deleted == deleted
