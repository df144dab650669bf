"""Termination of namespaces and pods whose API servers or nodes do not cooperate."""

from control_plane.api.meta import get_condition, name_of
from control_plane.api.resources import NAMESPACES, NODES, PODS
from control_plane.controller_manager.lifecycle.namespace import NamespaceController
from control_plane.controller_manager.lifecycle.pod_gc import PodGcController
from tests.unit.control_plane.controller_manager.aggregated_api import BOOKS, WorldWithAggregatedApi, pod
from tests.unit.control_plane.controller_manager.world import World


async def test_namespace_deletion_handles_resources_without_delete_collection() -> None:
    world = WorldWithAggregatedApi()
    for name in ("iliad", "odyssey"):
        world.store(BOOKS, {"metadata": {"name": name, "namespace": "ns"}})
    terminating = {"name": "ns", "namespace": "", "deletionTimestamp": "2026-01-01T00:00:00Z"}
    world.store(NAMESPACES, {"metadata": terminating, "spec": {"finalizers": ["kubernetes"]}})
    async with world.running(NamespaceController):
        await world.clock.advance(5)
        assert world.names(BOOKS) == []
        assert world.find(NAMESPACES, "ns", "")["spec"]["finalizers"] == []


async def test_pod_gc_fails_pods_of_deleted_node_but_not_of_uncached_node() -> None:
    world = World()
    world.store(PODS, pod("lost"))
    world.store(PODS, pod("unseen", "n2"))
    async with world.running(PodGcController):
        # The watch has missed it.
        world.objects["nodes", "", "n2"] = {"metadata": {"name": "n2"}}
        await world.clock.advance(60)
        orphaned, unseen = world.find(PODS, "lost"), world.find(PODS, "unseen")
        assert (orphaned["status"]["phase"], unseen["status"]["phase"]) == ("Failed", "Running")
        assert (get_condition(orphaned, "DisruptionTarget") or {})["reason"] == "DeletionByPodGC"


async def test_pod_gc_fails_unscheduled_terminating_pod() -> None:
    """A Job that replaces only failed pods waits for that."""
    world = World()
    terminating_meta = {
        "deletionTimestamp": "2026-01-01T00:00:00Z",
        "finalizers": ["batch.kubernetes.io/job-tracking"],
    }
    world.store(PODS, pod("early", "", "Pending", **terminating_meta))
    async with world.running(PodGcController):
        assert world.find(PODS, "early")["status"] == {"phase": "Failed"}


async def test_pod_gc_over_threshold_deletes_evicted_then_oldest_pods() -> None:
    world = World(terminated_pod_gc_threshold=1)
    world.store(NODES, {"metadata": {"name": "n1"}})
    for name, day, phase in (("new", 3, "Failed"), ("old", 1, "Succeeded"), ("evicted", 4, "Failed")):
        finished = pod(name, phase=phase, creationTimestamp=f"2026-01-0{day}T00:00:00Z")
        if name == "evicted":
            finished["status"]["reason"] = "Evicted"
        world.store(PODS, finished)
    async with world.running(PodGcController):
        deleted = [name_of(item) for item in world.all(PODS) if "deletionTimestamp" in item["metadata"]]
        assert sorted(deleted) == ["evicted", "old"]


async def test_pod_gc_sets_observed_generation_on_disruption_target_condition() -> None:
    world = World()
    world.store(PODS, pod("lost", generation=3))
    async with world.running(PodGcController):
        await world.clock.advance(60)
        assert (get_condition(world.find(PODS, "lost"), "DisruptionTarget") or {})["observedGeneration"] == 3


async def test_object_that_is_admitted_slowly_is_deleted_with_its_namespace() -> None:
    world = WorldWithAggregatedApi()
    terminating = {"name": "ns", "namespace": "", "deletionTimestamp": "2026-01-01T00:00:00Z"}
    world.store(NAMESPACES, {"metadata": terminating, "spec": {"finalizers": ["kubernetes"]}})
    async with world.running(NamespaceController):
        await world.clock.advance(4)
        assert world.find(NAMESPACES, "ns", "")["spec"]["finalizers"] == ["kubernetes"]
        world.store(BOOKS, {"metadata": {"name": "late", "namespace": "ns"}})
        await world.clock.advance(1)
        assert world.names(BOOKS) == []
        assert world.find(NAMESPACES, "ns", "")["spec"]["finalizers"] == []
