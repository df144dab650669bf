"""Machines of several kinds, and pods for them. The first three are those of upstream's tests."""

from pathlib import Path
from typing import Any

from control_plane.node.kubelet.managers.topology import Cpu, Node, Topology

GIB = 1024**3


def make_topology(cpus: int, cores: int, sockets: int, nodes: int, memory: int = 4 * GIB) -> Topology:
    """Hyper-threads are numbered after all cores, and cores in order."""
    cpu_map = {}
    for cpu in range(cpus):
        core = cpu % cores
        cpu_map[cpu] = Cpu(core, core * sockets // cores, core * nodes // cores, core * nodes // cores)
    distances = {
        node: tuple(10 if node == peer else 20 + abs(node - peer) for peer in range(nodes))
        for node in range(nodes)
    }
    return Topology(cpu_map, {node: Node(memory=memory, distances=distances[node]) for node in range(nodes)})


SINGLE = make_topology(cpus=8, cores=4, sockets=1, nodes=1)
LARGE = make_topology(cpus=80, cores=40, sockets=2, nodes=4)
"""Two sockets of two nodes each."""
DUAL = Topology(
    {cpu: Cpu(cpu % 6, cpu % 2, cpu % 2, cpu % 2) for cpu in range(12)},
    {0: Node(memory=4 * GIB, distances=(10, 21)), 1: Node(memory=4 * GIB, distances=(21, 10))},
)
"""Two sockets whose processors are numbered by turns."""


def container(name: str, cpu: str = "", memory: str = "", **extra: Any) -> dict[str, Any]:
    amounts = {key: value for key, value in (("cpu", cpu), ("memory", memory)) if value}
    return {"name": name, "resources": {"requests": amounts, "limits": amounts}, **extra}


def pod(uid: str, *containers: dict[str, Any], init: tuple[dict[str, Any], ...] = ()) -> dict[str, Any]:
    spec = {"containers": list(containers), "initContainers": list(init)}
    return {"metadata": {"name": uid, "namespace": "default", "uid": uid}, "spec": spec}


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")
