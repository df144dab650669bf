"""Finds a cluster's leftover cloud resources by querying the cloud, not our own state."""

import json
import subprocess
from typing import Any


def aws_leftovers(cluster: str, ec2: Any, elbv2: Any, iam: Any) -> list[str]:
    """IDs of the resources that have the cluster's tag or name."""
    tagged = [{"Name": "tag-key", "Values": [f"kubernetes.io/cluster/{cluster}"]}]
    state_filter = {"Name": "instance-state-name", "Values": ["pending", "running", "stopping", "stopped"]}
    leftovers = [
        instance["InstanceId"]
        for reservation in ec2.describe_instances(Filters=[*tagged, state_filter])["Reservations"]
        for instance in reservation["Instances"]
    ]
    leftovers += [vpc["VpcId"] for vpc in ec2.describe_vpcs(Filters=tagged)["Vpcs"]]
    leftovers += [volume["VolumeId"] for volume in ec2.describe_volumes(Filters=tagged)["Volumes"]]
    leftovers += [address["AllocationId"] for address in ec2.describe_addresses(Filters=tagged)["Addresses"]]
    leftovers += [
        group["GroupId"] for group in ec2.describe_security_groups(Filters=tagged)["SecurityGroups"]
    ]
    leftovers += [key_pair["KeyName"] for key_pair in ec2.describe_key_pairs(Filters=tagged)["KeyPairs"]]
    gateways = ec2.describe_nat_gateways(Filters=tagged)["NatGateways"]
    leftovers += [
        gateway["NatGatewayId"] for gateway in gateways if gateway["State"] not in ("deleted", "deleting")
    ]
    arns = [balancer["LoadBalancerArn"] for balancer in elbv2.describe_load_balancers()["LoadBalancers"]]
    arns += [group["TargetGroupArn"] for group in elbv2.describe_target_groups()["TargetGroups"]]
    for first in range(0, len(arns), 20):
        described = elbv2.describe_tags(ResourceArns=arns[first : first + 20])["TagDescriptions"]
        key = f"kubernetes.io/cluster/{cluster}"
        leftovers += [
            resource["ResourceArn"]
            for resource in described
            if key in {tag["Key"] for tag in resource["Tags"]}
        ]
    roles = [role for page in iam.get_paginator("list_roles").paginate() for role in page["Roles"]]
    leftovers += [
        role["RoleName"] for role in roles if role["RoleName"].startswith(f"{cluster}-control-plane-")
    ]
    return leftovers


def gcp_leftovers(cluster: str, project: str) -> list[str]:
    """Uses `gcloud` to list Compute Engine resources prefixed with the cluster's name."""
    kinds = ("instances", "disks", "networks", "firewall-rules", "addresses", "forwarding-rules", "routers")
    leftovers: list[str] = []
    for kind in kinds:
        filters = (f"--project={project}", f"--filter=name~^{cluster}(-|$)", "--format=json")
        leftovers += [
            resource["name"] for resource in _run_json_command("gcloud", "compute", kind, "list", *filters)
        ]
    return leftovers


def azure_leftovers(cluster: str) -> list[str]:
    """Uses `az` to list the cluster's resource groups."""
    query = f"[?contains(name, '{cluster}')]"
    return [
        group["name"]
        for group in _run_json_command("az", "group", "list", "--query", query, "--output", "json")
    ]


def _run_json_command(*command: str) -> list[dict[str, Any]]:
    result = subprocess.run(command, capture_output=True, text=True, timeout=300, check=True)
    items: list[dict[str, Any]] = json.loads(result.stdout or "[]")
    return items
