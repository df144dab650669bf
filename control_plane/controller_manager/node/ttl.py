"""The TTL controller tells kubelets how long to cache Secrets and ConfigMaps: longer in large clusters.

Source: k8s.io/kubernetes/pkg/controller/ttl.
"""

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import annotations_of, name_of
from control_plane.api.resources import NODES
from control_plane.client import identity
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext

ANNOTATION = "node.alpha.kubernetes.io/ttl"
#: Minimum nodes, maximum nodes and TTL in seconds. The ranges overlap to prevent flapping.
_STEPS = (
    (0, 100, 0),
    (90, 500, 15),
    (450, 1000, 30),
    (900, 2000, 60),
    (1800, 1 << 31, 300),
)


def ttl_step_for_cluster_size(nodes: int, step: int) -> int:
    """Returns the TTL step for a cluster size, starting from the current step."""
    while step < len(_STEPS) - 1 and nodes > _STEPS[step][1]:
        step += 1
    while step > 0 and nodes < _STEPS[step][0]:
        step -= 1
    return step


class TtlController:
    """Sets the TTL annotation on every node according to the cluster's size."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._ttl_step = 0
        self._controller: Controller[str] = Controller(
            "ttl-controller", self.reconcile, workers=2, clock=context.clock
        )
        self._node_informer: Informer[v1.Node] = context.informers.informer(NODES)
        self._node_informer.add_handler(
            on_add=lambda node: self._on_node_count_changed(name_of(node)),
            on_update=lambda _, new: self._controller.enqueue(name_of(new)),
            on_delete=lambda _: self._on_node_count_changed(""),
        )

    def _on_node_count_changed(self, name: str) -> None:
        # The other nodes get a new TTL with their next status update, which spreads the writes.
        self._ttl_step = ttl_step_for_cluster_size(len(self._node_informer.lister), self._ttl_step)
        if name:
            self._controller.enqueue(name)

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        node = self._node_informer.lister.get(name)
        seconds = str(_STEPS[self._ttl_step][2])
        if node is None or annotations_of(node).get(ANNOTATION) == seconds:
            return None
        try:
            patch = identity.patch_for(node, {"metadata": {"annotations": {ANNOTATION: seconds}}})
            await self._client.patch(NODES, name, patch)
        except StatusError as error:
            if not is_not_found(error):
                raise
        return None
