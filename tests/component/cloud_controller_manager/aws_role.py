"""Checks the cloud controller manager's calls against its IAM role."""

import json
from collections.abc import Mapping
from typing import Any

from botocore import exceptions

from kubeforge.pulumi.aws import permissions
from tests.component.cloud_controller_manager.aws_world import CLUSTER, SimulatedAws

#: What a call changes, by the parameter that names it; the first that is there counts.
_CHANGED = ("ListenerArn", "LoadBalancerArn", "TargetGroupArn", "GroupId")


class Role:
    """Denies calls as IAM would under `permissions.control_plane_policy`."""

    def __init__(self, world: SimulatedAws) -> None:
        self._world = world
        self._statements = json.loads(permissions.control_plane_policy(CLUSTER))["Statement"]

    def check(self, params: Mapping[str, Any], model: Any, **kwargs: Any) -> None:
        self._check_action(f"{model.service_model.endpoint_prefix}:{model.name}", params, model)
        if model.name == "CreateLoadBalancer":
            # Elastic Load Balancing makes these calls with the caller's permissions.
            for name in ("DescribeAccountAttributes", "DescribeInternetGateways"):
                self._check_action(f"ec2:{name}", {}, model)
            if any("AllocationId" in mapping for mapping in params.get("SubnetMappings", ())):
                self._check_action("ec2:DescribeAddresses", {}, model)

    def _check_action(self, action: str, params: Mapping[str, Any], model: Any) -> None:
        tags = {
            "aws:RequestTag": {tag["Key"]: tag["Value"] for tag in params.get("Tags") or ()},
            "aws:ResourceTag": self._resource_tags(params),
        }
        if not any(
            action in statement["Action"] and _conditions_match(statement, tags)
            for statement in self._statements
        ):
            error = {"Error": {"Code": "AccessDenied", "Message": f"{action} is not allowed: {tags}"}}
            raise exceptions.ClientError(error, model.name)

    def _resource_tags(self, params: Mapping[str, Any]) -> dict[str, str]:
        name = next((params[key] for key in _CHANGED if key in params), "")
        if name.startswith("arn:"):
            tag_list = self._world.elbv2.describe_tags(ResourceArns=[name])["TagDescriptions"][0]["Tags"]
        else:
            filters = [{"Name": "resource-id", "Values": [name]}]
            tag_list = self._world.ec2.describe_tags(Filters=filters)["Tags"] if name else []
        return {tag["Key"]: tag["Value"] for tag in tag_list}


def _conditions_match(statement: Mapping[str, Any], tags: Mapping[str, Mapping[str, str]]) -> bool:
    for condition, value in statement.get("Condition", {}).get("StringEquals", {}).items():
        kind, _, key = condition.partition("/")
        if kind in tags and tags[kind].get(key) != value:
            return False
    return True


def service(*ports: tuple[int, int]) -> dict[str, Any]:
    port_specs = [{"port": port, "nodePort": node_port} for port, node_port in ports]
    metadata = {"name": "web", "namespace": "shop", "uid": "12345678-1234-1234-1234-123456789012"}
    return {"metadata": metadata, "spec": {"ports": port_specs}}
