"""The machine's topology, as the kernel reports it."""

from pathlib import Path

from control_plane.node.kubelet.managers import topology
from control_plane.node.kubelet.managers.topology import Cpu, Node
from tests.unit.control_plane.node.kubelet.managers.machines import write


def test_topology_reads_two_numa_nodes_with_offline_hyperthread(tmp_path: Path) -> None:
    files = {"cpu/online": "0-6"}
    for cpu in range(8):
        node = cpu % 4 // 2
        files[f"cpu/cpu{cpu}/topology/physical_package_id"] = str(node)
        files[f"cpu/cpu{cpu}/topology/thread_siblings_list"] = f"{cpu % 4},{cpu % 4 + 4}"
        files[f"cpu/cpu{cpu}/cache/index3/level"] = "3"
        files[f"cpu/cpu{cpu}/cache/index3/id"] = str(node)
    for node, cpus in enumerate(("0-1,4-5", "2-3,6")):
        files[f"node/node{node}/cpulist"] = cpus
        files[f"node/node{node}/meminfo"] = f"Node {node} MemTotal:       1024 kB\nNode {node} MemFree: 7 kB"
        files[f"node/node{node}/distance"] = ("10 21", "21 10")[node]
        files[f"node/node{node}/hugepages/hugepages-2048kB/nr_hugepages"] = str(node)
    write(tmp_path, files)
    machine = topology.read(0, str(tmp_path))
    assert machine.cpus == {cpu: Cpu(cpu % 4, cpu % 4 // 2, cpu % 4 // 2, cpu % 4 // 2) for cpu in range(7)}
    assert machine.nodes == {
        0: Node(memory=1 << 20, pages={"hugepages-2Mi": 0}, distances=(10, 21)),
        1: Node(memory=1 << 20, pages={"hugepages-2Mi": 2 << 20}, distances=(21, 10)),
    }


def test_topology_without_numa_info_has_one_node(tmp_path: Path) -> None:
    write(tmp_path, {"cpu/online": "0-1"})
    machine = topology.read(4096, str(tmp_path))
    assert machine.cpus == {0: Cpu(0, 0, 0), 1: Cpu(1, 0, 0)}
    assert machine.nodes == {0: Node(memory=4096, distances=(10,))}
