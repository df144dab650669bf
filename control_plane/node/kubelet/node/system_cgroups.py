"""Moves the kubelet into ``kubeletCgroups``, and processes in the root cgroup into ``systemCgroups``.

Kernel threads and init are not moved.

Source: kubernetes pkg/kubelet/cm/container_manager_linux.go (ensureSystemCgroups,
ensureProcessInContainerWithOOMScore).
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Iterable
from typing import Final

from control_plane.lib.clock import Clock
from control_plane.node.kubelet import resource_conversion
from control_plane.node.kubelet.runtime import cgroups

log = logging.getLogger(__name__)

_LOOK_SECONDS: Final = 60.0
#: Processes may start others while they are moved.
_ROUNDS: Final = 10
_V1_CONTROLLERS: Final = ("cpu", "cpuacct", "memory", "pids", "devices")
_PROCESSES: Final = "cgroup.procs"


class SystemCgroups:
    """Keeps processes in the ``kubelet`` and ``system`` cgroups. An empty path disables either."""

    def __init__(
        self, kubelet: str, system: str, clock: Clock, root: str = "/sys/fs/cgroup", proc: str = "/proc"
    ) -> None:
        self._kubelet = cgroups.name_of(kubelet)
        self._system = cgroups.name_of(system)
        self._clock = clock
        self._root = root
        self._proc = proc
        # These cgroups are not systemd units, whichever driver pods use.
        self._manager = cgroups.CgroupManager("cgroupfs", root=root)

    async def run(self) -> None:
        told = ""
        while True:
            try:
                await self.keep()
            except (cgroups.CgroupError, OSError) as error:
                if str(error) != told:
                    told = str(error)
                    log.error("cannot move system processes into their cgroups: %s", told)
            else:
                told = ""
            await self._clock.sleep(_LOOK_SECONDS)

    async def keep(self) -> None:
        """Moves the processes into their cgroups.

        Raises: CgroupError, OSError.
        """
        if self._system:
            for _ in range(_ROUNDS):
                loose = self._loose()
                if not loose:
                    break
                await self._join(self._system, loose)
        if self._kubelet:
            await self._join(self._kubelet, [os.getpid()])

    def _loose(self) -> list[int]:
        """Lists the user processes in the root cgroup.

        PID 0 stands for a process in another PID namespace. Writing it would move the kubelet itself.
        """
        words = self._manager.at("devices", "/", _PROCESSES).split()
        return [pid for pid in map(int, words) if pid > 1 and not self._is_kernel_thread(pid)]

    def _is_kernel_thread(self, pid: int) -> bool:
        """Whether a process is a kernel thread or has exited."""
        try:
            os.readlink(f"{self._proc}/{pid}/exe")
        except FileNotFoundError:
            return True
        except PermissionError:
            pass
        return False

    async def _join(self, name: cgroups.Name, pids: Iterable[int]) -> None:
        await self._manager.ensure(name, resource_conversion.CgroupLimits())
        places = self._manager.paths(name)
        if not self._manager.v2:
            mounted = [os.path.join(self._root, controller) for controller in _V1_CONTROLLERS]
            places = [os.path.join(base, *name) for base in mounted if os.path.isdir(base)]
        for place in places:
            _move(pids, place)


def _move(pids: Iterable[int], place: str) -> None:
    os.makedirs(place, exist_ok=True)
    for pid in pids:
        # The process may have exited.
        with contextlib.suppress(ProcessLookupError), open(f"{place}/{_PROCESSES}", "a") as stream:
            stream.write(f"{pid}\n")
