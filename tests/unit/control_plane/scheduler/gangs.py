"""Adds members to pod groups, and reads the result."""

from typing import Any

from control_plane.api.meta import Object, get_condition
from tests.unit.control_plane.scheduler.cluster import Cluster


def add_gang_member(cluster: Cluster, name: str, group: str = "g", **spec: Any) -> None:
    cluster.pod(name, schedulingGroup={"podGroupName": group}, **spec)


def pod_group_condition(cluster: Cluster, group: str = "g") -> Object:
    return get_condition(cluster.objects["podgroups", "d", group], "PodGroupInitiallyScheduled") or {}


async def scheduled_nodes(cluster: Cluster, *names: str) -> list[str]:
    return [await cluster.scheduled_node(name) for name in names]
