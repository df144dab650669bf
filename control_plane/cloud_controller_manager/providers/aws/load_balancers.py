"""Implements LoadBalancer Services with AWS Network Load Balancers.

Upstream creates a Classic Load Balancer by default. AWS advises against those, so they are not supported.

Source: github.com/kubernetes/cloud-provider-aws pkg/providers/v1 (aws_loadbalancer.go, aws.go).
"""

from __future__ import annotations

import logging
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
    tag,
)
from control_plane.cloud_controller_manager.providers.aws.load_balancer_spec import Listener, LoadBalancerSpec
from control_plane.cloud_controller_manager.providers.aws.security import NodeRules

log = logging.getLogger(__name__)
_SERVICE_TAG = "kubernetes.io/service-name"
_NONE = frozenset(("LoadBalancerNotFound", "TargetGroupNotFound", "ListenerNotFound"))
_IN_USE_SECONDS = 5.0


class AwsLoadBalancers:
    """Manages one load balancer per Service, with a listener and a target group per port."""

    classes: tuple[str, ...] = ()

    def __init__(self, api: Api) -> None:
        self._api = api
        self._rules = NodeRules(api)

    def _identity(self, cluster: str) -> str:
        return self._api.config.cluster_id or cluster

    # -- finding

    async def adopt(self, cluster: str, services: Sequence[Object]) -> None:
        """Does nothing, because all state is in AWS."""

    async def _balancer(self, name: str) -> Any | None:
        try:
            found = await self._api.all(
                self._api.elbv2, "describe_load_balancers", "LoadBalancers", Names=[name]
            )
        except ApiError as error:
            if error.code in _NONE:
                return None
            raise
        return found[0] if found else None

    async def find(self, cluster: str, service: Object) -> tuple[Ingress, ...] | None:
        balancer = await self._balancer(load_balancer_spec.name_of(service))
        if balancer is not None:
            return (Ingress(hostname=balancer["DNSName"]),)
        # The controller retries a deletion only while something is found.
        return () if await self._owned_groups(cluster, service) else None

    async def _groups(self, balancer: Any) -> dict[str, Any]:
        arn = balancer["LoadBalancerArn"]
        try:
            groups = await self._api.all(
                self._api.elbv2, "describe_target_groups", "TargetGroups", LoadBalancerArn=arn
            )
        except ApiError as error:
            if error.code in _NONE:
                return {}
            raise
        return {group["TargetGroupName"]: group for group in groups}

    # -- making

    async def ensure(self, cluster: str, service: Object, nodes: Sequence[Object]) -> tuple[Ingress, ...]:
        asked = load_balancer_spec.read(service)
        balancer = await self._balancer(asked.name)
        if balancer is not None and (balancer["Scheme"] == "internal") is not asked.internal:
            await self.delete(cluster, service)
            balancer = None
        if balancer is None:
            balancer = await self._create(cluster, asked)
        await self._configure(balancer, asked)
        old = await self._groups(balancer)
        groups = {
            listener: await self._group(cluster, asked, listener, balancer["VpcId"], old)
            for listener in asked.listeners
        }
        await self._listen(balancer, groups, self._tags(cluster, asked))
        await self._set_targets(asked, groups, nodes)
        await self._rules.ensure(self._identity(cluster), asked, balancer)
        kept = {group["TargetGroupName"] for group in groups.values()}
        await self._delete_groups(await self._owned_groups(cluster, service, known=old, kept=kept))
        return (Ingress(hostname=balancer["DNSName"]),)

    async def _create(self, cluster: str, asked: LoadBalancerSpec) -> Any:
        subnets = asked.subnets or await self._subnets(cluster, internal=asked.internal)
        place: dict[str, Any] = {"Subnets": list(subnets)}
        if asked.addresses:
            if len(asked.addresses) != len(subnets):
                counts = f"{len(asked.addresses)} EIP allocations for {len(subnets)} subnets"
                raise CloudError(f"error creating load balancer: {counts}")
            pairs = zip(subnets, asked.addresses, strict=True)
            place = {"SubnetMappings": [{"SubnetId": net, "AllocationId": address} for net, address in pairs]}
        answer = await self._api.call(
            self._api.elbv2.create_load_balancer,
            Name=asked.name,
            Type="network",
            Scheme="internal" if asked.internal else "internet-facing",
            Tags=self._tags(cluster, asked),
            **place,
        )
        return answer["LoadBalancers"][0]

    def _tags(self, cluster: str, asked: LoadBalancerSpec) -> list[dict[str, str]]:
        tags = {
            **self._api.config.tags,
            **asked.tags,
            cluster_tag(self._identity(cluster)): "owned",
            _SERVICE_TAG: asked.service,
        }
        return [{"Key": key, "Value": value} for key, value in tags.items()]

    async def _vpc(self, cluster: str) -> str:
        if self._api.config.vpc:
            return self._api.config.vpc
        filters = [{"Name": "tag-key", "Values": [cluster_tag(self._identity(cluster))]}]
        found = await self._api.all(self._api.ec2, "describe_vpcs", "Vpcs", Filters=filters)
        if len(found) != 1:
            mark = cluster_tag(self._identity(cluster))
            raise CloudError(f"{len(found)} VPCs have the tag {mark}: set VPC in the cloud configuration")
        return str(found[0]["VpcId"])

    async def _subnets(self, cluster: str, *, internal: bool) -> tuple[str, ...]:
        """One subnet of each zone: those with the role's tag before others, then by name."""
        role = "kubernetes.io/role/internal-elb" if internal else "kubernetes.io/role/elb"
        filters = [{"Name": "vpc-id", "Values": [await self._vpc(cluster)]}]
        found = await self._api.all(self._api.ec2, "describe_subnets", "Subnets", Filters=filters)
        chosen: dict[str, Any] = {}
        for subnet in sorted(found, key=lambda one: (tag(one, role) is None, one["SubnetId"])):
            other = tag(subnet, role) is None and any(tag(one, role) is not None for one in found)
            if not other:
                chosen.setdefault(subnet["AvailabilityZone"], subnet)
        if not chosen:
            raise CloudError("could not find any suitable subnets for creating the ELB")
        return tuple(subnet["SubnetId"] for _, subnet in sorted(chosen.items()))

    async def _configure(self, balancer: Any, asked: LoadBalancerSpec) -> None:
        await self._api.call(
            self._api.elbv2.modify_load_balancer_attributes,
            LoadBalancerArn=balancer["LoadBalancerArn"],
            Attributes=[{"Key": "load_balancing.cross_zone.enabled", "Value": _shown(asked.cross_zone)}],
        )

    async def _group(
        self, cluster: str, asked: LoadBalancerSpec, listener: Listener, vpc: str, present: dict[str, Any]
    ) -> Any:
        name = asked.group_name(listener)
        check = asked.health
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
        group = present.get(name)
        if group is None:
            try:
                answer = await self._api.call(
                    self._api.elbv2.create_target_group,
                    Name=name,
                    Protocol=listener.protocol,
                    Port=listener.node_port,
                    VpcId=vpc,
                    TargetType="instance",
                    Tags=self._tags(cluster, asked),
                    **health,
                )
            except ApiError as error:
                if error.code != "DuplicateTargetGroupName":
                    raise
                # An earlier attempt left it without a listener.
                answer = await self._api.call(self._api.elbv2.describe_target_groups, Names=[name])
            group = answer["TargetGroups"][0]
        if any(group.get(key) != value for key, value in health.items()):
            await self._api.call(
                self._api.elbv2.modify_target_group, TargetGroupArn=group["TargetGroupArn"], **health
            )
        await self._api.call(
            self._api.elbv2.modify_target_group_attributes,
            TargetGroupArn=group["TargetGroupArn"],
            Attributes=[
                {"Key": "stickiness.enabled", "Value": _shown(asked.sticky)},
                {"Key": "stickiness.type", "Value": "source_ip"},
            ],
        )
        return group

    async def _listen(self, balancer: Any, groups: dict[Listener, Any], tags: list[dict[str, str]]) -> None:
        """Syncs the listeners and tags them, as the IAM role may only change tagged resources."""
        present = await self._api.all(
            self._api.elbv2,
            "describe_listeners",
            "Listeners",
            LoadBalancerArn=balancer["LoadBalancerArn"],
        )
        missing = dict(groups)
        if present:
            # Listeners from older releases have no tags.
            arns = [entry["ListenerArn"] for entry in present]
            await self._api.call(self._api.elbv2.add_tags, ResourceArns=arns, Tags=tags)
        for entry in present:
            match = next(
                (one for one in groups if (one.port, one.protocol) == (entry["Port"], entry["Protocol"])),
                None,
            )
            if match is None:
                await self._api.call(self._api.elbv2.delete_listener, ListenerArn=entry["ListenerArn"])
                continue
            arn = missing.pop(match)["TargetGroupArn"]
            if entry["DefaultActions"][0].get("TargetGroupArn") != arn:
                await self._api.call(
                    self._api.elbv2.modify_listener,
                    ListenerArn=entry["ListenerArn"],
                    DefaultActions=[{"Type": "forward", "TargetGroupArn": arn}],
                )
        for listener, group in missing.items():
            await self._api.call(
                self._api.elbv2.create_listener,
                LoadBalancerArn=balancer["LoadBalancerArn"],
                Protocol=listener.protocol,
                Port=listener.port,
                DefaultActions=[{"Type": "forward", "TargetGroupArn": group["TargetGroupArn"]}],
                Tags=tags,
            )

    # -- targets

    async def update_nodes(self, cluster: str, service: Object, nodes: Sequence[Object]) -> None:
        asked = load_balancer_spec.read(service)
        balancer = await self._balancer(asked.name)
        if balancer is None:
            await self.ensure(cluster, service, nodes)
            return
        present = await self._groups(balancer)
        groups = {
            listener: present[asked.group_name(listener)]
            for listener in asked.listeners
            if asked.group_name(listener) in present
        }
        await self._set_targets(asked, groups, nodes)
        await self._rules.ensure(self._identity(cluster), asked, balancer)

    async def _set_targets(
        self, asked: LoadBalancerSpec, groups: dict[Listener, Any], nodes: Sequence[Object]
    ) -> None:
        """Registers the nodes' running instances as targets. AWS would reject stopped ones."""
        known = {
            instance_id(node)
            for node in nodes
            if instance_id(node) and asked.node_labels.items() <= meta.labels_of(node).items()
        }
        running = {
            instance["InstanceId"]
            for instance in await self._api.instances_of(known)
            if instance["State"]["Name"] == "running"
        }
        for listener, group in groups.items():
            arn = group["TargetGroupArn"]
            answer = await self._api.call(self._api.elbv2.describe_target_health, TargetGroupArn=arn)
            present = {
                entry["Target"]["Id"]
                for entry in answer["TargetHealthDescriptions"]
                if entry.get("TargetHealth", {}).get("State") != "draining"
            }
            for method, changed in (
                (self._api.elbv2.register_targets, running - present),
                (self._api.elbv2.deregister_targets, present - running),
            ):
                if changed:
                    targets = [{"Id": one, "Port": listener.node_port} for one in sorted(changed)]
                    await self._api.call(method, TargetGroupArn=arn, Targets=targets)

    # -- removing

    async def delete(self, cluster: str, service: Object) -> None:
        name = load_balancer_spec.name_of(service)
        balancer = await self._balancer(name)
        known: Collection[str] = ()
        if balancer is not None:
            known = await self._groups(balancer)
            await self._api.call(
                self._api.elbv2.delete_load_balancer, LoadBalancerArn=balancer["LoadBalancerArn"]
            )
        await self._rules.remove(self._identity(cluster), name)
        await self._delete_groups(await self._owned_groups(cluster, service, known=known))

    async def _owned_groups(
        self, cluster: str, service: Object, *, known: Collection[str] = (), kept: Collection[str] = ()
    ) -> list[str]:
        """Return the ARNs of a Service's target groups, except ``kept``. ``known`` needs no tag lookup.

        AWS releases a target group some time after its listener is deleted. The load balancer no longer
        lists it by then, so it is found by its name and tags.
        """
        owner = f"{meta.namespace_of(service)}/{meta.name_of(service)}"
        prefix, found = load_balancer_spec.group_prefix(owner), []
        for group in await self._api.all(self._api.elbv2, "describe_target_groups", "TargetGroups"):
            name, arn = group["TargetGroupName"], group["TargetGroupArn"]
            if name in kept:
                continue
            if name in known or (name.startswith(prefix) and await self._owns(cluster, owner, arn)):
                found.append(arn)
        return found

    async def _owns(self, cluster: str, owner: str, arn: str) -> bool:
        try:
            response = await self._api.call(self._api.elbv2.describe_tags, ResourceArns=[arn])
        except ApiError as error:
            if error.code == "AccessDenied":
                # Roles written for earlier releases lack this permission; their Services must keep working.
                log.warning("cannot check whether target group %s is unused: %s", arn, error)
            elif error.code not in _NONE:
                raise
            return False
        mark = cluster_tag(self._identity(cluster))
        return any(
            (tag(found, _SERVICE_TAG), tag(found, mark)) == (owner, "owned")
            for found in response["TagDescriptions"]
        )

    async def _delete_groups(self, arns: Sequence[str]) -> None:
        for arn in arns:
            try:
                await self._api.call(self._api.elbv2.delete_target_group, TargetGroupArn=arn)
            except ApiError as error:
                if error.code == "ResourceInUse":
                    raise ApiError(str(error), error.code, retry_after=_IN_USE_SECONDS) from error
                if error.code not in _NONE:
                    raise


def _shown(value: bool) -> str:
    return "true" if value else "false"
