"""Selects the pods to preempt so that a gang fits.

Source: k8s.io/kubernetes/pkg/scheduler/framework/preemption/podgrouppreemption.go.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.preemption import (
    Unit,
    importance,
)

#: The time limit in seconds for reprieving victims one by one.
_REPRIEVE_SECONDS: Final = 0.5


def victims(table: NodeTable, units: Sequence[Unit], fits: Callable[[], bool]) -> tuple[PodInfo, ...]:
    """Returns the pods to evict so that a gang fits, or none if that would not help.

    A binary search finds the shortest sufficient prefix of ``units``, and unnecessary victims are then
    reprieved. The table is restored afterwards.
    """
    nodes = {info.uid: table.where(info.uid) for unit in units for info in unit}

    def without(gone: Iterable[Unit]) -> bool:
        taken = [info for unit in gone for info in unit]
        for info in taken:
            table.remove_pod(info.uid)
        try:
            return fits()
        finally:
            for info in taken:
                table.add_pod(info, nodes[info.uid])

    if not units or not without(units):
        return ()
    low, high = 0, len(units)
    while high - low > 1:
        middle = (low + high) // 2
        low, high = (low, middle) if without(units[:middle]) else (middle, high)
    chosen = list(units[:high])
    until = time.perf_counter() + _REPRIEVE_SECONDS
    for unit in reversed(units[:high]):
        if time.perf_counter() > until:
            break
        rest = [other for other in chosen if other is not unit]
        if without(rest):
            chosen = rest
    return tuple(sorted((info for unit in chosen for info in unit), key=importance))
