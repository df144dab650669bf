"""Pods with ResourceClaims, using the scheduler's permissions. The test acts as the DRA driver."""

from collections.abc import Iterator

import pytest

from tests.component.scheduler.device_objects import (
    API,
    CLAIMS,
    claim_status,
    pod_spec_with_claim,
    publish_devices,
)
from tests.component.scheduler.scheduler_bench import Bench
from tests.support.waiting import eventually


@pytest.fixture
def devices(bench: Bench) -> Iterator[Bench]:
    """A DeviceClass that matches all devices."""
    assert bench.admin.post(f"{API}/deviceclasses", {"metadata": {"name": "gpu"}, "spec": {}}).status == 201
    yield bench
    # First the pods: one that waits would claim what becomes free.
    bench.empty()
    for path in (CLAIMS, f"{API}/resourceslices", f"{API}/deviceclasses"):
        for item in bench.admin.get(path).json["items"]:
            name = item["metadata"]["name"]
            bench.admin.merge_patch(f"{path}/{name}", {"metadata": {"finalizers": None}})
            bench.admin.request("DELETE", f"{path}/{name}")


def create_resource_claim(bench: Bench, name: str) -> None:
    spec = {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}}
    assert bench.admin.post(CLAIMS, {"metadata": {"name": name}, "spec": spec}).status == 201


def test_pod_is_scheduled_where_resource_claim_gets_a_device(devices: Bench) -> None:
    for name in ("without", "with"):
        devices.node(name)
    devices.pod("p", **pod_spec_with_claim("mine"))
    assert 'resourceclaim "mine" not found' in devices.message("p")
    create_resource_claim(devices, "mine")
    eventually(lambda: "2 cannot allocate all claims" in devices.message("p"))
    publish_devices(devices, "with", "only")
    assert devices.scheduled_node("p") == "with"
    actual = claim_status(devices, "mine")
    assert actual["allocation"]["devices"]["results"][0]["device"] == "only"
    assert [user["name"] for user in actual["reservedFor"]] == ["p"]
    assert devices.admin.get(f"{CLAIMS}/mine").json["metadata"]["finalizers"]

    # A second pod shares the claim; another claim gets nothing until the device is free.
    devices.pod("sharing", **pod_spec_with_claim("mine"))
    assert devices.scheduled_node("sharing") == "with"
    create_resource_claim(devices, "late")
    devices.pod("waiting", **pod_spec_with_claim("late"))
    assert "2 cannot allocate all claims" in devices.message("waiting")
    free = {"status": {"allocation": None, "reservedFor": None}}
    assert devices.admin.merge_patch(f"{CLAIMS}/mine/status", free).status == 200
    assert devices.scheduled_node("waiting") == "with"


def test_unreserved_resource_claim_is_reallocated_when_node_is_unusable(devices: Bench) -> None:
    for name in ("first", "second"):
        devices.node(name)
        publish_devices(devices, name, "x")
    create_resource_claim(devices, "moves")
    devices.pod("p", nodeSelector={"kubernetes.io/hostname": "first"}, **pod_spec_with_claim("moves"))
    assert devices.scheduled_node("p") == "first"
    unreserve = {"status": {"reservedFor": None}}
    assert devices.admin.merge_patch(f"{CLAIMS}/moves/status", unreserve).status == 200
    devices.pod("q", nodeSelector={"kubernetes.io/hostname": "second"}, **pod_spec_with_claim("moves"))
    assert devices.scheduled_node("q") == "second"
    assert claim_status(devices, "moves")["allocation"]["devices"]["results"][0]["pool"] == "second"


def test_extended_resource_request_is_allocated_a_dra_device(devices: Bench) -> None:
    devices.node("n")
    limits = {"test.example/gpu": "1"}
    container = {"name": "c", "image": "i", "resources": {"limits": limits}}
    devices.pod("p", containers=[container])
    assert "Insufficient test.example/gpu" in devices.message("p")
    publish_devices(devices, "n", "x")
    spec = {"spec": {"extendedResourceName": "test.example/gpu"}}
    assert devices.admin.merge_patch(f"{API}/deviceclasses/gpu", spec).status == 200
    assert devices.scheduled_node("p") == "n"
    extended = devices.admin.get("/api/v1/namespaces/default/pods/p").json["status"][
        "extendedResourceClaimStatus"
    ]
    assert [entry["containerName"] for entry in extended["requestMappings"]] == ["c"]
    actual = claim_status(devices, extended["resourceClaimName"])
    assert actual["allocation"]["devices"]["results"][0]["device"] == "x"
    assert [user["name"] for user in actual["reservedFor"]] == ["p"]
    # The class's own name means the same, and there is no other device.
    limits = {"deviceclass.resource.kubernetes.io/gpu": "1"}
    devices.pod("q", containers=[{**container, "resources": {"limits": limits}}])
    assert "cannot allocate all claims" in devices.message("q")


def test_resource_claim_from_earlier_scheduling_attempt_is_deleted(devices: Bench) -> None:
    devices.node("n")
    publish_devices(devices, "n", "x")
    limits = {"deviceclass.resource.kubernetes.io/gpu": "1"}
    container = {"name": "c", "image": "i", "resources": {"limits": limits}}
    devices.pod("p", schedulingGates=[{"name": "wait"}], containers=[container])
    pod = devices.admin.get("/api/v1/namespaces/default/pods/p").json
    owner = {
        "apiVersion": "v1",
        "kind": "Pod",
        "name": "p",
        "uid": pod["metadata"]["uid"],
        "controller": True,
    }
    meta = {
        "name": "left",
        "annotations": {"resource.kubernetes.io/extended-resource-claim": "true"},
        "ownerReferences": [owner],
        "finalizers": ["resource.kubernetes.io/delete-protection"],
    }
    requests = [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]
    body = {"metadata": meta, "spec": {"devices": {"requests": requests}}}
    assert devices.admin.post(CLAIMS, body).status == 201
    result = {"request": "r", "driver": "gpu.io", "pool": "n", "device": "x"}
    allocated = {"status": {"allocation": {"devices": {"results": [result]}}}}
    assert devices.admin.merge_patch(f"{CLAIMS}/left/status", allocated).status == 200
    open_ = {"spec": {"schedulingGates": None}}
    assert devices.admin.merge_patch("/api/v1/namespaces/default/pods/p", open_).status == 200
    assert devices.scheduled_node("p") == "n"
    assert devices.admin.get(f"{CLAIMS}/left").status == 404
