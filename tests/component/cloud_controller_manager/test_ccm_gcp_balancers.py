"""Google Cloud load balancers without a cluster: user-supplied IPs, updates, partial failures."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, Ingress
from control_plane.cloud_controller_manager.providers.gcp import config, load_balancer_spec
from control_plane.cloud_controller_manager.providers.gcp.api import Api
from control_plane.cloud_controller_manager.providers.gcp.load_balancers import GcpLoadBalancers
from tests.component.cloud_controller_manager.gcp_world import PROJECT, REGION, ZONES, SimulatedGcp

NAME = "a1234567812341234123412345678901"
MADE = ("forwardingRules", "backendServices", "networkEndpointGroups", "healthChecks", "firewalls")


@pytest.fixture
def world(tmp_path: Path) -> Iterator[SimulatedGcp]:
    with SimulatedGcp(tmp_path, "testing") as world:
        world.run_instance("w0")
        yield world


@pytest.fixture
def balancers(world: SimulatedGcp, monkeypatch: pytest.MonkeyPatch) -> Iterator[GcpLoadBalancers]:
    for name, value in world.environment.items():
        monkeypatch.setenv(name, value)
    api = Api(config.load(str(world.config)))
    yield GcpLoadBalancers(api)
    api.close()


def service(annotations: dict[str, str] | None = None, **spec: Any) -> Object:
    metadata = {"name": "web", "namespace": "shop", "uid": "12345678-1234-1234-1234-123456789012"}
    return {
        "metadata": {**metadata, "annotations": annotations or {}},
        "spec": {"ports": [{"port": 80, "nodePort": 30080}], **spec},
    }


NODES: list[Object] = [{"metadata": {"name": "w0"}, "spec": {"providerID": f"gce://{PROJECT}/{ZONES[0]}/w0"}}]


def reserve_address(world: SimulatedGcp, name: str, address: str) -> None:
    body = {"name": name, "address": address, "addressType": "EXTERNAL", "networkTier": "PREMIUM"}
    world.put(f"projects/{PROJECT}/regions/{REGION}/addresses/{name}", body)


async def test_reserved_address_is_used_and_kept_after_service_deletion(
    world: SimulatedGcp, balancers: GcpLoadBalancers
) -> None:
    reserve_address(world, "mine", "192.0.2.7")
    desired = service(loadBalancerIP="192.0.2.7")
    assert await balancers.ensure_load_balancer("testing", desired, NODES) == (Ingress(ip="192.0.2.7"),)
    assert [ip["name"] for ip in world.resources_of("addresses")] == ["mine"]
    assert await balancers.get_load_balancer("testing", desired) == (Ingress(ip="192.0.2.7"),)
    await balancers.delete("testing", desired)
    assert await balancers.get_load_balancer("testing", desired) is None
    assert [ip["name"] for ip in world.resources_of("addresses")] == ["mine"]
    with pytest.raises(CloudError, match="neither static nor assigned"):
        await balancers.ensure_load_balancer("testing", service(loadBalancerIP="192.0.2.8"), NODES)
    await balancers.delete("testing", desired)
    assert [item for kind in MADE for item in world.resources_of(kind)] == [] and world.problems == []


async def test_auto_allocated_address_is_replaced_by_reserved_one_or_new_tier(
    world: SimulatedGcp, balancers: GcpLoadBalancers
) -> None:
    (first,) = await balancers.ensure_load_balancer("testing", service(), NODES)
    standard = {"cloud.google.com/network-tier": "Standard"}
    (second,) = await balancers.ensure_load_balancer("testing", service(standard), NODES)
    (rule,) = world.resources_of("forwardingRules")
    assert second != first and (rule["networkTier"], rule["IPAddress"]) == ("STANDARD", second.ip)
    await balancers.ensure_load_balancer("testing", service(), NODES)
    reserve_address(world, "mine", "192.0.2.7")
    assert await balancers.ensure_load_balancer("testing", service(loadBalancerIP="192.0.2.7"), NODES) == (
        Ingress(ip="192.0.2.7"),
    )
    assert "192.0.2.7" in {entry["IPAddress"] for entry in world.resources_of("forwardingRules")}
    await balancers.delete("testing", service())
    assert [ip["name"] for ip in world.resources_of("addresses")] == ["mine"] and world.problems == []


async def test_unchanged_load_balancer_is_not_written(
    world: SimulatedGcp, balancers: GcpLoadBalancers
) -> None:
    await balancers.ensure_load_balancer("testing", service(), NODES)
    before = dict(world.resources)
    await balancers.ensure_load_balancer("testing", service(), NODES)
    assert all(world.resources[path] is value for path, value in before.items())


async def test_load_balancer_survives_having_no_nodes(
    world: SimulatedGcp, balancers: GcpLoadBalancers
) -> None:
    created = await balancers.ensure_load_balancer("testing", service(), NODES)
    await balancers.update_nodes("testing", service(), [])
    assert world.targets() == set() and world.resources_of("networkEndpointGroups") == []
    assert await balancers.get_load_balancer("testing", service()) == created
    await balancers.update_nodes("testing", service(), NODES)
    assert world.targets() == {(ZONES[0], "w0")} and world.problems == []


async def test_partially_created_load_balancer_is_completed_and_deleted(
    world: SimulatedGcp, balancers: GcpLoadBalancers, monkeypatch: pytest.MonkeyPatch
) -> None:
    def exceed_quota(*_: object) -> None:
        raise CloudError("Quota 'BACKEND_SERVICES' exceeded")

    with monkeypatch.context() as broken:
        broken.setattr(load_balancer_spec.LoadBalancerSpec, "backend_service", exceed_quota)
        with pytest.raises(CloudError, match="Quota"):
            await balancers.ensure_load_balancer("testing", service(), NODES)
    assert await balancers.get_load_balancer("testing", service()) == ()
    await balancers.ensure_load_balancer("testing", service(), NODES)
    assert [entry["name"] for entry in world.resources_of("forwardingRules")] == [NAME]
    await balancers.delete("testing", service())
    assert [
        item for kind in (*MADE, "addresses") for item in world.resources_of(kind)
    ] == [] and world.problems == []


async def test_failed_async_operation_is_reported(world: SimulatedGcp, balancers: GcpLoadBalancers) -> None:
    world.failure = "QUOTA_EXCEEDED"
    with pytest.raises(CloudError, match=r"^QUOTA_EXCEEDED: there is no more of it"):
        await balancers.ensure_load_balancer("testing", service(), NODES)
