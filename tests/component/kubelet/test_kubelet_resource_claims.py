"""DRA devices with a real kubelet and containerd. The test acts as the scheduler."""

from collections.abc import Iterator
from typing import Any

import pytest

from control_plane.node.kubelet.devices.proto import pod_resources_pb2 as api
from tests.component.kubelet.claim_driver import NAME, ClaimDriver
from tests.component.kubelet.node_machine import NODE, Node
from tests.component.kubelet.pods import SLEEP, call_pod_resources_api
from tests.support.waiting import eventually

GROUP = "/apis/resource.k8s.io/v1"
CLAIMS = f"{GROUP}/namespaces/default/resourceclaims"


@pytest.fixture(scope="module")
def driver(node: Node) -> Iterator[ClaimDriver]:
    new_driver = ClaimDriver(node.folder / "kubelet")
    new_driver.start()
    eventually(
        lambda: new_driver.registration_statuses and new_driver.registration_statuses[-1].plugin_registered,
        "the driver is registered",
    )
    assert node.server.admin.post(f"{GROUP}/deviceclasses", {"metadata": {"name": "cards"}}).status == 201
    yield new_driver
    node.delete_all_pods()
    new_driver.stop()


def create_resource_claim(node: Node, name: str) -> None:
    requests = [
        {"name": request_name, "exactly": {"deviceClassName": "cards"}} for request_name in ("big", "small")
    ]
    body = {"metadata": {"name": name}, "spec": {"devices": {"requests": requests}}}
    response = node.server.admin.post(CLAIMS, body)
    assert response.status == 201, response.body


def allocate_claim(node: Node, name: str, pod: str) -> None:
    """Allocates the ResourceClaim's devices and reserves it for one pod."""
    results = [
        {"request": request_name, "driver": NAME, "pool": "p", "device": device}
        for request_name, device in (("big", "card0"), ("small", "card1"))
    ]
    user = {"resource": "pods", "name": pod, "uid": node.pod(pod)["metadata"]["uid"]}
    status = {"allocation": {"devices": {"results": results}}, "reservedFor": [user]}
    response = node.server.admin.merge_patch(f"{CLAIMS}/{name}/status", {"status": status})
    assert response.status == 200, response.body


def pod_spec_with_claim(name: str, **claim_fields: str) -> dict[str, Any]:
    container = {"name": "c", "command": SLEEP, "resources": {"claims": [{"name": "gpu", **claim_fields}]}}
    return {"resourceClaims": [{"name": "gpu", "resourceClaimName": name}], "containers": [container]}


def event_messages(node: Node, name: str) -> str:
    path = f"/api/v1/namespaces/default/events?fieldSelector=involvedObject.name={name}"
    return "\n".join(event["message"] for event in (node.object(path) or {})["items"])


def test_dra_devices_are_prepared_before_start_and_unprepared_after_exit(
    node: Node, driver: ClaimDriver
) -> None:
    create_resource_claim(node, "mine")
    node.create("painter", pod_spec_with_claim("mine", request="small"))
    eventually(
        lambda: "is not allowed to use ResourceClaim mine" in event_messages(node, "painter"), "it waits"
    )
    driver.error_message = "the card is cold"
    allocate_claim(node, "mine", "painter")
    eventually(
        lambda: (
            "NodePrepareResources failed for ResourceClaim mine: the card is cold"
            in event_messages(node, "painter")
        ),
        "the driver's reason is told",
    )
    driver.error_message = ""
    node.wait_ready("painter")
    pod_resources = call_pod_resources_api(
        node, "List", api.ListPodResourcesRequest(), api.ListPodResourcesResponse
    ).pod_resources
    [resource] = (
        next(entry for entry in pod_resources if entry.name == "painter").containers[0].dynamic_resources
    )
    assert (
        resource.claim_name,
        [claim_resource.device_name for claim_resource in resource.claim_resources],
    ) == ("mine", ["card1"])
    driver.calls.clear()
    node.stop()
    node.delete("painter", grace=0)
    node.start()
    eventually(lambda: driver.calls == [("unprepare", "mine")], "what it left is given back")


def test_pod_status_reports_claimed_device_health(node: Node, driver: ClaimDriver) -> None:
    create_resource_claim(node, "watched")
    node.create("patient", pod_spec_with_claim("watched", request="big"))
    eventually(lambda: node.pod("patient"), "the pod is there")
    allocate_claim(node, "watched", "patient")
    node.wait_ready("patient")

    def resource_statuses() -> list[Any]:
        return node.pod("patient")["status"]["containerStatuses"][0].get("allocatedResourcesStatus") or []

    def expected(**health_fields: str) -> list[Any]:
        return [{"name": "claim:gpu/big", "resources": [{"resourceID": f"{NAME}/p/card0", **health_fields}]}]

    eventually(lambda: resource_statuses() == expected(health="Unknown"), "nobody has told yet")
    driver.report_health("card1", 2)
    driver.report_health("card0", 1)
    eventually(lambda: resource_statuses() == expected(health="Healthy"), "the driver has told")
    driver.report_health("card0", 2, "97 degrees")
    eventually(
        lambda: resource_statuses() == expected(health="Unhealthy", message="97 degrees"), "it got worse"
    )
    node.delete("patient")
    node.wait_until_deleted("patient")


def test_extended_resource_request_gets_dra_devices(node: Node, driver: ClaimDriver) -> None:
    """What the scheduler writes for ``limits: {test/card: 1}``."""
    create_resource_claim(node, "made")
    resources = {"limits": {"test.example/card": "1"}}
    container = {"name": "c", "command": SLEEP, "resources": resources}
    node.create("oldstyle", {"nodeName": "", "containers": [container]})
    allocate_claim(node, "made", "oldstyle")
    mapping = {"containerName": "c", "resourceName": "test.example/card", "requestName": "small"}
    status = {"extendedResourceClaimStatus": {"resourceClaimName": "made", "requestMappings": [mapping]}}
    path = "/api/v1/namespaces/default/pods/oldstyle"
    assert node.server.admin.merge_patch(f"{path}/status", {"status": status}).status == 200
    target = {"metadata": {"name": "oldstyle"}, "target": {"kind": "Node", "name": NODE}}
    assert node.server.admin.post(f"{path}/binding", target).status == 201
    node.wait_ready("oldstyle")
    pod_resources = call_pod_resources_api(
        node, "List", api.ListPodResourcesRequest(), api.ListPodResourcesResponse
    ).pod_resources
    [resource] = (
        next(entry for entry in pod_resources if entry.name == "oldstyle").containers[0].dynamic_resources
    )
    assert (
        resource.claim_name,
        [claim_resource.device_name for claim_resource in resource.claim_resources],
    ) == ("made", ["card1"])
    assert node.pod("oldstyle")["status"]["extendedResourceClaimStatus"]["resourceClaimName"] == "made"
    node.delete("oldstyle")
    node.wait_until_deleted("oldstyle")
    assert driver.calls[-1] == ("unprepare", "made")


def test_cdi_devices_unsupported_by_runtime_are_named_in_pod_status(node: Node, driver: ClaimDriver) -> None:
    info = (node.object(f"/api/v1/nodes/{NODE}") or {})["status"]["nodeInfo"]
    if not info["containerRuntimeVersion"].startswith("containerd://1.6."):
        pytest.skip("containerd knows CDI devices")
    driver.cdi = ["cards.test/card=0"]
    create_resource_claim(node, "theirs")
    node.create("singer", pod_spec_with_claim("theirs"))
    eventually(lambda: node.pod("singer"), "the pod is there")
    allocate_claim(node, "theirs", "singer")
    failed_pod = node.wait("singer", lambda pod: "CDI device" in str(pod["status"]), "it is told")
    assert "cards.test/card=0 is not supported by the container runtime" in str(failed_pod["status"])
    node.delete("singer")
    node.wait_until_deleted("singer")
    assert driver.calls[-1] == ("unprepare", "theirs")
    driver.cdi = []


@pytest.fixture
def quick_slice_cleanup(node: Node, driver: ClaimDriver) -> Iterator[None]:
    """Restarts the kubelet so that it waits 1 second for a stopped driver instead of 30."""
    manager = "control_plane.node.kubelet.resource_claims.manager"
    node.stop()
    # A kubelet that starts deletes every slice of its node. That must be over before the test creates one.
    pool = {"name": "p", "generation": 1, "resourceSliceCount": 1}
    stale = {"metadata": {"name": "stale"}, "spec": {"driver": "a.example", "nodeName": NODE, "pool": pool}}
    assert node.server.admin.post(f"{GROUP}/resourceslices", stale).status == 201
    driver.registration_statuses.clear()
    node.start(periods={f"{manager}._DRIVER_ABSENT_SECONDS": 1, f"{manager}._CLEANUP_INTERVAL_SECONDS": 0.2})
    eventually(lambda: not node.object(f"{GROUP}/resourceslices/stale"), "the stale slice is gone")
    eventually(lambda: driver.registration_statuses, "the driver is registered")
    yield
    node.stop()
    node.start()


@pytest.mark.usefixtures("quick_slice_cleanup")
def test_resource_slices_are_deleted_when_dra_driver_stops(node: Node, driver: ClaimDriver) -> None:
    pool = {"name": "p", "generation": 1, "resourceSliceCount": 1}
    spec = {"driver": NAME, "nodeName": NODE, "pool": pool, "devices": [{"name": "card0"}]}
    assert (
        node.server.admin.post(f"{GROUP}/resourceslices", {"metadata": {"name": "s"}, "spec": spec}).status
        == 201
    )
    driver.stop()
    eventually(lambda: not node.object(f"{GROUP}/resourceslices/s"), "the slice is gone", seconds=60)


def test_dra_driver_with_unsupported_version_is_rejected(node: Node, driver: ClaimDriver) -> None:
    driver.stop()
    driver.registration_statuses.clear()
    driver.versions = ["v1alpha4.Node"]
    driver.start()
    eventually(lambda: driver.registration_statuses, "the driver is answered")
    assert "only v1.DRAPlugin and v1beta1.DRAPlugin are" in driver.registration_statuses[0].error
