"""Computes containers' swap limits and usage. Only cgroup v2 can limit swap separately.

Source: KEP-2400, kubernetes pkg/kubelet/kuberuntime/kuberuntime_container_linux.go.
"""

import os
from collections.abc import Callable
from fractions import Fraction
from typing import NamedTuple

from control_plane.api import v1
from control_plane.node.kubelet import machine, pod_util, resource_conversion


class SwapUsage(NamedTuple):
    """Used and available swap in bytes."""

    used: int
    available: int


def container_swap_limit(pod: v1.Pod, container: v1.Container, memory: int, swap: int) -> int:
    """Returns a container's LimitedSwap limit, in proportion to its share of the node's memory."""
    request = resource_conversion.container_requests(container).get("memory", Fraction(0))
    return int(request * swap / memory) if request <= memory and is_eligible_for_swap(pod, container) else 0


def is_eligible_for_swap(pod: v1.Pod, container: v1.Container) -> bool:
    """Whether LimitedSwap applies: the pod is Burstable and not critical, and request and limit differ."""
    if pod_util.qos_class(pod) != "Burstable" or pod_util.is_critical(pod):
        return False
    request = resource_conversion.container_requests(container).get("memory", 0)
    return request != resource_conversion.container_limits(container).get("memory", 0)


def has_swap_accounting(root: str = "/sys/fs/cgroup", cgroup_file: str = "/proc/self/cgroup") -> bool:
    """Whether the kernel has swap accounting, which swap limits require."""
    if os.path.exists(os.path.join(root, "memory", "memory.memsw.limit_in_bytes")):
        return True
    with open(cgroup_file, encoding="ascii") as stream:
        own_cgroup = next((line[3:].strip() for line in stream if line.startswith("0::")), "/")
    return os.path.exists(os.path.join(root, own_cgroup.lstrip("/"), "memory.swap.max"))


def of_machine() -> SwapUsage | None:
    """Returns the node's swap usage, or None if it has no swap."""
    meminfo = machine.meminfo()
    total, free_bytes = meminfo.get("SwapTotal", 0), meminfo.get("SwapFree", 0)
    return SwapUsage(total - free_bytes, free_bytes) if total else None


def container_swap_usage(read_file: Callable[[str, str], str], node_swap: SwapUsage) -> SwapUsage | None:
    """Reads a container's swap usage from its cgroup v2 files, or returns None if they lack it."""
    usage_text, maximum = (read_file("memory", f"memory.swap.{file}").strip() for file in ("current", "max"))
    if not usage_text.isdigit():
        return None
    return SwapUsage(
        int(usage_text), max(0, int(maximum) - int(usage_text)) if maximum.isdigit() else node_swap.available
    )
