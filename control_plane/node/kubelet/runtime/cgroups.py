"""Manages the kubepods, QoS and pod cgroups, on cgroup v1 (hybrid) and v2.

The cgroupfs driver writes the files directly. The systemd driver sets limits on slices over D-Bus.

Source: kubernetes
pkg/kubelet/cm/{cgroup_manager_linux,pod_container_manager_linux,qos_container_manager_linux}.go.
"""

import contextlib
import errno
import glob
import os
import re
import signal
from collections.abc import Callable, Collection, Mapping
from typing import Final, Protocol

import msgspec

from control_plane.api import v1
from control_plane.node.kubelet import cgroup_names, metrics, resource_conversion

_ROOT: Final = "/sys/fs/cgroup"
_V1_CONTROLLERS: Final = ("cpu", "memory", "pids")
_V2_CONTROLLERS: Final = ("cpu", "memory", "pids", "cpuset", "io", "hugetlb")

#: cgroup v1 reports "unlimited" as a value above this.
_NO_LIMIT: Final = 1 << 62

#: containerd's names for container cgroups. Those of other runtimes are ignored.
_CONTAINER: Final = re.compile(r"(?:cri-containerd-)?([0-9a-f]{64})(?:\.scope)?")

#: The huge page limit files of cgroup v1 and v2, for pages in use and for reserved pages.
_HUGE_PAGE_LIMIT: Final = re.compile(r"hugetlb\.(\d+)([KMG])B(?:\.rsvd)?\.(?:max|limit_in_bytes)")
_UNIT_BYTES: Final = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30}

#: systemd stores a CPU quota in whole percent, which is this many microseconds per second.
_SYSTEMD_QUOTA_STEP: Final = 10_000

type CgroupName = tuple[str, ...]


class CgroupError(Exception):
    """A cgroup could not be created, limited or removed."""


class Slices(Protocol):
    """The systemd calls that the systemd cgroup driver needs."""

    async def start_slice(self, name: str, properties: dict[str, int]) -> None: ...

    async def stop_slice(self, name: str) -> None: ...


def cgroup_name_from_path(path: str) -> CgroupName:
    return tuple(segment for segment in os.path.normpath(f"/{path}").split("/") if segment)


def is_cgroup_v2(root: str = _ROOT) -> bool:
    return os.path.exists(os.path.join(root, "cgroup.controllers"))


def _v1_control_values(limits: resource_conversion.CgroupLimits) -> list[tuple[str, str, int]]:
    values = []
    if limits.cpu_shares is not None:
        values.append(("cpu", "cpu.shares", limits.cpu_shares))
    if limits.cpu_quota:
        values.append(("cpu", "cpu.cfs_period_us", limits.cpu_period))
        values.append(("cpu", "cpu.cfs_quota_us", limits.cpu_quota))
    if limits.memory:
        values.append(("memory", "memory.limit_in_bytes", limits.memory))
    if limits.pids:
        values.append(("pids", "pids.max", limits.pids))
    return values


def _v2_control_values(limits: resource_conversion.CgroupLimits) -> list[tuple[str, str]]:
    values = []
    if limits.cpu_shares is not None:
        values.append(("cpu.weight", str(resource_conversion.shares_to_cpu_weight(limits.cpu_shares))))
    if limits.cpu_quota:
        values.append(("cpu.max", f"{limits.cpu_quota} {limits.cpu_period}"))
    if limits.memory:
        values.append(("memory.max", str(limits.memory)))
    if limits.pids:
        values.append(("pids.max", str(limits.pids)))
    for name, amount in _memory_qos_values(limits).items():
        values.append((f"memory.{name}", "max" if amount == resource_conversion.UNLIMITED else str(amount)))
    return values


def _memory_qos_values(limits: resource_conversion.CgroupLimits) -> dict[str, int]:
    amounts = {"min": limits.memory_min, "low": limits.memory_low, "high": limits.memory_high}
    return {name: amount for name, amount in amounts.items() if amount is not None}


class Memory(msgspec.Struct, frozen=True):
    """A cgroup's memory in bytes. ``working_set`` excludes inactive file pages, and ``limit`` may be None."""

    usage: int = 0
    working_set: int = 0
    rss: int = 0
    limit: int | None = None


def read_memory_usage(read_file: Callable[[str, str], str], v2: bool) -> Memory:
    """Reads a cgroup's memory usage. ``read_file`` takes a controller and a file name."""
    names = ("memory.usage_in_bytes", "memory.limit_in_bytes", "total_inactive_file", "total_rss")
    usage_file, limit_file, inactive_key, anonymous_key = (
        ("memory.current", "memory.max", "inactive_file", "anon") if v2 else names
    )
    usage, limit = int(read_file("memory", usage_file) or 0), read_file("memory", limit_file).strip()
    fields = dict(line.split(" ", 1) for line in read_file("memory", "memory.stat").splitlines())
    return Memory(
        usage=usage,
        working_set=max(0, usage - int(fields.get(inactive_key, 0))),
        rss=int(fields.get(anonymous_key, 0)),
        limit=int(limit) if limit.isdigit() and int(limit) < _NO_LIMIT else None,
    )


class CgroupManager:
    """Creates, limits and removes cgroups. ``driver`` is cgroupfs, or systemd, which needs ``slices``."""

    def __init__(
        self, driver: str, slices: Slices | None = None, root: str = _ROOT, parent: str = ""
    ) -> None:
        """Places all cgroups below ``parent`` (cgroupRoot), or at the top if it is empty."""
        self._parent_cgroup = cgroup_name_from_path(parent)
        self._cgroupfs_root = root
        self._is_v2 = is_cgroup_v2(root)
        self._uses_systemd = driver == "systemd"
        self._systemd_client = slices
        self._qos_limits: dict[CgroupName, resource_conversion.CgroupLimits] = {}

    @property
    def v2(self) -> bool:
        return self._is_v2

    def cgroup_parent(self, name: CgroupName) -> str:
        """Returns the ``cgroup_parent`` value for the runtime."""
        full_name = (*self._parent_cgroup, *name)
        return (
            cgroup_names.systemd_path(full_name)
            if self._uses_systemd
            else cgroup_names.cgroupfs_path(full_name)
        )

    def name_from_absolute_path(self, path: str) -> CgroupName:
        """Converts an absolute cgroup path to a name for ``root_manager``.

        A slice's name encodes its parents.
        """
        if not self._uses_systemd:
            return cgroup_name_from_path(path)
        return tuple(os.path.basename(path).removesuffix(".slice").split("-"))

    def root_manager(self) -> CgroupManager:
        """Returns a manager for cgroups outside cgroupRoot."""
        return CgroupManager(
            "systemd" if self._uses_systemd else "cgroupfs", self._systemd_client, self._cgroupfs_root
        )

    def exists(self, name: CgroupName) -> bool:
        """Whether the cgroup exists for all required controllers."""
        relative_path = self.cgroup_parent(name).lstrip("/")
        controllers = [os.path.join(self._cgroupfs_root, v1_controller) for v1_controller in _V1_CONTROLLERS]
        roots = [self._cgroupfs_root] if self._is_v2 else filter(os.path.isdir, controllers)
        return all(os.path.isdir(os.path.join(root, relative_path)) for root in roots)

    def _slice_name(self, name: CgroupName) -> str:
        return cgroup_names.systemd_slice((*self._parent_cgroup, *name))

    def cgroup_directories(self, name: CgroupName) -> list[str]:
        """Returns the cgroup's directories: one per controller in v1, and one in v2."""
        relative_path = self.cgroup_parent(name).lstrip("/")
        if self._is_v2:
            return [os.path.join(self._cgroupfs_root, relative_path)]
        return [
            os.path.join(self._cgroupfs_root, controller, relative_path)
            for controller in os.listdir(self._cgroupfs_root)
            if os.path.isdir(os.path.join(self._cgroupfs_root, controller))
        ]

    async def ensure(self, name: CgroupName, limits: resource_conversion.CgroupLimits) -> None:
        """Creates the cgroup if needed and sets its limits.

        Raises: CgroupError.
        """
        try:
            with metrics.CGROUPS.labels("update").time():
                if self._uses_systemd:
                    await self._ensure_slice(name, limits)
                elif self._is_v2:
                    self._ensure_v2_cgroup(name, limits)
                else:
                    self._ensure_v1_cgroup(name, limits)
                if limits.huge_pages is not None:
                    self._limit_huge_pages(name, limits.huge_pages)
        except OSError as error:
            raise CgroupError(f"failed to create container for {list(name)} : {error}") from error

    async def _ensure_slice(self, name: CgroupName, limits: resource_conversion.CgroupLimits) -> None:
        properties: dict[str, int] = {}
        if limits.cpu_shares is not None:
            key, value = "CPUShares", limits.cpu_shares
            if self._is_v2:
                key, value = "CPUWeight", resource_conversion.shares_to_cpu_weight(limits.cpu_shares)
            properties[key] = value
        if limits.cpu_quota:
            # Round up, or the pod's quota could end up below that of its containers.
            quota_per_second = limits.cpu_quota * 1_000_000 // limits.cpu_period
            properties["CPUQuotaPerSecUSec"] = quota_per_second + -quota_per_second % _SYSTEMD_QUOTA_STEP
            if limits.cpu_period != resource_conversion.QUOTA_PERIOD:
                properties["CPUQuotaPeriodUSec"] = limits.cpu_period
        if limits.memory:
            properties["MemoryMax" if self._is_v2 else "MemoryLimit"] = limits.memory
        if limits.pids:
            properties["TasksMax"] = limits.pids
        if self._is_v2:
            properties |= {f"Memory{key.title()}": value for key, value in _memory_qos_values(limits).items()}
        if self._systemd_client is None:
            raise CgroupError("the systemd cgroup driver needs a running systemd")
        await self._systemd_client.start_slice(self._slice_name(name), properties)

    def _ensure_v1_cgroup(self, name: CgroupName, limits: resource_conversion.CgroupLimits) -> None:
        relative_path = self.cgroup_parent(name).lstrip("/")
        for controller in _V1_CONTROLLERS:
            if os.path.isdir(os.path.join(self._cgroupfs_root, controller)):
                os.makedirs(os.path.join(self._cgroupfs_root, controller, relative_path), exist_ok=True)
        for controller, file, value in _v1_control_values(limits):
            _write_control_file(
                os.path.join(self._cgroupfs_root, controller, relative_path, file), str(value)
            )

    def _ensure_v2_cgroup(self, name: CgroupName, limits: resource_conversion.CgroupLimits) -> None:
        path = self._create_v2_cgroup(name, _V2_CONTROLLERS)
        for file, value in _v2_control_values(limits):
            _write_control_file(os.path.join(path, file), value)

    def _create_v2_cgroup(self, name: CgroupName, controllers: Collection[str]) -> str:
        """Creates the cgroup with those of ``controllers`` that are available, and returns its directory."""
        path = self._cgroupfs_root
        for segment in cgroup_name_from_path(self.cgroup_parent(name)):
            available_controllers = _read_words(os.path.join(path, "cgroup.controllers"))
            enabled_controllers = _read_words(os.path.join(path, "cgroup.subtree_control"))
            missing_controllers = [
                item
                for item in controllers
                if item in available_controllers and item not in enabled_controllers
            ]
            if missing_controllers:
                _write_control_file(
                    os.path.join(path, "cgroup.subtree_control"),
                    " ".join(f"+{item}" for item in missing_controllers),
                )
            path = os.path.join(path, segment)
            os.makedirs(path, exist_ok=True)
        return path

    def _limit_huge_pages(self, name: CgroupName, limits: Mapping[int, int]) -> None:
        """Writes the limits directly with either driver, because systemd does not manage this controller."""
        if self._is_v2 and "hugetlb" in _read_words(os.path.join(self._cgroupfs_root, "cgroup.controllers")):
            path = self._create_v2_cgroup(name, ("hugetlb",))
        # In a container, the directory can exist with nothing mounted on it.
        elif not self._is_v2 and glob.glob(os.path.join(self._cgroupfs_root, "hugetlb", "*")):
            path = os.path.join(self._cgroupfs_root, "hugetlb", self.cgroup_parent(name).lstrip("/"))
            os.makedirs(path, exist_ok=True)
        else:
            return
        for file in os.listdir(path):
            if match := _HUGE_PAGE_LIMIT.fullmatch(file):
                _write_control_file(
                    os.path.join(path, file), str(limits.get(int(match[1]) * _UNIT_BYTES[match[2]], 0))
                )

    async def ensure_qos_cgroups(self) -> None:
        """Creates kubepods and its burstable and besteffort children."""
        for name in (("kubepods",), ("kubepods", "burstable"), ("kubepods", "besteffort")):
            cpu_shares = resource_conversion.MIN_SHARES if name[-1] == "besteffort" else None
            await self.ensure(name, resource_conversion.CgroupLimits(cpu_shares=cpu_shares))

    async def clear_memory_protection(self) -> None:
        """Removes what the policy TieredReservation has left. A parent's protection caps its children's.

        Raises: CgroupError.
        """
        for name in (("kubepods",), ("kubepods", "burstable")):
            if {self.file(name, "memory", file).strip() for file in ("memory.min", "memory.low")} - {"", "0"}:
                await self.ensure(name, resource_conversion.CgroupLimits(memory_min=0, memory_low=0))

    async def update_qos_cgroup(self, name: CgroupName, limits: resource_conversion.CgroupLimits) -> None:
        """Updates a QoS cgroup if its limits have changed."""
        if self._qos_limits.get(name) != limits:
            await self.ensure(name, limits)
            self._qos_limits[name] = limits

    async def remove(self, name: CgroupName) -> None:
        """Removes a pod's cgroup and its children.

        A runtime that is killed during a container start can leak a process. That process is killed, so that
        a retry succeeds.

        Raises: CgroupError while a process remains.
        """
        with metrics.CGROUPS.labels("destroy").time():
            if self._uses_systemd and self._systemd_client is not None:
                await self._systemd_client.stop_slice(self._slice_name(name))
            # Remove the directory that ``pods`` reads last, so that a partial removal is found again.
            for path in sorted(self.cgroup_directories(name), key=self._memory_path(name).__contains__):
                try:
                    _remove_tree(path)
                except CgroupError:
                    _kill_processes(path)
                    raise

    def memory_usage_above_limit(self, name: CgroupName, limit: int) -> int:
        """Returns the cgroup's memory usage if lowering its limit to ``limit`` is unsafe, and otherwise 0."""
        files = (
            ("memory.max", "memory.current")
            if self._is_v2
            else ("memory.limit_in_bytes", "memory.usage_in_bytes")
        )
        current_usage = self.file(name, "memory", files[0]).strip()
        if current_usage.isdigit() and int(current_usage) <= limit:
            return 0
        usage = int(self.file(name, "memory", files[1]) or 0)
        return usage if usage >= limit else 0

    def untracked_container_cgroups(self, pod: CgroupName, known_ids: Collection[str]) -> list[str]:
        """Returns the pod's container cgroups that have processes but whose IDs are not in ``known_ids``."""
        directories = [
            os.path.join(path, directory)
            for path in (self.cgroup_directories(pod)[:1] if self._is_v2 else self._memory_path(pod))
            for directory in _subdirectories(path)
            if (match := _CONTAINER.fullmatch(directory)) and match[1] not in known_ids
        ]
        return [
            directory
            for directory in directories
            if _read_text_or_empty(os.path.join(directory, "cgroup.procs"))
        ]

    def kill_processes(self, directory: str) -> None:
        """Kills all processes in a cgroup directory."""
        _kill_processes(directory)

    def list_pod_cgroups(self) -> list[tuple[CgroupName, str]]:
        """(name, uid) of the pod cgroups that exist."""
        result = []
        for parent in (("kubepods",), ("kubepods", "burstable"), ("kubepods", "besteffort")):
            for path in self.cgroup_directories(parent)[:1] if self._is_v2 else self._memory_path(parent):
                with contextlib.suppress(FileNotFoundError):
                    result += [(parent, entry) for entry in os.listdir(path)]
        pods = []
        for parent, entry in result:
            leaf = entry.removesuffix(".slice").rpartition("-")[2] if self._uses_systemd else entry
            if leaf.startswith("pod"):
                uid = (
                    leaf.removeprefix("pod").replace("_", "-")
                    if self._uses_systemd
                    else leaf.removeprefix("pod")
                )
                pods.append(((*parent, f"pod{uid}"), uid))
        return pods

    def _memory_path(self, name: CgroupName) -> list[str]:
        return [os.path.join(self._cgroupfs_root, "memory", self.cgroup_parent(name).lstrip("/"))]

    def file(self, name: CgroupName, controller: str, file: str) -> str:
        """Content of a control file, empty where there is none."""
        return self.at(controller, self.cgroup_parent(name), file)

    def at(self, controller: str, path: str, file: str) -> str:
        """Like ``file``, but for any cgroup path."""
        base_dir = self._cgroupfs_root if self._is_v2 else os.path.join(self._cgroupfs_root, controller)
        return _read_text_or_empty(os.path.join(base_dir, path.lstrip("/"), file))

    def container_path(self, pod: CgroupName, container_id: str) -> str:
        """Where the runtime puts a container or sandbox of the pod. CRI-O has other names than containerd."""
        parent = self.cgroup_parent(pod)
        prefix, suffix = ("cri-containerd-", ".scope") if self._uses_systemd else ("", "")
        crio_path = f"{parent}/crio-{container_id}{suffix}"
        if os.path.isdir(f"{self._cgroupfs_root}{'' if self._is_v2 else '/memory'}{crio_path}"):
            return crio_path
        return f"{parent}/{prefix}{container_id}{suffix}"

    def container_file_reader(self, pod: CgroupName, container_id: str) -> Callable[[str, str], str]:
        """Reads control files of a container: (controller, file) to text, empty where there is none."""
        path = self.container_path(pod, container_id)
        return lambda controller, file: self.at(controller, path, file)


def _subdirectories(path: str) -> set[str]:
    try:
        with os.scandir(path) as entries:
            return {entry.name for entry in entries if entry.is_dir()}
    except FileNotFoundError:
        return set()


def _read_text_or_empty(path: str) -> str:
    try:
        with open(path, encoding="ascii") as stream:
            return stream.read()
    except OSError:
        return ""


def pod_cgroup_name(pod: v1.Pod) -> CgroupName:
    return cgroup_names.pod_cgroup(pod)


def _write_control_file(path: str, value: str) -> None:
    with open(path, "w", encoding="ascii") as stream:
        stream.write(value)


def _read_words(path: str) -> list[str]:
    with open(path, encoding="ascii") as stream:
        return stream.read().split()


def _remove_tree(path: str) -> None:
    if not os.path.isdir(path):
        return
    for base_dir, directories, _ in os.walk(path, topdown=False):
        for directory in directories:
            _remove_cgroup_directory(os.path.join(base_dir, directory))
    _remove_cgroup_directory(path)


def _kill_processes(path: str) -> None:
    for base_dir, _, _ in os.walk(path):
        for pid_text in _read_text_or_empty(os.path.join(base_dir, "cgroup.procs")).split():
            # PID 0 is a process in another PID namespace. Killing it would signal our process group.
            if pid_text != "0":
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid_text), signal.SIGKILL)


def _remove_cgroup_directory(path: str) -> None:
    try:
        os.rmdir(path)
    except FileNotFoundError:
        return
    except OSError as error:
        if error.errno == errno.EBUSY:
            raise CgroupError(f"cgroup {path} is still in use") from error
        raise CgroupError(f"cannot remove cgroup {path}: {error}") from error
