"""Runs the load balancer controller with a control plane machine's IAM role, which may change only resources
with the cluster's tag. The simulation itself allows everything.
"""

import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from control_plane.cloud_controller_manager.providers.aws import config
from control_plane.cloud_controller_manager.providers.aws.api import Api
from control_plane.cloud_controller_manager.providers.aws.load_balancer_spec import PREFIX
from control_plane.cloud_controller_manager.providers.aws.load_balancers import AwsLoadBalancers
from kubeforge.pulumi.aws import permissions, tables
from tests.component.cloud_controller_manager.aws_role import Role, service
from tests.component.cloud_controller_manager.aws_world import (
    CLUSTER,
    ENVIRONMENT,
    ZONES,
    AwsServer,
    SimulatedAws,
)


@pytest.fixture
def world(aws: AwsServer, tmp_path: Path) -> SimulatedAws:
    return SimulatedAws(aws, tmp_path)


@pytest.fixture
def controller(world: SimulatedAws, monkeypatch: pytest.MonkeyPatch) -> Iterator[AwsLoadBalancers]:
    for name, value in ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    api = Api(config.load(str(world.config)))
    role = Role(world)
    for client in (api.ec2, api.elbv2):
        client.meta.events.register("before-parameter-build", role.check)
    yield AwsLoadBalancers(api)
    for client in (api.ec2, api.elbv2):
        client.close()


async def test_iam_role_permits_changing_ports_and_deleting_load_balancer(
    world: SimulatedAws, controller: AwsLoadBalancers
) -> None:
    instance = world.run_instance("work-1")
    node = {"metadata": {"name": "work-1"}, "spec": {"providerID": f"aws:///x/{instance['InstanceId']}"}}
    await controller.ensure_load_balancer(CLUSTER, service((80, 30080), (81, 30081)), [node])
    (balancer,) = world.load_balancers()
    # As older releases made them.
    arns = [listener["ListenerArn"] for listener in world.listeners(balancer)]
    world.elbv2.remove_tags(ResourceArns=arns, TagKeys=[tables.cluster_tag(CLUSTER)])
    await controller.ensure_load_balancer(CLUSTER, service((80, 30090)), [node])
    (listener,) = world.listeners(balancer)
    (group,) = world.groups()
    assert listener["DefaultActions"][0]["TargetGroupArn"] == group["TargetGroupArn"]
    assert world.targets(group) == {(instance["InstanceId"], 30090)}
    await controller.delete(CLUSTER, service((80, 30090)))
    assert world.load_balancers() == []


async def test_iam_role_permits_load_balancer_with_elastic_ips(
    world: SimulatedAws, controller: AwsLoadBalancers
) -> None:
    addresses = [world.ec2.allocate_address(Domain="vpc")["AllocationId"] for _ in ZONES]
    web = service((80, 30080))
    web["metadata"]["annotations"] = {f"{PREFIX}eip-allocations": ",".join(addresses)}
    await controller.ensure_load_balancer(CLUSTER, web, [])
    assert len(world.load_balancers()) == 1


def test_iam_role_permits_every_call_in_the_source_of_the_provider() -> None:
    source = "".join(path.read_text() for path in Path(config.__file__).parent.glob("*.py"))
    calls = set(re.findall(r'\b(ec2|elbv2)(?:\.|,\s+")([a-z]+_[a-z_]+)', source))
    services = {"ec2": "ec2", "elbv2": "elasticloadbalancing"}
    actions = {f"{services[client]}:{method.title().replace('_', '')}" for client, method in calls}
    statements = json.loads(permissions.control_plane_policy(CLUSTER))["Statement"]
    assert len(actions) > 20
    assert actions - {action for statement in statements for action in statement["Action"]} == set()


async def test_instance_lookup_is_batched_by_ec2_filter_limit(
    world: SimulatedAws, controller: AwsLoadBalancers
) -> None:
    instance = world.run_instance("work-1")["InstanceId"]
    batch_sizes: list[int] = []

    def count(params: Mapping[str, Any], **kwargs: Any) -> None:
        batch_sizes.extend(len(ec2_filter["Values"]) for ec2_filter in params.get("Filters") or ())

    controller._api.ec2.meta.events.register("before-parameter-build.ec2.DescribeInstances", count)
    other_ids = [f"i-{number:017x}" for number in range(450)]
    instances = await controller._api.instances_by_id([instance, *other_ids])
    assert [entry["InstanceId"] for entry in instances] == [instance]
    assert sum(batch_sizes) == 451 and max(batch_sizes) <= 200
