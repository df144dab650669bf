"""Routes to pod networks in the VPC's route tables.

Source: github.com/kubernetes/cloud-provider-aws pkg/providers/v1/aws_routes.go.
"""

from collections.abc import Sequence
from typing import Any

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, Route
from control_plane.cloud_controller_manager.providers.aws.api import Api, ApiError, cluster_tag, instance_id


class AwsRoutes:
    """Routes each pod CIDR to its node's EC2 instance."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def _find_route_tables(self, cluster: str) -> list[Any]:
        """Returns the configured route table, or else those with the cluster's tag.

        Raises: CloudError.
        """
        if self._api.config.route_table:
            filters = [{"Name": "route-table-id", "Values": [self._api.config.route_table]}]
        else:
            identity = self._api.config.cluster_id or cluster
            filters = [{"Name": "tag-key", "Values": [cluster_tag(identity)]}]
        tables = await self._api.list_all(
            self._api.ec2, "describe_route_tables", "RouteTables", Filters=filters
        )
        if not tables:
            raise CloudError(f"unable to find route table for AWS cluster: {cluster}")
        return tables

    async def list(self, cluster: str, nodes: Sequence[Object]) -> tuple[Route, ...]:
        names = {instance_id(node): meta.name_of(node) for node in nodes}
        routes = {
            (entry["DestinationCidrBlock"], entry.get("InstanceId", "")): entry.get("State") == "blackhole"
            for table in await self._find_route_tables(cluster)
            for entry in table.get("Routes") or ()
            if entry.get("DestinationCidrBlock")
            and (entry.get("InstanceId") or entry.get("State") == "blackhole")
        }
        return tuple(
            Route(
                name=f"{cluster}-{network}",
                node=names.get(target, ""),
                destination=network,
                blackhole=is_blackhole,
            )
            for (network, target), is_blackhole in sorted(routes.items())
        )

    async def create(self, cluster: str, route: Route, node: Object) -> None:
        target = instance_id(node)
        if not target:
            raise CloudError(f"node {route.node} has no provider ID yet")
        # Pod packets do not have the instance's address, so disable the source/destination check.
        await self._api.call(
            self._api.ec2.modify_instance_attribute, InstanceId=target, SourceDestCheck={"Value": False}
        )
        for table in await self._find_route_tables(cluster):
            route_key = {"RouteTableId": table["RouteTableId"], "DestinationCidrBlock": route.destination}
            try:
                await self._api.call(self._api.ec2.create_route, **route_key, InstanceId=target)
            except ApiError as error:
                if error.code != "RouteAlreadyExists":
                    raise
                await self._api.call(self._api.ec2.replace_route, **route_key, InstanceId=target)

    async def delete(self, cluster: str, route: Route) -> None:
        for table in await self._find_route_tables(cluster):
            try:
                await self._api.call(
                    self._api.ec2.delete_route,
                    RouteTableId=table["RouteTableId"],
                    DestinationCidrBlock=route.destination,
                )
            except ApiError as error:
                if error.code != "InvalidRoute.NotFound":
                    raise
