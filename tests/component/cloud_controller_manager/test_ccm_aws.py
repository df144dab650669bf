"""Nodes, load balancers and routes in AWS."""

from typing import Any

from control_plane.api.meta import Object
from control_plane.api.resources import NODES, SERVICES
from tests.component.cloud_controller_manager.conftest import Cloud
from tests.component.cloud_controller_manager.objects import (
    FINALIZER,
    node_if_initialized,
    register_node,
    service,
    set_ready,
)


def load_balancer_hostname(obj: Object | None) -> str:
    entries = ((obj or {}).get("status") or {}).get("loadBalancer", {}).get("ingress") or [{}]
    return str(entries[0].get("hostname") or "")


async def test_new_node_is_initialized_from_ec2_instance_and_untainted(cloud: Cloud) -> None:
    instance = cloud.world.run_instance("w1", zone=1)
    await register_node(cloud, "w1")
    node = await cloud.wait_for_object(NODES, "w1", node_if_initialized)
    assert node["spec"]["providerID"] == f"aws:///eu-central-1b/{instance['InstanceId']}"
    assert {taint["key"] for taint in node["spec"]["taints"]} == {"mine", "node.kubernetes.io/not-ready"}
    labels = node["metadata"]["labels"]
    assert labels["node.kubernetes.io/instance-type"] == "m6i.large"
    assert labels["topology.kubernetes.io/zone"] == "eu-central-1b"
    assert labels["topology.kubernetes.io/region"] == "eu-central-1"
    addresses = {(entry["type"], entry["address"]) for entry in node["status"]["addresses"]}
    assert ("InternalIP", instance["PrivateIpAddress"]) in addresses and ("Hostname", "w1") in addresses
    await cloud.eventually(lambda: _has_event(cloud, "Node", "Synced"), "the event")


async def _has_event(cloud: Cloud, kind: str, reason: str) -> bool:
    return reason in await cloud.event_reasons(kind)


async def test_terminated_instance_deletes_node_and_stopped_one_taints_it(
    cloud: Cloud,
) -> None:
    # A machine of one's own, which no cloud knows.
    await register_node(cloud, "metal", provider_id="kubeforge://test/metal")
    await set_ready(cloud, "metal", "Unknown")
    terminated, stopped = cloud.world.run_instance("gone"), cloud.world.run_instance("stopped")
    for name in ("gone", "stopped"):
        await register_node(cloud, name)
        await cloud.wait_for_object(NODES, name, node_if_initialized)
        await set_ready(cloud, name, "True")
    cloud.world.ec2.terminate_instances(InstanceIds=[terminated["InstanceId"]])
    cloud.world.ec2.stop_instances(InstanceIds=[stopped["InstanceId"]])
    for name in ("gone", "stopped"):
        await set_ready(cloud, name, "Unknown")
    await cloud.wait_for_object(NODES, "gone", lambda node: node is None)
    shutdown = "node.cloudprovider.kubernetes.io/shutdown"

    def has_shutdown_taint(node: Object | None) -> bool:
        return any(taint["key"] == shutdown for taint in (node or {})["spec"].get("taints", ()))

    await cloud.wait_for_object(NODES, "stopped", has_shutdown_taint)
    await set_ready(cloud, "stopped", "True")
    await cloud.wait_for_object(NODES, "stopped", lambda node: not has_shutdown_taint(node))
    assert "DeletingNode" in await cloud.event_reasons("Node")
    assert await cloud.client.get(NODES, "metal")


async def test_pod_cidr_routes_are_added_and_removed_with_nodes(cloud: Cloud) -> None:
    first, second = cloud.world.run_instance("a"), cloud.world.run_instance("b")
    await register_node(cloud, "a", "10.244.1.0/24")
    await register_node(cloud, "b", "10.244.2.0/24")
    expected = {"10.244.1.0/24": first["InstanceId"], "10.244.2.0/24": second["InstanceId"]}
    await cloud.eventually(lambda: cloud.world.routes() == expected, "both routes")

    def reachable(node: Object | None) -> bool:
        conditions = ((node or {}).get("status") or {}).get("conditions") or ()
        matches = [condition for condition in conditions if condition["type"] == "NetworkUnavailable"]
        return bool(matches) and (matches[0]["status"], matches[0]["reason"]) == ("False", "RouteCreated")

    await cloud.wait_for_object(NODES, "a", reachable)
    await cloud.client.delete(NODES, "b")
    del expected["10.244.2.0/24"]
    await cloud.eventually(lambda: cloud.world.routes() == expected, "one route less")


async def test_load_balancer_tracks_nodes_and_ports_and_is_deleted_with_service(
    cloud: Cloud,
) -> None:
    world = cloud.world
    instances = [world.run_instance(f"w{number}", number) for number in range(2)]
    for number in range(2):
        await register_node(cloud, f"w{number}")
        await cloud.wait_for_object(NODES, f"w{number}", node_if_initialized)
    ranges = ["198.51.100.0/24"]
    await cloud.client.create(
        SERVICES, service("web", loadBalancerSourceRanges=ranges, sessionAffinity="ClientIP"), "default"
    )
    name = await cloud.wait_for_object(SERVICES, "web", load_balancer_hostname, "default")
    created = await cloud.client.get(SERVICES, "web", "default")
    node_port = created["spec"]["ports"][0]["nodePort"]
    assert created["metadata"]["finalizers"] == [FINALIZER]
    (balancer,) = world.load_balancers()
    assert (balancer["DNSName"], balancer["Type"], balancer["Scheme"]) == (name, "network", "internet-facing")
    assert balancer["LoadBalancerName"] == ("a" + created["metadata"]["uid"].replace("-", ""))[:32]
    assert {zone["SubnetId"] for zone in balancer["AvailabilityZones"]} == set(world.subnets)
    described = world.elbv2.describe_tags(ResourceArns=[balancer["LoadBalancerArn"]])["TagDescriptions"]
    assert {"Key": "team", "Value": "one"} in described[0]["Tags"]
    (listener,) = world.listeners(balancer)
    assert (listener["Port"], listener["Protocol"]) == (80, "TCP")
    (group,) = world.groups()
    assert (group["Port"], group["HealthCheckProtocol"]) == (node_port, "TCP")
    attributes = world.elbv2.describe_target_group_attributes(TargetGroupArn=group["TargetGroupArn"])
    assert {"Key": "stickiness.enabled", "Value": "true"} in attributes["Attributes"]
    targets = {(instance["InstanceId"], node_port) for instance in instances}
    assert world.targets(group) == targets
    clients = {("tcp", node_port, "198.51.100.0/24")}
    checks = {("tcp", node_port, f"10.80.{number}.0/24") for number in range(3)}
    assert clients | checks <= world.rules()

    # A node more, a node that wants no traffic.
    new_instance = world.run_instance("w2", 2)
    await register_node(cloud, "w2")
    await cloud.wait_for_object(NODES, "w2", node_if_initialized)
    label = {"metadata": {"labels": {"node.kubernetes.io/exclude-from-external-load-balancers": ""}}}
    await cloud.client.patch(NODES, "w0", label)
    targets = {(instances[1]["InstanceId"], node_port), (new_instance["InstanceId"], node_port)}
    await cloud.eventually(lambda: world.targets(group) == targets, "other targets")

    # Another port, local traffic.
    change: Object = {
        "ports": [{"name": "https", "port": 443, "targetPort": 8443}],
        "externalTrafficPolicy": "Local",
        "loadBalancerSourceRanges": None,
    }
    changed = await cloud.client.patch(SERVICES, "web", {"spec": change}, "default")
    health_port = changed["spec"]["healthCheckNodePort"]
    await cloud.eventually(
        lambda: [listener["Port"] for listener in world.listeners(balancer)] == [443], "port 443"
    )

    def only_target_group() -> Any:
        groups = world.groups()
        return groups[0] if len(groups) == 1 else None

    group = await cloud.eventually(only_target_group, "the old target group's end")
    assert (group["HealthCheckPath"], group["HealthCheckPort"]) == ("/healthz", str(health_port))
    port = changed["spec"]["ports"][0]["nodePort"]
    await cloud.eventually(lambda: ("tcp", port, "0.0.0.0/0") in world.rules(), "the new rule")
    await cloud.eventually(lambda: not clients & world.rules(), "the old rule's end")

    await cloud.client.delete(SERVICES, "web", "default")
    await cloud.wait_for_object(SERVICES, "web", lambda obj: obj is None, "default")
    assert world.load_balancers() == [] and world.groups() == []
    assert not any(number == port for _, number, _ in world.rules())
    reasons = await cloud.event_reasons("Service")
    assert {"EnsuringLoadBalancer", "EnsuredLoadBalancer", "DeletingLoadBalancer"} <= reasons


async def test_changing_service_type_deletes_load_balancer(cloud: Cloud) -> None:
    internal = {"service.beta.kubernetes.io/aws-load-balancer-internal": "true"}
    await cloud.client.create(SERVICES, service("web", internal), "default")
    await cloud.wait_for_object(SERVICES, "web", load_balancer_hostname, "default")
    assert [lb["Scheme"] for lb in cloud.world.load_balancers()] == ["internal"]
    await cloud.client.patch(SERVICES, "web", {"spec": {"type": "ClusterIP"}}, "default")
    await cloud.wait_for_object(
        SERVICES, "web", lambda obj: obj and not obj["metadata"].get("finalizers"), "default"
    )
    updated = await cloud.client.get(SERVICES, "web", "default")
    assert not updated["status"].get("loadBalancer") and cloud.world.load_balancers() == []


async def test_unsupported_annotation_gives_event_and_other_lb_class_is_ignored(cloud: Cloud) -> None:
    other_class = service("other", loadBalancerClass="example.com/mine")
    await cloud.client.create(SERVICES, other_class, "default")
    unsupported = {"service.beta.kubernetes.io/aws-load-balancer-ssl-cert": "arn"}
    await cloud.client.create(SERVICES, service("web", unsupported), "default")
    await cloud.eventually(lambda: _has_event(cloud, "Service", "SyncLoadBalancerFailed"), "the event")
    assert cloud.world.load_balancers() == []
    await cloud.client.delete(SERVICES, "web", "default")
    await cloud.wait_for_object(SERVICES, "web", lambda obj: obj is None, "default")
    assert not (await cloud.client.get(SERVICES, "other", "default"))["metadata"].get("finalizers")
