"""Invalid owner references, failed deletions and devices that others manage."""

from typing import Any

import pytest

from control_plane.api.errors import internal_error
from control_plane.api.meta import Object, get_condition, is_deleting
from control_plane.api.resources import (
    CONFIG_MAPS,
    NAMESPACES,
    PERSISTENT_VOLUME_CLAIMS,
    POD_DISRUPTION_BUDGETS,
    PODS,
    REPLICA_SETS,
    RESOURCE_CLAIMS,
    GroupVersionResource,
)
from control_plane.controller_manager.lifecycle.namespace import NamespaceController
from control_plane.controller_manager.node import device_taints
from control_plane.controller_manager.policy.disruption import DisruptionController
from control_plane.controller_manager.volume.ephemeral import EphemeralVolumeController
from control_plane.controller_manager.workload import resource_claims
from tests.unit.control_plane.controller_manager import claim_objects as claims
from tests.unit.control_plane.controller_manager import tainted_devices as tainted
from tests.unit.control_plane.controller_manager.aggregated_api import BOOKS, WorldWithAggregatedApi, pod
from tests.unit.control_plane.controller_manager.garbage_cluster import Cluster, owner_reference
from tests.unit.control_plane.controller_manager.world import World

TERMINATING = {"name": "ns", "namespace": "", "deletionTimestamp": "2026-01-01T00:00:00Z"}


@pytest.mark.parametrize("wrong", [{"name": "other"}, {"kind": "Deployment"}], ids=["name", "kind"])
async def test_gc_treats_owner_with_right_uid_but_wrong_name_or_kind_as_absent(wrong: Object) -> None:
    cluster = Cluster()
    cluster.add("rs", resource=REPLICA_SETS)
    await cluster.collector.reconcile(cluster.add("pod", owner_reference("rs") | wrong))
    assert cluster.server.deleted == [("pod", "Background")]


async def test_gc_wrong_owner_reference_does_not_delete_valid_dependent() -> None:
    cluster = Cluster()
    # The ReplicaSet exists, but its informer has not delivered it yet.
    cluster.server.put(REPLICA_SETS, {"metadata": {"name": "rs", "namespace": "ns", "uid": "uid-rs"}})
    await cluster.collector.reconcile(cluster.add("wrong", owner_reference("other", uid="uid-rs")))
    await cluster.collector.reconcile(cluster.add("right", owner_reference("rs")))
    assert cluster.server.deleted == [("wrong", "Background")]


async def test_dependents_survive_a_change_of_their_owners_preferred_version() -> None:
    cluster = Cluster()
    collector = cluster.collector
    book = {"apiVersion": BOOKS.api_version, "kind": "Book", "name": "iliad", "uid": "uid-iliad"}
    cluster.add("iliad", resource=BOOKS)
    dependent = cluster.add("pod", book)
    collector._forget_resource(BOOKS)
    collector._custom_resource_by_kind[BOOKS.group, "Book"] = GroupVersionResource(
        BOOKS.group, "v2", "books", "Book"
    )
    await collector.reconcile(dependent)
    assert cluster.server.deleted == []


async def test_namespace_content_is_deleted_even_if_pod_deletion_fails() -> None:
    def fail(request: str) -> None:
        if request == "delete pods":
            raise internal_error("failed calling webhook")

    world = WorldWithAggregatedApi()
    world.fail = fail
    world.store(PODS, pod("web"))
    world.store(CONFIG_MAPS, {"metadata": {"name": "settings", "namespace": "ns"}})
    world.store(NAMESPACES, {"metadata": TERMINATING, "spec": {"finalizers": ["kubernetes"]}})
    async with world.running(NamespaceController):
        await world.clock.advance(5.5)
        assert world.names(CONFIG_MAPS) == []
        assert world.find(NAMESPACES, "ns", "")["spec"]["finalizers"] == ["kubernetes"]


async def test_namespace_controller_ignores_finalized_namespace() -> None:
    world = WorldWithAggregatedApi()
    stored = world.store(NAMESPACES, {"metadata": TERMINATING, "spec": {}})
    async with world.running(NamespaceController):
        assert world.find(NAMESPACES, "ns", "") == stored


async def test_pdb_sync_failure_sets_sync_failed_condition() -> None:
    world = World()
    reference = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "gone", "uid": "gone"}
    world.store(PODS, pod("web", ownerReferences=[{**reference, "controller": True}]))
    metadata = {"name": "web", "namespace": "ns", "generation": 2}
    spec = {"selector": {}, "maxUnavailable": 1}
    world.store(
        POD_DISRUPTION_BUDGETS, {"metadata": metadata, "spec": spec, "status": {"observedGeneration": 1}}
    )
    async with world.running(DisruptionController):
        condition = get_condition(world.find(POD_DISRUPTION_BUDGETS, "web"), "DisruptionAllowed") or {}
        assert (condition["reason"], condition["observedGeneration"]) == ("SyncFailed", 1)


async def test_a_finished_pod_still_gets_its_ephemeral_pvc() -> None:
    world = World()
    finished = pod("web", phase="Succeeded")
    finished["spec"]["volumes"] = [{"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}]
    world.store(PODS, finished)
    async with world.running(EphemeralVolumeController):
        assert world.names(PERSISTENT_VOLUME_CLAIMS) == ["web-data"]


async def test_a_resource_claim_that_the_scheduler_did_not_allocate_stays_allocated() -> None:
    world = World()
    claims.claim(world, "shared", claims.pod(world, "p", node="n", resourceClaimName="shared"), finalizers=[])
    async with world.running(resource_claims.ResourceClaimController):
        await world.delete_and_settle(PODS, "p")
        status = world.find(RESOURCE_CLAIMS, "shared")["status"]
        assert (status["reservedFor"], "allocation" in status) == ([], True)


def test_a_generated_resource_claim_does_not_block_the_deletion_of_its_pod() -> None:
    owner_pod: Any = {"metadata": {"name": "p", "namespace": "ns", "uid": "u"}}
    claim = resource_claims.claim_from_template(owner_pod, {"name": "gpu"}, {"spec": {}})
    assert not claim["metadata"]["ownerReferences"][0].get("blockOwnerDeletion")


async def test_long_device_taint_toleration_does_not_delay_eviction_by_other_taint() -> None:
    world = World()
    tainted.store_resource_slice(
        world, {"key": "tolerated", "effect": "NoExecute"}, {"key": "other", "effect": "NoExecute"}
    )
    tainted.store_pod(world)
    claim = world.find(RESOURCE_CLAIMS, "c")
    toleration = {"key": "tolerated", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 2**62}
    tainted.store_resource_claim(world, *claim["status"]["reservedFor"], tolerations=[toleration])
    async with world.running(device_taints.DeviceTaintEvictionController):
        assert is_deleting(world.find(PODS, "p"))
