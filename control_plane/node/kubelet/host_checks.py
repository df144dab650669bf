"""Checks the host's swap, cgroup version and kernel settings before the kubelet starts."""

import logging
import os
from typing import Final

from control_plane.component_base.flags import UsageError
from control_plane.node.kubelet import config as kubelet_config
from control_plane.node.kubelet import machine
from control_plane.node.kubelet.runtime import cgroups
from control_plane.node.kubelet.volumes import mounts

log = logging.getLogger(__name__)
#: Source: kubernetes pkg/kubelet/cm/container_manager_linux.go (setupKernelTunables).
_REQUIRED_SYSCTLS: Final = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


def check_host(config: kubelet_config.KubeletConfiguration) -> None:
    """Checks that the host meets the configuration's requirements.

    Raises: UsageError.
    """
    if config.fail_swap_on and machine.discover_machine().swap > 0:
        raise UsageError(
            "running with swap on is not supported, please disable swap or set failSwapOn to false"
        )
    if config.memory_swap.swap_behavior == "LimitedSwap" and not cgroups.is_cgroup_v2():
        log.warning("memorySwap: containers get no swap, as this host has cgroup v1")
    if config.protect_kernel_defaults:
        _check_kernel_defaults()
    if config.fail_cgroup_v1 and not cgroups.is_cgroup_v2():
        raise UsageError("kubelet is configured to not run on a host using cgroup v1 (failCgroupV1)")


def swappable_volumes_warning(swap_bytes: int, root_dir: str) -> str:
    """Returns the message of an Event if Secrets in volumes can reach the disk, or else an empty string."""
    if not swap_bytes or mounts.supports_noswap(root_dir):
        return ""
    return (
        "The tmpfs noswap option is not supported. Memory-backed volumes (e.g. secrets, emptyDirs, etc.) "
        "might be swapped to disk and should no longer be considered secure."
    )


def _check_kernel_defaults(directory: str = "/proc/sys") -> None:
    """Checks the sysctls that protectKernelDefaults requires.

    Raises: UsageError.
    """
    mismatches = []
    for name, expected_value in _REQUIRED_SYSCTLS.items():
        with open(os.path.join(directory, name), encoding="ascii") as stream:
            actual_value = int(stream.read())
        if actual_value != expected_value:
            mismatches.append(f"{name.replace('/', '.')}={expected_value} (it is {actual_value})")
    if mismatches:
        raise UsageError(
            f"protectKernelDefaults: set these with sysctl, or disable the option: {', '.join(mismatches)}"
        )
