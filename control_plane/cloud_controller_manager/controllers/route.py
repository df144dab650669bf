"""The route controller, which creates a cloud route to each node's pod CIDRs.

Source: k8s.io/cloud-provider/controllers/route/route_controller.go.
"""

import ipaddress
import logging

from control_plane.api import meta
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object
from control_plane.api.resources import NODES
from control_plane.client import identity
from control_plane.client.rest import Unavailable
from control_plane.cloud_controller_manager.context import CloudContext
from control_plane.cloud_controller_manager.interface import (
    CloudError,
    Route,
    Routes,
    has_foreign_provider_id,
)

log = logging.getLogger(__name__)


def pod_cidrs(node: Object) -> list[str]:
    spec = node.get("spec") or {}
    return list(spec.get("podCIDRs") or ([spec["podCIDR"]] if spec.get("podCIDR") else []))


def is_pod_route(route: Route, *cluster_networks: str) -> bool:
    """Whether a route's destination is in the cluster CIDRs. Other routes are never changed."""
    destination = ipaddress.ip_network(route.destination)
    return any(
        destination.version == cluster_cidr.version and destination.subnet_of(cluster_cidr)  # type: ignore[arg-type]
        for cluster_cidr in map(ipaddress.ip_network, cluster_networks)
    )


class RouteController:
    """Reconciles the cloud routes and sets each Node's NetworkUnavailable condition."""

    def __init__(self, context: CloudContext, routes: Routes) -> None:
        self._client = context.client
        self._cloud_routes = routes
        self._recorder = context.recorder
        self._clock = context.clock
        self._cluster_name = context.options.cluster_name
        self._provider_name = context.cloud.name
        self._cluster_cidrs = context.options.cluster_cidrs
        self._period_seconds = context.options.route_reconciliation_period
        self._node_informer = context.informers.informer(NODES)

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        while True:
            try:
                await self.reconcile()
            except CloudError as error:
                log.warning("cannot list routes: %s", error)
            await self._clock.sleep(self._period_seconds)

    async def reconcile(self) -> None:
        """Makes the cloud's routes equal to the nodes' pod networks."""
        managed_nodes = [
            node
            for node in self._node_informer.lister.list()
            if not has_foreign_provider_id(node, self._provider_name)
        ]
        nodes = {meta.name_of(node): node for node in managed_nodes}
        desired_routes = {(name, network) for name, node in nodes.items() for network in pod_cidrs(node)}
        existing_routes = await self._cloud_routes.list(self._cluster_name, list(nodes.values()))
        retained_routes = set()
        for route in existing_routes:
            if not is_pod_route(route, *self._cluster_cidrs):
                continue
            if (route.node, route.destination) in desired_routes and not route.blackhole:
                retained_routes.add((route.node, route.destination))
                continue
            try:
                await self._cloud_routes.delete(self._cluster_name, route)
                log.info("deleted route %s to %s", route.destination, route.node or "nobody")
            except CloudError as error:
                log.warning("cannot delete route %s: %s", route.destination, error)
        for name, node in nodes.items():
            all_created = all(
                [
                    await self._create_route(node, network)
                    for network in pod_cidrs(node)
                    if (name, network) not in retained_routes
                ]
            )
            await self._update_network_condition(node, all_created and bool(pod_cidrs(node)))

    async def _create_route(self, node: Object, network: str) -> bool:
        name = meta.name_of(node)
        route = Route(name=f"{meta.uid_of(node)}", node=name, destination=network)
        start_time = self._clock.monotonic()
        try:
            await self._cloud_routes.create(self._cluster_name, route, node)
        except CloudError as error:
            elapsed = self._clock.monotonic() - start_time
            text = (
                f"Could not create route {route.name} {network} for node {name} after {elapsed:.3g}s: {error}"
            )
            log.warning("%s", text)
            self._recorder.event(node, "Warning", "FailedToCreateRoute", text)
            return False
        log.info("created route %s to %s", network, name)
        return True

    async def _update_network_condition(self, node: Object, is_reachable: bool) -> None:
        existing_condition = meta.get_condition(node, "NetworkUnavailable")
        status = "False" if is_reachable else "True"
        if existing_condition is not None and existing_condition.get("status") == status:
            return
        now = meta.format_time(self._clock.now())
        condition = {
            "type": "NetworkUnavailable",
            "status": status,
            "reason": "RouteCreated" if is_reachable else "NoRouteCreated",
            "message": "RouteController created a route"
            if is_reachable
            else "RouteController failed to create a route",
            "lastTransitionTime": now,
            "lastHeartbeatTime": now,
        }
        try:
            await self._client.patch(
                NODES,
                meta.name_of(node),
                identity.patch_for(node, {"status": {"conditions": [condition]}}),
                patch_type="application/strategic-merge-patch+json",
                subresource="status",
            )
        except (StatusError, Unavailable) as error:
            if not is_not_found(error):
                log.warning("node %s: %s", meta.name_of(node), error)
