"""Pods are evicted when their devices are tainted, and DeviceTaintRules report the progress."""

from control_plane.api.meta import format_time, get_condition, is_deleting
from control_plane.api.resources import DEVICE_TAINT_RULES, PODS, RESOURCE_CLAIMS
from control_plane.controller_manager.node.device_taints import DeviceTaintEvictionController
from tests.unit.control_plane.controller_manager.tainted_devices import (
    store_pod,
    store_resource_claim,
    store_resource_slice,
    store_taint_rule,
)
from tests.unit.control_plane.controller_manager.world import World


def eviction_condition(world: World) -> tuple[str, str, str]:
    condition = get_condition(world.find(DEVICE_TAINT_RULES, "r", ""), "EvictionInProgress") or {}
    return condition["status"], condition["reason"], condition["message"]


async def test_pod_is_evicted_when_driver_taints_its_device() -> None:
    world = World()
    store_resource_slice(world)
    store_pod(world)
    async with world.running(DeviceTaintEvictionController):
        assert not is_deleting(world.find(PODS, "p"))
        # What an old generation of the pool says does not count.
        store_resource_slice(world, {"key": "k", "effect": "NoExecute"}, name="old", generation=0)
        store_resource_slice(world, {"key": "k", "effect": "NoSchedule"})
        await world.clock.advance(0)
        assert not is_deleting(world.find(PODS, "p"))
        store_resource_slice(
            world, {"key": "k", "effect": "NoExecute", "timeAdded": format_time(world.clock.now())}
        )
        await world.clock.advance(0)
        evicted = world.find(PODS, "p")
        assert is_deleting(evicted)
        assert (get_condition(evicted, "DisruptionTarget") or {})["reason"] == "DeletionByDeviceTaintManager"
        assert world.events() == ["DeviceTaintManagerEviction"]


async def test_device_taint_toleration_delays_eviction_and_cancellation_is_reported() -> None:
    world = World()
    store_pod(world)
    user = world.find(RESOURCE_CLAIMS, "c")["status"]["reservedFor"][0]
    store_resource_claim(
        world, user, tolerations=[{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 60}]
    )
    async with world.running(DeviceTaintEvictionController):
        store_taint_rule(world)
        await world.clock.advance(50)
        assert not is_deleting(world.find(PODS, "p"))
        assert eviction_condition(world) == (
            "True",
            "PodsPendingEviction",
            "1 pod needs to be evicted in 1 namespace.",
        )
        world.remove(DEVICE_TAINT_RULES, "r", "")
        await world.clock.advance(60)
        assert not is_deleting(world.find(PODS, "p"))
        assert world.events() == ["DeviceTaintManagerEviction"]
        store_taint_rule(world)
        await world.clock.advance(61)
        assert is_deleting(world.find(PODS, "p"))
        await world.clock.advance(20)
        assert eviction_condition(world) == (
            "False",
            "Completed",
            "1 pod evicted since starting the controller.",
        )


async def test_device_taint_rule_without_effect_reports_what_it_would_evict() -> None:
    world = World()
    store_resource_slice(world)
    store_pod(world)
    async with world.running(DeviceTaintEvictionController):
        store_taint_rule(world, "None", device="x")
        await world.clock.advance(0)
        status, reason, message = eviction_condition(world)
        assert (status, reason) == ("False", "NoEffect")
        assert message.startswith(
            "1 published device selected. 1 allocated device selected. "
            "1 pod would be evicted in 1 namespace if the effect was NoExecute."
        )
        await world.clock.advance(10)
        changed = world.find(DEVICE_TAINT_RULES, "r", "")
        spec = {**changed["spec"], "taint": {"key": "k", "effect": "NoSchedule"}}
        world.store(DEVICE_TAINT_RULES, {**changed, "spec": spec})
        await world.clock.advance(0)
        assert eviction_condition(world)[1] == "OtherEffect"
        assert not is_deleting(world.find(PODS, "p"))


async def test_device_taint_evicts_pod_with_extended_resource_claim() -> None:
    world = World()
    store_pod(world, extendedResourceClaimStatus={"resourceClaimName": "c", "requestMappings": []})
    async with world.running(DeviceTaintEvictionController):
        store_taint_rule(world, device="other")
        await world.clock.advance(0)
        assert not is_deleting(world.find(PODS, "p"))
        store_taint_rule(world, device="x")
        await world.clock.advance(0)
        assert is_deleting(world.find(PODS, "p"))
