"""Secondary status fields, Events and triggers of the disruption, HPA and cleanup controllers."""

import asyncio
import json
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, get_condition
from control_plane.api.resources import (
    CONFIG_MAPS,
    HORIZONTAL_POD_AUTOSCALERS,
    NAMESPACES,
    POD_DISRUPTION_BUDGETS,
    PODS,
    REPLICA_SETS,
)
from control_plane.controller_manager.autoscaling import replicas
from control_plane.controller_manager.autoscaling.controller import HorizontalPodAutoscalerController
from control_plane.controller_manager.lifecycle.garbage_collector import GarbageCollector
from control_plane.controller_manager.lifecycle.garbage_graph import FOREGROUND
from control_plane.controller_manager.lifecycle.namespace import NamespaceController
from control_plane.controller_manager.lifecycle.pod_gc import PodGcController
from control_plane.controller_manager.policy import disruption
from tests.unit.control_plane.controller_manager.aggregated_api import WorldWithAggregatedApi, pod
from tests.unit.control_plane.controller_manager.autoscaling.external_metrics import ExternalMetricWorld
from tests.unit.control_plane.controller_manager.garbage_cluster import Cluster, owner_reference
from tests.unit.control_plane.controller_manager.world import World

LONG_AGO = "2000-01-01T00:00:00Z"
MEMORY = {"type": "Resource", "resource": {"name": "memory", "target": {"averageValue": "1Gi"}}}


def test_pdb_without_min_available_or_max_unavailable_expects_no_pods() -> None:
    assert disruption.expected_pod_counts({"spec": {}}, pods=8, scale=0) == disruption.ExpectedPodCounts(0, 0)


async def test_a_pod_with_several_pdbs_is_reported() -> None:
    world = World()
    for name in ("first", "second"):
        spec = {"selector": {}, "minAvailable": 1}
        world.store(POD_DISRUPTION_BUDGETS, {"metadata": {"name": name, "namespace": "ns"}, "spec": spec})
    async with world.running(disruption.DisruptionController):
        world.store(PODS, pod("web"), "ADDED")
        await world.clock.advance(0)
        assert "MultiplePodDisruptionBudgets" in world.events()


async def test_stale_disruption_target_condition_is_reset_and_reason_cleared() -> None:
    world, target = World(), pod("web")
    condition = {"type": "DisruptionTarget", "status": "True", "lastTransitionTime": LONG_AGO}
    target["status"]["conditions"] = [{**condition, "reason": "PreemptionByScheduler", "message": "text"}]
    world.store(PODS, target)
    async with world.running(disruption.DisruptionController):
        cleared = get_condition(world.find(PODS, "web"), "DisruptionTarget") or {}
        assert (cleared["status"], cleared.get("reason"), cleared.get("message")) == ("False", None, None)


async def test_pod_gc_sets_the_observed_generation() -> None:
    world = World()
    world.store(PODS, pod("early", "", "Pending", deletionTimestamp=LONG_AGO, generation=2, finalizers=["a"]))
    async with world.running(PodGcController):
        assert world.find(PODS, "early")["status"] == {"phase": "Failed", "observedGeneration": 2}


async def test_foreground_deletion_deletes_non_blocking_dependents_at_once() -> None:
    cluster = Cluster()
    cluster.add("set", resource=REPLICA_SETS, finalizers=(FOREGROUND,), deleting=True)
    await cluster.collector.reconcile(cluster.add("pod", owner_reference("set", blocks=False)))
    assert cluster.server.deleted == [("pod", "Background")]


async def test_gc_deletes_dependent_once_owner_kind_is_served() -> None:
    class Late(WorldWithAggregatedApi):
        served = False

        async def raw(self, method: str, path: str) -> bytes:
            if not self.served:
                return b'{"groups": []}'
            return (await super().raw(method, path)).replace(b'"list"', b'"list", "watch"')

    world = Late()
    reference = {"apiVersion": "library.example/v1", "kind": "Book", "name": "gone", "uid": "gone"}
    world.store(
        CONFIG_MAPS, {"metadata": {"name": "notes", "namespace": "ns", "ownerReferences": [reference]}}
    )
    collector = GarbageCollector(world.context)
    async with world.running(lambda _: collector):
        assert world.names(CONFIG_MAPS) == ["notes"]
        world.served = True
        collector._crd_changed_event.set()
        await asyncio.sleep(0)
        await world.clock.advance(1)
        assert world.names(CONFIG_MAPS) == []


async def test_a_namespace_reports_why_its_content_cannot_be_deleted() -> None:
    def reject(request: str) -> None:
        if request == "delete pods":
            raise StatusError(403, "Forbidden", "denied")

    world = WorldWithAggregatedApi()
    world.fail = reject
    world.store(PODS, pod("web"))
    meta = {"name": "ns", "namespace": "", "deletionTimestamp": LONG_AGO}
    world.store(NAMESPACES, {"metadata": meta, "spec": {"finalizers": ["kubernetes"]}})
    async with world.running(NamespaceController):
        await world.clock.advance(5)
        failure = get_condition(world.find(NAMESPACES, "ns", ""), "NamespaceDeletionContentFailure") or {}
        assert failure["message"] == "Failed to delete all resource types, 1 remaining: denied"


def hpa_world() -> tuple[ExternalMetricWorld, Object]:
    world = ExternalMetricWorld()
    world.waiting = 30
    world.create_deployment_and_hpa(1, 1)
    return world, world.find(HORIZONTAL_POD_AUTOSCALERS, "web")["spec"]


def current_metrics(world: World) -> Any:
    return world.find(HORIZONTAL_POD_AUTOSCALERS, "web")["status"].get("currentMetrics")


async def test_failed_hpa_metric_keeps_its_position_in_current_metrics() -> None:
    world, spec = hpa_world()
    spec["metrics"].insert(0, MEMORY)
    async with world.running(HorizontalPodAutoscalerController):
        assert [metric["type"] for metric in current_metrics(world)] == ["", "External"]


async def test_an_hpa_does_not_show_stale_values_when_its_metrics_fail() -> None:
    world, _ = hpa_world()
    async with world.running(HorizontalPodAutoscalerController):
        await world.change(HORIZONTAL_POD_AUTOSCALERS, "web", {"spec": {"metrics": [MEMORY]}})
        assert current_metrics(world) == [{"type": ""}]


async def test_hpa_resolves_scale_target_with_removed_api_version() -> None:
    world, spec = hpa_world()
    spec["scaleTargetRef"]["apiVersion"] = "apps/v1beta2"
    async with world.running(HorizontalPodAutoscalerController):
        assert world.replicas == 3


async def test_hpa_object_metric_target_type_selects_value_over_average_value() -> None:
    world, spec = hpa_world()
    source = {
        "metric": {"name": "waiting"},
        "describedObject": {"apiVersion": "v1", "kind": "Service", "name": "web"},
        "target": {"type": "Value", "value": "30", "averageValue": "10"},
    }
    spec["metrics"] = [{"type": "Object", "object": source}]
    async with world.running(HorizontalPodAutoscalerController):
        assert (world.replicas, current_metrics(world)[0]["object"]["current"]) == (1, {"value": "30"})


async def test_hpa_status_shows_memory_usage_in_binary_units() -> None:
    class WithMemory(ExternalMetricWorld):
        async def raw(self, method: str, path: str, **_: Any) -> bytes:
            usage = {"containers": [{"usage": {"memory": "1Gi"}}], "timestamp": LONG_AGO, "window": "15s"}
            return json.dumps({"items": [{"metadata": {"name": "web"}, **usage}]}).encode()

    world = WithMemory()
    world.create_deployment_and_hpa(1, 1)
    world.store(PODS, pod("web", labels={"app": "web"}))
    world.find(HORIZONTAL_POD_AUTOSCALERS, "web")["spec"]["metrics"] = [MEMORY]
    async with world.running(HorizontalPodAutoscalerController):
        assert current_metrics(world)[0]["resource"]["current"] == {"averageValue": "1Gi"}


def test_hpa_container_resource_metric_fails_for_missing_container() -> None:
    target: Object = {"metadata": {"name": "web"}, "spec": {"containers": [{"name": "app"}]}}
    with pytest.raises(replicas.NoProposal, match="container proxy not found in Pod web"):
        replicas.requests_of([target], "cpu", "proxy")


async def test_absent_owner_is_forgotten_with_its_last_reference() -> None:
    cluster = Cluster()
    for name in "ab":
        cluster.add(name, owner_reference("gone"))
    cluster.add("a")
    assert cluster.collector._dependents_of == {"uid-gone": {"uid-b"}}
    cluster.add("b")
    assert not cluster.collector._dependents_of
