"""Opens node ports to load balancer traffic in the nodes' security group.

A Network Load Balancer preserves client IPs, so the nodes must allow them. Our rules are identified by their
descriptions.

Source: github.com/kubernetes/cloud-provider-aws pkg/providers/v1/aws_loadbalancer.go
(updateInstanceSecurityGroupsForNLB).
"""

import ipaddress
from typing import Any

import msgspec

from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers.aws.api import Api, ApiError, cluster_tag
from control_plane.cloud_controller_manager.providers.aws.load_balancer_spec import LoadBalancerSpec

_CLIENT_RULE_PREFIX = "kubernetes.io/rule/nlb/client="
_HEALTH_RULE_PREFIX = "kubernetes.io/rule/nlb/health="
_QUOTA_EXCEEDED = "RulesPerSecurityGroupLimitExceeded"


class Rule(msgspec.Struct, frozen=True, order=True):
    """An ingress rule that allows tcp or udp from ``network`` to ``port``."""

    protocol: str
    port: int
    network: str
    description: str

    @property
    def key(self) -> tuple[str, int, str]:
        """What identifies a rule in EC2, which ignores the description."""
        return self.protocol, self.port, self.network

    def covers(self, other: Rule) -> bool:
        """Report whether this rule allows all traffic that ``other`` allows."""
        if (self.protocol, self.port) != (other.protocol, other.port):
            return False
        outer_network, inner_network = ipaddress.ip_network(self.network), ipaddress.ip_network(other.network)
        return (
            inner_network.network_address in outer_network
            and inner_network.broadcast_address in outer_network
        )

    def to_ip_permission(self) -> dict[str, Any]:
        return {
            "IpProtocol": self.protocol,
            "FromPort": self.port,
            "ToPort": self.port,
            "IpRanges": [{"CidrIp": self.network, "Description": self.description}],
        }


def desired_rules(desired: LoadBalancerSpec, subnets: list[str]) -> set[Rule]:
    """Return a Service's rules. Health checks come from ``subnets``, the load balancer's networks.

    A group holds 60 rules by default, so health rules that a client rule covers are omitted.
    """
    rules, checks = set(), set()
    for listener in desired.listeners:
        for protocol in listener.protocol.lower().split("_"):
            for network in desired.sources:
                rules.add(Rule(protocol, listener.node_port, network, _CLIENT_RULE_PREFIX + desired.name))
        port = listener.node_port if desired.health.port == "traffic-port" else int(desired.health.port)
        for network in subnets:
            checks.add(Rule("tcp", port, network, _HEALTH_RULE_PREFIX + desired.name))
    return rules | {check for check in checks if not any(rule.covers(check) for rule in rules)}


class NodeRules:
    """Adds and removes the security group rules of each load balancer."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def _find_security_group(self, identity: str) -> Any:
        """The nodes' security group: the one with the cluster's tag. Raises CloudError."""
        filters = [{"Name": "tag-key", "Values": [cluster_tag(identity)]}]
        if self._api.config.vpc:
            filters.append({"Name": "vpc-id", "Values": [self._api.config.vpc]})
        groups = await self._api.list_all(
            self._api.ec2, "describe_security_groups", "SecurityGroups", Filters=filters
        )
        if len(groups) != 1:
            tag_key = cluster_tag(identity)
            raise CloudError(
                f"{len(groups)} security groups have the tag {tag_key}; tag only the nodes' group"
            )
        return groups[0]

    async def ensure_rules(self, identity: str, lb_spec: LoadBalancerSpec, balancer: Any) -> None:
        zones = [entry["SubnetId"] for entry in balancer["AvailabilityZones"]]
        response = await self._api.call(self._api.ec2.describe_subnets, SubnetIds=zones)
        networks = [subnet["CidrBlock"] for subnet in response["Subnets"]]
        group = await self._find_security_group(identity)
        existing_rules = _existing_rules(group, lb_spec.name)
        expected_rules = desired_rules(lb_spec, networks)
        allowed_keys, required_keys = (
            {rule.key for rule in existing_rules},
            {rule.key for rule in expected_rules},
        )
        missing_rules = {rule for rule in expected_rules if rule.key not in allowed_keys}
        stale_rules = {rule for rule in existing_rules if rule.key not in required_keys}
        # Adding first keeps traffic flowing, but a full group needs the stale rules' capacity.
        is_complete = await self._authorize_ingress(group, missing_rules)
        await self._revoke_ingress(group, stale_rules)
        if not is_complete and not (stale_rules and await self._authorize_ingress(group, missing_rules)):
            raise CloudError(
                f"security group {group['GroupId']} has reached its quota of inbound rules; request a higher "
                "quota (L-0EA8095F of Amazon VPC), or use fewer ports or loadBalancerSourceRanges"
            )

    async def remove(self, identity: str, name: str) -> None:
        group = await self._find_security_group(identity)
        await self._revoke_ingress(group, _existing_rules(group, name))

    async def _authorize_ingress(self, group: Any, rules: set[Rule]) -> bool:
        """Add the rules; return False if the group is full."""
        for rule in sorted(rules):
            try:
                await self._api.call(
                    self._api.ec2.authorize_security_group_ingress,
                    GroupId=group["GroupId"],
                    IpPermissions=[rule.to_ip_permission()],
                )
            except ApiError as error:
                if error.code == _QUOTA_EXCEEDED:
                    return False
                if error.code != "InvalidPermission.Duplicate":
                    raise
        return True

    async def _revoke_ingress(self, group: Any, rules: set[Rule]) -> None:
        for rule in sorted(rules):
            try:
                await self._api.call(
                    self._api.ec2.revoke_security_group_ingress,
                    GroupId=group["GroupId"],
                    IpPermissions=[rule.to_ip_permission()],
                )
            except ApiError as error:
                if error.code != "InvalidPermission.NotFound":
                    raise


def _existing_rules(group: Any, name: str) -> set[Rule]:
    return {
        Rule(entry["IpProtocol"], entry["FromPort"], source["CidrIp"], source["Description"])
        for entry in group.get("IpPermissions") or ()
        for source in entry.get("IpRanges") or ()
        if source.get("Description") in (_CLIENT_RULE_PREFIX + name, _HEALTH_RULE_PREFIX + name)
    }
