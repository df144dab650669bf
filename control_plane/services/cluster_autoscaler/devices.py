"""GPUs and other devices, which a node reports only minutes after it has become Ready.

Source: k8s.io/autoscaler/cluster-autoscaler/processors/customresources.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import cast

from control_plane.api import quantity, v1
from control_plane.api.meta import name_of, parse_time
from control_plane.api.validation_names import is_extended_resource
from control_plane.services.cluster_autoscaler import templates
from control_plane.services.cluster_autoscaler.messages import Pool

STARTUP = timedelta(minutes=15)
"""Upstream's --max-node-provision-time."""


def is_gpu(resource: str) -> bool:
    return "gpu" in resource.lower() or resource.startswith("nvidia.com/")


def of(node: v1.Node) -> dict[str, str]:
    allocatable = (node.get("status") or {}).get("allocatable") or {}
    return {
        name: amount
        for name, amount in allocatable.items()
        if is_extended_resource(name) and quantity.parse(amount)
    }


def _is_new(node: v1.Node, now: datetime) -> bool:
    created_at = node["metadata"].get("creationTimestamp")
    return created_at is not None and now - parse_time(created_at) < STARTUP


def starting_nodes(nodes: Sequence[v1.Node], pools: Sequence[Pool], now: datetime) -> dict[str, v1.Node]:
    """Returns the new nodes that lack devices of their pool, as they will be with those."""
    by_name, starting = {name_of(node): node for node in nodes}, dict[str, v1.Node]()
    for pool in pools:
        members = [by_name[name] for name in pool.nodes if name in by_name]
        new = [node for node in members if _is_new(node, now)]
        for resource in {resource for node in members for resource in of(node)} if new else ():
            lacking = {name_of(node) for node in new if resource not in of(node)}
            others = [node for node in members if name_of(node) not in lacking]
            amount = templates.median_allocatable(others).get(resource)
            for name in lacking if amount and quantity.parse(amount) else ():
                node = starting.get(name, by_name[name])
                allocatable = {**(node["status"].get("allocatable") or {}), resource: amount}
                starting[name] = cast(
                    v1.Node, {**node, "status": {**node["status"], "allocatable": allocatable}}
                )
    return starting
