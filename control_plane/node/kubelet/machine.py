"""Discovers the machine's CPUs, memory, disks, operating system and addresses.

Source: kubernetes pkg/kubelet/nodestatus/setters.go, google/cadvisor machine/info.go.
"""

import contextlib
import ipaddress
import os
import platform
import shutil
import socket
from fractions import Fraction
from typing import Final

import msgspec

from control_plane.api import quantity
lazy from control_plane.node.kubelet.volumes import selinux

_ARCHITECTURES: Final = {
    "x86_64": "amd64",
    "aarch64": "arm64",
    "arm64": "arm64",
    "armv7l": "arm",
    "ppc64le": "ppc64le",
    "s390x": "s390x",
}
#: For cgroup v2 and v1: the file, and its names for anonymous, file-backed and inactive file-backed memory.
_ROOT_STATS: Final = (
    ("memory.stat", ("anon", "file", "inactive_file")),
    ("memory/memory.stat", ("total_rss", "total_cache", "total_inactive_file")),
)


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """Hardware and operating system facts.

    For ``selinux``, see ``volumes.selinux.container_file_context``.
    """

    cpus: int
    memory: int
    swap: int
    architecture: str
    kernel: str
    os_image: str
    machine_id: str
    system_uuid: str
    boot_id: str
    apparmor: bool = False
    selinux: str | None = None
    huge_pages: dict[str, int] = {}
    in_user_namespace: bool = False


class Disk(msgspec.Struct, frozen=True, kw_only=True):
    """A filesystem's capacity and usage, in bytes and inodes."""

    capacity: int
    available: int
    used: int
    inodes: int
    inodes_free: int


class Memory(msgspec.Struct, frozen=True, kw_only=True):
    """The node's memory in bytes. Eviction uses ``working_set``, which excludes inactive file pages.

    ``huge_pages`` are set aside: no cgroup accounts for them, and no ordinary allocation can use
    them.
    """

    capacity: int
    usage: int
    working_set: int
    rss: int = 0
    huge_pages: int = 0

    @property
    def available(self) -> int:
        return max(0, self.capacity - self.working_set - self.huge_pages)


def _read_text_or_empty(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as stream:
            return stream.read().strip()
    except OSError:
        return ""


def meminfo() -> dict[str, int]:
    """/proc/meminfo in bytes."""
    values = {}
    for line in _read_text_or_empty("/proc/meminfo").splitlines():
        name, _, value_text = line.partition(":")
        values[name] = int(value_text.split()[0]) * 1024
    return values


def architecture() -> str:
    """Returns the CPU architecture as a GOARCH name."""
    return _ARCHITECTURES.get(platform.machine(), platform.machine())


def read_huge_page_capacity(directory: str = "/sys/kernel/mm/hugepages") -> dict[str, int]:
    """Returns the bytes of huge pages by resource name, such as ``hugepages-2Mi``."""
    sizes = {}
    for name in sorted(os.listdir(directory)) if os.path.isdir(directory) else ():
        size = int(name.removeprefix("hugepages-").removesuffix("kB")) * 1024
        resource = f"hugepages-{quantity.render(Fraction(size), quantity.Format.BINARY_SI)}"
        sizes[resource] = int(_read_text_or_empty(os.path.join(directory, name, "nr_hugepages")) or 0) * size
    return sizes


def discover_machine() -> Machine:
    memory = meminfo()
    release = {}
    for line in _read_text_or_empty("/etc/os-release").splitlines():
        key, _, value = line.partition("=")
        release[key] = value.strip().strip('"')
    return Machine(
        # All online CPUs: isolcpus and CPUAffinity restrict this process, but not the pods.
        cpus=os.sysconf("SC_NPROCESSORS_ONLN"),
        memory=memory.get("MemTotal", 0),
        swap=memory.get("SwapTotal", 0),
        architecture=architecture(),
        kernel=platform.release(),
        os_image=release.get("PRETTY_NAME", "Linux"),
        machine_id=_read_text_or_empty("/etc/machine-id"),
        system_uuid=_read_text_or_empty("/sys/class/dmi/id/product_uuid")
        or _read_text_or_empty("/etc/machine-id"),
        boot_id=_read_text_or_empty("/proc/sys/kernel/random/boot_id"),
        huge_pages=read_huge_page_capacity(),
        apparmor=is_apparmor_enabled(),
        selinux=_selinux_files_context(),
        in_user_namespace=_read_text_or_empty("/proc/self/uid_map").split()
        not in ([], ["0", "0", "4294967295"]),
    )


def is_apparmor_enabled(sysfs: str = "/sys") -> bool:
    """Whether profiles can be enforced. Containers often see the kernel module but not its securityfs."""
    if not os.path.exists(f"{sysfs}/kernel/security/apparmor"):
        return False
    return _read_text_or_empty(f"{sysfs}/module/apparmor/parameters/enabled").startswith("Y")


def _selinux_files_context() -> str | None:
    if not os.path.exists("/sys/fs/selinux/enforce"):
        return None
    return selinux.container_file_context()


def disk(path: str) -> Disk:
    """Measures the filesystem that contains ``path``.

    Raises: OSError.
    """
    stats = os.statvfs(path)
    usage = shutil.disk_usage(path)
    return Disk(
        capacity=usage.total,
        available=stats.f_bavail * stats.f_frsize,
        used=usage.used,
        inodes=stats.f_files,
        inodes_free=stats.f_ffree,
    )


def memory_stats(cgroup_root: str = "/sys/fs/cgroup") -> Memory:
    """The node's memory according to the root cgroup. Kernel caches, such as dentries, do not count as used.

    Source: github.com/opencontainers/cgroups fs2/memory.go (rootStatsFromMeminfo), cadvisor (setMemoryStats).
    """
    values = meminfo()
    for file, names in _ROOT_STATS:
        stats = dict(
            line.split() for line in _read_text_or_empty(os.path.join(cgroup_root, file)).splitlines()
        )
        if all(name in stats for name in names):
            anonymous_bytes, cached_bytes, inactive_bytes = (int(stats[name]) for name in names)
            break
    else:
        # Before Linux 5.8 the root of cgroup v2 has no memory.stat.
        anonymous_bytes, inactive_bytes = values.get("AnonPages", 0), values.get("Inactive(file)", 0)
        cached_bytes = values.get("Cached", 0) + values.get("Buffers", 0)
    return Memory(
        capacity=values.get("MemTotal", 0),
        usage=anonymous_bytes + cached_bytes,
        working_set=max(0, anonymous_bytes + cached_bytes - inactive_bytes),
        rss=anonymous_bytes,
        huge_pages=values.get("Hugetlb", 0),
    )


def cpu_nanoseconds(cgroup_root: str = "/sys/fs/cgroup") -> int:
    """The node's CPU time according to the root cgroup. In a container, /proc/stat describes the host.

    Source: cadvisor's statistics for the container ``/``.
    """
    for line in _read_text_or_empty(os.path.join(cgroup_root, "cpu.stat")).splitlines():
        name, _, value = line.partition(" ")
        if name == "usage_usec":
            return int(value) * 1000
    if usage := _read_text_or_empty(os.path.join(cgroup_root, "cpuacct/cpuacct.usage")):
        return int(usage)
    # Before Linux 5.8 the root of cgroup v2 has no cpu.stat.
    ticks = [int(field) for field in _read_text_or_empty("/proc/stat").split()[1:9]]
    return (sum(ticks[:3]) + sum(ticks[5:8])) * 1_000_000_000 // os.sysconf("SC_CLK_TCK")


def pid_stats() -> tuple[int, int]:
    """Returns the PID limit and the number of PIDs in use."""
    maximum = int(_read_text_or_empty("/proc/sys/kernel/pid_max") or 32768)
    threads_max = _read_text_or_empty("/proc/sys/kernel/threads-max")
    if threads_max:
        maximum = min(maximum, int(threads_max))
    fields = _read_text_or_empty("/proc/loadavg").split()
    process_count = int(fields[3].partition("/")[2]) if len(fields) > 3 else 0
    return maximum, process_count


def default_address(*, prefer_ipv6: bool = False) -> str:
    """Returns the source address of the default route, or an empty string."""
    routes = [(socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1")]
    for family, destination in reversed(routes) if prefer_ipv6 else routes:
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            # Connecting a datagram socket only asks for the route: nothing is sent.
            probe.connect((destination, 9))
            if _is_node_address(address := str(probe.getsockname()[0])):
                return address
    return ""


def resolve_node_address(name: str, *, prefer_ipv6: bool = False) -> str:
    """Resolves a hostname to an address of this machine that can be a node IP, or an empty string."""
    try:
        addresses = [str(entry[4][0]) for entry in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]
    except OSError:
        return ""
    addresses.sort(key=lambda address: (":" in address) != prefer_ipv6)
    return next(
        (address for address in addresses if _is_node_address(address) and _is_local_address(address)), ""
    )


def _is_node_address(text: str) -> bool:
    address = ipaddress.ip_address(text)
    return not (
        address.is_loopback or address.is_link_local or address.is_multicast or address.is_unspecified
    )


def _is_local_address(address: str) -> bool:
    """Whether an interface has the address. Behind NAT, a machine's name resolves to one that none has."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return True
