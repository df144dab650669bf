"""The cloud node lifecycle controller, which checks the instances of unready Nodes.

Source: k8s.io/cloud-provider/controllers/nodelifecycle/node_lifecycle_controller.go.
"""

import asyncio
import logging
from collections.abc import Iterator

from control_plane.api import meta
from control_plane.api.errors import StatusError, is_conflict, is_not_found
from control_plane.api.meta import Object
from control_plane.api.resources import NODES
from control_plane.client.rest import Unavailable
from control_plane.cloud_controller_manager.context import CloudContext
from control_plane.cloud_controller_manager.controllers.node import taints_of
from control_plane.cloud_controller_manager.interface import CloudError, Instances, has_foreign_provider_id

log = logging.getLogger(__name__)

SHUTDOWN_TAINT = {"key": "node.cloudprovider.kubernetes.io/shutdown", "effect": "NoSchedule"}


class NodeLifecycleController:
    """Deletes Nodes whose instance is gone, and taints those whose instance is shut down."""

    def __init__(self, context: CloudContext, instances: Instances) -> None:
        self._client = context.client
        self._provider_name = context.cloud.name
        self._cloud_instances = instances
        self._recorder = context.recorder
        self._clock = context.clock
        self._period_seconds = context.options.node_monitor_period
        self._worker_count = context.options.concurrent_node_lifecycle_syncs
        self._node_informer = context.informers.informer(NODES)

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        while True:
            await self.monitor_nodes()
            await self._clock.sleep(self._period_seconds)

    async def monitor_nodes(self) -> None:
        """Checks every Node once."""
        nodes = iter(self._node_informer.lister.list())
        async with asyncio.TaskGroup() as group:
            for _ in range(self._worker_count):
                group.create_task(self._check_nodes(nodes), name="cloud-node-lifecycle")

    async def _check_nodes(self, nodes: Iterator[Object]) -> None:
        for node in nodes:
            try:
                await self._check_node(node)
            except CloudError as error:
                log.warning("node %s: %s", meta.name_of(node), error)
            except (StatusError, Unavailable) as error:
                if not (is_conflict(error) or is_not_found(error)):
                    log.warning("node %s: %s", meta.name_of(node), error)

    async def _check_node(self, node: Object) -> None:
        if has_foreign_provider_id(node, self._provider_name):
            return
        ready_condition = meta.get_condition(node, "Ready")
        if ready_condition is not None and ready_condition.get("status") == "True":
            await self._set_shutdown_taint(node, shut_down=False)
            return
        if not await self._cloud_instances.exists(node):
            name = meta.name_of(node)
            text = f"Deleting node {name} because it does not exist in the cloud provider"
            log.info("%s", text)
            self._recorder.event(node, "Normal", "DeletingNode", text)
            await self._client.delete(NODES, name, uid=meta.uid_of(node))
            return
        if await self._cloud_instances.is_shut_down(node):
            await self._set_shutdown_taint(node, shut_down=True)

    async def _set_shutdown_taint(self, node: Object, *, shut_down: bool) -> None:
        other_taints = [taint for taint in taints_of(node) if taint.get("key") != SHUTDOWN_TAINT["key"]]
        desired_taints = [*other_taints, SHUTDOWN_TAINT] if shut_down else other_taints
        if len(desired_taints) == len(taints_of(node)):
            return
        version = meta.resource_version_of(node)
        patch = {"metadata": {"resourceVersion": version}, "spec": {"taints": desired_taints}}
        await self._client.patch(NODES, meta.name_of(node), patch)
