"""AWS rules that moto does not enforce: the rule quota, target groups in use, and expiring credentials."""

import datetime
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest
from botocore import credentials, exceptions

from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers.aws import config
from control_plane.cloud_controller_manager.providers.aws.api import Api
from control_plane.cloud_controller_manager.providers.aws.load_balancers import AwsLoadBalancers
from tests.component.cloud_controller_manager.aws_role import Role, service
from tests.component.cloud_controller_manager.aws_world import CLUSTER, ENVIRONMENT, AwsServer, SimulatedAws


class Account:
    """Rejects calls as AWS does. `quota`: inbound rules per group. `in_use`: target groups are not free."""

    def __init__(self, world: SimulatedAws, api: Api) -> None:
        self.world, self.api, self.controller = world, api, AwsLoadBalancers(api)
        self.quota, self.in_use = 60, False
        self.region_listings = 0

    def check(self, params: Mapping[str, Any], model: Any, **kwargs: Any) -> None:
        code = ""
        if model.name == "DescribeTargetGroups" and not {"Names", "LoadBalancerArn"} & params.keys():
            self.region_listings += 1
        if model.name == "DeleteTargetGroup" and self.in_use:
            code = "ResourceInUse"
        if model.name == "AuthorizeSecurityGroupIngress":
            (rule,), existing = params["IpPermissions"], self.world.rules()
            if (rule["IpProtocol"], rule["FromPort"], rule["IpRanges"][0]["CidrIp"]) in existing:
                code = "InvalidPermission.Duplicate"
            elif len(existing) >= self.quota:
                code = "RulesPerSecurityGroupLimitExceeded"
        if code:
            raise exceptions.ClientError({"Error": {"Code": code, "Message": code}}, model.name)


@pytest.fixture
def world(aws: AwsServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SimulatedAws:
    for name, value in ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    return SimulatedAws(aws, tmp_path)


@pytest.fixture
def account(world: SimulatedAws) -> Iterator[Account]:
    api = Api(config.load(str(world.config)))
    account = Account(world, api)
    for client in (api.ec2, api.elbv2):
        client.meta.events.register("before-parameter-build", Role(world).check)
        client.meta.events.register("before-parameter-build", account.check)
    yield account
    for client in (api.ec2, api.elbv2):
        client.close()


async def test_public_port_uses_one_security_group_rule_and_can_change_at_quota(account: Account) -> None:
    account.quota = 1
    for node_port in (30080, 30081):
        await account.controller.ensure_load_balancer(CLUSTER, service((80, node_port)), [])
        assert account.world.rules() == {("tcp", node_port, "0.0.0.0/0")}
    with pytest.raises(CloudError, match=f"{account.world.group}.*L-0EA8095F"):
        await account.controller.ensure_load_balancer(CLUSTER, service((80, 30081), (81, 30082)), [])


async def test_health_checks_stay_allowed_when_source_ranges_change(account: Account) -> None:
    subnets = {f"10.80.{number}.0/24" for number in range(3)}
    for source in ("192.0.2.0/24", "10.80.0.0/24", "192.0.2.0/24"):
        restricted = service((80, 30080))
        restricted["spec"]["loadBalancerSourceRanges"] = [source]
        await account.controller.ensure_load_balancer(CLUSTER, restricted, [])
        assert account.world.rules() == {("tcp", 30080, network) for network in {source, *subnets}}


async def test_target_group_deletion_is_retried_while_in_use(account: Account) -> None:
    controller, world = account.controller, account.world
    # The same Service name in another cluster.
    foreign = world.elbv2.create_target_group(
        Name="k8s-shopweb-0123456789",
        Protocol="TCP",
        Port=1,
        VpcId=world.vpc,
        Tags=[{"Key": "kubernetes.io/service-name", "Value": "shop/web"}],
    )["TargetGroups"][0]
    await controller.ensure_load_balancer(CLUSTER, service((80, 30080)), [])
    changed = service((80, 30081))
    for step, remaining in (
        (lambda: controller.ensure_load_balancer(CLUSTER, changed, []), {30081}),
        (lambda: controller.delete(CLUSTER, changed), set()),
    ):
        account.in_use = True
        with pytest.raises(CloudError, match="ResourceInUse"):
            await step()
        assert {port for _, port, _ in world.rules()} == remaining
        assert await controller.get_load_balancer(CLUSTER, changed) is not None
        account.in_use = False
        await step()
        assert {group["Port"] for group in world.groups()} == {foreign["Port"], *remaining}
    assert await controller.get_load_balancer(CLUSTER, changed) is None
    assert account.region_listings == 1


async def test_unused_target_group_is_found_after_a_restart(account: Account) -> None:
    web = service((80, 30080))
    await account.controller.ensure_load_balancer(CLUSTER, web, [])
    account.in_use = True
    with pytest.raises(CloudError, match="ResourceInUse"):
        await account.controller.delete(CLUSTER, web)
    account.in_use = False
    restarted = AwsLoadBalancers(account.api)
    assert await restarted.get_load_balancer(CLUSTER, web) == ()
    await restarted.delete(CLUSTER, web)
    assert account.world.groups() == []


async def test_role_credentials_are_refreshed_before_they_expire(aws: AwsServer, world: SimulatedAws) -> None:
    loaded = config.load(str(world.config))
    role, endpoints = "arn:aws:iam::123456789012:role/ccm", {**loaded.endpoints, "sts": aws.url}
    api = Api(msgspec.structs.replace(loaded, role=role, endpoints=endpoints))
    keys: list[bytes] = []

    def record(request: Any, **kwargs: Any) -> None:
        keys.append(request.headers["Authorization"].partition(b"/")[0])

    api.ec2.meta.events.register("before-send", record)
    try:
        await api.call(api.ec2.describe_availability_zones)
        await api.call(api.ec2.describe_availability_zones)
        used = api.ec2._get_credentials()
        assert isinstance(used, credentials.RefreshableCredentials)
        used._expiry_time -= datetime.timedelta(minutes=59)
        await api.call(api.ec2.describe_availability_zones)
    finally:
        api.ec2.close()
        api.elbv2.close()
    assert keys[0] == keys[1] != keys[2]
