"""Creates and deletes the resources of `AwsCluster` through boto3, as Pulumi's provider would.

Inputs use Pulumi's camelCase. An unknown kind or input fails, so that no part of the component goes
unnoticed.
"""

import json
from collections.abc import Callable, Mapping
from typing import Any

from tests.component.kubeforge.cloud import strict

type Inputs = dict[str, Any]
type Made = tuple[str, dict[str, Any]]


def _pop_tags(inputs: Inputs, key: str = "tags") -> list[dict[str, str]]:
    return [{"Key": name, "Value": value} for name, value in inputs.pop(key, {}).items()]


def _tag_specifications(kind: str, inputs: Inputs) -> list[dict[str, Any]]:
    tags = _pop_tags(inputs)
    return [{"ResourceType": kind, "Tags": tags}] if tags else []


class AwsEngine:
    """`create`, `invoke` and `delete` for one region, with boto3 clients made by `client(service)`."""

    def __init__(self, client: Callable[[str], Any]) -> None:
        self.ec2, self.elbv2, self.iam = (
            strict.watch(client(service)) for service in ("ec2", "elbv2", "iam")
        )
        self.created: list[tuple[str, str]] = []
        """Kinds and identifiers, in the order they were made."""

    def create(self, kind: str, name: str, inputs: Mapping[str, Any]) -> Made:
        type_name = kind.rpartition(":")[2]
        unused = json.loads(json.dumps(inputs))  # what is used is taken out of it
        created = getattr(self, f"_make_{type_name}")(name, unused)
        assert not unused, f"{kind} {name}: {sorted(unused)} went unnoticed"
        self.created.append((type_name, created[0]))
        return created

    def invoke(self, token: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
        assert token == "aws:ec2/getAmi:getAmi", token
        filters = [{"Name": entry["name"], "Values": entry["values"]} for entry in arguments["filters"]]
        images = self.ec2.describe_images(Owners=arguments["owners"], Filters=filters)["Images"]
        assert images, "your query returned no results"
        latest = max(images, key=lambda image: image["CreationDate"])
        return {"id": latest["ImageId"], "architecture": latest["Architecture"]}

    def delete(self, kind: str, identity: str) -> None:
        getattr(self, f"_delete_{kind}")(identity)

    def destroy(self) -> None:
        """Delete all created resources in reverse order."""
        while self.created:
            kind, identity = self.created[-1]
            self.delete(kind, identity)
            self.created.pop()

    # -- network

    def _make_Vpc(self, name: str, inputs: Inputs) -> Made:
        vpc = self.ec2.create_vpc(
            CidrBlock=inputs.pop("cidrBlock"), TagSpecifications=_tag_specifications("vpc", inputs)
        )["Vpc"]["VpcId"]
        for key, attribute in (
            ("enableDnsSupport", "EnableDnsSupport"),
            ("enableDnsHostnames", "EnableDnsHostnames"),
        ):
            self.ec2.modify_vpc_attribute(VpcId=vpc, **{attribute: {"Value": inputs.pop(key)}})
        return vpc, {}

    def _delete_Vpc(self, identity: str) -> None:
        self.ec2.delete_vpc(VpcId=identity)

    def _make_InternetGateway(self, name: str, inputs: Inputs) -> Made:
        specified = _tag_specifications("internet-gateway", inputs)
        gateway = self.ec2.create_internet_gateway(TagSpecifications=specified)["InternetGateway"]
        identity = gateway["InternetGatewayId"]
        self.ec2.attach_internet_gateway(InternetGatewayId=identity, VpcId=inputs.pop("vpcId"))
        return identity, {}

    def _delete_InternetGateway(self, identity: str) -> None:
        gateway = self.ec2.describe_internet_gateways(InternetGatewayIds=[identity])["InternetGateways"][0]
        for attachment in gateway["Attachments"]:
            self.ec2.detach_internet_gateway(InternetGatewayId=identity, VpcId=attachment["VpcId"])
        self.ec2.delete_internet_gateway(InternetGatewayId=identity)

    def _make_Subnet(self, name: str, inputs: Inputs) -> Made:
        subnet = self.ec2.create_subnet(
            VpcId=inputs.pop("vpcId"),
            CidrBlock=inputs.pop("cidrBlock"),
            AvailabilityZone=inputs.pop("availabilityZone"),
            TagSpecifications=_tag_specifications("subnet", inputs),
        )["Subnet"]["SubnetId"]
        public = {"Value": inputs.pop("mapPublicIpOnLaunch")}
        self.ec2.modify_subnet_attribute(SubnetId=subnet, MapPublicIpOnLaunch=public)
        return subnet, {}

    def _delete_Subnet(self, identity: str) -> None:
        self.ec2.delete_subnet(SubnetId=identity)

    def _make_RouteTable(self, name: str, inputs: Inputs) -> Made:
        table = self.ec2.create_route_table(
            VpcId=inputs.pop("vpcId"), TagSpecifications=_tag_specifications("route-table", inputs)
        )["RouteTable"]["RouteTableId"]
        for route in inputs.pop("routes"):
            target = {key[0].upper() + key[1:]: value for key, value in route.items() if key != "cidrBlock"}
            self.ec2.create_route(RouteTableId=table, DestinationCidrBlock=route["cidrBlock"], **target)
        return table, {}

    def _delete_RouteTable(self, identity: str) -> None:
        self.ec2.delete_route_table(RouteTableId=identity)

    def _make_RouteTableAssociation(self, name: str, inputs: Inputs) -> Made:
        response = self.ec2.associate_route_table(
            RouteTableId=inputs.pop("routeTableId"), SubnetId=inputs.pop("subnetId")
        )
        return response["AssociationId"], {}

    def _delete_RouteTableAssociation(self, identity: str) -> None:
        self.ec2.disassociate_route_table(AssociationId=identity)

    def _require_internet_route(self, vpc: str | None = None, subnet: str = "") -> None:
        """Reject public addresses while there is no route to the internet yet, as AWS does."""
        if subnet:
            vpc = self.ec2.describe_subnets(SubnetIds=[subnet])["Subnets"][0]["VpcId"]
        gateways = self.ec2.describe_internet_gateways()["InternetGateways"]
        if not any(vpc in (None, entry["VpcId"]) for gateway in gateways for entry in gateway["Attachments"]):
            raise AssertionError(
                f"Gateway.NotAttached: Network {vpc} is not attached to any internet gateway"
            )

    def _make_Eip(self, name: str, inputs: Inputs) -> Made:
        self._require_internet_route()
        response = self.ec2.allocate_address(
            Domain=inputs.pop("domain"), TagSpecifications=_tag_specifications("elastic-ip", inputs)
        )
        return response["AllocationId"], {"publicIp": response["PublicIp"]}

    def _delete_Eip(self, identity: str) -> None:
        self.ec2.release_address(AllocationId=identity)

    def _make_NatGateway(self, name: str, inputs: Inputs) -> Made:
        self._require_internet_route(subnet=inputs["subnetId"])
        gateway = self.ec2.create_nat_gateway(
            AllocationId=inputs.pop("allocationId"),
            SubnetId=inputs.pop("subnetId"),
            TagSpecifications=_tag_specifications("natgateway", inputs),
        )["NatGateway"]
        return gateway["NatGatewayId"], {}

    def _delete_NatGateway(self, identity: str) -> None:
        self.ec2.delete_nat_gateway(NatGatewayId=identity)

    # -- who may reach what

    def _make_SecurityGroup(self, name: str, inputs: Inputs) -> Made:
        group = self.ec2.create_security_group(
            GroupName=inputs.pop("name", f"{name}-0a1b2c3"),
            Description=inputs.pop("description"),
            VpcId=inputs.pop("vpcId"),
            TagSpecifications=_tag_specifications("security-group", inputs),
        )["GroupId"]
        # The provider takes away what AWS lets out by itself.
        description = self.ec2.describe_security_groups(GroupIds=[group])["SecurityGroups"][0]
        self.ec2.revoke_security_group_egress(GroupId=group, IpPermissions=description["IpPermissionsEgress"])
        return group, {}

    def _delete_SecurityGroup(self, identity: str) -> None:
        self.ec2.delete_security_group(GroupId=identity)

    def _rule(self, inputs: Inputs) -> dict[str, Any]:
        rule: dict[str, Any] = {"IpProtocol": inputs.pop("ipProtocol")}
        if "fromPort" in inputs:
            rule |= {"FromPort": int(inputs.pop("fromPort")), "ToPort": int(inputs.pop("toPort"))}
        description = {"Description": inputs.pop("description")} if "description" in inputs else {}
        if "cidrIpv4" in inputs:
            rule["IpRanges"] = [{"CidrIp": inputs.pop("cidrIpv4"), **description}]
        else:
            rule["UserIdGroupPairs"] = [{"GroupId": inputs.pop("referencedSecurityGroupId"), **description}]
        return rule

    def _make_SecurityGroupIngressRule(self, name: str, inputs: Inputs) -> Made:
        response = self.ec2.authorize_security_group_ingress(
            GroupId=inputs.pop("securityGroupId"),
            TagSpecifications=_tag_specifications("security-group-rule", inputs),
            IpPermissions=[self._rule(inputs)],
        )
        return response["SecurityGroupRules"][0]["SecurityGroupRuleId"], {}

    def _make_SecurityGroupEgressRule(self, name: str, inputs: Inputs) -> Made:
        response = self.ec2.authorize_security_group_egress(
            GroupId=inputs.pop("securityGroupId"),
            TagSpecifications=_tag_specifications("security-group-rule", inputs),
            IpPermissions=[self._rule(inputs)],
        )
        return response["SecurityGroupRules"][0]["SecurityGroupRuleId"], {}

    def _group_of(self, rule: str) -> str:
        rules = self.ec2.describe_security_group_rules(SecurityGroupRuleIds=[rule])["SecurityGroupRules"]
        return str(rules[0]["GroupId"])

    def _delete_SecurityGroupIngressRule(self, identity: str) -> None:
        group = self._group_of(identity)
        self.ec2.revoke_security_group_ingress(GroupId=group, SecurityGroupRuleIds=[identity])

    def _delete_SecurityGroupEgressRule(self, identity: str) -> None:
        group = self._group_of(identity)
        self.ec2.revoke_security_group_egress(GroupId=group, SecurityGroupRuleIds=[identity])

    # -- identities

    def _make_Role(self, name: str, inputs: Inputs) -> Made:
        unique = inputs.pop("name", f"{name}-0a1b2c3")
        self.iam.create_role(
            RoleName=unique,
            AssumeRolePolicyDocument=inputs.pop("assumeRolePolicy"),
            Tags=_pop_tags(inputs),
        )
        return unique, {"name": unique}

    def _delete_Role(self, identity: str) -> None:
        self.iam.delete_role(RoleName=identity)

    def _make_RolePolicy(self, name: str, inputs: Inputs) -> Made:
        role = inputs.pop("role")
        self.iam.put_role_policy(RoleName=role, PolicyName=name, PolicyDocument=inputs.pop("policy"))
        return f"{role}:{name}", {}

    def _delete_RolePolicy(self, identity: str) -> None:
        role, _, policy = identity.partition(":")
        self.iam.delete_role_policy(RoleName=role, PolicyName=policy)

    def _make_InstanceProfile(self, name: str, inputs: Inputs) -> Made:
        unique = inputs.pop("name", f"{name}-0a1b2c3")
        self.iam.create_instance_profile(InstanceProfileName=unique, Tags=_pop_tags(inputs))
        self.iam.add_role_to_instance_profile(InstanceProfileName=unique, RoleName=inputs.pop("role"))
        return unique, {"name": unique}

    def _delete_InstanceProfile(self, identity: str) -> None:
        profile = self.iam.get_instance_profile(InstanceProfileName=identity)["InstanceProfile"]
        for role in profile["Roles"]:
            self.iam.remove_role_from_instance_profile(
                InstanceProfileName=identity, RoleName=role["RoleName"]
            )
        self.iam.delete_instance_profile(InstanceProfileName=identity)

    # -- machines

    def _make_KeyPair(self, name: str, inputs: Inputs) -> Made:
        key = inputs.pop("keyName")
        self.ec2.import_key_pair(
            KeyName=key,
            PublicKeyMaterial=inputs.pop("publicKey").encode(),
            TagSpecifications=_tag_specifications("key-pair", inputs),
        )
        return key, {}

    def _delete_KeyPair(self, identity: str) -> None:
        self.ec2.delete_key_pair(KeyName=identity)

    def _make_Instance(self, name: str, inputs: Inputs) -> Made:
        root, metadata = inputs.pop("rootBlockDevice"), inputs.pop("metadataOptions")
        extra: dict[str, Any] = {}
        if "iamInstanceProfile" in inputs:
            extra["IamInstanceProfile"] = {"Name": inputs.pop("iamInstanceProfile")}
        if "userData" in inputs:
            extra["UserData"] = inputs.pop("userData")
        if market := inputs.pop("instanceMarketOptions", None):
            options = market["spotOptions"]
            extra["InstanceMarketOptions"] = {
                "MarketType": market["marketType"],
                "SpotOptions": {
                    "SpotInstanceType": options["spotInstanceType"],
                    "InstanceInterruptionBehavior": options["instanceInterruptionBehavior"],
                },
            }
        created = self.ec2.run_instances(
            ImageId=inputs.pop("ami"),
            InstanceType=inputs.pop("instanceType"),
            MinCount=1,
            MaxCount=1,
            KeyName=inputs.pop("keyName"),
            NetworkInterfaces=[
                {
                    "DeviceIndex": 0,
                    "SubnetId": inputs.pop("subnetId"),
                    "AssociatePublicIpAddress": inputs.pop("associatePublicIpAddress"),
                    "Groups": inputs.pop("vpcSecurityGroupIds"),
                }
            ],
            BlockDeviceMappings=[
                {
                    "DeviceName": "/dev/xvda",
                    "Ebs": {
                        "VolumeSize": int(root["volumeSize"]),
                        "VolumeType": root["volumeType"],
                        "Encrypted": root["encrypted"],
                        "DeleteOnTermination": True,
                    },
                }
            ],
            MetadataOptions={
                "HttpEndpoint": metadata["httpEndpoint"],
                "HttpTokens": metadata["httpTokens"],
                "HttpPutResponseHopLimit": int(metadata["httpPutResponseHopLimit"]),
            },
            TagSpecifications=[
                *_tag_specifications("instance", inputs),
                *_tag_specifications("volume", root),
            ],
            **extra,
        )["Instances"][0]
        identity = created["InstanceId"]
        if "sourceDestCheck" in inputs:
            check = {"Value": inputs.pop("sourceDestCheck")}
            self.ec2.modify_instance_attribute(InstanceId=identity, SourceDestCheck=check)
        instance = self.ec2.describe_instances(InstanceIds=[identity])["Reservations"][0]["Instances"][0]
        return identity, {
            "privateIp": instance["PrivateIpAddress"],
            "publicIp": instance.get("PublicIpAddress", ""),
        }

    def _make_InstanceState(self, name: str, inputs: Inputs) -> Made:
        identity, state = inputs.pop("instanceId"), inputs.pop("state")
        instance = self.ec2.describe_instances(InstanceIds=[identity])["Reservations"][0]["Instances"][0]
        assert (state, instance["State"]["Name"]) == ("running", "running")
        return identity, {}

    def _delete_InstanceState(self, identity: str) -> None:
        """Changes nothing, like the real provider."""

    def _delete_Instance(self, identity: str) -> None:
        self.ec2.terminate_instances(InstanceIds=[identity])

    # -- the API's load balancer

    def _make_LoadBalancer(self, name: str, inputs: Inputs) -> Made:
        unique = inputs.pop("name", f"{name}-0a1b2c3")
        if not inputs["internal"]:
            self._require_internet_route(subnet=inputs["subnets"][0])
        balancer = self.elbv2.create_load_balancer(
            Name=unique,
            Type=inputs.pop("loadBalancerType"),
            Scheme="internal" if inputs.pop("internal") else "internet-facing",
            Subnets=inputs.pop("subnets"),
            SecurityGroups=inputs.pop("securityGroups"),
            Tags=_pop_tags(inputs),
        )["LoadBalancers"][0]
        arn = balancer["LoadBalancerArn"]
        value = str(inputs.pop("enableCrossZoneLoadBalancing")).lower()
        attribute = {"Key": "load_balancing.cross_zone.enabled", "Value": value}
        self.elbv2.modify_load_balancer_attributes(LoadBalancerArn=arn, Attributes=[attribute])
        return arn, {"arn": arn, "dnsName": balancer["DNSName"]}

    def _delete_LoadBalancer(self, identity: str) -> None:
        self.elbv2.delete_load_balancer(LoadBalancerArn=identity)

    def _make_TargetGroup(self, name: str, inputs: Inputs) -> Made:
        unique, check = inputs.pop("name", f"{name}-0a1b2c3"), inputs.pop("healthCheck")
        arn = self.elbv2.create_target_group(
            Name=unique,
            Protocol=inputs.pop("protocol"),
            Port=int(inputs.pop("port")),
            VpcId=inputs.pop("vpcId"),
            TargetType=inputs.pop("targetType"),
            HealthCheckProtocol=check["protocol"],
            HealthCheckPath=check["path"],
            HealthCheckPort=check["port"],
            HealthCheckIntervalSeconds=int(check["interval"]),
            HealthCheckTimeoutSeconds=int(check["timeout"]),
            HealthyThresholdCount=int(check["healthyThreshold"]),
            UnhealthyThresholdCount=int(check["unhealthyThreshold"]),
            Tags=_pop_tags(inputs),
        )["TargetGroups"][0]["TargetGroupArn"]
        attributes = {
            "preserve_client_ip.enabled": inputs.pop("preserveClientIp"),
            "deregistration_delay.timeout_seconds": str(int(inputs.pop("deregistrationDelay"))),
        }
        self.elbv2.modify_target_group_attributes(
            TargetGroupArn=arn,
            Attributes=[{"Key": key, "Value": value} for key, value in attributes.items()],
        )
        return arn, {"arn": arn}

    def _delete_TargetGroup(self, identity: str) -> None:
        self.elbv2.delete_target_group(TargetGroupArn=identity)

    def _make_TargetGroupAttachment(self, name: str, inputs: Inputs) -> Made:
        group, target, port = inputs.pop("targetGroupArn"), inputs.pop("targetId"), int(inputs.pop("port"))
        self.elbv2.register_targets(TargetGroupArn=group, Targets=[{"Id": target, "Port": port}])
        return f"{group} {target} {port}", {}

    def _delete_TargetGroupAttachment(self, identity: str) -> None:
        group, target, port = identity.split(" ")
        self.elbv2.deregister_targets(TargetGroupArn=group, Targets=[{"Id": target, "Port": int(port)}])

    def _make_Listener(self, name: str, inputs: Inputs) -> Made:
        actions = inputs.pop("defaultActions")
        arn = self.elbv2.create_listener(
            LoadBalancerArn=inputs.pop("loadBalancerArn"),
            Protocol=inputs.pop("protocol"),
            Port=int(inputs.pop("port")),
            DefaultActions=[
                {"Type": action["type"], "TargetGroupArn": action["targetGroupArn"]} for action in actions
            ],
            **({"Tags": tags} if (tags := _pop_tags(inputs)) else {}),
        )["Listeners"][0]["ListenerArn"]
        return arn, {"arn": arn}

    def _delete_Listener(self, identity: str) -> None:
        self.elbv2.delete_listener(ListenerArn=identity)
