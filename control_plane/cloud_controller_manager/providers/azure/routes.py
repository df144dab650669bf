"""Routes to pod networks in the route table of the nodes' subnets.

Source: github.com/kubernetes-sigs/cloud-provider-azure pkg/provider/azure_routes.go.
"""

from collections.abc import Sequence

from control_plane.api import meta, node_addresses
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, Route
from control_plane.cloud_controller_manager.providers.azure.api import NETWORK_API_VERSION, Api

#: Separates the node name from the suffix of an additional route.
_SEPARATOR = "____"


def internal_address(node: Object, *, ipv6: bool = False) -> str:
    """Returns the node's InternalIP in one IP family, or an empty string."""
    return node_addresses.first_address_of_family(node_addresses.internal_ips(node), ipv6=ipv6)


class AzureRoutes:
    """Routes each pod CIDR to its node's InternalIP."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def list(self, cluster: str, nodes: Sequence[Object]) -> tuple[Route, ...]:
        nodes_by_name = {meta.name_of(node).lower(): node for node in nodes}
        table = await self._api.get(self._api.config.route_table_id)
        routes = []
        for route in ((table or {}).get("properties") or {}).get("routes") or ():
            node = nodes_by_name.get(route["name"].partition(_SEPARATOR)[0].lower())
            destination = route["properties"]["addressPrefix"]
            if route["properties"].get("nextHopType") != "VirtualAppliance":
                continue
            next_hop = route["properties"].get("nextHopIpAddress")
            routes.append(
                Route(
                    name=route["name"],
                    node=meta.name_of(node) if node is not None else "",
                    destination=destination,
                    # The VM was recreated with a different address.
                    blackhole=node is not None
                    and next_hop != internal_address(node, ipv6=":" in destination),
                )
            )
        return tuple(routes)

    async def create(self, cluster: str, route: Route, node: Object) -> None:
        ipv6 = ":" in route.destination
        next_hop = internal_address(node, ipv6=ipv6)
        if not next_hop:
            raise CloudError(f"node {route.node} has no internal address yet")
        table_id = self._api.config.route_table_id
        if await self._api.get(table_id, NETWORK_API_VERSION) is None:
            await self._api.put(table_id, {"location": self._api.config.location, "properties": {}})
        body = {
            "properties": {
                "addressPrefix": route.destination,
                "nextHopType": "VirtualAppliance",
                "nextHopIpAddress": next_hop,
            }
        }
        name = route.node + (f"{_SEPARATOR}ipv6" if ipv6 else "")
        await self._api.put(f"{table_id}/routes/{name}", body)

    async def delete(self, cluster: str, route: Route) -> None:
        await self._api.delete(f"{self._api.config.route_table_id}/routes/{route.name}")
