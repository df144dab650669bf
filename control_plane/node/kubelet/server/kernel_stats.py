"""Reads kernel counters of cgroups and network namespaces: CPU, memory, I/O, pressure and packets.

Source: google/cadvisor metrics/prometheus.go and container/libcontainer/handler.go (names, units), the
kernel's cgroup-v1 and cgroup-v2 documents, KEP-4205 (pressure).
"""

import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

type Read = Callable[[str, str], str]
"""Reads a cgroup file, given its v1 controller and name. A missing file is empty."""
type Sample = tuple[str, Mapping[str, str], float]
"""The metric name without ``container_``, extra labels, and the value."""

_TICKS: Final = os.sysconf("SC_CLK_TCK")
_NO_LABELS: Final[Mapping[str, str]] = {}
_MEMORY_V1: Final = {
    "memory_cache": "total_cache",
    "memory_rss": "total_rss",
    "memory_mapped_file": "total_mapped_file",
    "memory_swap": "total_swap",
}
_MEMORY_V2: Final = {"memory_cache": "file", "memory_rss": "anon", "memory_mapped_file": "file_mapped"}
_PRESSURE: Final = {"some": "waiting", "full": "stalled"}


def read_proc_file(path: str) -> str:
    """A file of /proc, empty where there is none."""
    try:
        with open(f"/proc/{path}", encoding="ascii") as stream:
            return stream.read()
    except OSError:
        return ""


def parse_key_values(text: str) -> dict[str, int]:
    """Parses lines of the form ``name 12``."""
    pairs = (line.split() for line in text.splitlines())
    return {pair[0]: int(pair[1]) for pair in pairs if len(pair) == 2 and pair[1].isdigit()}


def _parse_int_or_zero(text: str) -> int:
    return int(text) if text.strip().isdigit() else 0


def cgroup_samples(read: Read, v2: bool) -> Iterator[Sample]:
    """Yields all metrics of one cgroup."""
    yield from _cpu_samples(read, v2)
    yield from _memory_samples(read, v2)
    yield from _disk_samples(read, v2)
    for resource in ("cpu", "memory", "io"):
        for level, values in parse_pressure(read(resource, f"{resource}.pressure")).items():
            name = f"pressure_{resource}_{_PRESSURE[level]}_seconds_total"
            yield name, _NO_LABELS, values["total"] / 1e6


def _cpu_samples(read_file: Read, is_v2: bool) -> Iterator[Sample]:
    stat = parse_key_values(read_file("cpu", "cpu.stat"))
    if is_v2:
        user, system = stat.get("user_usec", 0) / 1e6, stat.get("system_usec", 0) / 1e6
        throttled_seconds = stat.get("throttled_usec", 0) / 1e6
    else:
        cpu_times = parse_key_values(read_file("cpuacct", "cpuacct.stat"))
        user, system = cpu_times.get("user", 0) / _TICKS, cpu_times.get("system", 0) / _TICKS
        throttled_seconds = stat.get("throttled_time", 0) / 1e9
    yield "cpu_user_seconds_total", _NO_LABELS, user
    yield "cpu_system_seconds_total", _NO_LABELS, system
    # Upstream reports periods only if there is a CPU limit.
    if stat.get("nr_periods"):
        yield "cpu_cfs_periods_total", _NO_LABELS, stat["nr_periods"]
        yield "cpu_cfs_throttled_periods_total", _NO_LABELS, stat["nr_throttled"]
        yield "cpu_cfs_throttled_seconds_total", _NO_LABELS, throttled_seconds


def _memory_samples(read_file: Read, is_v2: bool) -> Iterator[Sample]:
    stat = parse_key_values(read_file("memory", "memory.stat"))
    for name, key in (_MEMORY_V2 if is_v2 else _MEMORY_V1).items():
        yield name, _NO_LABELS, stat.get(key, 0)
    if is_v2:
        events = parse_key_values(read_file("memory", "memory.events"))
        yield "memory_swap", _NO_LABELS, _parse_int_or_zero(read_file("memory", "memory.swap.current"))
        yield "memory_max_usage_bytes", _NO_LABELS, _parse_int_or_zero(read_file("memory", "memory.peak"))
        fail_count, oom_kill_count = events.get("max", 0), events.get("oom_kill", 0)
    else:
        yield (
            "memory_max_usage_bytes",
            _NO_LABELS,
            _parse_int_or_zero(read_file("memory", "memory.max_usage_in_bytes")),
        )
        fail_count = _parse_int_or_zero(read_file("memory", "memory.failcnt"))
        oom_kill_count = parse_key_values(read_file("memory", "memory.oom_control")).get("oom_kill", 0)
    yield "memory_failcnt", _NO_LABELS, fail_count
    yield "oom_events_total", _NO_LABELS, oom_kill_count
    for fault_counter in ("pgfault", "pgmajfault"):
        count = stat.get(fault_counter if is_v2 else f"total_{fault_counter}", 0)
        yield "memory_failures_total", {"failure_type": fault_counter, "scope": "hierarchy"}, count


def _disk_samples(read_file: Read, is_v2: bool) -> Iterator[Sample]:
    for device, name, value in _io_counters_v2(read_file) if is_v2 else _io_counters_v1(read_file):
        yield f"fs_{name}_total", {"device": _device_path(device)}, value


def _io_counters_v2(read_file: Read) -> Iterator[tuple[str, str, int]]:
    names = {"rios": "reads", "wios": "writes", "rbytes": "reads_bytes", "wbytes": "writes_bytes"}
    for line in read_file("io", "io.stat").splitlines():
        device, *fields = line.split()
        for field in fields:
            key, _, value = field.partition("=")
            if key in names:
                yield device, names[key], int(value)


def _io_counters_v1(read_file: Read) -> Iterator[tuple[str, str, int]]:
    for file, suffix in (("io_serviced", ""), ("io_service_bytes", "_bytes")):
        for line in read_file("blkio", f"blkio.throttle.{file}").splitlines():
            fields = line.split()
            if len(fields) == 3 and fields[1] in ("Read", "Write"):
                yield fields[0], f"{fields[1].lower()}s{suffix}", int(fields[2])


def _device_path(device_number: str) -> str:
    """Resolves a device number such as ``8:0`` to /dev/sda. An unknown number is returned unchanged."""
    try:
        return "/dev/" + os.path.basename(os.readlink(f"/sys/dev/block/{device_number}"))
    except OSError:
        return device_number


def parse_pressure(text: str) -> dict[str, dict[str, float]]:
    """Parses a PSI file's ``some`` and ``full`` lines. Averages are percentages, and ``total``
    microseconds.
    """
    by_level: dict[str, dict[str, float]] = {}
    for line in text.splitlines():
        level, *fields = line.split()
        pairs = (field.partition("=") for field in fields)
        by_level[level] = {key: int(value) if key == "total" else float(value) for key, _, value in pairs}
    return by_level


def parse_interfaces(text: str) -> list[dict[str, Any]]:
    """Parses /proc/net/dev for the Summary API, skipping loopback and pod interfaces."""
    result: list[dict[str, Any]] = []
    for line in text.splitlines()[2:]:
        name, _, counters_text = line.partition(":")
        counters = [int(field) for field in counters_text.split()]
        if name.strip() == "lo" or name.strip().startswith(("veth", "cni")):
            continue
        result.append(
            {
                "name": name.strip(),
                "rxBytes": counters[0],
                "rxErrors": counters[2],
                "txBytes": counters[8],
                "txErrors": counters[10],
            }
        )
    return result


def read_sandbox_net_dev(read: Read) -> str:
    """Reads /proc/net/dev through a process of the sandbox's cgroup. It is empty if there is none."""
    processes = read("memory", "cgroup.procs").split()
    return read_proc_file(f"{processes[0]}/net/dev") if processes else ""


def network_samples(text: str) -> Iterator[Sample]:
    """The metrics of /proc/<pid>/net/dev."""
    columns = {"bytes": 0, "packets": 1, "errors": 2, "packets_dropped": 3}
    for line in text.splitlines()[2:]:
        name, _, counters_text = line.partition(":")
        counters = [int(field) for field in counters_text.split()]
        if name.strip() == "lo":
            continue
        for direction, offset in (("receive", 0), ("transmit", 8)):
            for metric, column in columns.items():
                interface_labels = {"interface": name.strip()}
                yield f"network_{direction}_{metric}_total", interface_labels, counters[offset + column]
