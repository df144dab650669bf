"""Reads everything that a stack can create from a simulated AWS account, through its API."""

from collections.abc import Iterator
from typing import Any

from tests.component.kubeforge.cloud.aws_cloud import AwsCloud

#: EC2's lists: the key of the items, their ID, and the other fields to compare besides tags.
_EC2 = {
    "describe_vpcs": "Vpcs VpcId CidrBlock",
    "describe_subnets": "Subnets SubnetId VpcId CidrBlock AvailabilityZone MapPublicIpOnLaunch",
    "describe_internet_gateways": "InternetGateways InternetGatewayId Attachments",
    "describe_addresses": "Addresses AllocationId PublicIp",
    "describe_nat_gateways": "NatGateways NatGatewayId SubnetId",
    "describe_route_tables": "RouteTables RouteTableId VpcId Routes Subnets",
    "describe_security_groups": "SecurityGroups GroupId GroupName VpcId",
    "describe_security_group_rules": (
        "SecurityGroupRules SecurityGroupRuleId GroupId IsEgress IpProtocol FromPort ToPort CidrIpv4 "
        "ReferencedGroupInfo Description"
    ),
    "describe_key_pairs": "KeyPairs KeyPairId KeyName KeyFingerprint",
    "describe_volumes": "Volumes VolumeId Size VolumeType Encrypted AvailabilityZone",
    "describe_instances": (
        "Reservations InstanceId ImageId InstanceType State SubnetId SecurityGroups KeyName PublicIpAddress "
        "InstanceLifecycle SourceDestCheck Profile"
    ),
}


def read(world: AwsCloud, dns_zone: str) -> tuple[list[Any], dict[str, str]]:
    """Return the resources, and a name for each ID and address."""
    resources: list[Any] = []
    names: dict[str, str] = {}
    for method, words in _EC2.items():
        key, id_field, *fields = words.split()
        items = getattr(world.ec2, method)()[key]
        if key == "Reservations":
            items = [instance for reservation in items for instance in reservation["Instances"]]
        for item in items:
            if item.get("State") in ("deleted", {"Code": 48, "Name": "terminated"}):
                continue
            tags = {tag["Key"]: tag["Value"] for tag in item.get("Tags", ())}
            if key == "SecurityGroupRules":
                tags.pop("Name", None)  # It ends in the first number that was free.
            # A VPC's own route table, security group and rules have no tags.
            name = tags.get("Name") or item.get("CidrBlock") or item.get("GroupName", "")
            names[item[id_field]] = f"{key} {name}"
            if address := item.get("PublicIp") or item.get("PublicIpAddress"):
                names[address] = f"address of {name}"
            item["Subnets"] = [entry.get("SubnetId", "") for entry in item.get("Associations", ())]
            if key == "Reservations":
                # moto shows the groups of a new instance only on its interface.
                item["SecurityGroups"] = item.get("SecurityGroups") or item["NetworkInterfaces"][0]["Groups"]
            item["Profile"] = item.get("IamInstanceProfile", {}).get("Arn")
            resources.append({field: item.get(field) for field in (id_field, *fields)} | {"Tags": tags})
    resources += _load_balancers(world.elbv2, names)
    resources += _identities(world.iam)
    resources += world.route53.list_resource_record_sets(HostedZoneId=dns_zone)["ResourceRecordSets"]
    return resources, names


def _load_balancers(elbv2: Any, names: dict[str, str]) -> Iterator[Any]:
    def tags_of(arn: str) -> Any:
        return elbv2.describe_tags(ResourceArns=[arn])["TagDescriptions"][0]["Tags"]

    for balancer in elbv2.describe_load_balancers()["LoadBalancers"]:
        arn, name = balancer["LoadBalancerArn"], balancer["LoadBalancerName"]
        names |= {arn: name, balancer["DNSName"]: f"address of {name}"}
        yield {
            **{field: balancer[field] for field in ("LoadBalancerName", "Scheme", "SecurityGroups")},
            "Subnets": [zone["SubnetId"] for zone in balancer["AvailabilityZones"]],
            "Listeners": [
                [listener["Port"], listener["DefaultActions"], tags_of(listener["ListenerArn"])]
                for listener in elbv2.describe_listeners(LoadBalancerArn=arn)["Listeners"]
            ],
            "Tags": tags_of(arn),
        }
    for group in elbv2.describe_target_groups()["TargetGroups"]:
        arn = group["TargetGroupArn"]
        names[arn] = f"target group {group['TargetGroupName']}"
        targets = elbv2.describe_target_health(TargetGroupArn=arn)["TargetHealthDescriptions"]
        yield {**group, "Targets": [target["Target"] for target in targets], "Tags": tags_of(arn)}


def _identities(iam: Any) -> Iterator[Any]:
    for role in iam.list_roles()["Roles"]:
        name = {"RoleName": role["RoleName"]}
        policies = [
            iam.get_role_policy(PolicyName=policy, **name)["PolicyDocument"]
            for policy in iam.list_role_policies(**name)["PolicyNames"]
        ]
        yield {**name, "Policies": policies, "Tags": iam.list_role_tags(**name)["Tags"]}
    for profile in iam.list_instance_profiles()["InstanceProfiles"]:
        roles = [role["RoleName"] for role in profile["Roles"]]
        yield {"Arn": profile["Arn"], "Roles": roles, "Tags": profile.get("Tags")}
