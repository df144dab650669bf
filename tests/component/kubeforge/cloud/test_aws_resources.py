"""`AwsCluster` on a simulated AWS: what its API shows after creation and after deletion."""

from typing import Any

import msgspec
import pytest

import kubeforge.pulumi
from kubeforge.config import cloud
from kubeforge.providers.local import keys
from tests.cloud import leftovers
from tests.component.cloud_controller_manager.aws_world import REGION, ZONES, AwsServer
from tests.component.kubeforge.cloud.aws_engine import AwsEngine
from tests.component.kubeforge.cloud.conftest import NEWEST
from tests.unit.kubeforge.pulumi import graph

CLUSTER = "prod"
_TAG = f"kubernetes.io/cluster/{CLUSTER}"


class CreatedCluster:
    """A created cluster and what the cloud reports about it."""

    def __init__(self, aws: AwsServer, settings: cloud.CloudSettings) -> None:
        self.ec2, self.elbv2, self.iam = (aws.client(name) for name in ("ec2", "elbv2", "iam"))
        self.engine = AwsEngine(aws.client)
        self.initial_resource_ids = self.resource_ids()
        key = keys.generate_key_pair().public
        settings = msgspec.structs.replace(settings, debian_release=13)
        result = graph.build(self.engine, lambda: kubeforge.pulumi.AwsCluster(CLUSTER, settings, key))
        self.outputs = result.outputs

    @property
    def vpc(self) -> str:
        return str(self.outputs["details"]["vpc"])

    def instances(self) -> dict[str, Any]:
        """Instances by name, without those that are gone."""
        return {
            _tags_of(vm)["Name"]: vm
            for reservation in self.ec2.describe_instances()["Reservations"]
            for vm in reservation["Instances"]
            if vm["State"]["Name"] != "terminated"
        }

    def resource_ids(self) -> dict[str, set[str]]:
        """IDs of all resources that can cost money or block a name, by kind."""
        ec2, elbv2, iam = self.ec2, self.elbv2, self.iam
        nat = [item for item in ec2.describe_nat_gateways()["NatGateways"] if item["State"] != "deleted"]
        return {
            "vpcs": {item["VpcId"] for item in ec2.describe_vpcs()["Vpcs"]},
            "subnets": {item["SubnetId"] for item in ec2.describe_subnets()["Subnets"]},
            "tables": {item["RouteTableId"] for item in ec2.describe_route_tables()["RouteTables"]},
            "gateways": {
                item["InternetGatewayId"] for item in ec2.describe_internet_gateways()["InternetGateways"]
            },
            "nat": {item["NatGatewayId"] for item in nat},
            "addresses": {item["AllocationId"] for item in ec2.describe_addresses()["Addresses"]},
            "groups": {item["GroupId"] for item in ec2.describe_security_groups()["SecurityGroups"]},
            "keys": {item["KeyName"] for item in ec2.describe_key_pairs()["KeyPairs"]},
            "volumes": {
                item["VolumeId"] for item in ec2.describe_volumes()["Volumes"] if item["Attachments"]
            },
            "instances": set(self.instances()),
            "balancers": {lb["LoadBalancerArn"] for lb in elbv2.describe_load_balancers()["LoadBalancers"]},
            "targets": {tg["TargetGroupArn"] for tg in elbv2.describe_target_groups()["TargetGroups"]},
            "roles": {item["RoleName"] for item in iam.list_roles()["Roles"]},
            "profiles": {
                item["InstanceProfileName"] for item in iam.list_instance_profiles()["InstanceProfiles"]
            },
        }

    def destroy(self) -> None:
        self.engine.destroy()
        assert self.resource_ids() == self.initial_resource_ids


def _tags_of(resource: Any) -> dict[str, str]:
    return {tag["Key"]: tag["Value"] for tag in resource.get("Tags", ())}


@pytest.fixture
def created_cluster(aws: AwsServer) -> CreatedCluster:
    return CreatedCluster(aws, cloud.CloudSettings(region=REGION, zones=ZONES))


def test_vpc_spans_three_zones_with_nat_and_internet_routes(created_cluster: CreatedCluster) -> None:
    vpc_filter = [{"Name": "vpc-id", "Values": [created_cluster.vpc]}]
    subnets = created_cluster.ec2.describe_subnets(Filters=vpc_filter)["Subnets"]
    zone_of = {subnet["SubnetId"]: subnet["AvailabilityZone"] for subnet in subnets}
    assert sorted(zone_of.values()) == sorted([*ZONES, *ZONES])
    gateways = created_cluster.ec2.describe_nat_gateways(Filters=vpc_filter)["NatGateways"]
    gateway_zone = {gateway["NatGatewayId"]: zone_of[gateway["SubnetId"]] for gateway in gateways}
    assert sorted(gateway_zone.values()) == sorted(ZONES)
    egress: dict[str, set[str]] = {zone: set() for zone in ZONES}
    for table in created_cluster.ec2.describe_route_tables(Filters=vpc_filter)["RouteTables"]:
        assert table["Associations"] == [] or table["Associations"][0].get("Main") or _tags_of(table)[_TAG]
        default = [route for route in table["Routes"] if route["DestinationCidrBlock"] == "0.0.0.0/0"]
        for association in table["Associations"]:
            if "SubnetId" not in association:
                continue
            zone = zone_of[association["SubnetId"]]
            if gateway := default[0].get("NatGatewayId"):
                assert gateway_zone[gateway] == zone
                egress[zone].add("nat")
            else:
                assert default[0]["GatewayId"].startswith("igw-")
                egress[zone].add("internet")
    assert egress == {zone: {"nat", "internet"} for zone in ZONES}


def test_instances_use_newest_image_their_zones_and_encrypted_disks(created_cluster: CreatedCluster) -> None:
    instances = created_cluster.instances()
    placed = {name: vm["Placement"]["AvailabilityZone"] for name, vm in instances.items()}
    assert placed == {
        "cp1": ZONES[0],
        "cp2": ZONES[1],
        "cp3": ZONES[2],
        "default-1": ZONES[0],
        "default-2": ZONES[1],
        f"{CLUSTER}-bastion": ZONES[0],
    }
    volumes = {
        item["Attachments"][0]["InstanceId"]: item
        for item in created_cluster.ec2.describe_volumes()["Volumes"]
        if item["Attachments"]
    }
    for name, vm in instances.items():
        assert vm["ImageId"] == NEWEST["x86_64"]
        assert vm["MetadataOptions"]["HttpTokens"] == "required"
        assert volumes[vm["InstanceId"]]["Encrypted"] is True
        assert bool(vm.get("PublicIpAddress")) is name.endswith("bastion")
        assert ("IamInstanceProfile" in vm) is name.startswith("cp")
    assert instances["cp1"]["SourceDestCheck"] is False
    outputs = {machine["name"]: machine for machine in created_cluster.outputs["machines"]}
    assert outputs["cp2"]["address"] == instances["cp2"]["PrivateIpAddress"]
    assert outputs["cp2"]["provider_id"] == f"aws:///{ZONES[1]}/{instances['cp2']['InstanceId']}"
    assert outputs["bastion"]["public_address"] == instances[f"{CLUSTER}-bastion"]["PublicIpAddress"]


def test_only_bastion_and_api_are_open_to_the_internet(created_cluster: CreatedCluster) -> None:
    vpc_filter = [{"Name": "vpc-id", "Values": [created_cluster.vpc]}]
    open_to: set[tuple[str, int, str]] = set()
    for group in created_cluster.ec2.describe_security_groups(Filters=vpc_filter)["SecurityGroups"]:
        name = group["GroupName"].removesuffix("-0a1b2c3")
        for rule in group["IpPermissions"]:
            open_to |= {(name, rule["FromPort"], source["CidrIp"]) for source in rule["IpRanges"]}
    nat_addresses = {item["PublicIp"] for item in created_cluster.ec2.describe_addresses()["Addresses"]}
    assert len(nat_addresses) == 3
    assert open_to == {
        (f"{CLUSTER}-bastion", 22, "0.0.0.0/0"),
        (f"{CLUSTER}-balancer", 6443, "0.0.0.0/0"),
        *((f"{CLUSTER}-balancer", 6443, f"{address}/32") for address in nat_addresses),
    }


def test_existing_vpc_is_unchanged_after_cluster_is_destroyed(aws: AwsServer) -> None:
    ec2 = aws.client("ec2")
    vpc = ec2.create_vpc(CidrBlock="10.20.0.0/16")["Vpc"]["VpcId"]
    blocks = zip(ZONES, ("10.20.1.0/24", "10.20.2.0/24", "10.20.3.0/24"), strict=True)
    subnets = [
        ec2.create_subnet(VpcId=vpc, CidrBlock=block, AvailabilityZone=zone)["Subnet"]["SubnetId"]
        for zone, block in blocks
    ]
    office = ec2.create_security_group(GroupName="office", Description="office", VpcId=vpc)["GroupId"]
    settings = cloud.CloudSettings(
        region=REGION,
        zones=ZONES,
        existing=cloud.ExistingNetwork(vpc=vpc, private=tuple(subnets), security_groups=(office,)),
        access=cloud.AccessSettings(mode="private"),
    )
    cluster = CreatedCluster(aws, settings)
    assert {vm["SubnetId"] for vm in cluster.instances().values()} == set(subnets)
    assert not any(vm.get("PublicIpAddress") for vm in cluster.instances().values())
    interfaces = [interface for vm in cluster.instances().values() for interface in vm["NetworkInterfaces"]]
    assert all(office in {group["GroupId"] for group in interface["Groups"]} for interface in interfaces)
    (balancer,) = cluster.elbv2.describe_load_balancers()["LoadBalancers"]
    assert (balancer["Scheme"], balancer["VpcId"]) == ("internal", vpc)
    cluster.destroy()


def test_api_load_balancer_targets_control_plane_instances(created_cluster: CreatedCluster) -> None:
    (balancer,) = created_cluster.elbv2.describe_load_balancers()["LoadBalancers"]
    assert balancer["DNSName"] == created_cluster.outputs["api_host"]
    assert {zone["ZoneName"] for zone in balancer["AvailabilityZones"]} == set(ZONES)
    (group,) = created_cluster.elbv2.describe_target_groups()["TargetGroups"]
    assert (group["HealthCheckProtocol"], group["HealthCheckPath"]) == ("HTTPS", "/readyz")
    assert (group["HealthCheckPort"], group["Port"]) == ("6443", 6443)
    health = created_cluster.elbv2.describe_target_health(TargetGroupArn=group["TargetGroupArn"])
    instances = created_cluster.instances()
    assert {item["Target"]["Id"] for item in health["TargetHealthDescriptions"]} == {
        instances[name]["InstanceId"] for name in ("cp1", "cp2", "cp3")
    }
    (listener,) = created_cluster.elbv2.describe_listeners(LoadBalancerArn=balancer["LoadBalancerArn"])[
        "Listeners"
    ]
    assert listener["DefaultActions"][0]["TargetGroupArn"] == group["TargetGroupArn"]


@pytest.mark.parametrize(
    "settings",
    [
        pytest.param({}, id="bastion-and-balancer"),
        pytest.param(
            {
                "api_load_balancer": "haproxy",
                "access": cloud.AccessSettings(mode="public"),
                "pools": (cloud.NodePool(name="arm", count=1, architecture="aarch64", spot=True),),
            },
            id="public-haproxy-arm-spot",
        ),
    ],
)
def test_destroyed_cluster_leaves_no_aws_resources(aws: AwsServer, settings: dict[str, Any]) -> None:
    cluster = CreatedCluster(aws, cloud.CloudSettings(region=REGION, zones=ZONES, **settings))
    assert cluster.resource_ids() != cluster.initial_resource_ids
    clients = (cluster.ec2, cluster.elbv2, cluster.iam)
    assert len(leftovers.aws_leftovers(CLUSTER, *clients)) > 5
    if "access" in settings:
        assert cluster.instances()["arm-1"]["ImageId"] == NEWEST["arm64"]
    cluster.destroy()
    assert leftovers.aws_leftovers(CLUSTER, *clients) == []
