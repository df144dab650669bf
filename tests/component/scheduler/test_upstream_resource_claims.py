"""The control plane checks of upstream's DRA e2e specs, with the scheduler and the ResourceClaim controller
together. The test acts as the driver.

Source: kubernetes/test/e2e/dra/dra.go (the contexts "control plane").
"""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.component.scheduler.device_objects import (
    API,
    CLAIMS,
    claim_status,
    pod_spec_with_claim,
    publish_devices,
)
from tests.component.scheduler.scheduler_bench import PODS, Bench
from tests.support.waiting import eventually

TEMPLATES = f"{API}/namespaces/default/resourceclaimtemplates"
CLASSES = f"{API}/deviceclasses"
FROM_CLASS = {"opaque": {"driver": "gpu.io", "parameters": {"x": "y"}}}
FROM_CLAIM = {"opaque": {"driver": "gpu.io", "parameters": {"a": "b"}}}


@pytest.fixture(scope="module", autouse=True)
def controllers(shared_bench: Bench) -> None:
    shared_bench.start_controllers("resourceclaim-controller", "device-taint-eviction-controller")


@pytest.fixture
def claims(bench: Bench) -> Iterator[Bench]:
    """A DeviceClass and a ResourceClaimTemplate with configuration, and a shareable ResourceClaim."""
    post(bench, CLASSES, "gpu", {"config": [FROM_CLASS]})
    post(bench, TEMPLATES, "one", {"spec": claim_spec("gpu")})
    post(bench, CLAIMS, "shared", claim_spec("gpu"))
    yield bench
    bench.empty()
    for path in (CLAIMS, TEMPLATES, f"{API}/resourceslices", CLASSES):
        bench.admin.request("DELETE", path)
    eventually(lambda: not bench.admin.get(CLAIMS).json["items"])


def post(bench: Bench, path: str, name: str, spec: dict[str, Any]) -> None:
    response = bench.admin.post(path, {"metadata": {"name": name}, "spec": spec})
    assert response.status == 201, response.body


def claim_spec(device_class: str, **exactly: Any) -> dict[str, Any]:
    request = {"name": "r", "exactly": {"deviceClassName": device_class, **exactly}}
    return {"devices": {"requests": [request], "config": [FROM_CLAIM]}}


def pod_spec_with_claim_template(template: str = "one") -> dict[str, Any]:
    """A pod with its own ResourceClaim."""
    return {"resourceClaims": [{"name": "mine", "resourceClaimTemplateName": template}]}


def generated_claim_name(bench: Bench, pod: str) -> str:
    return str(bench.get(pod)["status"]["resourceClaimStatuses"][0]["resourceClaimName"])


def test_device_class_and_claim_config_reach_allocation(claims: Bench) -> None:
    claims.node("n1")
    publish_devices(claims, "n1", "x")
    claims.pod("p", **pod_spec_with_claim_template())
    assert claims.scheduled_node("p") == "n1"
    configs = claim_status(claims, generated_claim_name(claims, "p"))["allocation"]["devices"]["config"]
    assert configs == [{"source": "FromClass", **FROM_CLASS}, {"source": "FromClaim", **FROM_CLAIM}]


def test_device_is_allocated_to_one_pod_at_a_time(claims: Bench) -> None:
    claims.node("n1")
    publish_devices(claims, "n1", "x")
    remaining = {f"p{number}" for number in range(4)}
    for name in remaining:
        claims.pod(name, **pod_spec_with_claim_template())

    def placed_now() -> set[str]:
        return {name for name in remaining if claims.get(name)["spec"].get("nodeName")}

    while remaining:
        placed = eventually(placed_now)
        assert len(placed) == 1
        remaining -= placed
        claims.delete(placed.pop())


def test_shared_resource_claim_is_deallocated_after_last_pod(claims: Bench) -> None:
    claims.node("n1")
    publish_devices(claims, "n1", "x")
    names = [f"p{number}" for number in range(4)]
    for name in names:
        claims.pod(name, **pod_spec_with_claim("shared"))
    for name in names:
        assert claims.scheduled_node(name) == "n1"
    assert len(claim_status(claims, "shared")["reservedFor"]) == 4
    for name in names:
        assert "allocation" in claim_status(claims, "shared")
        claims.delete(name)
    eventually(lambda: "allocation" not in claim_status(claims, "shared"))


def test_pod_is_retried_when_device_class_is_created_or_changed(claims: Bench) -> None:
    claims.node("n1")
    publish_devices(claims, "n1", "x", "y")
    post(claims, TEMPLATES, "late", {"spec": claim_spec("late")})
    claims.pod("p", **pod_spec_with_claim_template("late"))
    assert "device class late does not exist" in claims.message("p")
    post(claims, CLASSES, "late", {"selectors": [{"cel": {"expression": "false"}}]})
    eventually(lambda: "1 cannot allocate all claims" in claims.message("p"))
    response = claims.admin.merge_patch(f"{CLASSES}/late", {"spec": {"selectors": None}})
    assert response.status == 200, response.body
    assert claims.scheduled_node("p") == "n1"


def test_pod_is_scheduled_when_status_says_no_resource_claim_is_needed(claims: Bench) -> None:
    claims.node("n1")
    claims.pod("p", **pod_spec_with_claim_template("nobody-made-it"))
    status_patch = {"status": {"resourceClaimStatuses": [{"name": "mine"}]}}
    assert claims.admin.merge_patch(f"{PODS}/p/status", status_patch).status == 200
    assert claims.scheduled_node("p") == "n1"


def test_pod_can_use_allocated_and_new_resource_claims_together(claims: Bench) -> None:
    claims.node("n1")
    publish_devices(claims, "n1", "x", "y")
    claims.pod("first", **pod_spec_with_claim("shared"))
    assert claims.scheduled_node("first") == "n1"
    resource_claims = [
        *pod_spec_with_claim("shared")["resourceClaims"],
        *pod_spec_with_claim_template()["resourceClaims"],
    ]
    claims.pod("second", resourceClaims=resource_claims)
    assert claims.scheduled_node("second") == "n1"
    assert claim_status(claims, generated_claim_name(claims, "second"))["allocation"]["devices"]["results"]


def test_dra_pods_are_scheduled_across_all_nodes_with_devices(claims: Bench) -> None:
    nodes = {f"n{number}" for number in range(4)}
    for name in nodes:
        claims.node(name)
        publish_devices(claims, name, "x")
    for name in nodes:
        claims.pod(f"on-{name}", **pod_spec_with_claim_template())
    assert {claims.scheduled_node(f"on-{name}") for name in nodes} == nodes


def test_cel_selector_error_on_one_node_fails_scheduling(claims: Bench) -> None:
    devices = {"n1": {"exists": {"bool": True}}, "n2": {"healthy": {"bool": False}}}
    for name, attributes in devices.items():
        claims.node(name)
        pool = {"name": name, "generation": 1, "resourceSliceCount": 1}
        spec = {"driver": "gpu.io", "pool": pool, "nodeName": name}
        post(
            claims,
            f"{API}/resourceslices",
            name,
            {**spec, "devices": [{"name": "x", "attributes": attributes}]},
        )
    expression = 'device.attributes["gpu.io"].exists'
    post(
        claims, TEMPLATES, "odd", {"spec": claim_spec("gpu", selectors=[{"cel": {"expression": expression}}])}
    )
    claims.pod("p", **pod_spec_with_claim_template("odd"))
    condition = eventually(lambda: claims.wait_for_scheduled_condition("p"))
    assert (condition["status"], condition["reason"]) == ("False", "SchedulerError")
    assert "CEL runtime error: no such key: exists" in condition["message"]


@pytest.mark.parametrize("end", ["Succeeded", "Failed"])
def test_extended_resource_device_is_freed_when_pod_terminates(claims: Bench, end: str) -> None:
    claims.node("n1")
    publish_devices(claims, "n1", "x")
    limits = {"deviceclass.resource.kubernetes.io/gpu": "1"}
    container = {"name": "c", "image": "i", "resources": {"limits": limits}}
    claims.pod("first", containers=[container], restartPolicy="Never")
    assert claims.scheduled_node("first") == "n1"
    claims.pod("second", containers=[container])
    assert "1 cannot allocate all claims" in claims.message("second")
    assert claims.admin.merge_patch(f"{PODS}/first/status", {"status": {"phase": end}}).status == 200
    assert claims.scheduled_node("second") == "n1"


def test_device_taint_evicts_pod_and_blocks_new_pods(claims: Bench) -> None:
    claims.node("n1")
    publish_devices(claims, "n1", "x")
    claims.pod("p", **pod_spec_with_claim("shared"))
    assert claims.scheduled_node("p") == "n1"
    rules = f"{API}/devicetaintrules"
    taint = {"key": "broken", "effect": "NoExecute"}
    post(claims, rules, "x-is-broken", {"deviceSelector": {"driver": "gpu.io"}, "taint": taint})
    eventually(lambda: claims.admin.get(f"{PODS}/p").status == 404)
    claims.pod("stranger", **pod_spec_with_claim_template())
    assert "1 cannot allocate all claims" in claims.message("stranger")
    tolerated = {"key": "broken", "operator": "Exists", "effect": "NoExecute"}
    post(claims, TEMPLATES, "brave", {"spec": claim_spec("gpu", tolerations=[tolerated])})
    claims.pod("guest", **pod_spec_with_claim_template("brave"))
    assert claims.scheduled_node("guest") == "n1"
    assert claims.admin.request("DELETE", f"{rules}/x-is-broken").status == 200
