"""Implements LoadBalancer Services with AWS Network Load Balancers.

Upstream creates a Classic Load Balancer by default. AWS advises against those, so they are not supported.

Source: github.com/kubernetes/cloud-provider-aws pkg/providers/v1 (aws_loadbalancer.go, aws.go).
"""

from collections.abc import Collection, Sequence
from typing import Any

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, Ingress
from control_plane.cloud_controller_manager.providers.aws import load_balancer_spec
from control_plane.cloud_controller_manager.providers.aws.api import (
    Api,
    ApiError,
    cluster_tag,
    instance_id,
    tag_value,
)
from control_plane.cloud_controller_manager.providers.aws.load_balancer_spec import Listener, LoadBalancerSpec
from control_plane.cloud_controller_manager.providers.aws.security import NodeRules
from control_plane.cloud_controller_manager.providers.aws.target_groups import SERVICE_TAG, TargetGroupIndex

_NOT_FOUND_CODES = frozenset(("LoadBalancerNotFound", "TargetGroupNotFound", "ListenerNotFound"))
_IN_USE_SECONDS = 5.0


class AwsLoadBalancers:
    """Manages one load balancer per Service, with a listener and a target group per port."""

    classes: tuple[str, ...] = ()

    def __init__(self, api: Api) -> None:
        self._api = api
        self._node_security_rules = NodeRules(api)
        self._target_groups = TargetGroupIndex(api)

    def _cluster_id(self, cluster: str) -> str:
        return self._api.config.cluster_id or cluster

    # -- finding

    async def restore_state(self, cluster: str, services: Sequence[Object]) -> None:
        """Does nothing, because all state is in AWS."""

    async def _describe_load_balancer(self, name: str) -> Any | None:
        try:
            load_balancers = await self._api.list_all(
                self._api.elbv2, "describe_load_balancers", "LoadBalancers", Names=[name]
            )
        except ApiError as error:
            if error.code in _NOT_FOUND_CODES:
                return None
            raise
        return load_balancers[0] if load_balancers else None

    async def get_load_balancer(self, cluster: str, service: Object) -> tuple[Ingress, ...] | None:
        load_balancer = await self._describe_load_balancer(load_balancer_spec.load_balancer_name(service))
        if load_balancer is not None:
            return (Ingress(hostname=load_balancer["DNSName"]),)
        # The controller retries a deletion only while something is found.
        return () if await self._owned_target_group_arns(cluster, service) else None

    async def _target_groups_by_name(self, load_balancer: Any) -> dict[str, Any]:
        arn = load_balancer["LoadBalancerArn"]
        try:
            groups = await self._api.list_all(
                self._api.elbv2, "describe_target_groups", "TargetGroups", LoadBalancerArn=arn
            )
        except ApiError as error:
            if error.code in _NOT_FOUND_CODES:
                return {}
            raise
        return {group["TargetGroupName"]: group for group in groups}

    # -- making

    async def ensure_load_balancer(
        self, cluster: str, service: Object, nodes: Sequence[Object]
    ) -> tuple[Ingress, ...]:
        lb_spec = load_balancer_spec.read(service)
        load_balancer = await self._describe_load_balancer(lb_spec.name)
        if load_balancer is not None and (load_balancer["Scheme"] == "internal") is not lb_spec.internal:
            await self.delete(cluster, service)
            load_balancer = None
        if load_balancer is None:
            load_balancer = await self._create_load_balancer(cluster, lb_spec)
        await self._set_attributes(load_balancer, lb_spec)
        old_groups = await self._target_groups_by_name(load_balancer)
        self._target_groups.remember(
            lb_spec.service, (*old_groups, *map(lb_spec.target_group_name, lb_spec.listeners))
        )
        groups = {
            listener: await self._ensure_target_group(
                cluster, lb_spec, listener, load_balancer["VpcId"], old_groups
            )
            for listener in lb_spec.listeners
        }
        await self._sync_listeners(load_balancer, groups, self._resource_tags(cluster, lb_spec))
        await self._set_targets(lb_spec, groups, nodes)
        await self._node_security_rules.ensure_rules(self._cluster_id(cluster), lb_spec, load_balancer)
        in_use = {group["TargetGroupName"] for group in groups.values()}
        await self._delete_target_groups(await self._owned_target_group_arns(cluster, service, in_use=in_use))
        return (Ingress(hostname=load_balancer["DNSName"]),)

    async def _create_load_balancer(self, cluster: str, lb_spec: LoadBalancerSpec) -> Any:
        subnets = lb_spec.subnets or await self._select_subnets(cluster, internal=lb_spec.internal)
        subnet_args: dict[str, Any] = {"Subnets": list(subnets)}
        if lb_spec.addresses:
            if len(lb_spec.addresses) != len(subnets):
                counts = f"{len(lb_spec.addresses)} EIP allocations for {len(subnets)} subnets"
                raise CloudError(f"error creating load balancer: {counts}")
            pairs = zip(subnets, lb_spec.addresses, strict=True)
            subnet_args = {
                "SubnetMappings": [{"SubnetId": net, "AllocationId": address} for net, address in pairs]
            }
        response = await self._api.call(
            self._api.elbv2.create_load_balancer,
            Name=lb_spec.name,
            Type="network",
            Scheme="internal" if lb_spec.internal else "internet-facing",
            Tags=self._resource_tags(cluster, lb_spec),
            **subnet_args,
        )
        return response["LoadBalancers"][0]

    def _resource_tags(self, cluster: str, lb_spec: LoadBalancerSpec) -> list[dict[str, str]]:
        tags = {
            **self._api.config.tags,
            **lb_spec.tags,
            cluster_tag(self._cluster_id(cluster)): "owned",
            SERVICE_TAG: lb_spec.service,
        }
        return [{"Key": key, "Value": value} for key, value in tags.items()]

    async def _find_vpc_id(self, cluster: str) -> str:
        if self._api.config.vpc:
            return self._api.config.vpc
        filters = [{"Name": "tag-key", "Values": [cluster_tag(self._cluster_id(cluster))]}]
        vpcs = await self._api.list_all(self._api.ec2, "describe_vpcs", "Vpcs", Filters=filters)
        if len(vpcs) != 1:
            tag_key = cluster_tag(self._cluster_id(cluster))
            raise CloudError(f"{len(vpcs)} VPCs have the tag {tag_key}: set VPC in the cloud configuration")
        return str(vpcs[0]["VpcId"])

    async def _select_subnets(self, cluster: str, *, internal: bool) -> tuple[str, ...]:
        """One subnet of each zone: those with the role's tag before others, then by name."""
        role = "kubernetes.io/role/internal-elb" if internal else "kubernetes.io/role/elb"
        filters = [{"Name": "vpc-id", "Values": [await self._find_vpc_id(cluster)]}]
        subnets = await self._api.list_all(self._api.ec2, "describe_subnets", "Subnets", Filters=filters)
        by_zone: dict[str, Any] = {}
        for subnet in sorted(subnets, key=lambda item: (tag_value(item, role) is None, item["SubnetId"])):
            lacks_role = tag_value(subnet, role) is None and any(
                tag_value(item, role) is not None for item in subnets
            )
            if not lacks_role:
                by_zone.setdefault(subnet["AvailabilityZone"], subnet)
        if not by_zone:
            raise CloudError("could not find any suitable subnets for creating the ELB")
        return tuple(subnet["SubnetId"] for _, subnet in sorted(by_zone.items()))

    async def _set_attributes(self, load_balancer: Any, lb_spec: LoadBalancerSpec) -> None:
        await self._api.call(
            self._api.elbv2.modify_load_balancer_attributes,
            LoadBalancerArn=load_balancer["LoadBalancerArn"],
            Attributes=[
                {"Key": "load_balancing.cross_zone.enabled", "Value": _format_bool(lb_spec.cross_zone)}
            ],
        )

    async def _ensure_target_group(
        self,
        cluster: str,
        lb_spec: LoadBalancerSpec,
        listener: Listener,
        vpc: str,
        existing_groups: dict[str, Any],
    ) -> Any:
        name = lb_spec.target_group_name(listener)
        check = lb_spec.health
        health: dict[str, Any] = {
            "HealthCheckProtocol": check.protocol,
            "HealthCheckPort": check.port,
            "HealthCheckIntervalSeconds": check.interval,
            "HealthCheckTimeoutSeconds": check.timeout,
            "HealthyThresholdCount": check.healthy,
            "UnhealthyThresholdCount": check.unhealthy,
        }
        if check.path:
            health["HealthCheckPath"] = check.path
        group = existing_groups.get(name)
        if group is None:
            try:
                response = await self._api.call(
                    self._api.elbv2.create_target_group,
                    Name=name,
                    Protocol=listener.protocol,
                    Port=listener.node_port,
                    VpcId=vpc,
                    TargetType="instance",
                    Tags=self._resource_tags(cluster, lb_spec),
                    **health,
                )
            except ApiError as error:
                if error.code != "DuplicateTargetGroupName":
                    raise
                # An earlier attempt left it without a listener.
                response = await self._api.call(self._api.elbv2.describe_target_groups, Names=[name])
            group = response["TargetGroups"][0]
        if any(group.get(key) != value for key, value in health.items()):
            await self._api.call(
                self._api.elbv2.modify_target_group, TargetGroupArn=group["TargetGroupArn"], **health
            )
        await self._api.call(
            self._api.elbv2.modify_target_group_attributes,
            TargetGroupArn=group["TargetGroupArn"],
            Attributes=[
                {"Key": "stickiness.enabled", "Value": _format_bool(lb_spec.sticky)},
                {"Key": "stickiness.type", "Value": "source_ip"},
            ],
        )
        return group

    async def _sync_listeners(
        self, load_balancer: Any, groups: dict[Listener, Any], tags: list[dict[str, str]]
    ) -> None:
        """Syncs the listeners and tags them, as the IAM role may only change tagged resources."""
        existing_listeners = await self._api.list_all(
            self._api.elbv2,
            "describe_listeners",
            "Listeners",
            LoadBalancerArn=load_balancer["LoadBalancerArn"],
        )
        missing_groups = dict(groups)
        if existing_listeners:
            # Listeners from older releases have no tags.
            arns = [entry["ListenerArn"] for entry in existing_listeners]
            await self._api.call(self._api.elbv2.add_tags, ResourceArns=arns, Tags=tags)
        for entry in existing_listeners:
            match = next(
                (
                    group
                    for group in groups
                    if (group.port, group.protocol) == (entry["Port"], entry["Protocol"])
                ),
                None,
            )
            if match is None:
                await self._api.call(self._api.elbv2.delete_listener, ListenerArn=entry["ListenerArn"])
                continue
            arn = missing_groups.pop(match)["TargetGroupArn"]
            if entry["DefaultActions"][0].get("TargetGroupArn") != arn:
                await self._api.call(
                    self._api.elbv2.modify_listener,
                    ListenerArn=entry["ListenerArn"],
                    DefaultActions=[{"Type": "forward", "TargetGroupArn": arn}],
                )
        for listener, group in missing_groups.items():
            await self._api.call(
                self._api.elbv2.create_listener,
                LoadBalancerArn=load_balancer["LoadBalancerArn"],
                Protocol=listener.protocol,
                Port=listener.port,
                DefaultActions=[{"Type": "forward", "TargetGroupArn": group["TargetGroupArn"]}],
                Tags=tags,
            )

    # -- targets

    async def update_nodes(self, cluster: str, service: Object, nodes: Sequence[Object]) -> None:
        lb_spec = load_balancer_spec.read(service)
        load_balancer = await self._describe_load_balancer(lb_spec.name)
        if load_balancer is None:
            await self.ensure_load_balancer(cluster, service, nodes)
            return
        existing_groups = await self._target_groups_by_name(load_balancer)
        groups = {
            listener: existing_groups[lb_spec.target_group_name(listener)]
            for listener in lb_spec.listeners
            if lb_spec.target_group_name(listener) in existing_groups
        }
        await self._set_targets(lb_spec, groups, nodes)
        await self._node_security_rules.ensure_rules(self._cluster_id(cluster), lb_spec, load_balancer)

    async def _set_targets(
        self, lb_spec: LoadBalancerSpec, groups: dict[Listener, Any], nodes: Sequence[Object]
    ) -> None:
        """Registers the nodes' running instances as targets. AWS would reject stopped ones."""
        instance_ids = {
            instance_id(node)
            for node in nodes
            if instance_id(node) and lb_spec.node_labels.items() <= meta.labels_of(node).items()
        }
        running_ids = {
            instance["InstanceId"]
            for instance in await self._api.instances_by_id(instance_ids)
            if instance["State"]["Name"] == "running"
        }
        for listener, group in groups.items():
            arn = group["TargetGroupArn"]
            response = await self._api.call(self._api.elbv2.describe_target_health, TargetGroupArn=arn)
            registered_ids = {
                entry["Target"]["Id"]
                for entry in response["TargetHealthDescriptions"]
                if entry.get("TargetHealth", {}).get("State") != "draining"
            }
            for method, changed_ids in (
                (self._api.elbv2.register_targets, running_ids - registered_ids),
                (self._api.elbv2.deregister_targets, registered_ids - running_ids),
            ):
                if changed_ids:
                    targets = [
                        {"Id": target_id, "Port": listener.node_port} for target_id in sorted(changed_ids)
                    ]
                    await self._api.call(method, TargetGroupArn=arn, Targets=targets)

    # -- removing

    async def delete(self, cluster: str, service: Object) -> None:
        name = load_balancer_spec.load_balancer_name(service)
        load_balancer = await self._describe_load_balancer(name)
        if load_balancer is not None:
            self._target_groups.remember(
                _service_name(service), await self._target_groups_by_name(load_balancer)
            )
            await self._api.call(
                self._api.elbv2.delete_load_balancer, LoadBalancerArn=load_balancer["LoadBalancerArn"]
            )
        await self._node_security_rules.remove(self._cluster_id(cluster), name)
        await self._delete_target_groups(await self._owned_target_group_arns(cluster, service))

    async def _owned_target_group_arns(
        self, cluster: str, service: Object, *, in_use: Collection[str] = ()
    ) -> list[str]:
        return await self._target_groups.arns_of(
            self._cluster_id(cluster), _service_name(service), in_use=in_use
        )

    async def _delete_target_groups(self, arns: Sequence[str]) -> None:
        for arn in arns:
            try:
                await self._api.call(self._api.elbv2.delete_target_group, TargetGroupArn=arn)
            except ApiError as error:
                if error.code == "ResourceInUse":
                    raise ApiError(str(error), error.code, retry_after=_IN_USE_SECONDS) from error
                if error.code not in _NOT_FOUND_CODES:
                    raise


def _format_bool(value: bool) -> str:
    return "true" if value else "false"


def _service_name(service: Object) -> str:
    return f"{meta.namespace_of(service)}/{meta.name_of(service)}"
