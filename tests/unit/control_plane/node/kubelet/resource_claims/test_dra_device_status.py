"""The health of DRA devices, and extended resources that are backed by a ResourceClaim."""

from typing import Any

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.resource_claims.health import Health
from control_plane.node.kubelet.resource_claims.proto import dra_pb2 as dra


def health_response(device: str, health: int, **fields: Any) -> dra.NodeWatchResourcesResponse:
    device_health = dra.DeviceHealth(
        device={"pool_name": "p", "device_name": device}, health=health, **fields
    )
    return dra.NodeWatchResourcesResponse(devices=[device_health])


async def test_device_health_becomes_unknown_after_timeout() -> None:
    clock, changes = FakeClock(), list[set[tuple[str, str]]]()
    health = Health(clock, changes.append)
    health.apply_report(health_response("x", 1))
    health.apply_report(health_response("x", 1))
    health.apply_report(health_response("y", 2, message="é" * 600, health_check_timeout_seconds=90))
    assert changes == [{("p", "x")}, {("p", "y")}]
    message = health.device_health("p", "y")["message"]
    assert len(message.encode()) <= 1024
    assert message.endswith("é...")
    await clock.advance(31)
    health.expire_reports()
    assert (health.device_health("p", "x"), health.device_health("p", "y")["health"]) == (
        {"health": "Unknown"},
        "Unhealthy",
    )
    assert changes[-1] == {("p", "x")}


def test_health_of_too_many_devices_is_ignored_but_known_ones_are_updated(monkeypatch) -> None:
    monkeypatch.setattr("control_plane.node.kubelet.limits.DRA_HEALTH_DEVICES", 1)
    health = Health(FakeClock(), lambda _: None)
    for device, state in (("x", 1), ("y", 1), ("x", 2)):
        health.apply_report(health_response(device, state))
    assert [health.device_health("p", name)["health"] for name in "xy"] == ["Unhealthy", "Unknown"]


def test_extended_resource_backed_by_claim_is_removed_from_requests() -> None:
    amounts = {"cpu": "1", "test/card": "1"}
    containers = [{"name": name, "resources": {"limits": amounts, "requests": amounts}} for name in "ab"]
    pod: dict[str, Any] = {"spec": {"containers": containers}}
    assert pod_util.without_dra_resources(pod) is pod
    mapping = {"containerName": "a", "resourceName": "test/card", "requestName": "r"}
    pod["status"] = {"extendedResourceClaimStatus": {"resourceClaimName": "c", "requestMappings": [mapping]}}
    first, second = pod_util.without_dra_resources(pod)["spec"]["containers"]
    assert first["resources"] == {"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}
    assert second["resources"]["limits"] == amounts
