"""The simulated AWS as a `plugin.SimulatedCloud`: Pulumi's provider `aws` on top of `AwsUpdates`."""

import functools
from collections.abc import Callable, Mapping
from typing import Any

from botocore import exceptions

from tests.component.cloud_controller_manager.aws_world import ZONES
from tests.component.kubeforge.cloud.aws_engine import Inputs, Made
from tests.component.kubeforge.cloud.aws_updates import AwsUpdates
from tests.component.kubeforge.cloud.plugin import CloudRejection, Properties

#: Kinds whose names the provider makes unique.
_NAMED = ("InstanceProfile", "LoadBalancer", "Role", "SecurityGroup", "TargetGroup")
#: The only instance types that an account on the Free plan may launch.
_FREE = ("t3.micro", "t3.small", "t4g.micro", "t4g.small", "c7i-flex.large", "m7i-flex.large")
#: Functions that list what bears certain tags: the service's method, its key, identifiers there and here.
_LISTS = {
    "getVpcs": ("describe_vpcs", "Vpcs", "VpcId", "ids"),
    "getSubnets": ("describe_subnets", "Subnets", "SubnetId", "ids"),
    "getRouteTables": ("describe_route_tables", "RouteTables", "RouteTableId", "ids"),
    "getSecurityGroups": ("describe_security_groups", "SecurityGroups", "GroupId", "ids"),
    "getSecurityGroupRules": (
        "describe_security_group_rules",
        "SecurityGroupRules",
        "SecurityGroupRuleId",
        "ids",
    ),
    "getEips": ("describe_addresses", "Addresses", "AllocationId", "allocationIds"),
    "getNatGateways": ("describe_nat_gateways", "NatGateways", "NatGatewayId", "ids"),
    "getInternetGateway": (
        "describe_internet_gateways",
        "InternetGateways",
        "InternetGatewayId",
        "internetGatewayId",
    ),
}


def _has_tags(resource: Mapping[str, Any], tags: Mapping[str, str]) -> bool:
    return tags.items() <= {tag["Key"]: tag["Value"] for tag in resource.get("Tags") or ()}.items()


class AwsCloud(AwsUpdates):
    """One region. `vcpus` is the account's quota; `zones` are those that it has."""

    def __init__(self, client: Callable[[str], Any]) -> None:
        super().__init__(client)
        self.vcpus = 32
        self.free_plan = False
        self.zones = ZONES
        self._deleted: set[tuple[str, str]] = set()

    # -- what the provider does before and after the service

    def check(self, kind: str, name: str, inputs: Properties) -> Properties:
        auto_name = {"name": f"{name}-0a1b2c3"} if kind.rpartition(":")[2] in _NAMED else {}
        return {**auto_name, **inputs}

    def create(self, kind: str, name: str, inputs: Mapping[str, Any]) -> Made:
        identity, outputs = super().create(kind, name, inputs)
        self._deleted.discard((kind, identity))
        return identity, outputs

    def delete(self, kind: str, identity: str, last_outputs: Properties | None = None) -> None:
        super().delete(kind.rpartition(":")[2], identity)
        self._deleted.add((kind, identity))

    # -- reading: machines always, the rest only where the engine never learned what became of it

    def read(self, kind: str, identity: str, last_outputs: Properties) -> Properties | None:
        if (kind, identity) in self._deleted:
            return None
        reader = getattr(self, f"_read_{kind.rpartition(':')[2]}", None)
        return last_outputs if reader is None else reader(identity, last_outputs)

    def _instance(self, identity: str) -> Any:
        reservations = self.ec2.describe_instances(InstanceIds=[identity])["Reservations"]
        instance = reservations[0]["Instances"][0]
        return None if instance["State"]["Name"] == "terminated" else instance

    def _read_Instance(self, identity: str, last_outputs: Properties) -> Properties | None:
        if (instance := self._instance(identity)) is None:
            return None
        stopped = instance["State"]["Name"] != "running"
        addresses = {
            "privateIp": instance["PrivateIpAddress"],
            "publicIp": "" if stopped else instance.get("PublicIpAddress", ""),
        }
        if stopped:
            addresses["associatePublicIpAddress"] = False
        return {**last_outputs, **addresses}

    def _read_InstanceState(self, identity: str, last_outputs: Properties) -> Properties | None:
        instance = self._instance(identity)
        return None if instance is None else {**last_outputs, "state": instance["State"]["Name"]}

    def _read_Eip(self, identity: str, last_outputs: Properties) -> Properties | None:
        address = self.ec2.describe_addresses(AllocationIds=[identity])["Addresses"][0]
        return {**last_outputs, "publicIp": address["PublicIp"]}

    def _read_LoadBalancer(self, identity: str, last_outputs: Properties) -> Properties | None:
        if "arn" in last_outputs:
            return last_outputs
        balancer = self.elbv2.describe_load_balancers(LoadBalancerArns=[identity])["LoadBalancers"][0]
        return {**last_outputs, "arn": identity, "dnsName": balancer["DNSName"]}

    def _read_TargetGroup(self, identity: str, last_outputs: Properties) -> Properties | None:
        return {**last_outputs, "arn": identity}

    _read_Listener = _read_TargetGroup

    def _read_Record(self, identity: str, last_outputs: Properties) -> Properties | None:
        return last_outputs if self.find_record(identity) else None

    # -- functions

    def invoke(self, token: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
        function = token.rpartition(":")[2]
        if function in _LISTS:
            method, key, aws_key, pulumi_key = _LISTS[function]
            tags = arguments["tags"]
            ids = [item[aws_key] for item in getattr(self.ec2, method)()[key] if _has_tags(item, tags)]
            if pulumi_key.endswith("s"):
                return {pulumi_key: ids[::-1]}
            return {pulumi_key: _single_item(ids)}
        handler: Callable[[Mapping[str, Any]], dict[str, Any]] | None = getattr(self, f"_{function}", None)
        return super().invoke(token, arguments) if handler is None else handler(arguments)

    def _getInstances(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        instances = [
            item
            for reservation in self.ec2.describe_instances()["Reservations"]
            for item in reservation["Instances"]
        ]
        states, tags = arguments["instanceStateNames"], arguments["instanceTags"]
        matches = [item for item in instances if item["State"]["Name"] in states and _has_tags(item, tags)]
        return {"ids": [item["InstanceId"] for item in matches]}

    def _getLbs(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        arns = [lb["LoadBalancerArn"] for lb in self.elbv2.describe_load_balancers()["LoadBalancers"]]
        return {"arns": self._arns_with_tags(arns, arguments["tags"])}

    def _getTargetGroup(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        arns = [tg["TargetGroupArn"] for tg in self.elbv2.describe_target_groups()["TargetGroups"]]
        return {"arn": _single_item(self._arns_with_tags(arns, arguments["tags"]))}

    def _arns_with_tags(self, arns: list[str], tags: Mapping[str, str]) -> list[str]:
        if not arns:
            return []
        descriptions = self.elbv2.describe_tags(ResourceArns=arns)["TagDescriptions"]
        return [entry["ResourceArn"] for entry in descriptions if _has_tags(entry, tags)]

    def _getListener(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        listeners = self.elbv2.describe_listeners(LoadBalancerArn=arguments["loadBalancerArn"])["Listeners"]
        return {
            "arn": _single_item(
                [entry["ListenerArn"] for entry in listeners if entry["Port"] == arguments["port"]]
            )
        }

    def _getKeyPair(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        self.ec2.describe_key_pairs(KeyNames=[arguments["keyName"]])
        return {"keyName": arguments["keyName"]}

    def _getRole(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        return {"name": self.iam.get_role(RoleName=arguments["name"])["Role"]["RoleName"]}

    def _getInstanceProfile(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        self.iam.get_instance_profile(InstanceProfileName=arguments["name"])
        return {"name": arguments["name"]}

    def _getRouteTable(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        return {"routeTableId": self._association(arguments["subnetId"])["RouteTableId"]}

    def _association(self, subnet: str) -> dict[str, Any]:
        tables = self.ec2.describe_route_tables()["RouteTables"]
        matches = [
            entry for table in tables for entry in table["Associations"] if entry.get("SubnetId") == subnet
        ]
        association: dict[str, Any] = _single_item(matches)
        return association

    def _delete_RouteTableAssociation(self, identity: str) -> None:
        # An imported one is known by its ends.
        subnet, slash, _ = identity.partition("/")
        super()._delete_RouteTableAssociation(
            self._association(subnet)["RouteTableAssociationId"] if slash else identity
        )

    # -- the account

    def _getAvailabilityZones(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        return {"names": list(reversed(self.zones))}

    def _getInstanceTypeOfferings(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        pairs = [(size, zone) for size in arguments["filters"][0]["values"] for zone in self.zones]
        return {"instanceTypes": [size for size, _ in pairs], "locations": [zone for _, zone in pairs]}

    def _getInstanceType(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        return {"defaultVcpus": self._cpus(arguments["instanceType"])}

    def _getServiceQuota(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        return {"value": self.vcpus}

    @functools.cache  # noqa: B019  # lives as long as a test
    def _cpus(self, size: str) -> int:
        types = self.ec2.describe_instance_types(InstanceTypes=[size])["InstanceTypes"]
        return int(types[0]["VCpuInfo"]["DefaultVCpus"])

    def _make_Instance(self, name: str, inputs: Inputs) -> Made:
        if self.free_plan and inputs["instanceType"] not in _FREE:
            raise CloudRejection(
                "api error InvalidParameterCombination: "
                "The specified instance type is not eligible for Free Tier"
            )
        instances = [
            item
            for reservation in self.ec2.describe_instances()["Reservations"]
            for item in reservation["Instances"]
        ]
        sizes = [
            item["InstanceType"] for item in instances if item["State"]["Name"] in ("pending", "running")
        ]
        if sum(map(self._cpus, [*sizes, inputs["instanceType"]])) > self.vcpus:
            raise CloudRejection(
                "api error VcpuLimitExceeded: You have requested more vCPU capacity than your limit"
            )
        return super()._make_Instance(name, inputs)


def _single_item(items: list[Any]) -> Any:
    if len(items) != 1:
        raise exceptions.ClientError({"Error": {"Code": "NotFound", "Message": f"{len(items)}"}}, "Describe")
    return items[0]
