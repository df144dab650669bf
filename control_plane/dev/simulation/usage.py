"""The CPU and memory usage of simulated pods, which is set by rules or is half of their requests."""

from typing import Final

from control_plane.api import meta, v1
from control_plane.dev.simulation.fleet import Fleet
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import pod_util, resource_conversion
from control_plane.services.metrics_server.storage import Usage

_WINDOW: Final = 15.0
_MIN_CPU, _MIN_MEMORY = 0.01, 32 * 2**20


class SimulatedUsageStore:
    """Replaces metrics-server's storage, so that usage is available without waiting for two scrapes."""

    def __init__(self, fleet: Fleet, clock: Clock) -> None:
        self._fleet = fleet
        self._clock = clock

    def pod(self, key: meta.ObjectKey) -> dict[str, Usage] | None:
        """Returns the usage by container, or None if the pod is not running."""
        entry = self._fleet.find_pod(key.namespace, key.name)
        return (
            self._container_usages(
                entry[0], {container.name for container in entry[1].runtime_status.running_containers}
            )
            if entry
            else None
        )

    def node(self, name: str) -> Usage | None:
        pods = self._fleet.pods_on_node(name)
        if pods is None:
            return None
        container_usages = [
            usage
            for pod, machine in pods
            for usage in self._container_usages(
                pod, {container.name for container in machine.runtime_status.running_containers}
            ).values()
        ]
        return self._build_usage_sample(
            sum(item.cpu for item in container_usages), sum(item.memory for item in container_usages)
        )

    def _container_usages(self, pod: v1.Pod, running_names: set[str]) -> dict[str, Usage]:
        behaviour = self._fleet.behaviour_of(pod)
        usages = {}
        for container in pod_util.long_running_containers(pod):
            if container["name"] not in running_names:
                continue
            requests = resource_conversion.container_requests(container)
            cpu, memory = behaviour.cpu, behaviour.memory
            if cpu is None:
                cpu = float(requests.get("cpu", 0)) / 2 or _MIN_CPU
            if memory is None:
                memory = float(requests.get("memory", 0)) / 2 or _MIN_MEMORY
            usages[container["name"]] = self._build_usage_sample(cpu, int(memory))
        return usages

    def _build_usage_sample(self, cpu: float, memory: float) -> Usage:
        return Usage(self._clock.now().timestamp(), _WINDOW, cpu, int(memory))
