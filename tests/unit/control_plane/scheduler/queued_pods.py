"""Moves pods through the scheduling queue."""

from typing import Any

from control_plane.scheduler.pod_info import PodInfo, parse
from control_plane.scheduler.queue import QueuedPod, SchedulingQueue


def pod_info(name: str, priority: int = 0, **spec: Any) -> PodInfo:
    return parse({"metadata": {"name": name, "uid": name}, "spec": {"priority": priority, **spec}})


def pop_name(queue: SchedulingQueue) -> str:
    item = queue.try_pop()
    return item.info.name if item is not None else ""


def pop_and_reject(queue: SchedulingQueue, name: str, *plugins: str) -> QueuedPod:
    """Pops a pod and requeues it as unschedulable."""
    item = queue.try_pop()
    assert item is not None and item.info.name == name
    queue.requeue(item, frozenset(plugins), queue.cluster_event_count)
    return item
