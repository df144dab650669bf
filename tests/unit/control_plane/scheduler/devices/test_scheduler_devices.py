"""Which devices a pod's ResourceClaims get on which node."""

import re

import numpy as np
import pytest

from control_plane.api import resource_claims
from control_plane.scheduler.custom_plugins import PluginError
from control_plane.scheduler.devices.claims import (
    CLAIM_NOT_AVAILABLE,
    PLUGIN,
    check_binding_conditions,
)
from control_plane.scheduler.filters import View
from control_plane.scheduler.pod_info import parse
from control_plane.scheduler.scores import score_dynamic_resources
from tests.unit.control_plane.scheduler.devices.device_cluster import (
    ARGS,
    DRIVER,
    DeviceCluster,
    Object,
    cel_selector,
    device,
    device_request,
    resource_slice,
)


def test_device_is_allocated_to_one_claim_on_its_node() -> None:
    config = [{"opaque": {"driver": DRIVER, "parameters": {"a": 1}}}]
    world = DeviceCluster([resource_slice("a", device("x"))], config=config)
    world.claim("first", device_request())
    world.claim("second", device_request())
    assert world.rejection_reasons("first") == {"cannot allocate all claims": 1}
    on_node = {"key": "metadata.name", "operator": "In", "values": ["a"]}
    assert world.allocate("a", "first")["first"] == {
        "devices": {
            "results": [{"request": "r", "driver": DRIVER, "pool": "a", "device": "x"}],
            "config": [{"source": "FromClass", **config[0]}],
        },
        "nodeSelector": {"nodeSelectorTerms": [{"matchFields": [on_node]}]},
    }
    assert world.rejection_reasons("first") == {CLAIM_NOT_AVAILABLE: 1}
    assert world.rejection_reasons("second") == {"cannot allocate all claims": 2}
    world.devices.allocated_devices.put("first", None)
    assert world.rejection_reasons("second") == {"cannot allocate all claims": 1}


def test_class_and_request_cel_selectors_filter_devices() -> None:
    small = device("small", attributes={"model": {"string": "m"}}, capacity={"memory": {"value": "4Gi"}})
    large = device(
        "large",
        attributes={"model": {"string": "m"}, "other.io/v": {"version": "1.2.3"}},
        capacity={"memory": {"value": "40Gi"}},
    )
    attributes = f'device.attributes["{DRIVER}"]'
    world = DeviceCluster(
        [resource_slice("a", small, large)],
        **cel_selector(f'device.driver == "{DRIVER}" && {attributes}.model == "m"'),
    )
    memory = f'device.capacity["{DRIVER}"].memory.compareTo(quantity("10Gi")) > 0'
    other_domain = 'device.attributes["other.io"].?v.hasValue() && !("none.io" in device.attributes)'
    world.claim("c", device_request("big", **cel_selector(memory)), device_request("any"))
    assert world.allocated_devices("a") == {"big": "large", "any": "small"}
    world = DeviceCluster([resource_slice("a", small, large)])
    world.claim("c", device_request(**cel_selector(other_domain)))
    assert world.allocated_devices("a") == {"r": "large"}


def test_cel_selector_error_on_one_node_rejects_all_nodes() -> None:
    incomplete = resource_slice("a", device("odd"))
    world = DeviceCluster(
        [incomplete, resource_slice("b", device("good", attributes={"healthy": {"bool": True}}))]
    )
    world.claim("c", device_request(**cel_selector(f'device.attributes["{DRIVER}"].healthy')))
    text = f"claim ns/c: selector #0 on device {DRIVER}/a/odd: CEL runtime error: no such key"
    with pytest.raises(PluginError, match=re.escape(f'running "{PLUGIN}" filter plugin: {text}')):
        world.rejection_reasons()
    # Nobody asks about nodes that others have ruled out.
    world.table.set_node({"metadata": {"name": "a"}, "spec": {"unschedulable": True}, "status": {}})
    assert world.rejection_reasons() == {"node(s) were unschedulable": 1}


def test_first_available_picks_first_satisfiable_subrequest() -> None:
    world = DeviceCluster([resource_slice("a", *(device(name) for name in "xyz"))])
    choices = [
        {"name": name, "deviceClassName": "gpu", "count": count} for name, count in (("4", 4), ("2", 2))
    ]
    settings = [
        {"requests": [f"r/{name}"], "opaque": {"driver": DRIVER, "parameters": {}}} for name in ("4", "2")
    ]
    world.claim("c", {"name": "r", "firstAvailable": choices}, device_request("s"), config=settings)
    allocation = world.allocate("a")["c"]["devices"]
    assert [result["request"] for result in allocation["results"]] == ["r/2", "r/2", "s"]
    assert [entry["requests"] for entry in allocation["config"]] == [["r/2"]]


def test_device_config_applies_to_requests_it_names() -> None:
    world = DeviceCluster([resource_slice("a", device("x"), device("y"))])
    choices = [{"name": name, "deviceClassName": "gpu"} for name in "ab"]
    opaque = {"driver": DRIVER, "parameters": {}}
    subrequests, all_requests = ["r/a", "r/b"], ["r", "s"]
    settings = [{"requests": subrequests, "opaque": opaque}, {"requests": all_requests, "opaque": opaque}]
    world.claim("c", {"name": "r", "firstAvailable": choices}, device_request("s"), config=settings)
    configs = world.allocate("a")["c"]["devices"]["config"]
    assert [entry.get("requests") for entry in configs] == [subrequests, None]


def test_nodes_satisfying_first_subrequest_score_higher() -> None:
    fast = device("f", attributes={"fast": {"bool": True}})
    slow = device("s", attributes={"fast": {"bool": False}})
    world = DeviceCluster([resource_slice("a", slow), resource_slice("b", slow, fast)])
    selector = cel_selector(f'device.attributes["{DRIVER}"].fast')
    choices = [
        {"name": "fast", "deviceClassName": "gpu", **selector},
        {"name": "any", "deviceClassName": "gpu"},
    ]
    world.claim("c", {"name": "r", "firstAvailable": choices})
    view = View(world.table, lambda _: {}, None, None, world.devices)
    node_scores = score_dynamic_resources(view, world.pod("c"), world.table.live_rows_mask)
    assert isinstance(node_scores, np.ndarray)
    assert [int(node_scores[world.table.row_by_node_name[name]]) for name in "ab"] == [87, 100]
    world.claim("plain", device_request())
    assert not np.any(score_dynamic_resources(view, world.pod("plain"), world.table.live_rows_mask))


@pytest.mark.parametrize(
    ("constraint", "chosen"),
    [
        ({"matchAttribute": f"{DRIVER}/numa"}, {"r": "y", "s": "z"}),
        ({"distinctAttribute": f"{DRIVER}/numa"}, {"r": "x", "s": "y"}),
        ({"matchAttribute": f"{DRIVER}/numa", "requests": ["r"]}, {"r": "x", "s": "w"}),
    ],
)
def test_device_constraints_apply_across_requests(constraint: Object, chosen: dict[str, str]) -> None:
    zones = {"w": None, "x": 0, "y": 1, "z": 1}
    devices = [
        device(name, attributes={} if zone is None else {"numa": {"int": zone}})
        for name, zone in zones.items()
    ]
    world = DeviceCluster([resource_slice("a", *devices)])
    world.claim("c", device_request("r"), device_request("s"), constraints=[constraint])
    assert world.allocated_devices("a") == chosen


def test_allocation_mode_all_waits_for_complete_pool() -> None:
    half = resource_slice("a", device("x"), count=2)
    world = DeviceCluster([half])
    world.claim("c", device_request(allocationMode="All"))
    message = f"asks for all devices, but resource pool {DRIVER}/a is currently being updated"
    with pytest.raises(PluginError, match=re.escape(message)):
        world.rejection_reasons()
    old = resource_slice("a", device("old"), generation=0)
    world = DeviceCluster([old, half, resource_slice("a", device("y"), count=2)])
    world.claim("c", device_request(allocationMode="All"))
    results = world.allocate("a")["c"]["devices"]["results"]
    assert [result["device"] for result in results] == ["x", "y"]
    sizes = [device(size, capacity={"memory": {"value": size}}) for size in ("4Gi", "8Gi")]
    world = DeviceCluster([resource_slice("a", *sizes)])
    world.claim("c", device_request(allocationMode="All", capacity={"requests": {"memory": "6Gi"}}))
    assert world.allocated_devices("a") == {"r": "8Gi"}


def test_invalid_resource_pools_are_reported() -> None:
    world = DeviceCluster([resource_slice("a", device("x"), device("x"))])
    world.claim("c", device_request())
    assert world.rejection_reasons() == {
        "invalid resource pools were encountered": 1,
        "cannot allocate all claims": 1,
    }


def test_tainted_devices_require_tolerations() -> None:
    taint = {"key": "broken", "effect": "NoSchedule"}
    rule = {"spec": {"deviceSelector": {"driver": DRIVER, "device": "y"}, "taint": taint}}
    world = DeviceCluster([resource_slice("a", device("x", taints=[taint]), device("y"))], rules=[rule])
    world.claim("c", device_request())
    assert world.rejection_reasons() == {"cannot allocate all claims": 2}
    broken_tolerations = [{"key": "broken", "operator": "Exists"}]
    world.claim("c", device_request(tolerations=broken_tolerations))
    assert world.allocate("a")["c"]["devices"]["results"][0]["tolerations"] == broken_tolerations


def test_admin_access_allocates_devices_that_are_in_use() -> None:
    world = DeviceCluster([resource_slice("a", device("x"))])
    world.claim("user", device_request())
    world.claim("admin", device_request(adminAccess=True, allocationMode="All"))
    assert world.allocated_devices("a", "user") == {"r": "x"}
    result = world.allocate("a", "admin")["admin"]["devices"]["results"][0]
    assert (result["device"], result["adminAccess"]) == ("x", True)
    world.devices.allocated_devices.put("user", None)
    world.claim("user", device_request())
    assert world.allocated_devices("a", "user") == {"r": "x"}


def test_resource_slice_node_selection_limits_allocation() -> None:
    zone = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "zone", "operator": "In", "values": ["b"]}]}]}
    world = DeviceCluster([resource_slice("net", device("x"), nodeSelector=zone)])
    world.claim("c", device_request())
    assert world.rejection_reasons() == {"cannot allocate all claims": 1}
    assert world.allocate("b")["c"]["nodeSelector"] == zone
    per_device = [device("one", nodeName="a"), device("any", allNodes=True)]
    world = DeviceCluster([resource_slice("net", *per_device, perDeviceNodeSelection=True)])
    world.claim("c", device_request(count=2))
    assert world.rejection_reasons() == {"cannot allocate all claims": 1}
    world.claim("c", device_request())
    assert "nodeSelector" not in world.allocate("b")["c"]


def test_shared_devices_are_allocated_by_consumable_capacity() -> None:
    policy = {"default": "1Gi", "validRange": {"min": "1Gi", "step": "1Gi", "max": "6Gi"}}
    memory = {"memory": {"value": "8Gi", "requestPolicy": policy}}
    world = DeviceCluster([resource_slice("a", device("x", allowMultipleAllocations=True, capacity=memory))])
    for name, amount in (("a", "4500M"), ("b", "2Gi"), ("c", "2Gi"), ("d", "7Gi")):
        world.claim(name, device_request(capacity={"requests": {"memory": amount}}))
    first = world.allocate("a", "a")["a"]["devices"]["results"][0]
    assert first["consumedCapacity"] == {"memory": "5Gi"}
    assert first["shareID"]
    assert world.allocated_devices("a", "b") == {"r": "x"}
    assert world.rejection_reasons("c") == {"cannot allocate all claims": 2}
    world.devices.allocated_devices.put("a", None)
    assert world.rejection_reasons("c") == {"cannot allocate all claims": 1}
    assert world.rejection_reasons("d") == {"cannot allocate all claims": 2}


def test_partitionable_devices_consume_shared_counters() -> None:
    def partition_device(name: str, amount: str) -> Object:
        counters = {"memory": {"value": amount}}
        return device(name, consumesCounters=[{"counterSet": "card", "counters": counters}])

    shared = resource_slice("a", count=2)
    shared["spec"]["sharedCounters"] = [{"name": "card", "counters": {"memory": {"value": "10"}}}]
    world = DeviceCluster(
        [
            shared,
            resource_slice(
                "a",
                partition_device("whole", "10"),
                partition_device("half", "5"),
                partition_device("rest", "5"),
                count=2,
            ),
        ]
    )
    world.claim("two", device_request(count=2))
    assert sorted(result["device"] for result in world.allocate("a")["two"]["devices"]["results"]) == [
        "half",
        "rest",
    ]
    world.claim("more", device_request())
    assert world.rejection_reasons("more") == {"cannot allocate all claims": 2}


def test_pod_waiting_for_resource_claims_reports_reason() -> None:
    world = DeviceCluster([resource_slice("a", device("x"))])
    world.claim("c", {"name": "r", "exactly": {"deviceClassName": "none"}})
    assert world.devices.unschedulable_reason(world.pod("none")) == 'resourceclaim "none" not found'
    assert world.devices.unschedulable_reason(world.pod("c")) == "request r: device class none does not exist"
    world.claim("c", device_request())
    assert world.devices.unschedulable_reason(world.pod("c")) == ""
    world.devices.in_flight_allocations.add("c")
    text = "resource claim ns/c is in the process of being allocated"
    assert world.devices.unschedulable_reason(world.pod("c")) == text
    info = world.pod("c")
    info.pod["spec"]["resourceClaims"] = [{"name": "c", "resourceClaimTemplateName": "t"}]
    info = parse(info.pod)
    assert world.devices.unschedulable_reason(info) == 'pod "ns/p": ResourceClaim not created yet'
    info.pod["status"] = {"resourceClaimStatuses": [{"name": "c", "resourceClaimName": "c"}]}
    assert "was not created for pod ns/p" in world.devices.unschedulable_reason(info)


def test_device_allocation_search_times_out() -> None:
    times = iter(range(10**6))
    world = DeviceCluster([resource_slice("a", *(device(str(number)) for number in range(20)))])
    world.devices._timer = lambda: next(times) / 100
    world.claim("c", device_request("r", count=10), device_request("s", count=11, **cel_selector("true")))
    assert "timed out trying to allocate devices" in world.rejection_reasons()


def test_device_binding_conditions_report_readiness_and_failure() -> None:
    result = {"driver": DRIVER, "pool": "a", "device": "x", "bindingConditions": ["Ready"]}
    result["bindingFailureConditions"] = ["Broken"]
    claim: Object = {"metadata": {"name": "c"}, "status": {"allocation": {"devices": {"results": [result]}}}}
    assert check_binding_conditions(claim) is None
    device_status = {"driver": DRIVER, "pool": "a", "device": "x"}
    claim["status"]["devices"] = [{**device_status, "conditions": [{"type": "Ready", "status": "True"}]}]
    assert check_binding_conditions(claim) == ""
    claim["status"]["devices"] = [
        {**device_status, "conditions": [{"type": "Broken", "status": "True", "reason": "No"}]}
    ]
    assert "binding failed: reason=No" in (check_binding_conditions(claim) or "")
    assert resource_claims.allocation_of(claim)


@pytest.mark.parametrize("cause", ["failure", "timeout"])
def test_resource_claim_with_failed_device_binding_is_deallocatable(cause: str) -> None:
    slow = device("x", bindingConditions=["Ready"], bindingFailureConditions=["Broken"])
    world = DeviceCluster([resource_slice("a", slow, allNodes=True)])
    world.claim("c", device_request())
    allocation = world.allocate("a")["c"]
    assert world.rejection_reasons() == {}
    assert world.devices.find_claim_to_deallocate(world.pod(), world.table, ARGS) is None
    if cause == "timeout":
        allocation["allocationTimestamp"] = "2000-01-01T00:00:00Z"
    else:
        broken = [{"type": "Broken", "status": "True"}]
        world.claims["c"]["status"]["devices"] = [
            {"driver": DRIVER, "pool": "a", "device": "x", "conditions": broken}
        ]
    assert world.rejection_reasons() == {CLAIM_NOT_AVAILABLE: 2}
    assert world.devices.find_claim_to_deallocate(world.pod(), world.table, ARGS) is world.claims["c"]
