"""Nodes, load balancers and routes in Azure."""

from typing import Any

import pytest
from azure.mgmt.network import models

from control_plane.api.meta import Object
from control_plane.api.resources import NODES, SERVICES
from tests.component.cloud_controller_manager.azure_world import LOCATION, NETWORK, ApiRejection, check
from tests.component.cloud_controller_manager.conftest import Cloud
from tests.component.cloud_controller_manager.objects import (
    FINALIZER,
    load_balancer_address,
    node_if_initialized,
    register_node,
    service,
    set_ready,
)

INTERNAL = {"service.beta.kubernetes.io/azure-load-balancer-internal": "true"}


async def _add_workers(cloud: Cloud, *names: str) -> list[str]:
    """The IDs of the worker VMs."""
    machines = [cloud.world.create_vm(name, zone) for zone, name in enumerate(names, 1)]
    for name in names:
        await register_node(cloud, name)
    for name in names:
        await cloud.wait_for_object(NODES, name, node_if_initialized)
    return machines


def _balancer_entries(balancer: Any, kind: str) -> dict[str, Any]:
    return {entry["name"]: entry["properties"] for entry in balancer["properties"].get(kind) or ()}


def _backend_pool_members(cloud: Cloud) -> set[tuple[str, str]]:
    members = {
        (entry["name"], entry["properties"]["ipAddress"])
        for balancer in cloud.world.resources_of("loadBalancers")
        for pool in _balancer_entries(balancer, "backendAddressPools").values()
        for entry in pool.get("loadBalancerBackendAddresses", ())
    }
    return members


async def test_vm_and_scale_set_nodes_are_deleted_or_tainted_with_their_vm(
    azure: Cloud,
) -> None:
    first, terminated, stopped = await _add_workers(azure, "w1", "gone", "stopped")
    member = azure.world.create_vm("pool000001", 2, scale_set="pool")
    await register_node(azure, "pool000001")
    node = await azure.wait_for_object(NODES, "pool000001", node_if_initialized)
    assert node["spec"]["providerID"] == f"azure://{member}"
    assert node["metadata"]["labels"]["topology.kubernetes.io/zone"] == f"{LOCATION}-2"
    node = await azure.client.get(NODES, "w1")
    assert node["spec"]["providerID"] == f"azure://{first}"
    labels = node["metadata"]["labels"]
    assert labels["node.kubernetes.io/instance-type"] == "Standard_D2s_v5"
    zone, region = labels["topology.kubernetes.io/zone"], labels["topology.kubernetes.io/region"]
    assert (zone, region) == (f"{LOCATION}-1", LOCATION)
    addresses = {
        (entry["type"], entry["address"].rpartition(".")[0]) for entry in node["status"]["addresses"]
    }
    assert addresses == {("InternalIP", "10.80.0"), ("ExternalIP", "198.51.100"), ("Hostname", "")}
    for name in ("gone", "stopped"):
        await set_ready(azure, name, "True")
    del azure.world.resources[terminated.lower()]
    azure.world.stop(stopped)
    for name in ("gone", "stopped"):
        await set_ready(azure, name, "Unknown")
    await azure.wait_for_object(NODES, "gone", lambda node: node is None)
    shutdown = "node.cloudprovider.kubernetes.io/shutdown"

    def has_shutdown_taint(node: Object | None) -> bool:
        return any(taint["key"] == shutdown for taint in (node or {})["spec"].get("taints", ()))

    await azure.wait_for_object(NODES, "stopped", has_shutdown_taint)


async def test_pod_cidr_routes_are_added_and_removed_with_nodes(azure: Cloud) -> None:
    for number, name in enumerate(("a", "b")):
        azure.world.create_vm(name)
        await register_node(azure, name, f"10.244.{number}.0/24")
    nodes = [await azure.wait_for_object(NODES, name, node_if_initialized) for name in ("a", "b")]
    hops = [
        next(entry["address"] for entry in node["status"]["addresses"] if entry["type"] == "InternalIP")
        for node in nodes
    ]
    expected = {"10.244.0.0/24": hops[0], "10.244.1.0/24": hops[1]}
    await azure.eventually(lambda: azure.world.routes() == expected, "both routes")
    # Somebody bends one; one's node leaves.
    key = f"{NETWORK}/routeTables/nodes".lower()
    routes = azure.world.resources[key]["properties"]["routes"]
    next(route for route in routes if route["name"] == "a")["properties"]["nextHopIpAddress"] = "10.80.0.200"
    await azure.eventually(lambda: azure.world.routes() == expected, "the route as it was")
    await azure.client.delete(NODES, "b")
    del expected["10.244.1.0/24"]
    await azure.eventually(lambda: azure.world.routes() == expected, "one route less")


async def test_services_share_load_balancer_until_last_one_is_deleted(
    azure: Cloud,
) -> None:
    world = azure.world
    await _add_workers(azure, "w0", "w1")
    ranges = ["198.51.100.0/24"]
    desired = service("web", loadBalancerSourceRanges=ranges, sessionAffinity="ClientIP")
    await azure.client.create(SERVICES, desired, "default")
    lb_address = await azure.wait_for_object(SERVICES, "web", load_balancer_address, "default")
    created = await azure.client.get(SERVICES, "web", "default")
    name = ("a" + created["metadata"]["uid"].replace("-", ""))[:32]
    assert created["metadata"]["finalizers"] == [FINALIZER]
    (balancer,) = world.resources_of("loadBalancers")
    assert (balancer["name"], balancer["sku"]) == ("testing", {"name": "Standard"})
    public = next(ip for ip in world.resources_of("publicIPAddresses") if ip["name"] == f"testing-{name}")
    assert public["properties"]["ipAddress"] == lb_address
    frontend = _balancer_entries(balancer, "frontendIPConfigurations")[name]
    assert frontend["publicIPAddress"]["id"] == public["id"]
    rule = _balancer_entries(balancer, "loadBalancingRules")[f"{name}-TCP-80"]
    assert (rule["frontendPort"], rule["backendPort"], rule["enableFloatingIP"]) == (80, 80, True)
    assert rule["loadDistribution"] == "SourceIP"
    probe = _balancer_entries(balancer, "probes")[f"{name}-TCP-80"]
    assert (probe["protocol"], probe["port"]) == ("Tcp", created["spec"]["ports"][0]["nodePort"])
    assert {entry[0] for entry in _backend_pool_members(azure)} == {"w0", "w1"}
    (allowed,) = world.rules().values()
    assert (allowed["sourceAddressPrefix"], allowed["destinationAddressPrefix"]) == (ranges[0], lb_address)
    assert (allowed["destinationPortRanges"], allowed["priority"]) == (["80"], 500)

    # Another Service, a node more, a node that wants no traffic.
    await azure.client.create(SERVICES, service("other"), "default")
    await azure.wait_for_object(SERVICES, "other", load_balancer_address, "default")
    (balancer,) = world.resources_of("loadBalancers")
    assert len(_balancer_entries(balancer, "frontendIPConfigurations")) == 2
    assert {entry["priority"] for entry in world.rules().values()} == {500, 501}
    await _add_workers(azure, "w2")
    label = {"metadata": {"labels": {"node.kubernetes.io/exclude-from-external-load-balancers": ""}}}
    await azure.client.patch(NODES, "w0", label)
    await azure.eventually(
        lambda: {entry[0] for entry in _backend_pool_members(azure)} == {"w1", "w2"}, "other members"
    )

    # Other ports, of both protocols; local traffic.
    change: Object = {
        "ports": [{"name": "dns", "port": 53}, {"name": "dns-udp", "port": 53, "protocol": "UDP"}],
        "externalTrafficPolicy": "Local",
        "loadBalancerSourceRanges": None,
    }
    changed = await azure.client.patch(SERVICES, "web", {"spec": change}, "default")

    def rules() -> bool:
        (balancer,) = world.resources_of("loadBalancers")
        own_rules = {key for key in _balancer_entries(balancer, "loadBalancingRules") if key.startswith(name)}
        return own_rules == {f"{name}-TCP-53", f"{name}-UDP-53"}

    await azure.eventually(rules, "both rules")
    (balancer,) = world.resources_of("loadBalancers")
    probe = _balancer_entries(balancer, "probes")[f"{name}-local"]
    assert (probe["port"], probe["requestPath"]) == (changed["spec"]["healthCheckNodePort"], "/healthz")
    names = {f"{name}-TCP-Internet", f"{name}-UDP-Internet"}
    await azure.eventually(
        lambda: {entry for entry in world.rules() if entry.startswith(name)} == names, "the new rules"
    )
    for service_name in ("web", "other"):
        await azure.client.delete(SERVICES, service_name, "default")
        await azure.wait_for_object(SERVICES, service_name, lambda obj: obj is None, "default")
    assert world.resources_of("loadBalancers") == [] and world.rules() == {}
    assert not any(ip["name"].startswith("testing-") for ip in world.resources_of("publicIPAddresses"))


async def test_load_balancer_turns_internal_reports_bad_annotation_and_is_removed(azure: Cloud) -> None:
    await _add_workers(azure, "w0")
    await azure.client.create(SERVICES, service("web"), "default")
    first = await azure.wait_for_object(SERVICES, "web", load_balancer_address, "default")
    await azure.client.patch(SERVICES, "web", {"metadata": {"annotations": INTERNAL}}, "default")
    second = await azure.wait_for_object(
        SERVICES,
        "web",
        lambda obj: load_balancer_address(obj) != first and load_balancer_address(obj),
        "default",
    )
    assert second.startswith("10.80.9.")
    (balancer,) = azure.world.resources_of("loadBalancers")
    assert balancer["name"] == "testing-internal"
    (allowed,) = azure.world.rules().values()
    assert (allowed["sourceAddressPrefix"], allowed["destinationAddressPrefix"]) == ("VirtualNetwork", second)
    unsupported = {"service.beta.kubernetes.io/azure-pls-create": "true"}
    await azure.client.create(SERVICES, service("wrong", unsupported), "default")

    async def has_failure_event() -> bool:
        return "SyncLoadBalancerFailed" in await azure.event_reasons("Service")

    await azure.eventually(has_failure_event, "the event")
    await azure.client.patch(SERVICES, "web", {"spec": {"type": "ClusterIP"}}, "default")
    await azure.wait_for_object(
        SERVICES, "web", lambda obj: obj and not obj["metadata"].get("finalizers"), "default"
    )
    assert azure.world.resources_of("loadBalancers") == []


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        ({"colour": "blue"}, "unknown field of SecurityRule"),
        ({"properties": {"protocol": "SCTP"}}, "'SCTP' is none of"),
        ({"properties": {"priority": "500"}}, "'500' is no int"),
        ({"properties": {"provisioningState": "Succeeded"}}, "is the server's to set"),
    ],
)
def test_simulated_azure_rejects_bodies_not_in_published_models(body: Any, problem: str) -> None:
    with pytest.raises(ApiRejection, match=problem):
        check(models, models.SecurityRule, body, "{}", "SecurityRule")
