"""The CPU and memory usage of simulated pods, which is set by rules or is half of their requests."""

from __future__ import annotations

from typing import Final

from control_plane.api import meta, v1
from control_plane.dev.simulation.fleet import Fleet
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import pod_util, resource_conversion
from control_plane.services.metrics_server.storage import Usage

_WINDOW: Final = 15.0
_MIN_CPU, _MIN_MEMORY = 0.01, 32 * 2**20


class Measurements:
    """Replaces metrics-server's storage, so that usage is available without waiting for two scrapes."""

    def __init__(self, fleet: Fleet, clock: Clock) -> None:
        self._fleet = fleet
        self._clock = clock

    def pod(self, key: meta.ObjectKey) -> dict[str, Usage] | None:
        """Returns the usage by container, or None if the pod is not running."""
        found = self._fleet.find(key.namespace, key.name)
        return self._usages(found[0], {one.name for one in found[1].runtime.running}) if found else None

    def node(self, name: str) -> Usage | None:
        pods = self._fleet.pods_of(name)
        if pods is None:
            return None
        used = [
            usage
            for pod, machine in pods
            for usage in self._usages(pod, {one.name for one in machine.runtime.running}).values()
        ]
        return self._usage(sum(one.cpu for one in used), sum(one.memory for one in used))

    def _usages(self, pod: v1.Pod, running: set[str]) -> dict[str, Usage]:
        does = self._fleet.behaviour_of(pod)
        found = {}
        for container in pod_util.long_running_containers(pod):
            if container["name"] not in running:
                continue
            asked = resource_conversion.container_requests(container)
            cpu, memory = does.cpu, does.memory
            if cpu is None:
                cpu = float(asked.get("cpu", 0)) / 2 or _MIN_CPU
            if memory is None:
                memory = float(asked.get("memory", 0)) / 2 or _MIN_MEMORY
            found[container["name"]] = self._usage(cpu, int(memory))
        return found

    def _usage(self, cpu: float, memory: float) -> Usage:
        return Usage(self._clock.now().timestamp(), _WINDOW, cpu, int(memory))
