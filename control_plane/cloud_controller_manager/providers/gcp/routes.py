"""Routes to pod networks in the nodes' VPC network.

Source: github.com/kubernetes/cloud-provider-gcp providers/gce/gce_routes.go.
"""

from collections.abc import Sequence

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, Route
from control_plane.cloud_controller_manager.providers.gcp.api import Api, ApiError
from control_plane.cloud_controller_manager.providers.gcp.instances import InstanceRef, instance_ref_of

_DESCRIPTION = "k8s-node-route"
_PRIORITY = 1000


def _route_name_prefix(cluster: str) -> str:
    return cluster[:26]


class GcpRoutes:
    """Routes each pod CIDR to its node's instance."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def list(self, cluster: str, nodes: Sequence[Object]) -> tuple[Route, ...]:
        names = {_instance_path(ref): meta.name_of(node) for node in nodes if (ref := instance_ref_of(node))}
        routes = await self._api.list_all_pages(
            self._api.compute.routes(),
            project=self._api.network_project,
            filter=f'name eq "{_route_name_prefix(cluster)}-.*"',
        )
        network = self._api.config.network
        return tuple(
            Route(
                name=route["name"],
                node=names.get("/".join(route.get("nextHopInstance", "").split("/")[-6:]), ""),
                destination=route["destRange"],
                blackhole=any(
                    warning.get("code") == "NEXT_HOP_INSTANCE_NOT_FOUND"
                    for warning in route.get("warnings") or ()
                ),
            )
            for route in routes
            if route.get("description") == _DESCRIPTION
            and (not network or route["network"].endswith(f"/networks/{network}"))
        )

    async def create(self, cluster: str, route: Route, node: Object) -> None:
        ref = instance_ref_of(node)
        if ref is None:
            raise CloudError(f"node {route.node} has no provider ID yet")
        compute = self._api.compute
        instance = await self._api.call(
            compute.instances().get(project=ref.project, zone=ref.zone, instance=ref.name)
        )
        if not instance.get("canIpForward"):
            # It cannot be enabled later, and pod packets would be dropped silently.
            raise CloudError(
                f"instance {ref.name} is not allowed to forward packets; create it with canIpForward"
            )
        body = {
            # A node may have a network of each family.
            "name": f"{_route_name_prefix(cluster)}-{route.name}"
            + ("-v6" if ":" in route.destination else ""),
            "destRange": route.destination,
            "nextHopInstance": _instance_path(ref),
            "network": instance["networkInterfaces"][0]["network"],
            "priority": _PRIORITY,
            "description": _DESCRIPTION,
        }
        project = self._api.network_project
        try:
            await self._api.call_and_wait(compute.routes().insert(project=project, body=body), project)
        except ApiError as error:
            if error.code != 409:
                raise

    async def delete(self, cluster: str, route: Route) -> None:
        project = self._api.network_project
        await self._api.remove(self._api.compute.routes().delete(project=project, route=route.name), project)


def _instance_path(ref: InstanceRef) -> str:
    return f"projects/{ref.project}/zones/{ref.zone}/instances/{ref.name}"
