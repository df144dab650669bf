"""Nodes, load balancers and routes in Google Cloud."""

from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.api.resources import NODES, SERVICES
from tests.component.cloud_controller_manager.conftest import Cloud
from tests.component.cloud_controller_manager.gcp_world import (
    DESCRIPTION,
    PROJECT,
    REGION,
    ZONES,
    ApiRejection,
)
from tests.component.cloud_controller_manager.objects import (
    FINALIZER,
    load_balancer_address,
    node_if_initialized,
    register_node,
    service,
    set_ready,
)

INTERNAL = {"networking.gke.io/load-balancer-type": "Internal"}


async def _add_workers(cloud: Cloud, *names: str) -> None:
    for zone, name in enumerate(names):
        cloud.world.run_instance(name, zone)
        await register_node(cloud, name)
    for name in names:
        await cloud.wait_for_object(NODES, name, node_if_initialized)


async def test_nodes_are_initialized_deleted_or_tainted_with_their_instances(gcp: Cloud) -> None:
    await _add_workers(gcp, "w1", "gone", "stopped")
    node = await gcp.client.get(NODES, "w1")
    assert node["spec"]["providerID"] == f"gce://{PROJECT}/{ZONES[0]}/w1"
    labels = node["metadata"]["labels"]
    assert labels["node.kubernetes.io/instance-type"] == "e2-medium"
    assert (labels["topology.kubernetes.io/zone"], labels["topology.kubernetes.io/region"]) == (
        ZONES[0],
        REGION,
    )
    interface = gcp.world.resources_of("instances")[0]["networkInterfaces"][0]
    addresses = {(entry["type"], entry["address"]) for entry in node["status"]["addresses"]}
    assert addresses == {
        ("InternalIP", interface["networkIP"]),
        ("ExternalIP", interface["accessConfigs"][0]["natIP"]),
        ("Hostname", "w1"),
    }
    for name in ("gone", "stopped"):
        await set_ready(gcp, name, "True")
    gcp.world.delete_instance("gone")
    next(vm for vm in gcp.world.resources_of("instances") if vm["name"] == "stopped")["status"] = "TERMINATED"
    for name in ("gone", "stopped"):
        await set_ready(gcp, name, "Unknown")
    await gcp.wait_for_object(NODES, "gone", lambda node: node is None)
    shutdown = "node.cloudprovider.kubernetes.io/shutdown"

    def has_shutdown_taint(node: Object | None) -> bool:
        return any(taint["key"] == shutdown for taint in (node or {})["spec"].get("taints", ()))

    await gcp.wait_for_object(NODES, "stopped", has_shutdown_taint)


async def test_pod_cidr_routes_sync_and_missing_ip_forwarding_is_reported(gcp: Cloud) -> None:
    gcp.world.run_instance("a")
    gcp.world.run_instance("b", 1)
    gcp.world.run_instance("deaf", forward=False)
    for number, name in enumerate(("a", "b", "deaf")):
        await register_node(gcp, name, f"10.244.{number}.0/24")

    def routes() -> dict[str, str]:
        return {route["destRange"]: route["nextHopInstance"] for route in gcp.world.resources_of("routes")}

    zones_path = f"projects/{PROJECT}/zones"
    expected = {
        "10.244.0.0/24": f"{zones_path}/{ZONES[0]}/instances/a",
        "10.244.1.0/24": f"{zones_path}/{ZONES[1]}/instances/b",
    }
    await gcp.eventually(lambda: routes() == expected, "both routes")
    (first, _) = gcp.world.resources_of("routes")
    assert (first["description"], first["priority"]) == ("k8s-node-route", 1000)
    assert first["name"].startswith("testing-")

    async def has_failure_event() -> bool:
        return "FailedToCreateRoute" in await gcp.event_reasons("Node")

    await gcp.eventually(has_failure_event, "the event")
    await gcp.client.delete(NODES, "b")
    del expected["10.244.1.0/24"]
    await gcp.eventually(lambda: routes() == expected, "one route less")


async def test_load_balancer_tracks_nodes_and_ports_and_is_deleted_with_service(
    gcp: Cloud,
) -> None:
    world = gcp.world
    await _add_workers(gcp, "w0", "w1")
    ranges = ["198.51.100.0/24"]
    desired = service("web", loadBalancerSourceRanges=ranges, sessionAffinity="ClientIP")
    await gcp.client.create(SERVICES, desired, "default")
    lb_address = await gcp.wait_for_object(SERVICES, "web", load_balancer_address, "default")
    created = await gcp.client.get(SERVICES, "web", "default")
    name = ("a" + created["metadata"]["uid"].replace("-", ""))[:32]
    assert created["metadata"]["finalizers"] == [FINALIZER]
    (rule,) = world.resources_of("forwardingRules")
    assert (rule["name"], rule["IPAddress"], rule["IPProtocol"], rule["ports"]) == (
        name,
        lb_address,
        "TCP",
        ["80"],
    )
    assert (rule["loadBalancingScheme"], rule["networkTier"]) == ("EXTERNAL", "PREMIUM")
    assert rule["labels"] == {"team": "one"}
    (backend,) = world.resources_of("backendServices")
    assert (backend["selfLink"], backend["sessionAffinity"]) == (rule["backendService"], "CLIENT_IP")
    (check,) = world.resources_of("healthChecks")
    assert check["httpHealthCheck"] == {"port": 10256, "requestPath": "/healthz"}
    assert world.targets() == {(ZONES[0], "w0"), (ZONES[1], "w1")}
    firewalls = {fw["name"]: fw for fw in world.resources_of("firewalls")}
    clients = firewalls[f"k8s-fw-{name}"]
    assert (clients["sourceRanges"], clients["destinationRanges"]) == (ranges, [lb_address])
    assert clients["allowed"] == [{"IPProtocol": "tcp", "ports": ["80"]}]
    assert clients["targetTags"] == ["testing-node"]
    checkers = firewalls[f"k8s-{name}-http-hc"]
    assert "35.191.0.0/16" in checkers["sourceRanges"] and checkers["allowed"][0]["ports"] == ["10256"]

    # A node more, a node that wants no traffic.
    world.run_instance("w2", 1)
    await register_node(gcp, "w2")
    await gcp.wait_for_object(NODES, "w2", node_if_initialized)
    label = {"metadata": {"labels": {"node.kubernetes.io/exclude-from-external-load-balancers": ""}}}
    await gcp.client.patch(NODES, "w0", label)
    targets = {(ZONES[1], "w1"), (ZONES[1], "w2")}
    await gcp.eventually(lambda: world.targets() == targets, "other targets")
    await gcp.eventually(
        lambda: len(world.resources_of("networkEndpointGroups")) == 1, "the empty group's end"
    )

    # Other ports, of both protocols; local traffic.
    change: Object = {
        "ports": [
            {"name": "dns", "port": 53},
            {"name": "dns-udp", "port": 53, "protocol": "UDP"},
            *({"name": f"p{number}", "port": number} for number in range(8000, 8006)),
        ],
        "externalTrafficPolicy": "Local",
        "loadBalancerSourceRanges": None,
    }
    changed = await gcp.client.patch(SERVICES, "web", {"spec": change}, "default")

    def rules() -> Any:
        existing = {entry["IPProtocol"]: entry for entry in world.resources_of("forwardingRules")}
        return existing if set(existing) == {"TCP", "UDP"} else None

    forwarding = await gcp.eventually(rules, "both rules")
    assert forwarding["TCP"]["portRange"] == "53-8005" and forwarding["UDP"]["ports"] == ["53"]
    assert {entry["IPAddress"] for entry in forwarding.values()} == {lb_address}
    (check,) = world.resources_of("healthChecks")
    assert check["httpHealthCheck"]["port"] == changed["spec"]["healthCheckNodePort"]
    clients = next(fw for fw in world.resources_of("firewalls") if fw["name"] == f"k8s-fw-{name}")
    assert clients["sourceRanges"] == ["0.0.0.0/0"]
    assert {entry["IPProtocol"] for entry in clients["allowed"]} == {"tcp", "udp"}

    await gcp.client.delete(SERVICES, "web", "default")
    await gcp.wait_for_object(SERVICES, "web", lambda obj: obj is None, "default")
    collections = ("forwardingRules", "backendServices", "networkEndpointGroups", "healthChecks", "firewalls")
    assert [item for kind in (*collections, "addresses") for item in world.resources_of(kind)] == []


async def test_load_balancer_turns_internal_reports_bad_annotation_and_is_removed(gcp: Cloud) -> None:
    await _add_workers(gcp, "w0")
    await gcp.client.create(SERVICES, service("web"), "default")
    first = await gcp.wait_for_object(SERVICES, "web", load_balancer_address, "default")
    await gcp.client.patch(SERVICES, "web", {"metadata": {"annotations": INTERNAL}}, "default")
    second = await gcp.wait_for_object(
        SERVICES,
        "web",
        lambda obj: load_balancer_address(obj) != first and load_balancer_address(obj),
        "default",
    )
    assert second.startswith("10.80.9.")
    (rule,) = gcp.world.resources_of("forwardingRules")
    assert (rule["loadBalancingScheme"], rule["subnetwork"]) == ("INTERNAL", gcp.world.subnetwork)
    unsupported = {"networking.gke.io/weighted-load-balancing": "pods-per-node"}
    await gcp.client.create(SERVICES, service("wrong", unsupported), "default")

    async def has_failure_event() -> bool:
        return "SyncLoadBalancerFailed" in await gcp.event_reasons("Service")

    await gcp.eventually(has_failure_event, "the event")
    await gcp.client.patch(SERVICES, "web", {"spec": {"type": "ClusterIP"}}, "default")
    await gcp.wait_for_object(
        SERVICES, "web", lambda obj: obj and not obj["metadata"].get("finalizers"), "default"
    )
    assert gcp.world.resources_of("forwardingRules") == [] and gcp.world.resources_of("addresses") == []


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        ({"colour": "blue"}, "colour: unknown field"),
        ({"IPProtocol": "IP"}, "'IP' is none of"),
        ({"ports": "80"}, "is no list"),
        ({"allPorts": "true"}, "is no boolean"),
        ({"name": "UPPER"}, "does not match"),
        ({"creationTimestamp": "now"}, "is the server's to set"),
    ],
)
def test_simulated_gcp_rejects_bodies_not_in_discovery_document(body: Any, problem: str) -> None:
    with pytest.raises(ApiRejection, match=problem):
        DESCRIPTION.check({"$ref": "ForwardingRule"}, body, "rule")
