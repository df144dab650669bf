"""Publishes the node's free space as one CSIStorageCapacity per StorageClass of this driver.

Source: KEP-1472, github.com/kubernetes-csi/external-provisioner/pkg/capacity.
"""

import hashlib
from collections.abc import Callable
from typing import Final

from control_plane.api import errors, meta, node_storage, quantity
from control_plane.api.resources import CSI_STORAGE_CAPACITIES, NODES
from control_plane.client import rest
from control_plane.client.controller import Controller
from control_plane.lib.clock import Clock

NAMESPACE: Final = "kube-system"
_POLL_SECONDS: Final = 60.0
_RELIST_AFTER_POLLS: Final = 10
"""Syncs after which the objects are reread, because they are deleted if the Node is recreated."""
_CLASS: Final = "storageClassName"
_KEY: Final = "room"


def build_storage_capacity(node: meta.Object, storage_class: str, free_bytes: int) -> meta.Object:
    name = meta.name_of(node)
    digest = hashlib.sha256(f"{name}/{storage_class}".encode()).hexdigest()[:16]
    owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": meta.uid_of(node)}
    return {
        "apiVersion": CSI_STORAGE_CAPACITIES.api_version,
        "kind": CSI_STORAGE_CAPACITIES.kind,
        "metadata": {
            "name": f"node-storage-{digest}",
            "namespace": NAMESPACE,
            "labels": {node_storage.NODE_LABEL: name, "csi.storage.k8s.io/drivername": node_storage.DRIVER},
            "ownerReferences": [owner],
        },
        _CLASS: storage_class,
        "nodeTopology": {"matchLabels": {node_storage.NODE_LABEL: name}},
        "capacity": str(free_bytes),
    }


def is_capacity_close_enough(published: int, free_bytes: int) -> bool:
    """Whether the published capacity is close enough. Logs and images change free space constantly."""
    return abs(published - free_bytes) <= max(published // 50, 16 << 20)


class CapacityPublisher:
    """Keeps the capacity objects current. ``room`` and ``classes`` return free bytes and class names."""

    def __init__(
        self,
        client: rest.Client,
        node: str,
        clock: Clock,
        room: Callable[[], int],
        classes: Callable[[], list[str]],
    ) -> None:
        self._client = client
        self._node_name = node
        self._get_free_bytes = room
        self._list_storage_classes = classes
        self._controller: Controller[str] = Controller("capacity", self.reconcile, workers=1, clock=clock)
        self._published_capacities: dict[str, meta.Object] | None = None
        self._needs_exact_update = True
        self._poll_count = 0

    def request_exact_update(self) -> None:
        """Publishes the exact capacity immediately, after a volume or StorageClass has changed."""
        self._needs_exact_update = True
        self._controller.enqueue(_KEY)

    async def run(self) -> None:
        """Publishes the capacity until cancelled."""
        self._controller.enqueue(_KEY)
        await self._controller.run()

    async def reconcile(self, _: str) -> float:
        self._poll_count += 1
        if self._poll_count % _RELIST_AFTER_POLLS == 0:
            self._published_capacities = None
        needs_exact_update, self._needs_exact_update = self._needs_exact_update, False
        try:
            await self._publish_capacities(exact=needs_exact_update)
        except errors.StatusError, rest.Unavailable:
            self._published_capacities, self._needs_exact_update = None, True
            raise
        return _POLL_SECONDS

    async def _publish_capacities(self, *, exact: bool) -> None:
        if self._published_capacities is None:
            selector = f"{node_storage.NODE_LABEL}={self._node_name}"
            listing = await self._client.list(CSI_STORAGE_CAPACITIES, NAMESPACE, label_selector=selector)
            self._published_capacities = {item[_CLASS]: item for item in listing.items}
        free_bytes, classes = self._get_free_bytes(), self._list_storage_classes()
        for name in [name for name in self._published_capacities if name not in classes]:
            await self._client.delete(
                CSI_STORAGE_CAPACITIES, meta.name_of(self._published_capacities.pop(name)), NAMESPACE
            )
        for name in classes:
            existing_capacity = self._published_capacities.get(name)
            if existing_capacity is None:
                node = await self._client.get(NODES, self._node_name)
                desired_capacity = build_storage_capacity(node, name, free_bytes)
                self._published_capacities[name] = await self._client.create(
                    CSI_STORAGE_CAPACITIES, desired_capacity
                )
                continue
            published_bytes = quantity.value(existing_capacity["capacity"])
            if published_bytes != free_bytes and (
                exact or not is_capacity_close_enough(published_bytes, free_bytes)
            ):
                self._published_capacities[name] = await self._client.patch(
                    CSI_STORAGE_CAPACITIES,
                    meta.name_of(existing_capacity),
                    {"capacity": str(free_bytes)},
                    NAMESPACE,
                )
