"""Reads kernel counters of cgroups and network namespaces: CPU, memory, I/O, pressure and packets.

Source: google/cadvisor metrics/prometheus.go and container/libcontainer/handler.go (names, units), the
kernel's cgroup-v1 and cgroup-v2 documents, KEP-4205 (pressure).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

Read = Callable[[str, str], str]
"""Reads a cgroup file, given its v1 controller and name. A missing file is empty."""
Sample = tuple[str, Mapping[str, str], float]
"""The metric name without ``container_``, extra labels, and the value."""

_TICKS: Final = os.sysconf("SC_CLK_TCK")
_NONE: Final[Mapping[str, str]] = {}
_MEMORY_V1: Final = {
    "memory_cache": "total_cache",
    "memory_rss": "total_rss",
    "memory_mapped_file": "total_mapped_file",
    "memory_swap": "total_swap",
}
_MEMORY_V2: Final = {"memory_cache": "file", "memory_rss": "anon", "memory_mapped_file": "file_mapped"}
_PRESSURE: Final = {"some": "waiting", "full": "stalled"}


def proc(path: str) -> str:
    """A file of /proc, empty where there is none."""
    try:
        with open(f"/proc/{path}", encoding="ascii") as stream:
            return stream.read()
    except OSError:
        return ""


def keyed(text: str) -> dict[str, int]:
    """Parses lines of the form ``name 12``."""
    pairs = (line.split() for line in text.splitlines())
    return {pair[0]: int(pair[1]) for pair in pairs if len(pair) == 2 and pair[1].isdigit()}


def _number(text: str) -> int:
    return int(text) if text.strip().isdigit() else 0


def samples(read: Read, v2: bool) -> Iterator[Sample]:
    """Yields all metrics of one cgroup."""
    yield from _cpu(read, v2)
    yield from _memory(read, v2)
    yield from _disks(read, v2)
    for kind in ("cpu", "memory", "io"):
        for level, figures in pressure(read(kind, f"{kind}.pressure")).items():
            name = f"pressure_{kind}_{_PRESSURE[level]}_seconds_total"
            yield name, _NONE, figures["total"] / 1e6


def _cpu(read: Read, v2: bool) -> Iterator[Sample]:
    stat = keyed(read("cpu", "cpu.stat"))
    if v2:
        user, system = stat.get("user_usec", 0) / 1e6, stat.get("system_usec", 0) / 1e6
        throttled = stat.get("throttled_usec", 0) / 1e6
    else:
        times = keyed(read("cpuacct", "cpuacct.stat"))
        user, system = times.get("user", 0) / _TICKS, times.get("system", 0) / _TICKS
        throttled = stat.get("throttled_time", 0) / 1e9
    yield "cpu_user_seconds_total", _NONE, user
    yield "cpu_system_seconds_total", _NONE, system
    # Upstream reports periods only if there is a CPU limit.
    if stat.get("nr_periods"):
        yield "cpu_cfs_periods_total", _NONE, stat["nr_periods"]
        yield "cpu_cfs_throttled_periods_total", _NONE, stat["nr_throttled"]
        yield "cpu_cfs_throttled_seconds_total", _NONE, throttled


def _memory(read: Read, v2: bool) -> Iterator[Sample]:
    stat = keyed(read("memory", "memory.stat"))
    for name, key in (_MEMORY_V2 if v2 else _MEMORY_V1).items():
        yield name, _NONE, stat.get(key, 0)
    if v2:
        events = keyed(read("memory", "memory.events"))
        yield "memory_swap", _NONE, _number(read("memory", "memory.swap.current"))
        yield "memory_max_usage_bytes", _NONE, _number(read("memory", "memory.peak"))
        failed, killed = events.get("max", 0), events.get("oom_kill", 0)
    else:
        yield "memory_max_usage_bytes", _NONE, _number(read("memory", "memory.max_usage_in_bytes"))
        failed = _number(read("memory", "memory.failcnt"))
        killed = keyed(read("memory", "memory.oom_control")).get("oom_kill", 0)
    yield "memory_failcnt", _NONE, failed
    yield "oom_events_total", _NONE, killed
    for fault in ("pgfault", "pgmajfault"):
        count = stat.get(fault if v2 else f"total_{fault}", 0)
        yield "memory_failures_total", {"failure_type": fault, "scope": "hierarchy"}, count


def _disks(read: Read, v2: bool) -> Iterator[Sample]:
    for device, name, value in _io_v2(read) if v2 else _io_v1(read):
        yield f"fs_{name}_total", {"device": _device(device)}, value


def _io_v2(read: Read) -> Iterator[tuple[str, str, int]]:
    names = {"rios": "reads", "wios": "writes", "rbytes": "reads_bytes", "wbytes": "writes_bytes"}
    for line in read("io", "io.stat").splitlines():
        device, *figures = line.split()
        for figure in figures:
            key, _, value = figure.partition("=")
            if key in names:
                yield device, names[key], int(value)


def _io_v1(read: Read) -> Iterator[tuple[str, str, int]]:
    for file, suffix in (("io_serviced", ""), ("io_service_bytes", "_bytes")):
        for line in read("blkio", f"blkio.throttle.{file}").splitlines():
            fields = line.split()
            if len(fields) == 3 and fields[1] in ("Read", "Write"):
                yield fields[0], f"{fields[1].lower()}s{suffix}", int(fields[2])


def _device(number: str) -> str:
    """Resolves a device number such as ``8:0`` to /dev/sda. An unknown number is returned unchanged."""
    try:
        return "/dev/" + os.path.basename(os.readlink(f"/sys/dev/block/{number}"))
    except OSError:
        return number


def pressure(text: str) -> dict[str, dict[str, float]]:
    """Parses a PSI file's ``some`` and ``full`` lines. Averages are percentages, and ``total``
    microseconds.
    """
    found: dict[str, dict[str, float]] = {}
    for line in text.splitlines():
        level, *figures = line.split()
        pairs = (figure.partition("=") for figure in figures)
        found[level] = {key: int(value) if key == "total" else float(value) for key, _, value in pairs}
    return found


def interfaces(text: str) -> list[dict[str, Any]]:
    """Parses /proc/net/dev for the Summary API, skipping loopback and pod interfaces."""
    found: list[dict[str, Any]] = []
    for line in text.splitlines()[2:]:
        name, _, rest = line.partition(":")
        figures = [int(figure) for figure in rest.split()]
        if name.strip() == "lo" or name.strip().startswith(("veth", "cni")):
            continue
        found.append(
            {
                "name": name.strip(),
                "rxBytes": figures[0],
                "rxErrors": figures[2],
                "txBytes": figures[8],
                "txErrors": figures[10],
            }
        )
    return found


def sandbox_network(read: Read) -> str:
    """Reads /proc/net/dev through a process of the sandbox's cgroup. It is empty if there is none."""
    processes = read("memory", "cgroup.procs").split()
    return proc(f"{processes[0]}/net/dev") if processes else ""


def network(text: str) -> Iterator[Sample]:
    """The metrics of /proc/<pid>/net/dev."""
    columns = {"bytes": 0, "packets": 1, "errors": 2, "packets_dropped": 3}
    for line in text.splitlines()[2:]:
        name, _, rest = line.partition(":")
        figures = [int(figure) for figure in rest.split()]
        if name.strip() == "lo":
            continue
        for direction, offset in (("receive", 0), ("transmit", 8)):
            for what, column in columns.items():
                label = {"interface": name.strip()}
                yield f"network_{direction}_{what}_total", label, figures[offset + column]
