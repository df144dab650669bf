"""Reads what a whole local machine uses from the host, so that nothing runs on the machine."""

import contextlib
from collections.abc import Iterable
from pathlib import Path

from kubeforge.providers.local import cgroups


def _cgroup(container: str) -> Path:
    version_1 = cgroups.ROOT / "cpuacct" / container
    return version_1 if version_1.exists() else cgroups.ROOT / container


def cpu_seconds(container: str) -> float:
    """Return the CPU time of all the machine's processes, including those that have exited."""
    cgroup = _cgroup(container)
    if (cgroup / "cpuacct.usage").exists():
        return int((cgroup / "cpuacct.usage").read_text()) / 1e9
    return int(dict(map(str.split, (cgroup / "cpu.stat").read_text().splitlines()))["usage_usec"]) / 1e6


def memory_mib(container: str) -> tuple[float, float]:
    """Return the anonymous memory of all the machine's processes, and their resident mapped files.

    A part of a file counts once, however many processes map it. PSS would be too low, because local machines
    share pages with each other, and the cgroup's own figure includes the cache of every file that was copied.
    """
    anonymous = 0
    mapped: dict[tuple[str, ...], int] = {}
    for pid in _pids(container):
        for words in map(str.split, _read_lines(Path("/proc", pid, "smaps"))):
            if not words[0].endswith(":"):
                part = tuple(words[2:5])  # offset, device and inode
            elif words[0] == "Rss:":
                resident = int(words[1])
            elif words[0] == "Anonymous:":
                anonymous += int(words[1])
                mapped[part] = max(mapped.get(part, 0), resident - int(words[1]))
    return anonymous / 1024, sum(mapped.values()) / 1024


def written_bytes(container: str) -> int:
    """Return what the processes and their exited children have sent to a disk, without its journal."""
    return _sum_field((Path("/proc", pid, "io") for pid in _pids(container)), "write_bytes:")


def wake_ups(container: str) -> int:
    """Return how often the machine's present threads have gone to sleep."""
    files = (file for pid in _pids(container) for file in Path("/proc", pid).glob("task/*/status"))
    return _sum_field(files, "voluntary_ctxt_switches:")


def _sum_field(files: Iterable[Path], name: str) -> int:
    return sum(int(line.split()[1]) for file in files for line in _read_lines(file) if line.startswith(name))


def _pids(container: str) -> set[str]:
    return {pid for file in _cgroup(container).rglob("cgroup.procs") for pid in _read_lines(file)}


def _read_lines(file: Path) -> list[str]:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The process has exited.
        return file.read_text().splitlines()
    return []
