"""What is written to a pod's ResourceClaims before binding, and what remains if it is not bound."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.resource_claims import FINALIZER
from control_plane.api.resources import RESOURCE_CLAIMS
from control_plane.controller_manager.context import ControllerContext
from control_plane.scheduler.devices.binder import DeviceBinder, DevicesNotBound
from control_plane.scheduler.devices.claims import DevicePlan
from control_plane.scheduler.devices.slices import DeviceId
from control_plane.scheduler.pod_info import parse
from tests.unit.control_plane.controller_manager.world import World
from tests.unit.control_plane.scheduler.devices.device_cluster import BinderHarness

DEVICE = DeviceId("gpu.io", "a", "x")
RESULT = {"request": "r", "driver": "gpu.io", "pool": "a", "device": "x"}
ENTRY = {"name": "c", "resourceClaimName": "c"}
INFO = parse({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": {"resourceClaims": [ENTRY]}})


@contextlib.asynccontextmanager
async def reserved_device_plan(world: World) -> AsyncIterator[tuple[DeviceBinder, DevicePlan]]:
    """One ResourceClaim whose device is allocated but not yet written to the API."""
    meta = {"name": "c", "namespace": "ns"}
    claim = world.store(RESOURCE_CLAIMS, {"metadata": meta, "spec": {"devices": {}}, "status": {}})
    plan = DevicePlan(((claim, {"devices": {"results": [RESULT]}}),))
    harnesses: list[BinderHarness] = []

    def build(context: ControllerContext) -> BinderHarness:
        harnesses.append(BinderHarness(context))
        return harnesses[0]

    async with world.running(build):
        harnesses[0].binder.reserve(plan)
        yield harnesses[0].binder, plan


async def test_resource_claim_stays_allocated_when_pod_binding_fails() -> None:
    world = World()
    async with reserved_device_plan(world) as (binder, plan):
        # Somebody else changes the claim at the same time.
        await world.change(RESOURCE_CLAIMS, "c", {"metadata": {"labels": {"a": "b"}}})
        assert DEVICE in binder.devices.allocated_devices.exclusive_devices
        await binder.bind(plan, INFO, lambda: True, 10.0)
        binder.release(plan)
        claim = world.find(RESOURCE_CLAIMS, "c")
        assert claim["metadata"]["finalizers"] == [FINALIZER]
        assert claim["status"]["reservedFor"] == [{"resource": "pods", "name": "p", "uid": "u"}]
        await binder.unreserve(plan, INFO)
        await world.clock.advance(0)
        status = world.find(RESOURCE_CLAIMS, "c")["status"]
        assert not status["reservedFor"]
        assert status["allocation"]["devices"]["results"] == [RESULT]
        assert DEVICE in binder.devices.allocated_devices.exclusive_devices


async def test_devices_are_released_when_claim_allocation_write_fails() -> None:
    world = World()

    def fail(call: str) -> None:
        if call == "status resourceclaims":
            raise StatusError(403, "Forbidden", "no")

    world.fail = fail
    async with reserved_device_plan(world) as (binder, plan):
        with pytest.raises(StatusError):
            await binder.bind(plan, INFO, lambda: True, 10.0)
        assert binder.devices.in_flight_allocations
        binder.release(plan)
        assert not binder.devices.in_flight_allocations
        assert DEVICE not in binder.devices.allocated_devices.exclusive_devices


async def test_pod_is_not_bound_if_its_resource_claim_is_removed_while_it_waits_for_the_device() -> None:
    world = World()
    async with reserved_device_plan(world) as (binder, plan):
        allocation = {"devices": {"results": [RESULT | {"bindingConditions": ["Attached"]}]}}
        binding = asyncio.create_task(
            binder.bind(DevicePlan(((plan.claims[0][0], allocation),)), INFO, lambda: True, 600.0)
        )
        await world.clock.advance(0)
        assert not binding.done()
        world.remove(RESOURCE_CLAIMS, "c", "ns")
        with pytest.raises(DevicesNotBound, match="got deleted"):
            await binding
