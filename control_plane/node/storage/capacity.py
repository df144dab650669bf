"""Publishes the node's free space as one CSIStorageCapacity per StorageClass of this driver.

Source: KEP-1472, github.com/kubernetes-csi/external-provisioner/pkg/capacity.
"""

from __future__ import annotations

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
_FORGET_AFTER: Final = 10
"""Syncs after which the objects are reread, because they are deleted if the Node is recreated."""
_CLASS: Final = "storageClassName"
_KEY: Final = "room"


def capacity_for(node: meta.Object, storage_class: str, room: int) -> meta.Object:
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
        "capacity": str(room),
    }


def is_close_enough(known: int, room: int) -> bool:
    """Whether the published capacity is close enough. Logs and images change free space constantly."""
    return abs(known - room) <= max(known // 50, 16 << 20)


class Capacities:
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
        self._node = node
        self._room = room
        self._classes = classes
        self._controller: Controller[str] = Controller("capacity", self.reconcile, workers=1, clock=clock)
        self._told: dict[str, meta.Object] | None = None
        self._exact = True
        self._looks = 0

    def changed(self) -> None:
        """Publishes the exact capacity immediately, after a volume or StorageClass has changed."""
        self._exact = True
        self._controller.enqueue(_KEY)

    async def run(self) -> None:
        """Publishes the capacity until cancelled."""
        self._controller.enqueue(_KEY)
        await self._controller.run()

    async def reconcile(self, _: str) -> float:
        self._looks += 1
        if self._looks % _FORGET_AFTER == 0:
            self._told = None
        exact, self._exact = self._exact, False
        try:
            await self._publish(exact=exact)
        except (errors.StatusError, rest.Unavailable):
            self._told, self._exact = None, True
            raise
        return _POLL_SECONDS

    async def _publish(self, *, exact: bool) -> None:
        if self._told is None:
            selector = f"{node_storage.NODE_LABEL}={self._node}"
            found = await self._client.list(CSI_STORAGE_CAPACITIES, NAMESPACE, label_selector=selector)
            self._told = {one[_CLASS]: one for one in found.items}
        room, classes = self._room(), self._classes()
        for name in [name for name in self._told if name not in classes]:
            await self._client.delete(CSI_STORAGE_CAPACITIES, meta.name_of(self._told.pop(name)), NAMESPACE)
        for name in classes:
            present = self._told.get(name)
            if present is None:
                node = await self._client.get(NODES, self._node)
                wanted = capacity_for(node, name, room)
                self._told[name] = await self._client.create(CSI_STORAGE_CAPACITIES, wanted)
                continue
            known = quantity.value(present["capacity"])
            if known != room and (exact or not is_close_enough(known, room)):
                self._told[name] = await self._client.patch(
                    CSI_STORAGE_CAPACITIES, meta.name_of(present), {"capacity": str(room)}, NAMESPACE
                )
