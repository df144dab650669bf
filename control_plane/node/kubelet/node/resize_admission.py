"""Decides whether an in-place resize is accepted, deferred or infeasible.

Source: kubernetes pkg/kubelet/allocation/handlers.go.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from fractions import Fraction

from control_plane.api import quantity, v1
from control_plane.node.kubelet import pod_util, resource_conversion
from control_plane.node.kubelet.node.admission import Rejection, check_resources


def resize(
    pod: v1.Pod, others: Sequence[v1.Pod], allocatable: Mapping[str, str], problem: str = ""
) -> Rejection | None:
    """Returns why a resize is deferred or infeasible, or None. A ``problem`` makes it infeasible.

    Source: allocation/handlers.go.
    """
    if pod_util.is_static(pod):
        return "Infeasible", "In-place resize of static-pods is not supported"
    if problem:
        return "Infeasible", problem
    room = {name: quantity.parse(text) for name, text in allocatable.items()}
    wanted = resource_conversion.pod_requests(pod)
    for name in ("memory", "cpu"):
        scale = 1000 if name == "cpu" else 1
        if wanted.get(name, Fraction(0)) > room.get(name, Fraction(0)):
            numbers = f"requested: {int(wanted[name] * scale)}, capacity: {int(room[name] * scale)}"
            return "Infeasible", f"Node didn't have enough capacity: {name}, {numbers}"
    short = check_resources(pod, others, allocatable)
    return ("Deferred", short[1]) if short is not None else None
