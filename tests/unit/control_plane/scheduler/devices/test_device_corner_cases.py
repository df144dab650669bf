"""Failing selectors, shared ResourceClaims and scores in Dynamic Resource Allocation."""

import asyncio
import contextlib

import msgspec
import pytest

from control_plane.api.resource_claims import EXTENDED_ANNOTATION, FINALIZER
from control_plane.api.resources import DEVICE_CLASSES, RESOURCE_CLAIMS, RESOURCE_SLICES
from control_plane.scheduler import resource_scores
from control_plane.scheduler.custom_plugins import PluginError
from control_plane.scheduler.devices.binder import DevicesNotBound
from control_plane.scheduler.devices.claims import DevicePlan
from control_plane.scheduler.devices.slices import DeviceId, Slices
from control_plane.scheduler.filters import View
from control_plane.scheduler.plugin_arguments import Arguments
from control_plane.scheduler.pod_info import parse
from tests.unit.control_plane.controller_manager.world import World as ApiServer
from tests.unit.control_plane.scheduler.devices import extended_resources as extended
from tests.unit.control_plane.scheduler.devices.device_cluster import (
    ARGS,
    DRIVER,
    BinderHarness,
    DeviceCluster,
    cel_selector,
    device,
    device_request,
    resource_slice,
)

LARGE = device("large", attributes={"model": {"string": "large"}})
IS_LARGE = cel_selector(f'device.attributes["{DRIVER}"].model == "large"')
X = DeviceId(DRIVER, "a", "x")
TABLE = DeviceCluster([]).table


def allocation_of(pool, name):
    return {"devices": {"results": [{"driver": DRIVER, "pool": pool, "device": name}]}}


def test_device_selector_is_not_evaluated_beyond_needed_devices():
    world = DeviceCluster([resource_slice("a", LARGE, device("without-model"))])
    world.claim("one", device_request(**IS_LARGE))
    world.claim("two", device_request(count=2, **IS_LARGE))
    with pytest.raises(PluginError, match="CEL runtime error"):
        world.rejection_reasons("two")
    assert world.allocated_devices("a", "one") == {"r": "large"}


def test_device_selector_is_not_evaluated_on_allocated_devices():
    world = DeviceCluster([resource_slice("a", device("without-model"), LARGE)])
    world.claim("c", device_request(**IS_LARGE))
    world.devices.allocated_devices.put("other", allocation_of("a", "without-model"))
    assert world.allocated_devices("a") == {"r": "large"}


def test_device_selector_skips_device_of_earlier_request():
    world = DeviceCluster([resource_slice("a", device("without-model"), LARGE)])
    world.claim("c", device_request("any"), device_request("large", **IS_LARGE))
    assert world.allocated_devices("a") == {"any": "without-model", "large": "large"}


def test_resource_pools_are_ordered_by_driver_then_name():
    longer_driver = resource_slice("a", device("second"))
    longer_driver["spec"]["driver"] = f"{DRIVER}.example"
    world = DeviceCluster([longer_driver, resource_slice("a", device("first"))])
    world.claim("c", device_request())
    assert world.allocated_devices("a") == {"r": "first"}


def test_node_resources_score_counts_dra_devices_of_extended_resource():
    cluster = extended.Cluster()
    slices = [
        resource_slice(node, device("x"), device("y"), device("z"), device("w"))
        for node in ("claims", "none")
    ]
    cluster.devices.slices = Slices(lambda: slices)
    cluster.devices.allocated_devices.put("other", allocation_of("none", "x"))
    strategy = {"type": "MostAllocated", "resources": [{"name": "test/gpu"}]}
    fit_args = msgspec.convert({"scoringStrategy": strategy}, type(Arguments().node_resources_fit))
    view = View(cluster.table, lambda _: {}, None, Arguments(node_resources_fit=fit_args), cluster.devices)
    scores = resource_scores.score_node_resources_fit(view, cluster.info(1), cluster.table.live_rows_mask)
    assert {node: scores[row] for node, row in cluster.table.row_by_node_name.items()} == {
        "plain": 50,
        "claims": 25,
        "none": 50,
    }


def pod_using_claim(name, group=""):
    spec = {"resourceClaims": [{"name": "c", "resourceClaimName": "c"}]}
    spec["schedulingGroup"] = {"podGroupName": group}
    return parse({"metadata": {"name": name, "namespace": "ns", "uid": name}, "spec": spec})


@contextlib.asynccontextmanager
async def running_device_binder(server, **device_fields):
    server.store(DEVICE_CLASSES, {"metadata": {"name": "gpu"}, "spec": {}})
    server.store(RESOURCE_SLICES, resource_slice("a", device("x", **device_fields)))
    spec = {"devices": {"requests": [device_request()]}}
    server.store(RESOURCE_CLAIMS, {"metadata": {"name": "c", "namespace": "ns"}, "spec": spec})
    harness = BinderHarness(server.context)
    async with server.running(lambda _: harness):
        yield harness.binder


def reserve(binder, info):
    assert binder.devices.unschedulable_reason(info) == ""
    plan = binder.devices.plan_allocations(info, TABLE, TABLE.row_by_node_name["a"], ARGS)
    binder.reserve(plan)
    return plan


async def test_resource_claim_can_be_shared_while_first_pod_awaits_device_binding():
    server = ApiServer()
    async with running_device_binder(server, bindingConditions=["Attached"]) as binder:
        plan = reserve(binder, pod_using_claim("a"))
        assert "in the process of being allocated" in binder.devices.unschedulable_reason(
            pod_using_claim("b")
        )
        waiting = asyncio.create_task(binder.bind(plan, pod_using_claim("a"), lambda: True, 600))
        await server.clock.advance(0)
        waiting.cancel()
        assert binder.devices.unschedulable_reason(pod_using_claim("b")) == ""


@pytest.mark.parametrize("is_waiting", [False, True], ids=["before-reservation", "while-waiting"])
async def test_pod_is_not_bound_if_its_resource_claim_is_deallocated_meanwhile(is_waiting):
    server, first, second = ApiServer(), pod_using_claim("a"), pod_using_claim("b")

    async def start_binding(plan, info):
        task = asyncio.create_task(binder.bind(plan, info, lambda: True, 600))
        await server.clock.advance(0)
        return task

    async with running_device_binder(server, bindingConditions=["Attached"]) as binder:
        binding = await start_binding(reserve(binder, first), first)
        shared_plan = reserve(binder, second)
        if not is_waiting:
            binding.cancel()
        server.store(RESOURCE_CLAIMS, {**server.find(RESOURCE_CLAIMS, "c"), "status": {}})
        await server.clock.advance(0)
        if not is_waiting:
            binding = await start_binding(shared_plan, second)
        with pytest.raises(DevicesNotBound, match="got deallocated elsewhere"):
            await binding
        assert not server.find(RESOURCE_CLAIMS, "c")["status"]


def test_prioritized_list_falls_back_from_and_to_all_devices():
    world = DeviceCluster([resource_slice("a", device("x"), device("y"))])
    every = {"name": "every", "deviceClassName": "gpu", "allocationMode": "All"}
    many = {"name": "many", "deviceClassName": "gpu", "count": 3}
    world.claim("c", {"name": "r", "firstAvailable": [many, every]})
    assert world.allocated_devices("a").keys() == {"r/every"}
    world.devices.allocated_devices.put("c", None)
    world.devices.allocated_devices.put("other", allocation_of("a", "x"))
    world.claim("c", {"name": "r", "firstAvailable": [every, {"name": "one", "deviceClassName": "gpu"}]})
    assert world.allocated_devices("a") == {"r/one": "y"}


async def test_gang_pods_share_new_resource_claim_allocation():
    server, members = ApiServer(), [pod_using_claim(f"member-{index}", "g") for index in range(8)]
    async with running_device_binder(server) as binder:
        plans = [reserve(binder, info) for info in members]
        assert binder.devices.unschedulable_reason(pod_using_claim("stranger", "other"))
        assert binder.devices.rejected_nodes_by_reason(members[1], TABLE, ARGS).popitem()[1][
            TABLE.row_by_node_name["b"]
        ]
        binder.release(plans[0])
        assert X in binder.devices.allocated_devices.exclusive_devices
        pairs = zip(plans[1:], members[1:], strict=True)
        await asyncio.gather(*(binder.bind(plan, info, lambda: True, 10) for plan, info in pairs))
        for plan in plans[1:]:
            binder.release(plan)
        assert len(server.find(RESOURCE_CLAIMS, "c")["status"]["reservedFor"]) == 7
        assert (binder.devices.allocated_devices.exclusive_devices, binder.devices.in_flight_allocations) == (
            {X: 1},
            set(),
        )


async def test_deleting_extended_resource_claim_keeps_other_finalizers():
    server = ApiServer()
    metadata = {
        "name": "generated",
        "namespace": "ns",
        "annotations": {EXTENDED_ANNOTATION: "true"},
        "ownerReferences": [{"uid": "a", "controller": True}],
        "finalizers": [FINALIZER, "example.com/audit"],
    }
    server.store(RESOURCE_CLAIMS, {"metadata": metadata, "spec": {}})
    async with running_device_binder(server) as binder:
        await binder.unreserve(DevicePlan((), ({"requestName": "r"},)), pod_using_claim("a"))
        assert server.find(RESOURCE_CLAIMS, "generated")["metadata"]["finalizers"] == ["example.com/audit"]


@pytest.mark.parametrize(
    ("requests", "message"),
    [
        (
            [device_request(capacity={"requests": {"memory": "-1Gi"}})],
            f'request r: checking capacity for device {X}: capacity "memory": capacity value is negative$',
        ),
        (
            [device_request("r", count=30), device_request("s", count=3)],
            "request s: adding 3 devices exceeds the claim limit of 32, with 30 already accounted for$",
        ),
        ([device_request(**IS_LARGE)], r"no such key: model\. consider using CEL optional chaining"),
    ],
)
def test_invalid_device_request_is_a_scheduler_error(requests, message):
    shared = device("x", allowMultipleAllocations=True, capacity={"memory": {"value": "1Gi"}})
    world = DeviceCluster([resource_slice("a", shared)])
    world.claim("c", *requests)
    with pytest.raises(PluginError, match=message):
        world.rejection_reasons()
