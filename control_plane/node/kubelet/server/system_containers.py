"""Computes the Summary API's ``systemContainers``: the kubelet, all pods, the runtime and other processes.

Source: kubernetes pkg/kubelet/server/stats/summary_sys_containers.go.
"""

import functools
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from control_plane.node.kubelet.runtime import cgroups
from control_plane.node.kubelet.server import kernel_stats

_PODS: Final = ("kubepods",)

type Rate = Callable[[str, int], int]
"""Takes a name and its cumulative CPU nanoseconds, and returns the usage in nanocores."""


def parse_proc_cgroup(text: str) -> Mapping[str, str]:
    """Parses /proc/self/cgroup into paths by controller. cgroup v2 uses the empty name."""
    lines = (line.split(":", 2) for line in text.splitlines())
    return {name: path for _, names, path in lines for name in names.split(",")}


def system_container_stats(
    manager: cgroups.CgroupManager,
    rate: Rate,
    now: str,
    *,
    started: str,
    booted: str,
    system: str = "",
    runtime: str = "",
) -> Iterator[dict[str, Any]]:
    """Yields the entries. ``started`` is the kubelet's start time, and ``system`` and ``runtime`` are
    systemCgroups and --runtime-cgroups, if set.
    """
    own_paths = parse_proc_cgroup(kernel_stats.read_proc_file("self/cgroup"))

    def read_kubelet_cgroup(controller: str, file: str) -> str:
        return manager.at(controller, own_paths.get("" if manager.v2 else controller, "/"), file)

    read_pods = functools.partial(manager.file, _PODS)
    sources: list[tuple[str, str, kernel_stats.Read]] = [
        ("kubelet", started, read_kubelet_cgroup),
        ("pods", booted, read_pods),
    ]
    if system:
        sources.append(("misc", booted, lambda controller, file: manager.at(controller, system, file)))
    if runtime:
        sources.append(("runtime", booted, lambda controller, file: manager.at(controller, runtime, file)))
    for name, start_time, read_file in sources:
        yield {"name": name, "startTime": start_time, **cgroup_stats(name, read_file, manager.v2, rate, now)}


def cgroup_cpu_nanoseconds(read: kernel_stats.Read, v2: bool) -> int:
    """Returns a cgroup's cumulative CPU time in nanoseconds."""
    if v2:
        return kernel_stats.parse_key_values(read("cpu", "cpu.stat")).get("usage_usec", 0) * 1000
    return int(read("cpuacct", "cpuacct.usage") or 0)


def psi_stats(read: kernel_stats.Read, kind: str) -> dict[str, Any]:
    """Returns the ``psi`` field if the kernel reports pressure (cgroup v2)."""
    pressure = kernel_stats.parse_pressure(read(kind, f"{kind}.pressure"))
    return {"psi": pressure} if pressure else {}


def page_faults(read: kernel_stats.Read, v2: bool) -> dict[str, int]:
    counters, prefix = kernel_stats.parse_key_values(read("memory", "memory.stat")), "" if v2 else "total_"
    return {
        "pageFaults": counters.get(f"{prefix}pgfault", 0),
        "majorPageFaults": counters.get(f"{prefix}pgmajfault", 0),
    }


def cgroup_stats(name: str, read: kernel_stats.Read, v2: bool, rate: Rate, now: str) -> dict[str, Any]:
    """Returns the CPU, memory and I/O statistics of a cgroup. ``name`` identifies it to ``rate``."""
    total, memory = cgroup_cpu_nanoseconds(read, v2), cgroups.read_memory_usage(read, v2)
    available_field = (
        {} if memory.limit is None else {"availableBytes": max(0, memory.limit - memory.working_set)}
    )
    return {
        "cpu": {
            "time": now,
            "usageNanoCores": rate(name, total),
            "usageCoreNanoSeconds": total,
            **psi_stats(read, "cpu"),
        },
        "memory": {
            "time": now,
            **available_field,
            "usageBytes": memory.usage,
            "workingSetBytes": memory.working_set,
            "rssBytes": memory.rss,
            **page_faults(read, v2),
            **psi_stats(read, "memory"),
        },
        "io": {"time": now, **psi_stats(read, "io")},
    }
