"""CPU sets in the kernel's list format, such as ``0-3,8``."""

import contextlib
import os
from collections.abc import Iterable

type CpuSet = frozenset[int]


def parse(text: str) -> CpuSet:
    """Parses a CPU list.

    Raises: ValueError.
    """
    cpus: set[int] = set()
    for cpu_range in filter(None, text.strip().split(",")):
        first_cpu, dash, last_cpu = cpu_range.partition("-")
        if not first_cpu.isdecimal() or (dash and not last_cpu.isdecimal()):
            raise ValueError(f"{cpu_range!r} is neither a CPU number nor a range such as 0-3")
        if dash and int(last_cpu) < int(first_cpu):
            raise ValueError(f"{cpu_range!r} ends before it starts")
        cpus.update(range(int(first_cpu), int(last_cpu or first_cpu) + 1))
    return frozenset(cpus)


def format_cpu_list(cpus: Iterable[int]) -> str:
    """Formats CPUs as the shortest list."""
    ranges: list[list[int]] = []
    for cpu in sorted(cpus):
        if ranges and ranges[-1][1] == cpu - 1:
            ranges[-1][1] = cpu
        else:
            ranges.append([cpu, cpu])
    return ",".join(
        str(first_cpu) if first_cpu == last_cpu else f"{first_cpu}-{last_cpu}"
        for first_cpu, last_cpu in ranges
    )


def online_cpus(path: str = "/sys/devices/system/cpu/online") -> CpuSet:
    """Returns the CPUs that are online."""
    with contextlib.suppress(OSError), open(path, encoding="ascii") as stream:
        return parse(stream.read())
    return frozenset(range(os.cpu_count() or 1))
