"""Moves the kubelet into ``kubeletCgroups``, and processes in the root cgroup into ``systemCgroups``.

Kernel threads and init are not moved.

Source: kubernetes pkg/kubelet/cm/container_manager_linux.go (ensureSystemCgroups,
ensureProcessInContainerWithOOMScore).
"""

import contextlib
import logging
import os
from collections.abc import Iterable
from typing import Final

from control_plane.lib.clock import Clock
from control_plane.node.kubelet import resource_conversion
from control_plane.node.kubelet.runtime import cgroups

log = logging.getLogger(__name__)

_CHECK_INTERVAL_SECONDS: Final = 60.0
#: Processes may start others while they are moved.
_ROUNDS: Final = 10
_V1_CONTROLLERS: Final = ("cpu", "cpuacct", "memory", "pids", "devices")
_PROCESSES: Final = "cgroup.procs"


class SystemCgroups:
    """Keeps processes in the ``kubelet`` and ``system`` cgroups. An empty path disables either."""

    def __init__(
        self, kubelet: str, system: str, clock: Clock, root: str = "/sys/fs/cgroup", proc: str = "/proc"
    ) -> None:
        self._kubelet_cgroup = cgroups.cgroup_name_from_path(kubelet)
        self._system_cgroup = cgroups.cgroup_name_from_path(system)
        self._clock = clock
        self._cgroupfs_root = root
        self._proc_root = proc
        # These cgroups are not systemd units, whichever driver pods use.
        self._cgroup_manager = cgroups.CgroupManager("cgroupfs", root=root)

    async def run(self) -> None:
        last_error = ""
        while True:
            try:
                await self.ensure_process_cgroups()
            except (cgroups.CgroupError, OSError) as error:
                if str(error) != last_error:
                    last_error = str(error)
                    log.error("cannot move system processes into their cgroups: %s", last_error)
            else:
                last_error = ""
            await self._clock.sleep(_CHECK_INTERVAL_SECONDS)

    async def ensure_process_cgroups(self) -> None:
        """Moves the processes into their cgroups.

        Raises: CgroupError, OSError.
        """
        if self._system_cgroup:
            for _ in range(_ROUNDS):
                root_pids = self._root_cgroup_user_pids()
                if not root_pids:
                    break
                await self._ensure_cgroup_and_move(self._system_cgroup, root_pids)
        if self._kubelet_cgroup:
            await self._ensure_cgroup_and_move(self._kubelet_cgroup, [os.getpid()])

    def _root_cgroup_user_pids(self) -> list[int]:
        """Lists the user processes in the root cgroup.

        PID 0 stands for a process in another PID namespace. Writing it would move the kubelet itself.
        """
        fields = self._cgroup_manager.at("devices", "/", _PROCESSES).split()
        return [pid for pid in map(int, fields) if pid > 1 and not self._is_kernel_thread(pid)]

    def _is_kernel_thread(self, pid: int) -> bool:
        """Whether a process is a kernel thread or has exited."""
        try:
            os.readlink(f"{self._proc_root}/{pid}/exe")
        except FileNotFoundError:
            return True
        except PermissionError:
            pass
        return False

    async def _ensure_cgroup_and_move(self, name: cgroups.CgroupName, pids: Iterable[int]) -> None:
        await self._cgroup_manager.ensure(name, resource_conversion.CgroupLimits())
        directories = self._cgroup_manager.cgroup_directories(name)
        if not self._cgroup_manager.v2:
            controller_paths = [
                os.path.join(self._cgroupfs_root, controller) for controller in _V1_CONTROLLERS
            ]
            directories = [
                os.path.join(mount_path, *name)
                for mount_path in controller_paths
                if os.path.isdir(mount_path)
            ]
        for directory in directories:
            _move_pids(pids, directory)


def _move_pids(pids: Iterable[int], directory: str) -> None:
    os.makedirs(directory, exist_ok=True)
    for pid in pids:
        # The process may have exited.
        with contextlib.suppress(ProcessLookupError), open(f"{directory}/{_PROCESSES}", "a") as stream:
            stream.write(f"{pid}\n")
