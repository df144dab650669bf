"""Scripts what a kubelet reads about its machine: the CPU topology, and free memory, disk space and PIDs.

Ordinary files are mounted over those of the kernel, in the private mount namespace. The host does not change.
"""

import os
import subprocess
from pathlib import Path

from tests.parity.kubelet import node

MIB, GIB = 1 << 20, 1 << 30
#: Two sockets have two NUMA nodes each. A NUMA node has two caches, and four cores with two threads.
NUMA_NODES, CORES = 4, 16
MEMORY = NUMA_NODES * 4 * GIB
DISK, INODES, PIDS = 200 * MIB, 10_000, 30_000
_HUGE_PAGES_PER_NODE = 64
_FILES = Path("/run/machine")
#: Of the root cgroup's files for cgroup v1 and v2, those that exist are replaced.
_STAND_INS = {
    "/sys/devices/system": "system",
    "/sys/kernel/mm": "mm",
    "/proc/meminfo": "meminfo",
    "/proc/loadavg": "loadavg",
    "/proc/sys/kernel/pid_max": "pid_max",
    "/proc/sys/kernel/threads-max": "pid_max",
    "/sys/fs/cgroup/memory.stat": "memory.stat",
    "/sys/fs/cgroup/memory/memory.stat": "memory.stat",
    "/sys/fs/cgroup/memory/memory.usage_in_bytes": "memory.usage",
    "/etc/systemd": "systemd",
}


def prepare() -> None:
    node.prepare_machine()
    _mount("-o", f"remount,size={DISK},nr_inodes={INODES}", "/var/lib")
    (_FILES / "systemd").mkdir(parents=True)
    _write_topology()
    _write("mm/hugepages/hugepages-2048kB/nr_hugepages", NUMA_NODES * _HUGE_PAGES_PER_NODE)
    _write("pid_max", PIDS)
    set_used_memory(GIB)
    set_process_count(100)
    for target, name in _STAND_INS.items():
        if os.path.exists(target):
            _mount("--bind", _FILES / name, target)


def set_used_memory(used: int) -> None:
    free = (MEMORY - used) // 1024
    huge_pages = NUMA_NODES * _HUGE_PAGES_PER_NODE * 2048
    amounts = {
        "MemTotal": MEMORY // 1024,
        "MemFree": free,
        "SwapTotal": 0,
        "SwapFree": 0,
        "Hugetlb": huge_pages,
    }
    _write("meminfo", "\n".join(f"{name}: {amount} kB" for name, amount in amounts.items()))
    empty = ("file", "inactive_file", "total_cache", "total_inactive_file")
    _write("memory.stat", "\n".join([f"anon {used}", f"total_rss {used}", *(f"{name} 0" for name in empty)]))
    _write("memory.usage", used)


def set_process_count(count: int) -> None:
    _write("loadavg", f"0.00 0.00 0.00 1/{count} 1000")


def fill(path: Path, size: int) -> None:
    """Creates a file that occupies ``size`` bytes."""
    with path.open("wb") as stream:
        os.posix_fallocate(stream.fileno(), 0, size)


def _write_topology() -> None:
    for name in ("online", "possible", "present"):
        _write(f"system/cpu/{name}", f"0-{2 * CORES - 1}")
    for cpu in range(2 * CORES):
        core, directory = cpu % CORES, f"system/cpu/cpu{cpu}"
        _write(f"{directory}/online", 1)
        _write(f"{directory}/topology/core_id", core % 8)
        _write(f"{directory}/topology/physical_package_id", core // 8)
        _write(f"{directory}/topology/thread_siblings_list", f"{core},{core + CORES}")
        sharing = 0b11 << (core // 2 * 2)
        cache = {"id": core // 2, "level": 3, "size": "1024K", "type": "Unified"}
        for name, value in {**cache, "shared_cpu_map": f"{sharing | sharing << CORES:08x}"}.items():
            _write(f"{directory}/cache/index3/{name}", value)
    for number in range(NUMA_NODES):
        directory, first = f"system/node/node{number}", 4 * number
        _write(f"{directory}/cpulist", f"{first}-{first + 3},{first + CORES}-{first + CORES + 3}")
        _write(f"{directory}/meminfo", f"Node {number} MemTotal: {MEMORY // NUMA_NODES // 1024} kB")
        _write(f"{directory}/hugepages/hugepages-2048kB/nr_hugepages", _HUGE_PAGES_PER_NODE)
        distances = (10 if peer == number else 12 if peer // 2 == number // 2 else 32 for peer in range(4))
        _write(f"{directory}/distance", " ".join(map(str, distances)))
        for cpu in (*range(first, first + 4), *range(first + CORES, first + CORES + 4)):
            (_FILES / directory / f"cpu{cpu}").symlink_to(f"../../cpu/cpu{cpu}")


def _write(name: str, value: object) -> None:
    """Overwrites a file in place, because it may be mounted, and so that a reader never finds it empty."""
    path, text = _FILES / name, f"{value}\n".encode()
    path.parent.mkdir(parents=True, exist_ok=True)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o644), "wb") as stream:
        stream.write(text)
        stream.truncate()


def _mount(*arguments: str | Path) -> None:
    subprocess.run(["mount", *arguments], check=True, timeout=60)
