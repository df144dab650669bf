"""Queries the AWS account for zones, quotas and the resources of an interrupted run.

It runs inside the Pulumi program, with the provider's credentials.
"""

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import pulumi
import pulumi_aws as aws

from kubeforge.config import cloud, cloud_layout

#: The tag that identifies a stack, because cluster names need not be unique.
MARK = "kubeforge.io/stack"
#: The on-demand and spot vCPU quotas of the `_STANDARD_INSTANCE_FAMILY` instance families.
QUOTAS = {False: "L-1216C47A", True: "L-34B43A08"}
_STANDARD_INSTANCE_FAMILY = re.compile(r"[acdhimrtz]\d")
_NOT_FOUND_PATTERN = re.compile(
    r"no matching|couldn't find|NoSuchEntity|(?i:not ?found)|no results|returned 0"
)


def select_zones(
    settings: cloud.CloudSettings, machines: Sequence[cloud_layout.PlannedMachine]
) -> tuple[str, ...]:
    """Return the configured zones, or else up to three that offer every instance type in this account.

    Raises: ValueError if no zone offers them all.
    """
    if settings.zones or settings.control_plane.zones or any(pool.zones for pool in settings.pools):
        return cloud_layout.effective_zones("aws", settings)
    default_zones = aws.GetAvailabilityZonesFilterArgs(name="opt-in-status", values=["opt-in-not-required"])
    available_zones = set(aws.get_availability_zones(state="available", filters=[default_zones]).names)
    sizes = sorted({machine.size for machine in machines})
    offerings = aws.ec2.get_instance_type_offerings(
        location_type="availability-zone",
        filters=[aws.ec2.GetInstanceTypeOfferingsFilterArgs(name="instance-type", values=sizes)],
    )
    size_zones = set(zip(offerings.instance_types, offerings.locations, strict=True))
    suitable_zones = sorted(
        zone for zone in available_zones if all((size, zone) in size_zones for size in sizes)
    )
    if not suitable_zones:
        raise ValueError(f"no zone of {settings.region} offers all of {', '.join(sizes)}")
    return tuple(suitable_zones[:3])


def check_quotas(region: str, machines: Sequence[cloud_layout.PlannedMachine]) -> None:
    """Raise ValueError if these machines alone exceed the account's vCPU quota."""
    vcpus_by_spot: Counter[bool] = Counter()
    cpus = {
        size: _vcpu_count(size)
        for size in {machine.size for machine in machines if _STANDARD_INSTANCE_FAMILY.match(machine.size)}
    }
    for machine in machines:
        vcpus_by_spot[machine.spot] += cpus.get(machine.size, 0)
    for is_spot, vcpus in vcpus_by_spot.items():
        try:
            quota = aws.servicequotas.get_service_quota(service_code="ec2", quota_code=QUOTAS[is_spot]).value
        except Exception as error:
            # Not every user may read quotas. AWS still enforces them when it creates the machines.
            pulumi.log.info(f"the quota of vCPUs is not known: {error}")
            continue
        if vcpus > quota:
            market_type = "spot" if is_spot else "on-demand"
            raise ValueError(
                f"the machines have {vcpus} vCPUs, and the account may run {quota:.0f} {market_type} ones in "
                f"{region} (quota {QUOTAS[is_spot]} of EC2)"
            )


def _vcpu_count(size: str) -> int:
    return int(aws.ec2.get_instance_type(instance_type=size).default_vcpus)


def _nat_gateway_state_filters(*states: str) -> list[Any]:
    return [aws.ec2.GetNatGatewaysFilterArgs(name="state", values=list(states))]


def _find_route_table_associations(inputs: Mapping[str, Any]) -> list[str]:
    table = aws.ec2.get_route_table(subnet_id=inputs["subnetId"]).route_table_id
    return [f"{inputs['subnetId']}/{table}"] if table == inputs["routeTableId"] else []


#: For each resource type, finds the import IDs of resources created with given inputs. Other types are safe
#: to create again.
_SEARCHES: dict[str, Callable[[Mapping[str, Any]], Sequence[str]]] = {
    "Vpc": lambda inputs: aws.ec2.get_vpcs(tags=inputs["tags"]).ids,
    "Subnet": lambda inputs: aws.ec2.get_subnets(tags=inputs["tags"]).ids,
    "RouteTable": lambda inputs: aws.ec2.get_route_tables(tags=inputs["tags"]).ids,
    "RouteTableAssociation": _find_route_table_associations,
    "InternetGateway": lambda inputs: [aws.ec2.get_internet_gateway(tags=inputs["tags"]).internet_gateway_id],
    "Eip": lambda inputs: aws.ec2.get_eips(tags=inputs["tags"]).allocation_ids,
    "NatGateway": lambda inputs: (
        aws.ec2.get_nat_gateways(
            tags=inputs["tags"], filters=_nat_gateway_state_filters("pending", "available")
        ).ids
    ),
    "SecurityGroup": lambda inputs: aws.ec2.get_security_groups(tags=inputs["tags"]).ids,
    "SecurityGroupIngressRule": lambda inputs: aws.vpc.get_security_group_rules(tags=inputs["tags"]).ids,
    "SecurityGroupEgressRule": lambda inputs: aws.vpc.get_security_group_rules(tags=inputs["tags"]).ids,
    "KeyPair": lambda inputs: [aws.ec2.get_key_pair(key_name=inputs["keyName"]).key_name or ""],
    "Role": lambda inputs: [aws.iam.get_role(name=inputs["name"]).name],
    "InstanceProfile": lambda inputs: [aws.iam.get_instance_profile(name=inputs["name"]).name],
    "Instance": lambda inputs: (
        aws.ec2.get_instances(
            instance_tags=inputs["tags"], instance_state_names=["pending", "running", "stopping", "stopped"]
        ).ids
    ),
    "LoadBalancer": lambda inputs: aws.lb.get_lbs(tags=inputs["tags"]).arns,
    "TargetGroup": lambda inputs: [aws.lb.get_target_group(tags=inputs["tags"]).arn],
    # The refresh finds out whether it exists.
    "Record": lambda inputs: [f"{inputs['zoneId']}_{inputs['name']}_{inputs['type']}"],
    "Listener": lambda inputs: [
        aws.lb.get_listener(load_balancer_arn=inputs["loadBalancerArn"], port=int(inputs["port"])).arn
    ],
}


def find_resource_id(kind: str, inputs: Mapping[str, Any]) -> str:
    """Return the ID of the resource created with these inputs, or an empty string."""
    find_resource = _SEARCHES.get(kind.rpartition(":")[2])
    if find_resource is None or ("tags" in inputs and MARK not in inputs["tags"]):
        return ""
    try:
        ids = find_resource(inputs)
    except Exception as error:  # Pulumi has no specific exception for provider errors
        if _NOT_FOUND_PATTERN.search(str(error)):
            return ""
        raise
    return next(iter(sorted(ids)), "")
