"""Selects the pods to preempt so that a gang fits.

Source: k8s.io/kubernetes/pkg/scheduler/framework/preemption/podgrouppreemption.go.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.preemption import (
    EvictionUnit,
    importance_sort_key,
)

#: The time limit in seconds for reprieving victims one by one.
_REPRIEVE_SECONDS: Final = 0.5


def select_victims(
    table: NodeTable, units: Sequence[EvictionUnit], gang_fits: Callable[[], bool]
) -> tuple[PodInfo, ...]:
    """Returns the pods to evict so that a gang fits, or none if that would not help.

    A binary search finds the shortest sufficient prefix of ``units``, and unnecessary victims are then
    reprieved. The table is restored afterwards.
    """
    nodes = {info.uid: table.node_of_pod(info.uid) for victim_unit in units for info in victim_unit}

    def fits_without_victims(evicted_units: Iterable[EvictionUnit]) -> bool:
        removed_pods = [info for victim_unit in evicted_units for info in victim_unit]
        for info in removed_pods:
            table.remove_pod(info.uid)
        try:
            return gang_fits()
        finally:
            for info in removed_pods:
                table.add_pod(info, nodes[info.uid])

    if not units or not fits_without_victims(units):
        return ()
    low, high = 0, len(units)
    while high - low > 1:
        midpoint = (low + high) // 2
        low, high = (low, midpoint) if fits_without_victims(units[:midpoint]) else (midpoint, high)
    to_evict = list(units[:high])
    deadline = time.perf_counter() + _REPRIEVE_SECONDS
    for victim_unit in reversed(units[:high]):
        if time.perf_counter() > deadline:
            break
        other_units = [candidate for candidate in to_evict if candidate is not victim_unit]
        if fits_without_victims(other_units):
            to_evict = other_units
    return tuple(sorted((info for victim_unit in to_evict for info in victim_unit), key=importance_sort_key))
