"""Azure load balancers without a cluster: user-supplied IPs, updates and third-party entries."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, Ingress
from control_plane.cloud_controller_manager.providers.azure import config
from control_plane.cloud_controller_manager.providers.azure.api import Api, ApiError
from control_plane.cloud_controller_manager.providers.azure.load_balancers import AzureLoadBalancers
from kubeforge.config import cloud, providers
from tests.component.cloud_controller_manager.azure_world import LOCATION, NETWORK, SimulatedAzure

NAME = "a1234567812341234123412345678901"
PREFIX = "service.beta.kubernetes.io/azure-"


@pytest.fixture
def world(tmp_path: Path) -> Iterator[SimulatedAzure]:
    with SimulatedAzure(tmp_path, "testing") as world:
        yield world


@pytest.fixture
def api(world: SimulatedAzure, monkeypatch: pytest.MonkeyPatch) -> Iterator[Api]:
    for name, value in world.environment.items():
        monkeypatch.setenv(name, value)
    api = Api(config.load(str(world.config)))
    yield api
    api.close()


@pytest.fixture
def balancers(api: Api) -> AzureLoadBalancers:
    return AzureLoadBalancers(api)


def service(annotations: dict[str, str] | None = None, **spec: Any) -> Object:
    metadata = {"name": "web", "namespace": "shop", "uid": "12345678-1234-1234-1234-123456789012"}
    prefixed = {PREFIX + key: value for key, value in (annotations or {}).items()}
    return {
        "metadata": {**metadata, "annotations": prefixed},
        "spec": {"ports": [{"port": 80, "nodePort": 30080}], **spec},
    }


def node(name: str, address: str, *, control_plane: bool = False) -> Object:
    labels = {"node-role.kubernetes.io/control-plane": ""} if control_plane else {}
    addresses = [{"type": "InternalIP", "address": address}]
    return {"metadata": {"name": name, "labels": labels}, "status": {"addresses": addresses}}


NODES = [node("w0", "10.80.0.1")]


def reserve_address(world: SimulatedAzure, name: str, address: str) -> None:
    body = {"location": LOCATION, "properties": {"ipAddress": address}}
    world.put(f"{NETWORK}/publicIPAddresses/{name}", body)


@pytest.mark.parametrize(
    "asked",
    [
        service(loadBalancerIP="192.0.2.7"),
        service({"pip-name": "mine"}),
        service({"load-balancer-ipv4": "192.0.2.7"}),
    ],
    ids=["by the field", "by name", "by annotation"],
)
async def test_existing_public_ip_is_used_and_kept_after_service_deletion(
    world: SimulatedAzure, balancers: AzureLoadBalancers, asked: Object
) -> None:
    reserve_address(world, "mine", "192.0.2.7")
    # The own one, which is there first, is given back.
    await balancers.ensure_load_balancer("testing", service(), NODES)
    assert await balancers.ensure_load_balancer("testing", asked, NODES) == (Ingress(ip="192.0.2.7"),)
    assert [ip["name"] for ip in world.resources_of("publicIPAddresses")] == ["mine"]
    (rule,) = world.rules().values()
    assert rule["destinationAddressPrefix"] == "192.0.2.7"
    await balancers.delete("testing", asked)
    assert await balancers.get_load_balancer("testing", asked) is None
    assert [ip["name"] for ip in world.resources_of("publicIPAddresses")] == ["mine"] and world.problems == []


@pytest.mark.parametrize(
    ("asked", "problem"),
    [
        (service(loadBalancerIP="192.0.2.8"), "192.0.2.8 was not found in resource group testing"),
        (service({"pip-name": "nobodys"}), "the public IP address .*/nobodys does not exist"),
    ],
)
async def test_missing_public_ip_is_reported(
    balancers: AzureLoadBalancers, asked: Object, problem: str
) -> None:
    with pytest.raises(CloudError, match=problem):
        await balancers.ensure_load_balancer("testing", asked, NODES)


async def test_internal_load_balancer_uses_requested_subnet_and_ip(
    world: SimulatedAzure, balancers: AzureLoadBalancers
) -> None:
    internal = {"load-balancer-internal": "true", "load-balancer-internal-subnet": "balancers"}
    desired = service(internal, loadBalancerIP="10.80.7.7")
    assert await balancers.ensure_load_balancer("testing", desired, NODES) == (Ingress(ip="10.80.7.7"),)
    (balancer,) = world.resources_of("loadBalancers")
    (frontend,) = balancer["properties"]["frontendIPConfigurations"]
    assert frontend["properties"]["privateIPAllocationMethod"] == "Static"
    assert frontend["properties"]["subnet"]["id"].endswith("/virtualNetworks/nodes/subnets/balancers")


async def test_reconcile_skips_noop_writes_and_keeps_foreign_probes(
    world: SimulatedAzure, balancers: AzureLoadBalancers
) -> None:
    await balancers.ensure_load_balancer("testing", service(), NODES)
    key = f"{NETWORK}/loadBalancers/testing".lower()
    foreign = {"name": "somebodys", "properties": {"protocol": "Tcp", "port": 1, "intervalInSeconds": 5}}
    world.resources[key]["properties"]["probes"].append(foreign)
    etag = world.resources[key]["etag"]
    await balancers.ensure_load_balancer("testing", service(), NODES)
    assert world.resources[key]["etag"] == etag
    await balancers.ensure_load_balancer("testing", service(sessionAffinity="ClientIP"), NODES)
    assert world.resources[key]["etag"] != etag
    names = {probe["name"] for probe in world.resources[key]["properties"]["probes"]}
    assert names == {"somebodys", f"{NAME}-TCP-80"} and world.problems == []


async def test_control_plane_nodes_are_not_in_backend_pool(
    world: SimulatedAzure, balancers: AzureLoadBalancers
) -> None:
    await balancers.ensure_load_balancer(
        "testing", service(), [*NODES, node("cp", "10.80.0.9", control_plane=True)]
    )
    (balancer,) = world.resources_of("loadBalancers")
    (pool,) = balancer["properties"]["backendAddressPools"]
    assert [member["name"] for member in pool["properties"]["loadBalancerBackendAddresses"]] == ["w0"]


async def test_control_plane_is_in_backend_pool_with_the_installed_configuration(
    world: SimulatedAzure, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed = providers.CLOUDS["azure"].controller_config("testing", cloud.CloudSettings(), None)
    world.config.write_text(json.dumps(json.loads(installed) | json.loads(world.config.read_text())))
    for name, value in world.environment.items():
        monkeypatch.setenv(name, value)
    with contextlib.closing(Api(config.load(str(world.config)))) as api:
        nodes = [node("cp1", "10.80.0.9", control_plane=True)]
        await AzureLoadBalancers(api).ensure_load_balancer("testing", service(), nodes)
    (balancer,) = world.resources_of("loadBalancers")
    (pool,) = balancer["properties"]["backendAddressPools"]
    assert [member["name"] for member in pool["properties"]["loadBalancerBackendAddresses"]] == ["cp1"]


async def test_azure_put_with_stale_etag_is_rejected(world: SimulatedAzure, api: Api) -> None:
    await AzureLoadBalancers(api).ensure_load_balancer("testing", service(), NODES)
    resource_id = f"{NETWORK}/loadBalancers/testing"
    current = await api.get(resource_id)
    with pytest.raises(ApiError, match="Azure returned 412 PreconditionFailed"):
        await api.put(resource_id, current, etag="older")


async def test_failed_async_operation_is_reported_and_retry_succeeds(
    world: SimulatedAzure, balancers: AzureLoadBalancers
) -> None:
    world.failure = "PublicIPCountLimitReached"
    with pytest.raises(CloudError, match=r"failed with PublicIPCountLimitReached: .*no more of it"):
        await balancers.ensure_load_balancer("testing", service(), NODES)
    assert await balancers.ensure_load_balancer("testing", service(), NODES)
