"""Huge pages: how many a container may use, and which of them a volume is made of.

Source: kubernetes pkg/volume/emptydir/empty_dir.go, pkg/kubelet/kuberuntime/kuberuntime_container_linux.go
(GetHugepageLimitsFromResources), github.com/opencontainers/runc/libcontainer/cgroups (HugePageSizes).
"""

from __future__ import annotations

from collections.abc import Mapping
from fractions import Fraction
from typing import Final

from control_plane.api import quantity, v1
from control_plane.node.kubelet import pod_util, resources
from control_plane.node.kubelet.cri.proto import api_pb2 as cri

_PREFIX: Final = "hugepages-"
_UNITS: Final = ("KB", "MB", "GB")


def limits(container: v1.Container, machine: Mapping[str, int]) -> list[cri.HugepageLimit]:
    """Of all sizes: what a container does not ask for it cannot take."""
    asked = resources.container_limits(container)
    return [
        cri.HugepageLimit(page_size=_kernel_name(name), limit=resources.whole(asked.get(name, Fraction(0))))
        for name in machine
    ]


def _kernel_name(resource: str) -> str:
    """``2MB`` of ``hugepages-2Mi``."""
    size, unit = quantity.value(resource.removeprefix(_PREFIX)) // 1024, 0
    while size >= 1024 and unit < len(_UNITS) - 1:
        size, unit = size // 1024, unit + 1
    return f"{size}{_UNITS[unit]}"


def page_size(pod: v1.Pod, medium: str) -> int:
    """Bytes, for an emptyDir whose medium is ``HugePages`` or ``HugePages-<size>``.

    Raises ValueError: the pod does not ask for such pages, or for several sizes.
    """
    sizes = {
        quantity.value(name.removeprefix(_PREFIX))
        for container in (*pod_util.containers(pod), *pod_util.init_containers(pod))
        for name in resources.container_requests(container)
        if name.startswith(_PREFIX)
    }
    _, dash, wanted = medium.partition("-")
    if dash:
        sizes &= {quantity.value(wanted)}
    if len(sizes) > 1:
        raise ValueError(f"medium {medium} can't be used if containers request multiple huge page sizes")
    if not sizes:
        raise ValueError(f"medium {medium}: no container requests huge pages of that size")
    return sizes.pop()
