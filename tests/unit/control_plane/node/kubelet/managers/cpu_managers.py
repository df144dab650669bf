"""Creates a CPU Manager, and allocates CPUs with it."""

from fractions import Fraction
from typing import Any

from control_plane.node.kubelet import cpuset
from control_plane.node.kubelet.managers import cpu_manager
from control_plane.node.kubelet.managers.topology import Topology
from tests.unit.control_plane.node.kubelet.managers.machines import SINGLE


def make_cpu_manager(machine: Topology = SINGLE, *options: str, reserved: str = "") -> cpu_manager.CpuManager:
    amount = Fraction(len(cpuset.parse(reserved)) or 1)
    return cpu_manager.CpuManager(machine, amount, cpuset.parse(reserved), options)


def allocate_cpus(
    allocator: cpu_manager.CpuManager, pod_object: dict[str, Any], near: int | None = None
) -> dict[str, str]:
    uid = pod_object["metadata"]["uid"]
    allocator.begin_pod_allocation(uid)
    for container_ in (*pod_object["spec"]["initContainers"], *pod_object["spec"]["containers"]):
        long_running = (
            container_ in pod_object["spec"]["containers"] or container_.get("restartPolicy") == "Always"
        )
        allocator.allocate_cpus(
            uid,
            container_["name"],
            cpu_manager.exclusive_cpu_count(pod_object, container_),
            near,
            lasting=long_running,
        )
    return {
        name: cpuset.format_cpu_list(assigned)
        for name, assigned in allocator.cpu_assignments.get(uid, {}).items()
    }
