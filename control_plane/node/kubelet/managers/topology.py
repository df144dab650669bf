"""Reads the CPU and NUMA topology from ``/sys/devices/system``.

In this package, "node" means NUMA node. Sets of nodes are bit masks.

Source: google/cadvisor utils/sysinfo/sysinfo.go, kubernetes pkg/kubelet/cm/cpumanager/topology/topology.go.
"""

import contextlib
import pathlib
from collections.abc import Iterable, Iterator, Mapping
from fractions import Fraction
from itertools import combinations
from typing import Final, Literal

import msgspec

from control_plane.api import quantity
from control_plane.node.kubelet import cpuset
from control_plane.node.kubelet.cpuset import CpuSet

ROOT: Final = "/sys/devices/system"
type Level = Literal["node", "socket", "core", "cache"]


class Cpu(msgspec.Struct, frozen=True):
    """A logical CPU's location. ``core`` is its lowest sibling's ID, and ``cache`` its L3 cache."""

    core: int
    socket: int
    node: int
    cache: int = 0


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """A NUMA node. ``memory`` and ``pages`` (huge pages by resource name) are in bytes."""

    memory: int = 0
    pages: Mapping[str, int] = {}
    distances: tuple[int, ...] = ()


class Topology(msgspec.Struct, frozen=True):
    """The machine's logical CPUs and NUMA nodes by ID."""

    cpus: Mapping[int, Cpu]
    nodes: Mapping[int, Node]

    @property
    def all_cpus(self) -> CpuSet:
        return frozenset(self.cpus)

    @property
    def cpus_per_core(self) -> int:
        return len(self.cpus) // len(self.group_cpus("core", self.cpus))

    def group_cpus(self, level: Level, cpus: Iterable[int]) -> dict[int, set[int]]:
        """Groups CPUs by a topology level."""
        cpus_by_group: dict[int, set[int]] = {}
        for cpu in cpus:
            cpus_by_group.setdefault(getattr(self.cpus[cpu], level), set()).add(cpu)
        return cpus_by_group

    def cpus_in_numa_nodes(self, mask: int, cpus: Iterable[int]) -> CpuSet:
        """Returns the CPUs that belong to the NUMA nodes in ``mask``."""
        return frozenset(cpu for cpu in cpus if mask >> self.cpus[cpu].node & 1)


def numa_mask_of(nodes: Iterable[int]) -> int:
    return sum(1 << node for node in set(nodes))


def numa_nodes_of(mask: int) -> list[int]:
    return [node for node in range(mask.bit_length()) if mask >> node & 1]


def iter_numa_masks(nodes: Iterable[int]) -> Iterator[int]:
    """Yields all non-empty sets of nodes, smallest first."""
    node_ids = sorted(nodes)
    for size in range(1, len(node_ids) + 1):
        yield from map(numa_mask_of, combinations(node_ids, size))


def read(memory: int, root: str = ROOT) -> Topology:
    """Reads the topology. ``memory`` is the size in bytes to use if the kernel reports no NUMA nodes."""
    system = pathlib.Path(root)
    node_by_cpu: dict[int, int] = {}
    nodes: dict[int, Node] = {}
    for directory in (system / "node").glob("node[0-9]*"):
        number = int(directory.name[4:])
        nodes[number] = _read_numa_node(directory)
        node_by_cpu |= dict.fromkeys(cpuset.parse(_read_sysfs(directory / "cpulist")), number)
    online_cpus = cpuset.online_cpus(str(system / "cpu/online"))
    cpus = {}
    for cpu in sorted(online_cpus):
        directory = system / f"cpu/cpu{cpu}"
        siblings = cpuset.parse(_read_sysfs(directory / "topology/thread_siblings_list")) & online_cpus
        socket = max(0, int(_read_sysfs(directory / "topology/physical_package_id") or 0))
        cpus[cpu] = Cpu(
            min(siblings, default=cpu), socket, node_by_cpu.get(cpu, 0), _read_l3_cache_id(directory, socket)
        )
    return Topology(cpus, dict(sorted(nodes.items())) or {0: Node(memory=memory, distances=(10,))})


def _read_numa_node(directory: pathlib.Path) -> Node:
    total = 0
    for line in _read_sysfs(directory / "meminfo").splitlines():
        fields = line.split()
        if "MemTotal:" in fields:
            total = int(fields[3]) * 1024
    huge_pages = {}
    for size in (directory / "hugepages").glob("hugepages-*kB"):
        amount = int(size.name.removeprefix("hugepages-").removesuffix("kB")) * 1024
        name = f"hugepages-{quantity.render(Fraction(amount), quantity.Format.BINARY_SI)}"
        huge_pages[name] = amount * int(_read_sysfs(size / "nr_hugepages") or 0)
    distances = tuple(map(int, _read_sysfs(directory / "distance").split()))
    return Node(memory=total, pages=huge_pages, distances=distances)


def _read_l3_cache_id(directory: pathlib.Path, socket: int) -> int:
    for cache in sorted((directory / "cache").glob("index[0-9]*")):
        if _read_sysfs(cache / "level") == "3":
            return int(_read_sysfs(cache / "id") or socket)
    return socket


def _read_sysfs(path: pathlib.Path) -> str:
    """Reads a sysfs file, or returns an empty string if it is unavailable."""
    with contextlib.suppress(OSError):
        return path.read_text(encoding="ascii", errors="replace").strip()
    return ""
