"""Aggregated ClusterRoles: the union of the rules of all roles that their selectors match.

Source: k8s.io/kubernetes/pkg/controller/clusterroleaggregation.
"""

from control_plane.api import aggregated_roles, v1
from control_plane.api.meta import name_of
from control_plane.api.resources import CLUSTER_ROLES
from control_plane.client import rest
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext


class ClusterRoleAggregationController:
    """Recomputes the rules of every aggregated ClusterRole when any ClusterRole changes."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._controller: Controller[str] = Controller(
            "clusterrole-aggregation-controller", self.reconcile, workers=5, clock=context.clock
        )
        self._cluster_role_informer: Informer[v1.ClusterRole] = context.informers.informer(CLUSTER_ROLES)
        self._cluster_role_informer.on_change(self._on_cluster_role_event)

    def _on_cluster_role_event(self, _: v1.ClusterRole) -> None:
        for role in self._cluster_role_informer.lister.list():
            if role.get("aggregationRule"):
                self._controller.enqueue(name_of(role))

    async def run(self) -> None:
        await self._cluster_role_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        role = self._cluster_role_informer.lister.get(name)
        if role is None or not role.get("aggregationRule"):
            return None
        rules = aggregated_roles.aggregate_rules(role, self._cluster_role_informer.lister.list())
        if rules != (role.get("rules") or []):
            metadata = {"name": name, "resourceVersion": role["metadata"]["resourceVersion"]}
            applied_role = {
                "apiVersion": "rbac.authorization.k8s.io/v1",
                "kind": "ClusterRole",
                "metadata": metadata,
            }
            await self._client.patch(
                CLUSTER_ROLES,
                name,
                {**applied_role, "rules": rules} if rules else applied_role,
                patch_type=rest.APPLY,
                field_manager=aggregated_roles.MANAGER,
                force=True,
            )
        return None
