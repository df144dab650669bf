"""Decides on which nodes a CSI driver has the capacity to provision a PVC.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/volumebinding/binder.go (hasEnoughCapacity).
"""

from collections.abc import Callable, Iterable

import numpy as np

from control_plane.api import pvc_matching, quantity
from control_plane.api.meta import (
    Object,
    name_of,
)
from control_plane.scheduler.node_table import Ints, Mask, NodeTable
from control_plane.scheduler.requests import MAX_AMOUNT
from control_plane.scheduler.volume_topology import selector_mask


def nodes_with_capacity(
    claim: Object,
    storage_class: Object,
    driver: Object | None,
    list_capacities: Callable[[], Iterable[Object]],
    table: NodeTable,
) -> tuple[Mask, Ints]:
    """Returns the nodes with enough CSIStorageCapacity for the PVC, and their capacities.

    All nodes qualify if the driver does not report capacity.
    """
    all_nodes = np.ones(len(table.live_rows_mask), dtype=np.bool_)
    capacity = np.zeros(len(table.live_rows_mask), dtype=np.int64)
    if driver is None or not (driver.get("spec") or {}).get("storageCapacity"):
        return all_nodes, capacity
    size = quantity.value(pvc_matching.requested_storage(claim))
    mask = ~all_nodes
    for record in list_capacities():
        if record.get("storageClassName") != name_of(storage_class):
            continue
        max_size = record.get("maximumVolumeSize") or record.get("capacity") or "0"
        if quantity.value(str(max_size)) >= size:
            topology = selector_mask(record.get("nodeTopology"), table)
            mask |= topology
            available_bytes = min(quantity.value(str(record.get("capacity") or "0")), MAX_AMOUNT)
            np.maximum(capacity, available_bytes, out=capacity, where=topology)
    return mask, capacity
